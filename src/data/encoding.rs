//! The text in a file, whatever program wrote it.

use std::borrow::Cow;

use encoding_rs::{UTF_16BE, UTF_16LE, WINDOWS_1252};

/// A text, and what people should know of its encoding.
pub(super) type Decoded<'a> = (Cow<'a, str>, Option<String>);

/// Bytes as text, without a byte order mark, and with the usual ends of lines.
///
/// # Errors
/// If the bytes are no text. The message names the remedy.
pub(super) fn text(bytes: &[u8]) -> Result<Decoded<'_>, String> {
    let (text, note) = decoded(bytes)?;
    // Programs of the first Macs end lines so.
    let is_old = text.contains('\r') && !text.contains('\n');
    Ok((if is_old { text.replace('\r', "\n").into() } else { text }, note))
}

/// UTF-16 is known by its mark, or by the zeros between its letters. What is neither that nor UTF-8 is read as Windows-1252, as
/// older western programs write it.
fn decoded(bytes: &[u8]) -> Result<Decoded<'_>, String> {
    if bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        return Err("this is an old spreadsheet; save the table as .xlsx or \"CSV UTF-8\"".into());
    }
    if bytes.starts_with(b"PAR1") && bytes.contains(&0) {
        return Err("this Parquet file is cut short; copy it again".into());
    }
    for (magic, name) in
        [(&b"BZh"[..], "bzip2"), (b"\xfd7zXZ", "xz"), (b"\x28\xb5\x2f\xfd", "zstd")]
    {
        if bytes.starts_with(magic) {
            return Err(format!(
                "this is packed with {name}; unpack it first, or pack it with gzip"
            ));
        }
    }
    let wide = match bytes {
        [0xff, 0xfe, ..] => Some(UTF_16LE),
        [0xfe, 0xff, ..] => Some(UTF_16BE),
        [0, letter, 0, _, ..] if *letter != 0 => Some(UTF_16BE),
        [letter, 0, _, 0, ..] if *letter != 0 => Some(UTF_16LE),
        _ => None,
    };
    if let Some(encoding) = wide {
        let (text, has_errors) = encoding.decode_with_bom_removal(bytes);
        return match has_errors {
            false => Ok((Cow::Owned(text.into_owned()), None)),
            true => Err("the text is no complete UTF-16; save it as UTF-8".into()),
        };
    }
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let wrong = match std::str::from_utf8(bytes) {
        Ok(text) => return Ok((Cow::Borrowed(text), None)),
        Err(error) => error.valid_up_to(),
    };
    let line = 1 + bytes[..wrong].iter().filter(|byte| **byte == b'\n').count();
    if bytes.iter().any(|byte| *byte < b'\t' || (0x0e..0x20).contains(byte)) {
        return Err(format!("line {line} is no text; save the file as UTF-8"));
    }
    let (text, _) = WINDOWS_1252.decode_without_bom_handling(bytes);
    let note = format!(
        "warning: line {line} is not UTF-8, so the file is read as Windows-1252 (Latin-1); save it as UTF-8 if letters look wrong"
    );
    Ok((Cow::Owned(text.into_owned()), Some(note)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_encoding_gives_the_same_text() {
        let is = "größe;Ort\n5;Köln\n";
        let wide: Vec<u16> = is.encode_utf16().collect();
        let little: Vec<u8> = wide.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = wide.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        let latin: Vec<u8> = is.chars().map(|letter| letter as u8).collect();
        let marked = |mark: &[u8], bytes: &[u8]| [mark, bytes].concat();
        for bytes in [
            is.as_bytes().to_vec(),
            marked(b"\xef\xbb\xbf", is.as_bytes()),
            marked(b"\xff\xfe", &little),
            marked(b"\xfe\xff", &big),
            little,
            big,
            latin.clone(),
        ] {
            assert_eq!(text(&bytes).unwrap().0, is, "{bytes:?}");
        }
        assert!(text(&latin).unwrap().1.unwrap().contains("line 1"));
        assert_eq!(text(b"a;b\r1;2\r").unwrap().0, "a;b\n1;2\n");
    }

    #[test]
    fn what_is_no_text_is_named() {
        for (bytes, says) in [
            (&b"\xd0\xcf\x11\xe0..."[..], "spreadsheet"),
            (b"PAR1\x15\0", "Parquet"),
            (b"BZh91AY", "bzip2"),
            (b"a\n\xff\x01\x02", "line 2"),
            (b"\xff\xfea", "UTF-16"),
        ] {
            let problem = text(bytes).unwrap_err();
            assert!(problem.contains(says), "{problem}");
        }
    }
}
