//! JSON objects as rows: one per line, or a list of them. Their keys name the columns, in the order in which they first occur.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{
    Deserialize, DeserializeOwned, Deserializer, Error, MapAccess, SeqAccess, Visitor,
};
use serde_json::Value as Json;

use super::Sheet;
use super::dialect::check_lines;
use super::grid::{Grid, Value};

/// The keys and values of an object, in the file's order.
struct Entries(Vec<(String, Json)>);

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Entries, D::Error> {
        deserializer.deserialize_map(Entries(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Entries {
    type Value = Entries;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object with a key for each column")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Entries, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

/// The table of a file.
pub(in crate::data) fn read(bytes: &[u8]) -> Result<Sheet<'static>, String> {
    let mut grid = Grid::default();
    let note = objects(bytes, &mut |Entries(entries), line| {
        // Of two equal keys, the last one counts.
        let columns = Vec::from_iter(entries.iter().map(|(key, _)| grid.column(key)));
        for (column, (_, value)) in columns.into_iter().zip(&entries).rev() {
            push(&mut grid, column, value)?;
        }
        grid.end_row(line);
        Ok(true)
    })?;
    Ok(Sheet::of_grid(grid, note.into_iter().collect()))
}

/// Adds a value to a row. Lists and objects become their text.
pub(super) fn push(grid: &mut Grid, column: usize, value: &Json) -> Result<(), String> {
    match value {
        Json::Null => Ok(()),
        Json::Bool(truth) => grid.push(column, Value::Truth(*truth)),
        Json::Number(number) => match number.as_f64().filter(|_| number.is_f64()) {
            Some(number) => grid.push(column, Value::Number(&number)),
            None => grid.push(column, Value::Number(number)),
        },
        Json::String(text) => grid.push(column, Value::Text(text)),
        nested => grid.push(column, Value::Text(&nested.to_string())),
    }
}

/// Passes each object to `take`, with its line or its place in the list, until that returns `false`. Returns what people should know
/// of the encoding.
pub(in crate::data) fn objects<T: DeserializeOwned>(
    bytes: &[u8],
    take: &mut dyn FnMut(T, usize) -> Result<bool, String>,
) -> Result<Option<String>, String> {
    let (text, note) = crate::data::encoding::text(bytes)?;
    if text.trim_start().starts_with('[') {
        let (text, mut ended) = (without_nan(&text), None);
        let mut json = serde_json::Deserializer::from_str(&text);
        let read = json
            .deserialize_seq(List { take, ended: &mut ended, item: PhantomData })
            .and_then(|()| json.end());
        ended.unwrap_or_else(|| read.map_err(|error| format!("line {}: {error}", error.line())))?;
        return Ok(note);
    }
    check_lines(&text)?;
    let lines =
        crate::base::progress::lines(&text).zip(1..).filter(|(text, _)| !text.trim().is_empty());
    for (text, line) in lines {
        let object = serde_json::from_str(&without_nan(text));
        if !take(object.map_err(|error| format!("line {line}: {error}"))?, line)? {
            break;
        }
    }
    Ok(note)
}

/// Reads the items of a list one by one, so that memory need not hold them all.
struct List<'a, T> {
    take: &'a mut dyn FnMut(T, usize) -> Result<bool, String>,
    /// Why `take` has ended the reading, if it has.
    ended: &'a mut Option<Result<(), String>>,
    item: PhantomData<T>,
}

impl<'de, T: DeserializeOwned> Visitor<'de> for List<'_, T> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of objects")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let mut place = 0;
        while let Some(item) = items.next_element()? {
            place += 1;
            let taken = (self.take)(item, place);
            if taken != Ok(true) {
                *self.ended = Some(taken.map(drop));
                return Err(A::Error::custom("ended"));
            }
        }
        Ok(())
    }
}

/// Python writes `NaN` for a missing number, which is not JSON. It becomes `null` here, except within strings.
fn without_nan(text: &str) -> std::borrow::Cow<'_, str> {
    if !text.contains("NaN") {
        return text.into();
    }
    let (mut plain, mut is_quoted) = (String::with_capacity(text.len()), false);
    for part in text.split_inclusive('"') {
        plain += &if is_quoted { part.into() } else { part.replace("NaN", "null") };
        let backslashes = part.bytes().rev().skip(1).take_while(|byte| *byte == b'\\').count();
        is_quoted = !is_quoted || backslashes % 2 == 1;
    }
    plain.into()
}
