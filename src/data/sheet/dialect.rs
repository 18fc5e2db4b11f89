//! How a text writes the cells of a table.
//!
//! [`Cells`] finds the separator, the quoting, and the first line of the table. Its iterator returns plain rows.

use std::borrow::Cow;

use csv::{Position, StringRecord};

use super::COLUMNS_MAX;

/// Maximum length of a line, in bytes.
const LINE_LEN_MAX: usize = 32 << 20;

/// Rows that are looked at for each separator that a file may have.
const TRIED: usize = 256;

/// What may separate cells. Where two fit equally well, the first one does.
const SEPARATORS: [u8; 4] = *b"\t;|,";

/// The cells of a text.
#[derive(Clone, Debug)]
pub(super) struct Cells<'a> {
    text: Cow<'a, str>,
    /// What separates the cells.
    pub(super) separator: u8,
    /// Whether cells may be in double quotes.
    is_quoted: bool,
    /// Whether lines that begin with `#` are remarks.
    has_remarks: bool,
    /// Where the table begins, in bytes.
    start: usize,
    /// Number of columns.
    width: usize,
    /// What is unusual about the file, for people.
    pub(super) notes: Vec<String>,
}

impl<'a> Cells<'a> {
    /// The cells of a table of numbers. Blanks can separate its cells, too.
    pub(super) fn of_numbers(text: Cow<'a, str>, is_tsv: bool) -> Cells<'a> {
        let cells = Cells::new(text, is_tsv);
        if cells.fit(cells.separator) > 0.5 {
            return cells;
        }
        match with_tabs(&cells.text[cells.start..]) {
            Some(text) => {
                let notes = ["blanks separate the cells".into()].into_iter();
                let cells = Cells::new(Cow::Owned(text), true);
                Cells { notes: notes.chain(cells.notes).collect(), ..cells }
            }
            None => cells,
        }
    }

    /// The cells of a file. `is_tsv` says that tabs separate them.
    pub(super) fn new(text: Cow<'a, str>, is_tsv: bool) -> Cells<'a> {
        let (start, named) = named_separator(&text);
        let mut cells = Cells {
            separator: named.unwrap_or(if is_tsv { b'\t' } else { b',' }),
            is_quoted: true,
            has_remarks: false,
            start,
            width: 0,
            notes: Vec::new(),
            text,
        };
        if named.is_none() && !is_tsv {
            let fit = |separator: &u8| cells.fit(*separator);
            // Of several equal ones, `max_by` takes the last.
            let best = SEPARATORS.iter().rev().max_by(|a, b| fit(a).total_cmp(&fit(b)));
            cells.separator =
                best.copied().filter(|separator| fit(separator) > 0.0).unwrap_or(b',');
        }
        if cells.separator == b'\t' && is_tsv {
            cells.is_quoted = has_quoted_cells(&cells.text[start..]);
        }
        cells.find_table();
        cells
    }

    fn reader(&self) -> csv::Reader<&[u8]> {
        csv::ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(self.separator)
            .quoting(self.is_quoted)
            .comment(self.has_remarks.then_some(b'#'))
            .from_reader(&self.text.as_bytes()[self.start..])
    }

    /// The lines as they are, without those that have no content.
    fn lines(&self) -> impl Iterator<Item = StringRecord> + '_ {
        // Reading text from memory cannot fail.
        let rows = self.reader().into_records().map_while(Result::ok).map(trimmed);
        rows.filter(|row| row.iter().any(|cell| !cell.is_empty()) && !is_fence(row))
    }

    /// For each line of empty cells, such as `,` or `""`, the number of rows after it. Blank lines are no rows.
    pub(super) fn gaps(&self) -> Vec<usize> {
        let mut before = Vec::new();
        let mut rows = 0;
        for row in self.reader().into_records().map_while(Result::ok) {
            match row.iter().all(|cell| cell.trim().is_empty()) {
                true if row.len() == self.width => before.push(rows),
                true => {}
                false => rows += usize::from(!is_fence(&trimmed(row))),
            }
        }
        before.into_iter().map(|before| rows - before).collect()
    }

    /// The part of the first lines that have the usual number of cells with this separator. 0 if that is one cell.
    fn fit(&self, separator: u8) -> f64 {
        let cells = Cells { separator, text: Cow::Borrowed(&*self.text), notes: vec![], ..*self };
        let widths: Vec<usize> = cells.lines().take(TRIED).map(|row| row.len()).collect();
        match usual(&widths) {
            0 | 1 => 0.0,
            width => {
                widths.iter().filter(|other| **other == width).count() as f64 / widths.len() as f64
            }
        }
    }

    /// Finds where the table begins, and how many columns it has.
    fn find_table(&mut self) {
        let rows: Vec<StringRecord> = self.lines().take(TRIED).collect();
        let widths: Vec<usize> = rows.iter().map(StringRecord::len).collect();
        self.width = usual(&widths);
        let above = rows.iter().take_while(|row| self.is_above(row, rows.len())).count();
        // If nothing looks like a table, the reader says what is wrong with the first line.
        let above = if above < rows.len() { above } else { 0 };
        let Some(first) = rows.get(above) else { return };
        if above > 0 {
            self.has_remarks = rows[..above].iter().any(|row| row[0].starts_with('#'));
            self.start = self.start_of(first);
            let lines =
                if above == 1 { "line above the table is" } else { "lines above the table are" };
            self.notes.push(format!("{above} {lines} left out"));
        }
        // Some programs end each line with a separator.
        let is_name = |cell: &str| cell.parse::<f64>().is_err();
        let below = || rows[above + 1..].iter();
        let names = first.iter().filter(|cell| !cell.is_empty());
        if names.clone().all(is_name) && names.count() > 1 && below().next().is_some() {
            let ends_empty =
                |row: &StringRecord, width| row.iter().skip(width - 1).all(str::is_empty);
            while self.width > 2
                && ends_empty(first, self.width)
                && below().all(|row| ends_empty(row, self.width))
            {
                self.width -= 1;
            }
        }
    }

    /// Whether a line is a title or a remark above the table.
    fn is_above(&self, row: &StringRecord, rows: usize) -> bool {
        let filled = row.iter().filter(|cell| !cell.is_empty()).count();
        let is_wide = row.len() == self.width;
        let is_title = rows > 2 && filled == 1 && row.iter().any(is_word);
        self.width > 1
            && ((is_title && (!is_wide || self.width > 2)) || (!is_wide && row[0].starts_with('#')))
    }

    /// The rows of the table, without lines that have no content. Rows with another number of cells stay as they are.
    pub(super) fn rows(&self) -> impl Iterator<Item = StringRecord> + '_ {
        self.lines().enumerate().map(|(index, mut row)| {
            if row.len() > self.width && row.iter().skip(self.width).all(str::is_empty) {
                row.truncate(self.width);
            }
            if index == 0 {
                row = self.first_row(row);
            }
            row
        })
    }

    /// Reports that a pass over the table has come to this row.
    pub(super) fn report(&self, pass: &'static str, row: &StringRecord) {
        let done = row.position().map_or(0, |position| position.byte() as usize);
        rumormill_base::progress::report(pass, done, self.text.len() - self.start);
    }

    /// The first row has a name for each column, also if the file names one less, as R does.
    fn first_row(&self, row: StringRecord) -> StringRecord {
        let lacks_name = row.len() > 1 && row.len() + 1 == self.width && row.iter().all(is_word);
        let is_marked = row.len() == self.width && row[0].starts_with("# ");
        if !lacks_name && !is_marked {
            return row;
        }
        let mut whole = StringRecord::new();
        if lacks_name {
            whole.push_field("");
        }
        row.iter().for_each(|cell| whole.push_field(cell.strip_prefix("# ").unwrap_or(cell)));
        whole.set_position(row.position().cloned());
        whole
    }

    fn start_of(&self, row: &StringRecord) -> usize {
        let end =
            self.start + row.position().map_or(0, |position: &Position| position.byte() as usize);
        self.text.len() - self.text[end..].trim_start_matches(['\r', '\n']).len()
    }

    /// The line where a row begins, from 1. The reader's own count is that of the last row's end, before blank lines.
    pub(super) fn line_of(&self, row: &StringRecord) -> usize {
        let start = self.start + row.position().map_or(0, |position| position.byte() as usize);
        self.line_at(self.text.len() - self.text[start..].trim_start().len())
    }

    fn line_at(&self, byte: usize) -> usize {
        1 + self.text[..byte].matches('\n').count()
    }

    /// The line of a quote that is not closed where its cell ends, or that joins rows.
    pub(super) fn stray_quote(&self) -> Option<usize> {
        if !self.is_quoted {
            return None;
        }
        let bytes = self.text.as_bytes();
        let find = |from: usize| self.text[from..].find('"').map(|offset| from + offset);
        let ends_cell = |byte: Option<&u8>| {
            byte.is_none_or(|byte| *byte == self.separator || b"\r\n ".contains(byte))
        };
        let mut next = find(self.start);
        while let Some(open) = next {
            if open > self.start && (bytes[open - 1] == b' ' || !ends_cell(bytes.get(open - 1))) {
                next = find(open + 1);
                continue;
            }
            let mut close = find(open + 1);
            while let Some(offset) = close.filter(|offset| bytes.get(offset + 1) == Some(&b'"')) {
                close = find(offset + 2);
            }
            let Some(close) = close else { return Some(self.line_at(open)) };
            let cell = &self.text[open + 1..close];
            let joins =
                cell.contains('\n') && (!ends_cell(bytes.get(close + 1)) || self.has_rows(cell));
            if joins {
                return Some(self.line_at(open));
            }
            next = find(close + 1);
        }
        None
    }

    /// Whether a cell holds whole rows of the table.
    fn has_rows(&self, cell: &str) -> bool {
        let lines: Vec<&str> = cell.lines().collect();
        let count = |line: &&str| line.bytes().filter(|byte| *byte == self.separator).count();
        self.width > 2
            && lines.len() > 2
            && lines[1..lines.len() - 1].iter().all(|line| count(line) + 1 == self.width)
    }
}

/// Refuses a line that is too long, or has too many cells, before it takes any memory.
pub(super) fn check_lines(text: &str) -> Result<(), String> {
    for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| text.len() > COLUMNS_MAX) {
        if text.len() > LINE_LEN_MAX {
            return Err(format!(
                "line {line} has more than {LINE_LEN_MAX} bytes; write a line per row"
            ));
        }
        if SEPARATORS
            .iter()
            .any(|separator| text.bytes().filter(|byte| byte == separator).count() >= COLUMNS_MAX)
        {
            return Err(format!(
                "line {line} has more than {COLUMNS_MAX} columns; write a line per row"
            ));
        }
    }
    Ok(())
}

/// The row without blanks around its cells. The reader's own way makes a new row in any case.
fn trimmed(mut row: StringRecord) -> StringRecord {
    let is_blank = |byte: Option<&u8>| byte.is_some_and(|byte| !(b'!'..=b'~').contains(byte));
    let has_blanks =
        |cell: &str| is_blank(cell.as_bytes().first()) || is_blank(cell.as_bytes().last());
    if row.iter().any(has_blanks) {
        row.trim();
    }
    row
}

/// Whether a line stands around a table that was copied out of a chat or a page in Markdown.
fn is_fence(row: &StringRecord) -> bool {
    row.len() == 1 && row[0].starts_with("```")
}

/// Whether a cell holds letters, and no number.
fn is_word(cell: &str) -> bool {
    cell.parse::<f64>().is_err() && cell.chars().any(char::is_alphabetic)
}

/// The most common number; the largest of several.
fn usual(widths: &[usize]) -> usize {
    let count = |width: usize| widths.iter().filter(|other| **other == width).count();
    widths.iter().copied().max_by_key(|&width| (count(width), width)).unwrap_or(0)
}

/// Where the text begins after a line `sep=;`, which Excel writes and obeys, and what separates the cells then.
fn named_separator(text: &str) -> (usize, Option<u8>) {
    let line = text.split(['\r', '\n']).next().unwrap_or_default();
    let bare = line.trim_matches('"');
    match bare
        .get(..4)
        .filter(|begin| begin.eq_ignore_ascii_case("sep="))
        .map(|_| &bare.as_bytes()[4..])
    {
        Some([separator]) if separator.is_ascii() => {
            let end = &text[line.len()..];
            let end = end.strip_prefix('\r').unwrap_or(end);
            (text.len() - end.strip_prefix('\n').unwrap_or(end).len(), Some(*separator))
        }
        _ => (0, None),
    }
}

/// The text with a tab in place of blanks between cells, if all lines have equally many cells then.
fn with_tabs(text: &str) -> Option<String> {
    let mut widths = Vec::new();
    let mut whole = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let mut cells = 0;
        let mut is_open = false;
        let mut is_between = true;
        for letter in line.trim().chars() {
            is_open ^= letter == '"';
            if letter.is_whitespace() && !is_open {
                is_between = true;
                continue;
            }
            if std::mem::take(&mut is_between) {
                cells += 1;
                if cells > 1 {
                    whole.push('\t');
                }
            }
            whole.push(letter);
        }
        if line.ends_with('\n') {
            whole.push('\n');
        }
        if cells > 0 {
            widths.push(cells);
        }
        if widths.len() > 2 && widths.last() != widths.get(1) {
            return None;
        }
    }
    let (first, rest) = widths.split_first()?;
    let width = *rest.first()?;
    let has_numbers = whole.lines().nth(1)?.split('\t').any(|cell| cell.parse::<f64>().is_ok());
    (width > 1 && (*first == width || first + 1 == width) && has_numbers).then_some(whole)
}

/// Whether cells between tabs are in quotes. A program that puts them there does it for all cells that need it, and closes
/// them. Otherwise a quote is an ordinary character.
fn has_quoted_cells(text: &str) -> bool {
    let bytes = text.as_bytes();
    let ends = |byte: Option<&u8>| byte.is_none_or(|byte| b"\t\r\n".contains(byte));
    let (mut needed, mut offset) = (false, 0);
    let (mut quoted, mut words) = (0, 0);
    while offset < bytes.len() {
        if bytes[offset] != b'"' {
            let len = text[offset..].find(['\t', '\r', '\n']).unwrap_or(text.len() - offset);
            words += usize::from(is_word(&text[offset..offset + len]));
            offset += len + 1;
            continue;
        }
        let mut close = offset + 1;
        loop {
            match text[close..].find('"') {
                None => return false,
                Some(len) if bytes.get(close + len + 1) == Some(&b'"') => {
                    needed = true;
                    close += len + 2;
                }
                Some(len) => {
                    close += len;
                    break;
                }
            }
        }
        if !ends(bytes.get(close + 1)) {
            return false;
        }
        needed |= text[offset + 1..close].contains(['\t', '\n']);
        quoted += 1;
        offset = close + 2;
    }
    quoted > 0 && (needed || words == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &str) -> Vec<String> {
        let cells = Cells::new(text.into(), false);
        cells.rows().map(|row| row.iter().collect::<Vec<_>>().join("|")).collect()
    }

    #[test]
    fn the_rows_tell_what_separates_the_cells() {
        assert_eq!(rows("a,b\n\n1,\"2,5\"\n,\n"), ["a|b", "1|2,5"]);
        assert_eq!(rows("a;b;c\r\n1,5;2;3\r\n"), ["a|b|c", "1,5|2|3"]);
        assert_eq!(rows("a;b\r1,5;2,5\r3,5;1,5\r"), ["a|b", "1,5|2,5", "3,5|1,5"]);
        assert_eq!(rows("\"a,b,c\"\tb\n1\t2\n"), ["a,b,c|b", "1|2"]);
        let tsv = Cells::new("a \"b\tc\n".into(), true);
        assert_eq!(&tsv.rows().next().unwrap()[0], "a \"b");
    }

    /// What spreadsheets, R and measuring instruments put around a table.
    #[test]
    fn what_surrounds_a_table_is_left_out() {
        let table = ["x|y|kind", "1|2|a", "3|4|b"];
        for text in [
            "x,y,kind\n1,2,a\n3,4,b\n",
            "sep=;\r\nx;y;kind\r\n1;2;a\r\n3;4;b\r\n",
            "\"sep=,\"\nx,y,kind\n1,2,a\n3,4,b\n",
            "Values of May,,\n,,\nx,y,kind\n1,2,a\n3,4,b\n",
            "Values of May\nx,y,kind\n1,2,a\n3,4,b\n",
            "# station 4, roof\n# 2026-01-01\nx,y,kind\n1,2,a\n3,4,b\n",
            "x,y,kind,\n1,2,a,\n3,4,b,\n",
            "x,y,kind,,\n1,2,a,,\n3,4,b,,\n",
            "x,y,kind\n1,2,a,\n3,4,b,\n",
            "```csv\nx,y,kind\n1,2,a\n3,4,b\n```\n",
        ] {
            assert_eq!(rows(text), table, "{text}");
        }
        let r = "\"x\"\t\"kind\"\n\"1\"\t0.5\t\"a\"\n\"2\"\t0.7\t\"b\"\n";
        let cells = Cells::new(r.into(), true);
        let rows: Vec<Vec<String>> =
            cells.rows().map(|row| row.iter().map(str::to_owned).collect()).collect();
        assert_eq!(rows, [["", "x", "kind"], ["1", "0.5", "a"], ["2", "0.7", "b"]]);
        assert_eq!(cells.line_of(&cells.rows().nth(2).unwrap()), 3);
    }

    #[test]
    fn blanks_can_separate_numbers() {
        let text = "18.0   8   307.0  \"chevrolet malibu\"\n 15.0 8 350.0\t\"buick skylark\"\n";
        let cells = Cells::of_numbers(text.into(), false);
        assert_eq!(cells.rows().map(|row| row.len()).collect::<Vec<_>>(), [4, 4]);
        let texts = Cells::of_numbers("hello you\ngood day\n".into(), false);
        assert_eq!(texts.rows().next().unwrap().len(), 1);
    }

    #[test]
    fn a_stray_quote_is_found() {
        let line = |text: &str| Cells::new(text.into(), false).stray_quote();
        assert_eq!(line("x,kind\n1,a\n2,\"b\n3,a\n"), Some(3));
        assert_eq!(line("text,kind\n\"I saw,a\nno,b\n\"you did,a\n"), Some(2));
        assert_eq!(line("x,y,kind\n1,2,\"a\n3,4,b\n5,6,a\n7,8,b\"\n"), Some(2));
        assert_eq!(line("x,kind\n1,\"a, \"\"b\"\"\nand c\"\n2,5\" pipe\n"), None);
        assert_eq!(line("a,\"\"\n\"\",b\n"), None);
    }

    #[test]
    fn quotes_between_tabs_are_quotes_only_if_they_must_be() {
        for (text, is_quoted) in [
            ("text\tkind\n\"two\nlines\"\ta\n", true),
            ("\"text\"\t\"kind\"\n\"so\"\t\"a\"\n", true),
            ("text\tkind\n\"so\"\ta\n", false),
            ("text\tkind\n\"so, he said\ta\n", false),
            ("text\tkind\nso\ta\n", false),
        ] {
            assert_eq!(has_quoted_cells(text), is_quoted, "{text}");
        }
    }
}
