//! How well a model tells each class from the others, for the page, `eval` and `predict`.

use std::collections::{BTreeMap, BTreeSet};

use rumormill::data::cells::canonical;
use rumormill::model::objective::Confusion;
use serde::{Deserialize, Serialize};

/// Maximum number of classes in a table for people.
const SHOWN: usize = 20;

/// Precision, recall and the confusion matrix.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClassReport {
    classes: Vec<ClassLine>,
    /// The rows by their class, and then by the predicted one.
    confusion: Vec<Vec<u64>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ClassLine {
    class: String,
    rows: u64,
    /// The part of the rows predicted as this class that are of it.
    precision: f64,
    /// The part of its rows that are found.
    recall: f64,
}

/// The classes with these `names` that have rows, and that the model has predicted for no row.
pub(crate) fn never_predicted(names: &[String], counts: &Confusion) -> Vec<String> {
    let predicted = BTreeSet::from_iter(counts.cells().map(|(_, predicted, _)| predicted));
    let present = BTreeSet::from_iter(counts.cells().map(|(class, ..)| class));
    present.difference(&predicted).filter_map(|class| names.get(*class).cloned()).collect()
}

impl ClassReport {
    /// The report on the classes with these names. `None` if no row was classified.
    pub(crate) fn new(names: &[String], counts: &Confusion) -> Option<ClassReport> {
        counts.cells().next()?;
        let mut confusion = vec![vec![0; names.len()]; names.len()];
        for (class, predicted, rows) in counts.cells() {
            *confusion.get_mut(class)?.get_mut(predicted)? = rows;
        }
        let line = |(class, name): (usize, &String)| {
            let rows: u64 = confusion[class].iter().sum();
            let predicted: u64 = confusion.iter().map(|row| row[class]).sum();
            let [precision, recall] =
                [predicted, rows].map(|all| confusion[class][class] as f64 / all.max(1) as f64);
            ClassLine { class: name.clone(), rows, precision, recall }
        };
        Some(ClassReport { classes: names.iter().enumerate().map(line).collect(), confusion })
    }

    /// Compares predicted classes with labels. Labels of no known class are left out.
    pub(crate) fn compare(
        names: &[String],
        predicted: impl Iterator<Item = usize>,
        labels: &[String],
    ) -> Option<ClassReport> {
        let places: BTreeMap<String, usize> =
            names.iter().map(|class| canonical(class)).zip(0..).collect();
        let mut counts = Confusion::default();
        for (predicted, label) in predicted.zip(labels) {
            if let Some(class) = places.get(&canonical(label)) {
                counts.add(*class, predicted);
            }
        }
        ClassReport::new(names, &counts)
    }

    /// As many of the first classes as people can look at.
    pub(crate) fn shortened(mut self) -> ClassReport {
        self.classes.truncate(SHOWN);
        self.confusion.truncate(SHOWN);
        self.confusion.iter_mut().for_each(|row| row.truncate(SHOWN));
        self
    }

    /// A line for each class: its rows, precision and recall, and how many of its rows are taken for each class.
    pub(crate) fn to_text(&self) -> String {
        let ClassReport { classes, confusion } = self.clone().shortened();
        let name = |line: &ClassLine, len: usize| -> String {
            line.class.chars().filter(|letter| !letter.is_control()).take(len).collect()
        };
        let width = classes.iter().map(|line| name(line, 30).chars().count()).fold(5, usize::max);
        let mut text = format!(
            "{:width$}  {:>7} {:>9} {:>7}  taken for:",
            "class", "rows", "precision", "recall"
        );
        text.extend(classes.iter().map(|line| format!(" {:>6}", name(line, 6))));
        for (line, row) in classes.iter().zip(confusion) {
            let [precision, recall] = [100.0 * line.precision, 100.0 * line.recall];
            text += &format!(
                "\n{:width$}  {:>7} {precision:>7.1} % {recall:>5.1} %{:12}",
                name(line, 30),
                line.rows,
                ""
            );
            text.extend(row.iter().map(|rows| format!(" {rows:>6}")));
        }
        if self.classes.len() > SHOWN {
            text += &format!("\nand {} more classes", self.classes.len() - SHOWN);
        }
        text + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_has_its_precision_and_recall() {
        let names = ["ash", "elm", "1"].map(String::from);
        let labels = ["ash", "ash", "ash", "elm", "elm", "1.0", "oak"].map(String::from);
        let report =
            ClassReport::compare(&names, [0, 0, 1, 1, 1, 2, 0].into_iter(), &labels).unwrap();
        assert_eq!(report.confusion, [[2, 1, 0], [0, 2, 0], [0, 0, 1]]);
        let words = report.to_text().split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("ash 3 100.0 % 66.7 % 2 1 0 elm 2 66.7 % 100.0 % 0 2 0"), "{words}");
    }
}
