//! Adjacency matrix as CSV: square and symmetric. The diagonal is left out, with a warning.
//!
//! - Semicolons or tabs may separate the cells, too. Then numbers may have decimal commas.
//! - Blanks may separate them, as `numpy.savetxt` writes them.
//! - Without names, the nodes are "0", "1", ….
//! - Names are in the first row if it contains a word or if its first cell is empty.
//! - A first column repeats the names if the matrix would not be square otherwise.
//! - The corner may say what the cells are: `adjacency` (every value except 0 is an edge), `rate`, `latency_ms` or `loss`.
//! - Without such a corner, the cells are edges if all are 0 or 1. Otherwise they are rates.
//! - An empty cell is 0. A computed matrix may have rounding errors, in its symmetry and in its zeros.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{ParseError, Parsed, Source};
use crate::graph::{
    Attributes, EDGES_MAX, NODES_MAX, Topology, TopologyBuilder, TopologyError, Warning,
};

/// Two cells are equal if they differ by at most this part. 32-bit floats have seven digits.
const ASYMMETRY_MAX: f64 = 1e-5;

/// A cell below this part of the largest one is a rounded zero, unless the corner names an attribute.
const ZERO_MAX: f64 = 1e-9;

pub(super) fn detect(content: &str) -> bool {
    let mut lines = rows_of(content).map(|(_, line)| line);
    let separator = separator(content);
    let columns =
        lines.next().map_or(0, |line| cells(line, 0, separator).take(NODES_MAX + 2).count());
    let rows = 1 + lines.count();
    if separator == ' ' {
        // Up to three numbers in a line are an edge.
        return rows > 3 && is_square_of_numbers(content);
    }
    // The matrix has no names, names on both sides, or names only on top.
    columns > 1 && (rows == columns || rows == columns + 1)
}

/// Whether the text is a matrix as `numpy.savetxt` writes it: only numbers, with blanks or tabs between them.
pub(super) fn is_square_of_numbers(content: &str) -> bool {
    let rows = rows_of(content).count();
    rows_of(content).all(|(_, line)| {
        let mut cells = line.split_whitespace();
        cells.clone().count() == rows && cells.all(|cell| cell.parse::<f64>().is_ok())
    })
}

pub(super) fn read(source: &Source<'_>) -> Result<Parsed, ParseError> {
    let mut lines = rows_of(source.content).peekable();
    let Some(&(first_start, first)) = lines.peek() else {
        return Err(source.expected(0, "a matrix"));
    };
    let separator = separator(source.content);
    let first: Vec<_> = cells(first, first_start, separator).take(NODES_MAX + 2).collect();
    let is_header = first.first().is_some_and(|corner| corner.text.is_empty())
        || first
            .iter()
            .any(|cell| source.plain_number(&cell.text, separator).parse::<f64>().is_err());
    let is_header = is_header && !first.iter().all(|cell| cell.text.is_empty());

    let mut builder;
    let mut corner = String::new();
    let mut has_row_names = false;
    if is_header {
        lines.next();
        // With names on the left, the first row has one cell more than there are rows below it.
        let rows = rows_of(source.content).take(NODES_MAX + 3).count() - 1;
        has_row_names = first.len() == rows + 1;
        if has_row_names {
            corner = first[0].text.to_ascii_lowercase();
        }
        builder = TopologyBuilder::new();
        for cell in &first[usize::from(has_row_names)..] {
            builder
                .add_node(&name_in(&cell.text))
                .map_err(|error| source.refuse(cell.offset, error))?;
        }
    } else {
        builder = TopologyBuilder::numbered(first.len())
            .map_err(|error| source.refuse(first_start, error))?;
    }

    let mut entries = read_entries(source, lines, &builder, has_row_names)?;
    if entries.extract_if(.., |(row, column), _| row == column).count() > 0 {
        builder.warnings.push(Warning::DiagonalIgnored);
    }
    let is_named = corner == "adjacency" || Attributes::default().field(&corner).is_some();
    if !is_named {
        let finite = entries.values().map(|entry| entry.value).filter(|value| value.is_finite());
        let zero = ZERO_MAX * finite.fold(0.0, f64::max);
        entries.retain(|_, entry| entry.value.is_nan() || entry.value.abs() > zero);
        builder.has_bare_rates = entries.values().any(|entry| entry.value != 1.0);
    }
    let attribute = if builder.has_bare_rates { "rate" } else { &corner };
    for (&(row, column), entry) in &entries {
        let name = |i| builder.name(i).unwrap_or_default().to_owned();
        let mirrored = entries.get(&(column, row)).map_or(0.0, |entry| entry.value);
        let is_symmetric = (mirrored - entry.value).abs() <= ASYMMETRY_MAX * mirrored.abs();
        if !is_symmetric && mirrored != entry.value {
            let (row, column) = (name(row), name(column));
            return Err(source.expected_but(
                entry.offset,
                format!(
                    "a symmetric matrix (undirected graph): {mirrored} as in row {column:?}, \
                         column {row:?}"
                ),
                entry.value.to_string(),
            ));
        }
        if row < column {
            let mut attributes = Attributes::default();
            if let Some(field) = attributes.field(attribute) {
                *field = Some(entry.value);
            }
            builder
                .add_edge(row, column, attributes)
                .map_err(|error| source.refuse(entry.offset, error))?;
        }
    }
    source.finish(builder)
}

struct Entry {
    value: f64,
    offset: usize,
}

/// The cells that are not zero, by row and column.
fn read_entries<'a>(
    source: &Source<'_>,
    lines: impl Iterator<Item = (usize, &'a str)>,
    builder: &TopologyBuilder,
    has_row_names: bool,
) -> Result<BTreeMap<(usize, usize), Entry>, ParseError> {
    let nodes = builder.node_count();
    let separator = separator(source.content);
    let mut entries = BTreeMap::new();
    let mut row = 0;
    let mut end = source.content.len();
    for (start, line) in lines {
        if row == nodes {
            return Err(source.expected(start, format!("{nodes} rows, as many as columns")));
        }
        let mut cells = cells(line, start, separator);
        if has_row_names {
            let cell = cells.next().filter(|cell| builder.node(&name_in(&cell.text)) == Some(row));
            if cell.is_none() {
                let name = builder.name(row).unwrap_or_default();
                return Err(source.expected(start, format!("the row of {name:?}")));
            }
        }
        let mut column = 0;
        for cell in cells {
            if column == nodes {
                return Err(source.expected(cell.offset, format!("{nodes} cells in the row")));
            }
            if !matches!(&*cell.text, "0" | "") {
                let value: f64 = source
                    .plain_number(&cell.text, separator)
                    .parse()
                    .map_err(|_| source.expected(cell.offset, "a number or an empty cell"))?;
                if value != 0.0 {
                    entries.insert((row, column), Entry { value, offset: cell.offset });
                }
            }
            column += 1;
        }
        end = start + line.len();
        if column < nodes {
            return Err(source.expected(end, format!("{nodes} cells in the row, got {column}")));
        }
        if entries.len() > 2 * EDGES_MAX {
            return Err(source.refuse(start, TopologyError::TooManyEdges));
        }
        row += 1;
    }
    if row < nodes {
        return Err(source.expected(end, format!("{nodes} rows, as many as columns, got {row}")));
    }
    Ok(entries)
}

/// What separates the cells: a comma, what spreadsheets write where numbers have commas, or else blanks.
fn separator(content: &str) -> char {
    let line = rows_of(content).next().map_or("", |(_, line)| line);
    let count = |separator: &char| line.matches(*separator).count();
    // Decimal commas can outnumber the separators, but these are equally many in each row.
    let is_even = |separator: &char| {
        let first = count(separator);
        first > 0 && rows_of(content).all(|(_, row)| row.matches(*separator).count() == first)
    };
    // Of several equal ones, `max_by_key` takes the last.
    let most = || ['\t', ';', ','].into_iter().max_by_key(count).filter(|found| count(found) > 0);
    let even = ['\t', ';'].into_iter().find(is_even).filter(|_| !line.contains(",\t"));
    even.or_else(most).unwrap_or(' ')
}

/// Whether each line begins with two names, as in a list of edges.
pub(super) fn has_names_alone(content: &str) -> bool {
    let separator = separator(content);
    let is_name = |cell: Cell<'_>| !cell.text.is_empty() && cell.text.parse::<f64>().is_err();
    rows_of(content).all(|(_, line)| {
        let mut cells = cells(line, 0, separator).take(2).map(is_name);
        (cells.next(), cells.next()) == (Some(true), Some(true))
    })
}

/// The lines below the header that `numpy.savetxt` writes as a comment, with their byte offsets.
fn rows_of(content: &str) -> impl Iterator<Item = (usize, &str)> {
    lines(content).skip_while(|(_, line)| line.starts_with("# "))
}

/// The lines that are not blank, with their byte offsets.
pub(super) fn lines(content: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut start = 0;
    content
        .split_inclusive('\n')
        .map(move |line| {
            let entry = (start, line.trim_end_matches(['\n', '\r']));
            start += line.len();
            entry
        })
        .filter(|(_, line)| !line.trim().is_empty())
}

pub(super) struct Cell<'a> {
    pub(super) text: Cow<'a, str>,
    pub(super) offset: usize,
}

/// The cells of a line. A cell in double quotes may contain separators and doubled quotes. The separator is an ASCII
/// character. Several blanks separate like one.
pub(super) fn cells(line: &str, start: usize, separator: char) -> impl Iterator<Item = Cell<'_>> {
    let mut next = Some(0);
    let all = std::iter::from_fn(move || {
        let from = next?;
        let rest = &line[from..];
        let trimmed = rest.trim_start_matches(|c: char| c.is_whitespace() && c != separator);
        let offset = start + line.len() - trimmed.len();
        if let Some(quoted) = trimmed.strip_prefix('"') {
            let bytes = quoted.as_bytes();
            let mut end = 0;
            while end < bytes.len() && (bytes[end] != b'"' || bytes.get(end + 1) == Some(&b'"')) {
                end += if bytes[end] == b'"' { 2 } else { 1 };
            }
            let end = end.min(bytes.len());
            let after = &quoted[end..];
            next = after.find(separator).map(|comma| line.len() - after.len() + comma + 1);
            return Some(Cell { text: Cow::Owned(quoted[..end].replace("\"\"", "\"")), offset });
        }
        let end = rest.find(separator);
        next = end.map(|comma| from + comma + 1);
        Some(Cell { text: Cow::Borrowed(rest[..end.unwrap_or(rest.len())].trim()), offset })
    });
    all.filter(move |cell| separator != ' ' || !cell.text.is_empty())
}

pub(super) fn write(topology: &Topology) -> String {
    let nodes = topology.node_count();
    let has_rates = topology.edge_count() > 0 && topology.edges().iter().all(|e| e.rate.is_some());
    let numbered = topology.names().iter().enumerate().all(|(i, name)| *name == i.to_string());
    // A header is needed for a single node, and for a bare 1 that could be a name.
    let is_bare = numbered && !has_rates;
    let mut text = String::with_capacity(2 * nodes * nodes);
    if !is_bare {
        text += if has_rates { "rate" } else { "adjacency" };
        for name in topology.names() {
            text += &format!(",{}", quote(name));
        }
        text.push('\n');
    }
    for (i, neighbors) in topology.adjacency().into_iter().enumerate() {
        if !is_bare {
            text += &format!("{},", quote(topology.name(i)));
        }
        let mut neighbors = neighbors.into_iter().peekable();
        for j in 0..nodes {
            match neighbors.next_if(|&(neighbor, _)| neighbor == j) {
                None => text.push('0'),
                Some((_, edge)) => match topology.edges()[edge].rate {
                    Some(rate) if has_rates => text += &format!("{rate:?}"),
                    _ => text.push('1'),
                },
            }
            text.push(if j + 1 < nodes { ',' } else { '\n' });
        }
    }
    text
}

/// A name as a cell. It is quoted if it would be misread otherwise, and gets an apostrophe where a spreadsheet would compute it.
/// In many countries, spreadsheets begin a new cell at each semicolon.
fn quote(name: &str) -> String {
    let guarded = |part| format!("{}{part}", if is_formula(part) { "'" } else { "" });
    let cell = Vec::from_iter(name.split(';').map(guarded)).join(";");
    match cell.contains([',', '"']) || cell.trim() != cell {
        true => format!("\"{}\"", cell.replace('"', "\"\"")),
        false => cell,
    }
}

/// Whether a spreadsheet would compute a cell, after its apostrophes.
fn is_formula(cell: &str) -> bool {
    let text = cell.trim_start_matches('\'').trim();
    text.starts_with(['=', '+', '-', '@']) && text.parse::<f64>().is_err()
}

/// The name in a cell that [`quote`] may have written.
fn name_in(cell: &str) -> String {
    let parts = cell
        .split(';')
        .map(|part| part.strip_prefix('\'').filter(|name| is_formula(name)).unwrap_or(part));
    Vec::from_iter(parts).join(";")
}

#[cfg(test)]
mod tests {
    use super::super::{Format, parse, place_of_fault};
    use super::*;

    fn read(content: &str) -> Result<Parsed, ParseError> {
        parse(content, Some(Format::AdjacencyCsv))
    }

    #[test]
    fn bare_matrix_of_zeros_and_ones_has_no_rates() {
        let parsed = read("0, 1, 0\n1, 0, 1.0\n0, 1, 0\n").unwrap();
        assert_eq!(parsed.topology, Topology::from_edges(3, [(0, 1), (1, 2)]).unwrap());
    }

    #[test]
    fn names_on_top_or_on_both_sides_are_read() {
        let both = read("rate,a,\"b, c\"\na,0,1\n\"b, c\",1,0\n").unwrap();
        assert_eq!(both.topology.names(), ["a", "b, c"]);
        assert_eq!(both.topology.edges()[0].rate, Some(1.0));
        let top = read("a,b\n0,2.5\n2.5,0\n").unwrap();
        assert_eq!(top.topology.edges()[0].rate, Some(2.5));
        assert_eq!(top.warnings, [crate::graph::Warning::NumbersReadAsRates]);
        let german = read(";a;b\na;0;2,5\nb;2,5;0\n").unwrap();
        assert_eq!(german.topology, top.topology);
        let pandas = read(",0,1\n0,0,1\n1,1,0\n").unwrap();
        assert_eq!(pandas.topology.names(), ["0", "1"]);
    }

    #[test]
    fn faults_have_their_place() {
        for (text, line, column) in [
            ("0,1\n0,0\n", 1, 3),
            ("0,1\n1\n", 2, 2),
            ("0,1\n1,0,1\n", 2, 5),
            ("0,1\n1,x\n", 2, 3),
            ("0,1,0\n", 1, 6),
            ("0,1\n1,0\n0,1\n", 3, 1),
            ("0,-1\n-1,0\n", 1, 3),
            ("rate,a,b\na,0,1\nc,1,0\n", 3, 1),
        ] {
            assert_eq!(
                place_of_fault(text, Some(Format::AdjacencyCsv)),
                (line, column),
                "{text:?}"
            );
        }
    }

    #[test]
    fn nan_is_refused() {
        let error = read("0,nan\nnan,0\n").unwrap_err().to_string();
        assert!(error.contains("column 3"), "{error}");
    }
}
