//! Which labels are one class although sites write them differently, and what people should know of their classes.

use std::collections::BTreeMap;

use super::cells::canonical;
use super::kind::{answer, plain_word};
use super::labels::shared_meaning;
use super::summary::Summary;
use super::{excerpt, listed};

/// Number of classes that are shown.
const SHOWN: usize = 10;

/// Up to this number of classes, each may have a single row in a small example.
const FEW: usize = 20;

/// Whether a label says yes, as a word or as a digit.
fn bit(label: &str) -> Option<bool> {
    answer(label)
        .or_else(|| ["0", "1"].iter().position(|bit| *bit == canonical(label)).map(|bit| bit == 1))
}

/// A label without its capitals. If all classes `are_answers`, it is also without its code, so `1`, `Y` and `yes` are the same.
fn meaning(label: &str, are_answers: bool) -> String {
    bit(label)
        .filter(|_| are_answers)
        .map_or_else(|| plain_word(&canonical(label)), |bit| bit.to_string())
}

/// The founders' summaries with one name for each class: that of the largest founder. Labels that one founder tells apart stay apart.
pub(super) fn united<'a>(founders: impl Iterator<Item = &'a Summary> + Clone) -> Vec<Summary> {
    let are_answers =
        founders.clone().flat_map(|own| own.classes.keys()).all(|label| bit(label).is_some());
    // By meaning: whether its labels stay apart, the rows of the largest founder that has it, and that founder's label.
    let mut names = BTreeMap::<String, (bool, u64, &String)>::new();
    for founder in founders.clone() {
        let mut own = BTreeMap::new();
        for label in founder.classes.keys() {
            let meaning = shared_meaning(label, are_answers);
            let is_apart = own
                .insert(meaning.clone(), canonical(label))
                .is_some_and(|other| other != canonical(label));
            let name = names.entry(meaning).or_insert((false, 0, label));
            *name = (is_apart, founder.rows, label).max(*name);
        }
    }
    let renamed = |founder: &Summary| {
        let mut classes = BTreeMap::new();
        for (label, rows) in &founder.classes {
            let (is_apart, _, name) = names[&shared_meaning(label, are_answers)];
            let stays = is_apart || canonical(name) == canonical(label);
            *classes.entry(if stays { label } else { name }.clone()).or_default() += rows;
        }
        Summary { classes, ..founder.clone() }
    };
    founders.map(renamed).collect()
}

/// Replaces the labels that are another way to write one of these classes. Returns a note that says which.
/// Stored runs with own rows depend on these rules. [`labels`](super::labels) has those of new
/// runs.
pub fn respell(labels: &mut [String], classes: &[String]) -> Option<String> {
    let are_answers = classes.iter().all(|class| bit(class).is_some());
    let mut known = BTreeMap::<String, Vec<&String>>::new();
    classes
        .iter()
        .for_each(|class| known.entry(meaning(class, are_answers)).or_default().push(class));
    let mut replaced = BTreeMap::<String, Option<&String>>::new();
    for label in labels {
        let class = replaced.entry(label.clone()).or_insert_with(|| {
            match known.get(&meaning(label, are_answers))?[..] {
                [only] if canonical(only) != canonical(label) => Some(only),
                _ => None,
            }
        });
        class.inspect(|class| label.clone_from(class));
    }
    let pair = |(label, class): (String, Option<&String>)| {
        Some(format!("{:?} as {:?}", excerpt(&label), excerpt(class?)))
    };
    let pairs = listed(replaced.into_iter().filter_map(pair));
    (!pairs.is_empty()).then(|| format!("labels are read as the model's classes: {pairs}"))
}

/// The classes with their rows.
pub(super) fn shown(names: &[String], rows: &[usize]) -> String {
    let class = |(name, rows): (&String, &usize)| format!("{} ({rows})", excerpt(name));
    let mut shown: Vec<String> = names.iter().zip(rows).take(SHOWN).map(class).collect();
    let more = names.len().saturating_sub(SHOWN);
    shown.extend((more > 0).then(|| format!("{more} more")));
    shown.join(", ")
}

/// Whether most of these classes have only one or two of the rows.
pub fn are_hardly_classes(classes: usize, rows: usize) -> bool {
    classes > FEW && 2 * classes > rows
}
