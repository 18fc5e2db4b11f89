//! A row's tokens: its texts in the template, read as one string, as transformers reads them.

use std::ops::Range;

use rumormill_data::text::JOINT;

use crate::tokenizer::Tokenizer;

/// Before a long text is tokenized, it is cut to this number of bytes for each token that has room.
const TOKEN_LEN_MAX: usize = 64;

/// A row in its template.
struct Filled {
    string: String,
    /// The bytes of each of its texts.
    texts: Vec<Range<usize>>,
}

impl Filled {
    fn new(row: &str, [before, after]: [&str; 2], tokens: usize) -> Filled {
        let mut string = before.to_owned();
        let mut texts = Vec::new();
        for text in row.split(JOINT) {
            if !texts.is_empty() {
                string.push('\n');
            }
            let start = string.len();
            string += &text[..text.floor_char_boundary(tokens * TOKEN_LEN_MAX)];
            texts.push(start..string.len());
        }
        Filled { string: string + after, texts }
    }

    /// At most `room` of its tokens, of which each has the byte at which it ends. Only its texts lose some, and the longest
    /// one first. `None` if the others leave no token for each text.
    fn cut(&self, tokens: &[(u32, usize)], room: usize) -> Option<Vec<u32>> {
        let text_of =
            |end: usize| self.texts.iter().position(|text| text.start < end && end <= text.end);
        let mut kept = vec![0_usize; self.texts.len()];
        for text in tokens.iter().filter_map(|(_, end)| text_of(*end)) {
            kept[text] += 1;
        }
        for _ in room..tokens.len() {
            *kept.iter_mut().max().filter(|longest| **longest > 1)? -= 1;
        }
        let mut ids = Vec::new();
        for &(id, end) in tokens {
            match text_of(end) {
                Some(text) if kept[text] == 0 => continue,
                Some(text) => kept[text] -= 1,
                None => {}
            }
            ids.push(id);
        }
        Some(ids)
    }
}

/// At most this number of `tokens` for each row, and whether it was cut. The `template` is what stands before and after it.
pub(crate) fn encode(
    rows: &[String],
    template: [&str; 2],
    tokenizer: &Tokenizer,
    tokens: usize,
) -> Result<Vec<(Vec<u32>, bool)>, String> {
    let mut encoded = Vec::with_capacity(rows.len());
    for rows in rumormill_base::progress::through("the texts", rows.chunks(1024)) {
        let filled = Vec::from_iter(rows.iter().map(|row| Filled::new(row, template, tokens)));
        let strings = Vec::from_iter(filled.iter().map(|row| row.string.as_str()));
        for (row, all) in filled.iter().zip(tokenizer.with_ends(&strings)?) {
            let ids = row.cut(&all, tokens).ok_or_else(|| {
                format!("the template and the tokenizer's marks leave no room for a text in {tokens} tokens (--tokens)")
            })?;
            encoded.push((ids, all.len() > tokens));
        }
    }
    Ok(encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is left of a row if each letter is a token.
    fn cut(row: &str, room: usize) -> Option<String> {
        let filled = Filled::new(&row.replace('|', &JOINT.to_string()), ["<", ">?"], room);
        let tokens = Vec::from_iter(filled.string.bytes().map(u32::from).zip(1..));
        Some(filled.cut(&tokens, room)?.into_iter().filter_map(char::from_u32).collect())
    }

    #[test]
    fn the_longer_text_is_cut_first_and_the_template_never() {
        assert_eq!(cut("abcdef|xy", 20).unwrap(), "<abcdef\nxy>?");
        assert_eq!(cut("abcdef|xy", 9).unwrap(), "<abc\nxy>?");
        assert_eq!(cut("xy|abcdef", 9).unwrap(), "<xy\nabc>?");
        assert_eq!(cut("abcdef|uvwxyz", 8).unwrap(), "<ab\nuv>?");
        assert_eq!(cut("a\nb\nc", 5).unwrap(), "<a\n>?");
        assert_eq!(cut("abc", 3), None);
    }
}
