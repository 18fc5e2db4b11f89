//! How much a run has learned, and what an attack has cost.

use rumormill::model::objective::Evaluation;
use serde::Serialize;

use crate::daemon::report::measure::Measure;
use crate::prepare::prepared::Prepared;

/// A run must gain this much accuracy or R², or this part of any other score, to show a cost.
const LEARNED_MIN: f64 = 0.05;

/// Whether a run withstands its faults, from the best answer to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, derive_more::Display)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Grade {
    #[display("DEFENSE HOLDS")]
    Holds,
    /// Nodes have only broken the protocol, and the honest ones agree. Nobody has measured the cost.
    #[display("CONSENSUS HOLDS")]
    Agreed,
    /// The defense has found all liars, but nobody has measured their cost.
    #[display("LIARS LEFT OUT")]
    LeftOut,
    #[display("UNCLEAR")]
    Unclear,
    #[display("DEFENSE FAILS")]
    Fails,
}

/// What the scores of a task mean. A higher score is better.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scale {
    pub(crate) measure: Measure,
    /// The score without learning: that of the base model, or of the best constant answer.
    pub(crate) floor: f64,
    /// A smaller gain over it could be chance.
    pub(crate) learned_min: f64,
    /// The number of held-out rows.
    pub(crate) rows: usize,
}

impl Scale {
    /// The scale of a run whose base model has this quality.
    pub(crate) fn new(run: &Prepared, base: &Evaluation) -> Scale {
        let measure = Measure::new(&run.manifest.model);
        // An accuracy on n rows has a standard error of at most 0.5/√n.
        let chance = LEARNED_MIN.max((base.count.max(1) as f64).sqrt().recip());
        let (constant, learned_min) = match measure {
            Measure::Accuracy if run.dataset.classes > 1 => {
                (majority(&run.dataset.test.labels), chance)
            }
            Measure::Determination => (0.0, chance),
            _ => (f64::MIN, LEARNED_MIN * base.accuracy.abs()),
        };
        Scale { measure, floor: base.accuracy.max(constant), learned_min, rows: base.count }
    }

    /// What the scores are.
    pub(crate) fn name(&self) -> &'static str {
        if self.measure == Measure::Loss { "negative loss" } else { self.measure.name() }
    }

    /// A score for a table.
    pub(crate) fn cell(&self, score: f64) -> String {
        match self.measure {
            _ if score < -1e6 => "diverged".into(),
            Measure::Loss => Measure::Score.short(score),
            measure => measure.short(score),
        }
    }

    pub(crate) fn learned(&self, score: f64) -> f64 {
        score - self.floor
    }

    /// The accuracy by which two equally good models with this score can differ on the held-out rows.
    /// That is two standard errors, if they disagree on as many rows as each gets wrong.
    pub(crate) fn noise(&self, score: f64) -> f64 {
        match self.measure {
            Measure::Accuracy => 2.0 * ((1.0 - score).max(0.0) / self.rows.max(1) as f64).sqrt(),
            _ => 0.0,
        }
    }

    /// Why a cost within that [`Scale::noise`] decides nothing.
    pub(crate) fn few_rows(&self) -> String {
        format!("But on {} held-out rows, that may be chance.", self.rows)
    }

    /// Says so if a clean run with this score has learned too little for a verdict.
    pub(crate) fn doubt(&self, score: f64) -> Option<String> {
        (self.learned(score) <= self.learned_min).then(|| {
            format!(
                "The clean run has learned too little to tell: it has {}, against {} without learning. Try a longer run, or another --model.",
                self.measure.text(score),
                self.measure.text(self.floor)
            )
        })
    }

    /// A difference of scores, for a sentence.
    pub(crate) fn cost(&self, difference: f64) -> String {
        match self.measure {
            _ if difference <= 0.0 => "nothing".into(),
            Measure::Accuracy => format!("{} points", self.number(difference)),
            _ => self.number(difference),
        }
    }

    /// The difference of scores that a user means by a number. It is the inverse of [`Scale::number`].
    pub(crate) fn of_number(&self, number: f64) -> f64 {
        if self.measure == Measure::Accuracy { number / 100.0 } else { number }
    }

    /// A difference of scores, for a table. Accuracies are in percentage points.
    pub(crate) fn number(&self, difference: f64) -> String {
        match self.measure {
            Measure::Accuracy => format!("{:.1}", 100.0 * difference),
            _ if difference.abs() < 1e3 => format!("{difference:.3}"),
            _ => format!("{difference:.1e}"),
        }
    }
}

/// The share of the most frequent label.
fn majority(labels: &[u16]) -> f64 {
    let mut sorted = labels.to_vec();
    sorted.sort_unstable();
    let most = sorted.chunk_by(PartialEq::eq).map(<[u16]>::len).max();
    most.map_or(0.0, |most| most as f64 / labels.len() as f64)
}
