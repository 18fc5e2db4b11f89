//! Packed files: gzip, and zip archives of one file.

use std::io::{self, Read};

use flate2::read::MultiGzDecoder;

use rumormill_base::progress;

/// The bytes with which a zip archive begins. A workbook is one, too.
pub(super) const ZIP: &[u8] = b"PK\x03\x04";
const GZIP: &[u8] = b"\x1f\x8b";

/// Up to this number of bytes, a file is unpacked without counting its bytes first.
const UNCOUNTED_MAX: u64 = 256 << 20;

/// A file that was packed, with its name if the archive has one.
pub type Unpacked = (Option<String>, Vec<u8>);

/// What is packed in these bytes, if it has at most `most` bytes. `None` if they are not packed, or are a workbook.
///
/// # Errors
/// What is wrong with the archive, and what helps.
pub fn unpack(bytes: &[u8], most: u64) -> Result<Option<Unpacked>, String> {
    if bytes.starts_with(GZIP) {
        let copy = |out: &mut dyn io::Write, most: u64| {
            let mut file = MultiGzDecoder::new(bytes).take(0);
            let mut len = 0;
            loop {
                file.set_limit((most - len).min(1 << 20));
                match io::copy(&mut file, out)? {
                    0 => return Ok(len),
                    more => len += more,
                }
                let left = file.get_ref().get_ref().len();
                progress::report("the packed file", bytes.len() - left, bytes.len());
            }
        };
        return bounded(copy, most).map(|bytes| Some((None, bytes)));
    }
    if bytes.get(257..262) == Some(b"ustar") {
        return Err("this is a tar archive; unpack it, and name one of its files".into());
    }
    if bytes.starts_with(ZIP) { unzip(bytes, most) } else { Ok(None) }
}

fn damaged(error: impl std::fmt::Display) -> String {
    format!("this archive cannot be read: {error}")
}

fn too_long(most: u64) -> String {
    format!("holds more than {most} bytes; take a part of its rows")
}

/// The bytes that `copy` writes, which stops at the number that it gets. A file beyond the limit takes little memory.
fn bounded(
    mut copy: impl FnMut(&mut dyn io::Write, u64) -> io::Result<u64>,
    most: u64,
) -> Result<Vec<u8>, String> {
    let (mut bytes, uncounted) = (Vec::new(), most.min(UNCOUNTED_MAX));
    if copy(&mut bytes, uncounted + 1).map_err(damaged)? <= uncounted {
        return Ok(bytes);
    }
    bytes = Vec::new();
    let len = copy(&mut io::sink(), most + 1).map_err(damaged)?;
    if len > most {
        return Err(too_long(most));
    }
    bytes
        .try_reserve_exact(len as usize)
        .map_err(|_| format!("holds {len} bytes, which do not fit into the memory"))?;
    copy(&mut bytes, len).map_err(damaged)?;
    Ok(bytes)
}

/// What a build without the feature `tables` says.
#[cfg(not(feature = "tables"))]
pub(super) const ABSENT: &str =
    "this build reads no Parquet files, workbooks or zip archives; save the table as CSV";

#[cfg(not(feature = "tables"))]
fn unzip(_: &[u8], _: u64) -> Result<Option<Unpacked>, String> {
    Err(ABSENT.into())
}

#[cfg(feature = "tables")]
fn unzip(bytes: &[u8], most: u64) -> Result<Option<Unpacked>, String> {
    let mut archive = zip::ZipArchive::new(io::Cursor::new(bytes)).map_err(damaged)?;
    let (mut files, mut named_len) = (Vec::new(), 0_u64);
    for index in 0..archive.len() {
        let file = archive.by_index_raw(index).map_err(damaged)?;
        named_len = named_len.saturating_add(file.size());
        if file.is_file() {
            files.push((index, file.name().map_err(damaged)?.into_owned()));
        }
    }
    if named_len > most {
        return Err(too_long(most));
    }
    let mut copy = |index: usize, out: &mut dyn io::Write, most: u64| {
        io::copy(&mut archive.by_index(index)?.take(most), out)
    };
    if files.iter().any(|(_, name)| ["content.xml", "xl/workbook.bin"].contains(&&**name)) {
        return Err(
            "this kind of spreadsheet is not read; save the table as .xlsx or \"CSV UTF-8\"".into(),
        );
    }
    // An Office file names its main part in these relationships, and may have backslashes in its paths.
    if files
        .iter()
        .any(|(_, name)| ["_rels/.rels", "_rels\\.rels", "xl/workbook.xml"].contains(&&**name))
    {
        // The sizes that an archive names may be wrong, and the reader of workbooks has no limit.
        let mut left = most + 1;
        for (index, _) in &files {
            left -= copy(*index, &mut io::sink(), left).map_err(damaged)?;
        }
        return if left == 0 { Err(too_long(most)) } else { Ok(None) };
    }
    let is_hidden = |part: &str| {
        (part.starts_with('.') && part != ".") || ["__MACOSX", "Thumbs.db"].contains(&part)
    };
    files.retain(|(_, name)| !name.split('/').any(is_hidden));
    let [(index, name)] = &files[..] else {
        return Err(format!(
            "this archive has {} files; unpack it, and name one of them",
            files.len()
        ));
    };
    let unpacked = bounded(|out, most| copy(*index, out, most), most)?;
    Ok(Some((Some(name.clone()), unpacked)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;
    use zip::ZipWriter;
    use zip::write::SimpleFileOptions;

    use super::*;

    const TABLE: (&str, &str) = ("data/table.csv", "x,kind\n1,a\n");

    fn zip(files: &[(&str, &str)]) -> Vec<u8> {
        let mut archive = ZipWriter::new(io::Cursor::new(Vec::new()));
        for (name, text) in files {
            archive.start_file(*name, SimpleFileOptions::default()).unwrap();
            archive.write_all(text.as_bytes()).unwrap();
        }
        archive.finish().unwrap().into_inner()
    }

    #[test]
    fn an_archive_of_one_file_is_that_file() {
        let of_a_mac = zip(&[TABLE, ("__MACOSX/._table.csv", "?"), ("data/.DS_Store", "?")]);
        assert_eq!(unpack(&of_a_mac, 100), Ok(Some((Some(TABLE.0.into()), TABLE.1.into()))));
        let several = unpack(&zip(&[TABLE, ("other.csv", "")]), 100).unwrap_err();
        assert!(several.contains("2 files"), "{several}");
    }

    #[test]
    fn a_byte_beyond_the_limit_is_refused() {
        let mut gzip = GzEncoder::new(Vec::new(), Default::default());
        gzip.write_all(TABLE.1.as_bytes()).unwrap();
        for packed in [zip(&[TABLE]), zip(&[("xl/workbook.xml", TABLE.1)]), gzip.finish().unwrap()]
        {
            assert!(unpack(&packed, 11).is_ok());
            assert!(unpack(&packed, 10).unwrap_err().contains("more than 10"));
        }
    }
}
