//! Which columns of a table are features, which one has the labels, and whether the first line names them.

use std::collections::BTreeMap;

use csv::StringRecord;

use super::TableError;
use crate::cells::{Columns, is_missing, is_name_of_labels, plain_name};
use crate::kind::{self, DecimalMark, Kind};
use crate::sheet::Sheet;
use crate::{ModelInput, Purpose, TableHead, excerpt, listed};

/// The place of a feature that a member's table lacks.
pub(super) const ABSENT: usize = usize::MAX;

/// The columns of a table that are read.
pub(super) struct ChosenColumns {
    pub(super) features: Vec<usize>,
    pub(super) label: Option<usize>,
    pub(super) has_names: bool,
    /// Whether the line below the names has the units of the columns.
    pub(super) has_units: bool,
    /// What the columns hold, if a model knows it.
    pub(super) kinds: Vec<Kind>,
    /// The columns that do not count, and why.
    pub(super) notes: Vec<String>,
}

/// The position of a column that the user names.
pub(super) fn find(
    asked: &str,
    first: &StringRecord,
    columns: &Columns,
) -> Result<usize, TableError> {
    columns.position(asked, first).ok_or_else(|| absent(asked, first))
}

fn absent(asked: &str, first: &StringRecord) -> TableError {
    let found = first.iter().take(8).collect::<Vec<_>>().join(", ");
    TableError::Column { asked: asked.to_owned(), found: excerpt(&found) }
}

/// The first row, in which no two columns have one name. The second `size` becomes `size.1`, as in pandas.
pub(super) fn named(first: &StringRecord) -> StringRecord {
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    let mut names = StringRecord::new();
    for cell in first {
        let count = seen.entry(cell).or_default();
        match *count {
            0 => names.push_field(cell),
            _ if cell.is_empty() => names.push_field(cell),
            again => names.push_field(&format!("{cell}.{again}")),
        }
        *count += 1;
    }
    names.set_position(first.position().cloned());
    names
}

/// Chooses the columns of features and labels. `names` is the first line with different names.
pub(super) fn choose(
    sheet: &Sheet<'_>,
    first: &StringRecord,
    names: &StringRecord,
    columns: &Columns,
    model: Option<ModelInput<'_>>,
) -> Result<ChosenColumns, TableError> {
    let asked = columns.label.as_ref().map(|label| find(label, names, columns)).transpose()?;
    let ignored = columns.ignored.iter().map(|name| find(name, names, columns));
    let ignored = ignored.collect::<Result<Vec<usize>, _>>()?;
    let mut read: Vec<usize> = (0..first.len()).filter(|index| !ignored.contains(index)).collect();
    let (below, header) = (sheet.sample(first), sheet.has_names.then_some(true).or(columns.header));
    let kinds = model.map(|model| model.head.kinds.clone()).unwrap_or_default();
    if let Some(ModelInput { head, purpose, .. }) =
        model.filter(|model| !model.head.names.is_empty())
    {
        if let Some(chosen) = by_name(head, purpose, names, asked, &ignored)? {
            return Ok(ChosenColumns { has_units: has_units(&below, &read), ..chosen });
        }
        // With names of its own, a table of other columns would be read in the wrong order.
        if header.unwrap_or_else(|| names_columns(first, &below, &read)) {
            return Err(lacking(head, purpose, names, &head.names));
        }
    }
    let expected = model.map(|model| if kinds.is_empty() { model.features } else { kinds.len() });
    // Rows without names may begin with a number, as the model's training rows did.
    if let Some(expected) = expected
        && model.is_some_and(|model| model.head.is_numbered)
        && ignored.is_empty()
        && (read.len() == expected + 2 || (read.len() == expected + 1 && count_up(first, &below)))
    {
        read.remove(0);
    }
    // A note beside the table has no name, and few cells. Some programs end each line with a separator.
    let is_beside = |index: &usize| {
        let filled =
            below.iter().filter(|row| row.get(*index).is_some_and(|cell| !cell.is_empty())).count();
        first[*index].is_empty() && Some(*index) != asked && 10 * filled < below.len()
    };
    let beside = read
        .iter()
        .skip(expected.unwrap_or(1) + 1)
        .rev()
        .take_while(|index| is_beside(index))
        .count();
    let beside = read.split_off(read.len() - beside);
    let label = match expected {
        Some(expected) if read.len() == expected => None,
        Some(features) if read.len() != features + 1 => {
            return Err(TableError::Width { found: read.len(), features });
        }
        _ => asked.or(read.last().copied()),
    };
    let features: Vec<usize> = read.iter().copied().filter(|index| Some(*index) != label).collect();
    if features.is_empty() {
        return Err(TableError::NoFeatures { line: sheet.line_of(first).max(1) });
    }
    let has_names = header.unwrap_or_else(|| {
        let asked = columns.ignored.iter().chain(&columns.label);
        asked.into_iter().any(|name| {
            name.parse::<usize>().is_err()
                || (Some(name) == columns.label.as_ref() && columns.is_header_cell(name, names))
        }) || names_columns(first, &below, &features)
            || label.is_some_and(|index| {
                is_name_of_labels(&first[index], below.iter().filter_map(|row| row.get(index)))
            })
    });
    let name = |index: &usize| {
        if has_names && !first[*index].is_empty() {
            excerpt(&names[*index])
        } else {
            format!("column {}", index + 1)
        }
    };
    let notes = [
        ("left out by --ignore-columns", ignored),
        ("left out, without a name and nearly empty", beside),
    ];
    let notes = notes.iter().filter(|(_, columns)| !columns.is_empty());
    let notes = notes
        .map(|(why, columns)| format!("{why}: {}", listed(columns.iter().map(name))))
        .chain(columns.ambiguity(names, has_names))
        .collect();
    let has_units = has_names && has_units(&below, &read);
    if has_names && !has_units && model.is_none() && !columns.is_literal {
        check_second_line(sheet, &below, &read)?;
    }
    Ok(ChosenColumns { features, label, has_names, has_units, kinds, notes })
}

/// Whether each row's first cell is one more than that of the row before.
fn count_up(first: &StringRecord, below: &[StringRecord]) -> bool {
    let number = |row: &StringRecord| row.get(0)?.parse::<u64>().ok();
    let follows = |(before, row)| {
        number(before).zip(number(row)).is_some_and(|(a, b)| b.checked_sub(a) == Some(1))
    };
    !below.is_empty() && std::iter::once(first).chain(below).zip(below).all(follows)
}

/// Refuses a second line of names above columns of words. Above numbers, its cells are refused.
fn check_second_line(
    sheet: &Sheet<'_>,
    below: &[StringRecord],
    read: &[usize],
) -> Result<(), TableError> {
    let Some((second, rest)) = below.split_first() else { return Ok(()) };
    let is_name = |&index: &usize| {
        let cell = second.get(index).unwrap_or_default();
        cell.contains(char::is_alphabetic)
            && !is_missing(cell)
            && is_name_of_labels(cell, rest.iter().filter_map(|row| row.get(index)))
    };
    if !sheet.has_names && read.iter().all(is_name) {
        return Err(TableError::Names(sheet.line_of(second)));
    }
    Ok(())
}

/// The columns with the names that a model knows. `None` if the line has none of the names. For a member, `ignored` features are
/// missing.
fn by_name(
    head: &TableHead,
    purpose: Purpose,
    first: &StringRecord,
    asked: Option<usize>,
    ignored: &[usize],
) -> Result<Option<ChosenColumns>, TableError> {
    // The last place of a name comes first. Several columns may have none.
    let places = |name: fn(&str) -> String| {
        let mut places = BTreeMap::<String, Vec<usize>>::new();
        (0..first.len())
            .rev()
            .for_each(|index| places.entry(name(&first[index])).or_default().push(index));
        places
    };
    let (mut exact, similar) = (places(str::to_owned), places(plain_name));
    let mut place = |name: &String| {
        let name_alone =
            || match (&similar.get(&plain_name(name))?[..], plain_name(name).is_empty()) {
                // Two similar names could be exchanged.
                ([only], false) => Some(*only),
                _ => None,
            };
        exact.get_mut(name).and_then(Vec::pop).or_else(name_alone)
    };
    let mut features: Vec<usize> =
        head.names.iter().map(|name| place(name).unwrap_or(ABSENT)).collect();
    let label = asked.or_else(|| place(head.label.as_ref()?));
    let missing = head.names.iter().zip(&features).filter(|(_, place)| **place == ABSENT);
    let missing = Vec::from_iter(missing.map(|(name, _)| name.clone()));
    let is_member = matches!(purpose, Purpose::Member { .. });
    if missing.len() == features.len() {
        return Ok(None);
    }
    let needed = missing.iter().filter(|name| is_member || !head.optional.contains(name));
    let needed = Vec::from_iter(needed.cloned());
    if needed.len() > if is_member { features.len() / 2 } else { 0 } {
        return Err(lacking(head, purpose, first, &needed));
    }
    let mut notes = Vec::new();
    if is_member {
        let label = label.ok_or_else(|| {
            TableError::NoLabels(excerpt(head.label.as_deref().unwrap_or_default()))
        })?;
        let mut is_other = vec![true; first.len()];
        let known = features.iter().chain([&label]).chain(ignored);
        known.filter(|place| **place != ABSENT).for_each(|place| is_other[*place] = false);
        let name = |index: &usize| excerpt(&first[*index]);
        let others = listed((0..first.len()).filter(|index| is_other[*index]).map(|at| name(&at)));
        notes.extend(
            (!others.is_empty())
                .then(|| format!("left out, because the run has no such columns: {others}")),
        );
        notes.extend((!ignored.is_empty()).then(|| {
            let names = listed(ignored.iter().map(name));
            format!("left out by --ignore-columns, and empty in all rows where the run has them: {names}")
        }));
        features
            .iter_mut()
            .filter(|place| ignored.contains(place))
            .for_each(|place| *place = ABSENT);
    }
    notes.extend((!missing.is_empty()).then(|| {
        let names = listed(missing.iter().map(|name| excerpt(name)));
        format!("warning: columns of the run are missing here, so its average stands for them in all rows: {names}")
    }));
    Ok(Some(ChosenColumns {
        features,
        label,
        has_names: true,
        has_units: false,
        kinds: head.kinds.clone(),
        notes,
    }))
}

/// Says that a table lacks these columns of a model.
fn lacking(
    head: &TableHead,
    purpose: Purpose,
    first: &StringRecord,
    missing: &[String],
) -> TableError {
    match purpose {
        Purpose::Member { .. } => {
            let names = listed(missing.iter().map(|name| excerpt(name)));
            TableError::Lacking { lacking: missing.len(), all: head.names.len(), names }
        }
        Purpose::Prediction | Purpose::HeldOut => absent(&missing[0], first),
    }
}

/// Whether the first of these rows has the units of the columns below: no number, and a unit above numbers.
fn has_units(rows: &[StringRecord], read: &[usize]) -> bool {
    let Some((first, rest)) = rows.split_first().filter(|(_, rest)| rest.len() > 1) else {
        return false;
    };
    let is_number = |cell: &str| cell.parse::<f64>().is_ok_and(f64::is_finite);
    let mut above_numbers = 0;
    for &index in read {
        let cell = first.get(index).unwrap_or_default();
        let has_numbers = rest
            .iter()
            .filter_map(|row| row.get(index))
            .all(|cell| is_number(cell) || is_missing(cell));
        let unit = cell.trim_matches(['(', ')', '[', ']']);
        if is_number(cell)
            || !(has_numbers || cell.is_empty())
            || !(kind::is_unit(unit) || unit == "-")
        {
            return false;
        }
        above_numbers += usize::from(has_numbers && !is_missing(cell));
    }
    above_numbers > 0
}

/// Whether the first line names the columns, by what stands in these columns.
///
/// Names are words, and no cells like those below.
fn names_columns(first: &StringRecord, below: &[StringRecord], read: &[usize]) -> bool {
    let is_number = |cell: &str| {
        kind::number(cell, DecimalMark::Point).is_some()
            || kind::number(cell, DecimalMark::Comma).is_some()
    };
    let is_word = |index: &&usize| !is_number(&first[**index]) && !is_missing(&first[**index]);
    if read.iter().any(|index| is_number(&first[*index]))
        || !read.iter().any(|index| is_word(&index))
    {
        return false;
    }
    // In a table of words, a line of names has words of its own.
    let cells = |index: usize| below.iter().filter_map(move |row| row.get(index));
    let has_numbers = read.iter().any(|&index| cells(index).next().is_some_and(is_number));
    let recurs = read
        .iter()
        .filter(is_word)
        .filter(|index| cells(**index).any(|cell| cell == &first[**index]))
        .count();
    has_numbers || 2 * recurs < read.len()
}
