//! The files of other tuners, which are no tables.

use serde_json::Value as Json;

use crate::sheet::json::Entries;

const TABLE: &str = "write a table with the columns name, type (int, float or choice), value, min, \
                     max, log and choices";

/// A JSON object with an object for each parameter, as weather-factory has it, as a list of rows.
/// `None` if the text is anything else.
pub(super) fn rows_of_object(text: &str) -> Option<String> {
    let Entries::<Json>(entries) = serde_json::from_str(text).ok()?;
    let row = |(name, cells): (String, Json)| {
        let mut cells = cells.as_object()?.clone();
        cells.insert("name".into(), name.into());
        Some(Json::Object(cells).to_string() + "\n")
    };
    entries.into_iter().map(row).collect()
}

/// Refuses the files of irace and SMAC by name.
pub(super) fn refuse(text: &str) -> Result<(), String> {
    let Some(line) = text.lines().find(|line| !line.trim().is_empty()) else { return Ok(()) };
    let words: Vec<&str> = line.split_whitespace().collect();
    let has_domain = |kinds: &[&str], brackets: &[char]| {
        words.windows(2).skip(1).any(|two| kinds.contains(&two[0]) && two[1].starts_with(brackets))
    };
    let tuner = if has_domain(&["c", "o", "i", "r", "i,log", "r,log"], &['(']) {
        "irace"
    } else if has_domain(&["real", "integer", "categorical", "ordinal"], &['[', '{']) {
        "SMAC"
    } else {
        return Ok(());
    };
    Err(format!("is a file of {tuner}, which is not read; {TABLE}"))
}
