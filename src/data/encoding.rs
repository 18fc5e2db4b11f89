//! The text in a file, whatever program wrote it.

use std::borrow::Cow;

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8};

/// The number of bytes from which an encoding is guessed. That takes far longer than decoding them.
const GUESSED_LEN: usize = 1 << 20;

/// A text, and what people should know of its encoding.
pub(super) type Decoded<'a> = (Cow<'a, str>, Option<String>);

/// Bytes as text, without a byte order mark, and with the usual ends of lines.
///
/// # Errors
/// If the bytes are no text. The message names the remedy.
pub(super) fn text(bytes: &[u8]) -> Result<Decoded<'_>, String> {
    refuse_other_formats(bytes)?;
    let (text, note) = decoded(bytes)?;
    // Programs of the first Macs end lines so.
    let is_old = text.contains('\r') && !text.contains('\n');
    Ok((if is_old { text.replace('\r', "\n").into() } else { text }, note))
}

fn refuse_other_formats(bytes: &[u8]) -> Result<(), String> {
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
    Ok(())
}

fn decoded(bytes: &[u8]) -> Result<Decoded<'_>, String> {
    // The guess begins with the first word that is no UTF-8.
    let valid = &bytes[..Encoding::utf8_valid_up_to(bytes)];
    let word = valid.iter().rposition(u8::is_ascii_whitespace).unwrap_or(0);
    let end = bytes.len().min(valid.len() + GUESSED_LEN);
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(&bytes[word..end], end == bytes.len());
    let (text, encoding, has_errors) = detector.guess(None, Utf8Detection::Allow).decode(bytes);

    let line = || 1 + valid.iter().filter(|byte| **byte == b'\n').count();
    let name = encoding.name();
    if has_errors {
        return Err(format!("the text is no complete {name}; save it as UTF-8"));
    }
    if text.chars().take(2).any(|letter| letter == '\0') {
        return Err("this is no text, or UTF-16 without a byte order mark; save it as UTF-8".into());
    }
    if encoding == UTF_8 || Encoding::for_bom(bytes).is_some() {
        return Ok((text, None));
    }
    if bytes.iter().any(|byte| *byte < b'\t' || (0x0e..0x20).contains(byte)) {
        return Err(format!("line {} is no text; save the file as UTF-8", line()));
    }
    let note = format!(
        "warning: line {} is not UTF-8, so the file is read as {name}; save it as UTF-8 if letters look wrong",
        line()
    );
    Ok((text, Some(note)))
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
            latin.clone(),
        ] {
            assert_eq!(text(&bytes).unwrap().0, is, "{bytes:?}");
        }
        assert!(text(&latin).unwrap().1.unwrap().contains("line 1"));
        let russian = "город;число\nМосква;5\nСанкт-Петербург;7\n";
        assert_eq!(text(&encoding_rs::WINDOWS_1251.encode(russian).0).unwrap().0, russian);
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
            (b"a\0b\0", "byte order mark"),
        ] {
            let problem = text(bytes).unwrap_err();
            assert!(problem.contains(says), "{problem}");
        }
    }
}
