//! Numbers in cells, which may have decimal commas and marks between thousands.
//!
//! `2,5` and `1,234.5` have only one meaning. `1.250` has two, and the file's other cells decide. The
//! rules are those of the program's tables of data.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};

use super::Source;
use super::adjacency::{cells, lines};
use crate::graph::Warning;

/// What separates the decimals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mark {
    Point,
    Comma,
}

impl Mark {
    /// The decimal mark, and the one between thousands.
    fn signs(self) -> [char; 2] {
        match self {
            Mark::Point => ['.', ','],
            Mark::Comma => [',', '.'],
        }
    }

    fn fits(self, text: &str) -> bool {
        let [decimal, thousands] = self.signs();
        let text = text.strip_prefix(['-', '+']).unwrap_or(text);
        let text = text.split_once(['e', 'E']).map_or(text, |(digits, _)| digits);
        let (whole, decimals) = text.split_once(decimal).unwrap_or((text, ""));
        let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let has_groups = |(first, rest): (&str, &str)| {
            (1..=3).contains(&first.len())
                && !first.starts_with('0')
                && rest.split(thousands).all(|group| group.len() == 3)
        };
        are_digits(decimals)
            && whole.split(thousands).all(are_digits)
            && whole.split_once(thousands).is_none_or(has_groups)
    }

    /// The only mark with which a text is a number.
    fn of(text: &str) -> Option<Mark> {
        match [Mark::Point, Mark::Comma].map(|mark| mark.fits(text)) {
            [true, false] => Some(Mark::Point),
            [false, true] => Some(Mark::Comma),
            _ => None,
        }
    }
}

/// What is known about the numbers of a file.
#[derive(Default)]
pub(super) struct Decimals {
    /// The separator of cells with which the file was searched, and the only mark that they show.
    shown: Cell<Option<(char, Option<Mark>)>>,
    /// The first number whose meaning was guessed.
    guessed: OnceCell<String>,
}

impl Decimals {
    pub(super) fn warning(&self) -> Option<Warning> {
        self.guessed.get().cloned().map(Warning::OpenDecimalMark)
    }
}

impl Source<'_> {
    /// The text of a cell as Rust reads numbers. `separator` is that of the cells.
    pub(super) fn plain_number<'t>(&self, text: &'t str, separator: char) -> Cow<'t, str> {
        let is_open = || text.contains(['.', ',']) && Mark::Point.fits(text);
        match Mark::of(text).or_else(|| is_open().then(|| self.open_mark(text, separator))) {
            Some(mark) if text.contains(',') || mark == Mark::Comma => {
                let [decimal, thousands] = mark.signs();
                Cow::Owned(text.replace(thousands, "").replace(decimal, "."))
            }
            _ => Cow::Borrowed(text),
        }
    }

    /// The mark of a number that has a meaning with both.
    fn open_mark(&self, text: &str, separator: char) -> Mark {
        let has_comma = text.contains(',');
        match self.shown_mark(separator) {
            Some(mark) => mark,
            None if separator == ',' || (!has_comma && separator != ';') => Mark::Point,
            None => {
                self.decimals.guessed.get_or_init(|| text.into());
                if has_comma { Mark::Comma } else { Mark::Point }
            }
        }
    }

    fn shown_mark(&self, separator: char) -> Option<Mark> {
        if let Some((_, mark)) = self.decimals.shown.get().filter(|(by, _)| *by == separator) {
            return mark;
        }
        let all = lines(self.content).flat_map(|(_, line)| cells(line, 0, separator));
        let mut marks = all.filter_map(|cell| Mark::of(&cell.text));
        let mark = marks.next().filter(|first| marks.all(|mark| mark == *first));
        self.decimals.shown.set(Some((separator, mark)));
        mark
    }
}
