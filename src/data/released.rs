//! How releases up to 0.8.0 have decoded a file. A stored run has the hash of that text.

use encoding_rs::{UTF_16BE, UTF_16LE, WINDOWS_1252};

/// These bytes in UTF-8, unless they are that already or have UTF-16's mark.
pub(super) fn recoded(bytes: &[u8]) -> Option<Vec<u8>> {
    let encoding = match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => return None,
        [0, 1..=u8::MAX, 0, _, ..] => UTF_16BE,
        [1..=u8::MAX, 0, _, 0, ..] => UTF_16LE,
        _ if str::from_utf8(bytes).is_ok() => return None,
        _ => WINDOWS_1252,
    };
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    Some(encoding.decode_without_bom_handling(bytes).0.into_owned().into_bytes())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::cells::Columns;
    use crate::file::Found;
    use crate::source::{Content, DataSource};

    fn hash(name: &str, bytes: &[u8], content: Content, is_literal: bool) -> Option<[u8; 32]> {
        let columns = Columns { is_literal, ..Columns::default() };
        let source = DataSource {
            data: name.into(),
            test: Some(name.into()),
            format: None,
            columns,
            content,
        };
        Some(source.load(&|_: &Path| Ok(Found::bytes(bytes.to_vec()))).ok()?.hash())
    }

    #[test]
    fn a_stored_run_keeps_the_letters_with_which_it_began() {
        let table = "x,kind\n1,Москва\n2,Санкт-Петербург\n";
        let bytes = encoding_rs::WINDOWS_1251.encode(table).0;
        let garbled = encoding_rs::WINDOWS_1252.decode(&bytes).0;
        let wide: Vec<u8> = table.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let hash = |bytes, is_literal| hash("a.csv", bytes, Content::Classes, is_literal).unwrap();
        assert_eq!(hash(&bytes, false), hash(table.as_bytes(), false));
        assert_eq!(hash(&bytes, true), hash(garbled.as_bytes(), true));
        assert_eq!(hash(&wide, true), hash(table.as_bytes(), true));
    }

    #[test]
    fn a_stored_run_keeps_the_sorted_keys_of_its_tools() {
        let hash = |tool: &str, is_literal| {
            let row = format!(r#"{{"prompt": "?", "completion": "!", "tools": [{tool}]}}"#);
            let content = Content::Conversations { needs_answer: true };
            hash("a.jsonl", row.as_bytes(), content, is_literal).unwrap()
        };
        let [sorted, unsorted] = [r#"{"a": 1, "b": 2}"#, r#"{"b": 2, "a": 1}"#];
        assert_eq!(hash(unsorted, true), hash(sorted, true));
        assert_ne!(hash(unsorted, false), hash(sorted, false));
    }
}
