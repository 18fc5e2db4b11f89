//! Where an answer stands in a rendered conversation.
//!
//! An answer begins where the rendering of the messages before it ends, with the invitation to answer.
//! It ends where the rendering with the answer ends. But some templates move the system's message, or
//! drop earlier thoughts, so these renderings are not the beginning of the whole one. Then a marker in
//! the message before or after the answer shows its place. The answer's own text does not: it may occur
//! in the question, and a call of a tool has none.

use std::ops::Range;

use rumormill_data::conversation::{ASSISTANT, Message};

/// Markers from Unicode's private area, which no template writes.
const NEIGHBOR: char = '\u{E000}';
const ANSWER: char = '\u{E001}';

/// Renders messages, and maybe the invitation to answer them.
type Render<'a> = &'a dyn Fn(&[Message], bool) -> Result<String, String>;

/// A conversation and its rendering.
pub(super) struct Rendered<'a> {
    pub(super) render: Render<'a>,
    pub(super) messages: &'a [Message],
    pub(super) whole: &'a str,
}

/// The number of bytes with which both texts begin.
fn common_length(a: &str, b: &str) -> usize {
    a.chars().zip(b.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8()).sum()
}

impl Rendered<'_> {
    /// The bytes of the message with this number, without the blanks at its end. It stands after the
    /// byte `from`. `None` if the template does not show it.
    pub(super) fn span(&self, number: usize, from: usize) -> Option<Range<usize>> {
        let start = self.beginning(number, true).filter(|start| *start >= from);
        let start = start.or_else(|| self.start_by_marker(number, from))?;
        let end =
            self.beginning(number + 1, false).or_else(|| self.end_by_marker(number, start))?;
        Some(start..start + self.whole.get(start..end)?.trim_end().len())
    }

    /// The length of the first `count` messages, if the whole conversation begins with their rendering.
    fn beginning(&self, count: usize, asks: bool) -> Option<usize> {
        let text = (self.render)(&self.messages[..count], asks).ok()?;
        self.whole.starts_with(&text).then_some(text.len())
    }

    /// The messages with a marker at this byte of one's text.
    fn marked(&self, number: usize, byte: usize) -> Vec<Message> {
        let mut messages = self.messages.to_vec();
        messages[number].content.insert(byte, NEIGHBOR);
        messages
    }

    /// Where the marker of these messages would stand in the whole conversation, if it is shown.
    fn place(&self, marked: &[Message]) -> Option<usize> {
        let text = (self.render)(marked, false).ok().filter(|text| text != self.whole)?;
        Some(common_length(&text, self.whole))
    }

    /// What stands before a plain answer between these messages, and what stands after it.
    fn around_answer(&self, earlier: &[Message], later: &[Message]) -> Option<(String, String)> {
        let messages = [earlier, &[Message::new(ASSISTANT, ANSWER)], later].concat();
        let text = (self.render)(&messages, false).ok()?;
        text.rsplit_once(ANSWER).map(|(before, after)| (before.into(), after.into()))
    }

    /// What stands between the marker in the last of these messages and each kind of answer.
    fn header(&self, earlier: &[Message]) -> Option<String> {
        let asked = (self.render)(earlier, true).ok()?;
        let (answered, _) = self.around_answer(earlier, &[Message::new("user", "?")])?;
        let (_, invitation) = asked.rsplit_once(NEIGHBOR)?;
        let (_, lead) = answered.rsplit_once(NEIGHBOR)?;
        // The invitation may open a block of thoughts, which an earlier answer lacks.
        Some(lead[..common_length(lead, invitation)].into())
    }

    /// The place after the message before: after the answer's header, or else where its text begins.
    fn start_by_marker(&self, number: usize, mut from: usize) -> Option<usize> {
        if let Some(previous) = number.checked_sub(1) {
            let marked = self.marked(previous, self.messages[previous].content.trim_end().len());
            if let Some(place) = self.place(&marked) {
                if let Some(header) = self.header(&marked[..number])
                    && self.whole[place..].starts_with(&header)
                {
                    return Some(from.max(place + header.len()));
                }
                from = from.max(place);
            }
        }
        Some(from + self.whole[from..].find(self.messages[number].content.trim())?)
    }

    /// The place after the mark that ends the answer's turn, or after its text if there is no such mark.
    fn end_by_marker(&self, number: usize, start: usize) -> Option<usize> {
        let next = (number + 1 < self.messages.len()).then(|| self.marked(number + 1, 0));
        let limit = next.and_then(|marked| self.place(&marked)).filter(|limit| *limit >= start);
        let turn = &self.whole[start..limit.unwrap_or(self.whole.len())];
        let content = self.messages[number].content.trim();
        let (_, after) = self.around_answer(&self.messages[..number], &[]).unwrap_or_default();
        let mark = after.split_whitespace().next().and_then(|mark| {
            let quoted = content.matches(mark).count();
            turn.match_indices(mark).nth(quoted)
        });
        let (offset, last) = mark.or_else(|| turn.match_indices(content).next())?;
        Some(start + offset + last.len())
    }
}
