//! JSON objects as rows: one per line, or a list of them. Their keys name the columns, in the order in which they first occur.

use std::fmt;

use serde::de::{
    Deserialize, DeserializeOwned, Deserializer, Error, MapAccess, SeqAccess, Visitor,
};
use serde_json::Value as Json;

use super::dialect::check_lines;
use super::grid::{Grid, Value};
use super::{COLUMNS_MAX, Sheet};
use crate::json::Object;

/// What helps if a file is JSON of another shape.
const SHAPE: &str =
    "write an object per line, or a list of objects (in pandas: orient=\"records\")";

/// The keys and values of an object, in the file's order.
pub(crate) struct Entries<V = Json>(pub(crate) Vec<(String, V)>);

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Entries<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Entries<V>, D::Error> {
        deserializer.deserialize_map(Entries(Vec::new()))
    }
}

impl<'de, V: Deserialize<'de>> Visitor<'de> for Entries<V> {
    type Value = Entries<V>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object with a key for each column")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Entries<V>, A::Error> {
        while let Some(entry) = map.next_entry()? {
            if self.0.len() == COLUMNS_MAX {
                return Err(A::Error::custom(format!("a row has more than {COLUMNS_MAX} columns")));
            }
            self.0.push(entry);
        }
        Ok(self)
    }
}

/// The table of a file.
pub(crate) fn read(bytes: &[u8]) -> Result<Sheet<'static>, String> {
    let (mut grid, mut is_nested) = (Grid::default(), false);
    let note = rows::<Json>(bytes, &mut |Entries(entries), line| {
        let nested = entries.iter().filter(|(_, value)| value.is_object() || value.is_array());
        is_nested = grid.len() == 0 && 2 * nested.count() >= entries.len().max(1);
        // Of two equal keys, the last one counts.
        let columns = grid.columns(entries.iter().map(|(key, _)| key.as_str()));
        for (column, (_, value)) in columns.into_iter().zip(&entries).rev() {
            push(&mut grid, column, value)?;
        }
        grid.end_row(line);
        Ok(true)
    })?;
    if is_nested {
        return Err(format!("this is one object, with lists or objects in it; {SHAPE}"));
    }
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
pub(crate) fn objects(
    bytes: &[u8],
    take: &mut dyn FnMut(Object, usize) -> Result<bool, String>,
) -> Result<Option<String>, String> {
    rows(bytes, &mut |Entries(entries), line| take(Object::from_iter(entries), line))
}

/// Takes a row with its line. Returns whether the next one is wanted.
type Take<'a, V> = &'a mut dyn FnMut(Entries<V>, usize) -> Result<bool, String>;

fn rows<V: DeserializeOwned>(bytes: &[u8], take: Take<'_, V>) -> Result<Option<String>, String> {
    let (text, note) = crate::encoding::text(bytes)?;
    if text.trim_start().starts_with('[') {
        let (text, mut ended) = (without_nan(&text), None);
        let mut json = serde_json::Deserializer::from_str(&text);
        let read = json.deserialize_seq(List { take, ended: &mut ended }).and_then(|()| json.end());
        ended.unwrap_or_else(|| read.map_err(|error| located(&error, error.line())))?;
        return Ok(note);
    }
    check_lines(&text)?;
    // A fence stands around rows that were copied out of a chat.
    let is_row = |text: &str| !text.trim().is_empty() && !text.starts_with("```");
    for (text, line) in
        rumormill_base::progress::lines(&text).zip(1..).filter(|(text, _)| is_row(text))
    {
        let object = serde_json::from_str(&without_nan(text));
        if !take(object.map_err(|error| located(&error, line))?, line)? {
            break;
        }
    }
    Ok(note)
}

/// An error in this line of the file.
fn located(error: &serde_json::Error, line: usize) -> String {
    let message = error.to_string();
    let problem = message.rsplit_once(" at line ").map_or(&*message, |(problem, _)| problem);
    let advice = if error.is_eof() && line == 1 { format!("; {SHAPE}") } else { String::new() };
    format!("line {line}, character {}: {problem}{advice}", error.column().max(1))
}

/// Reads the items of a list one by one, so that memory need not hold them all.
struct List<'a, V> {
    take: Take<'a, V>,
    /// Why `take` has ended the reading, if it has.
    ended: &'a mut Option<Result<(), String>>,
}

impl<'de, V: Deserialize<'de>> Visitor<'de> for List<'_, V> {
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
