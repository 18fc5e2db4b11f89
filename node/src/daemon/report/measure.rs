//! How the quality of a model is named and shown.

use rumormill::model::objective::{BLACK_BOX, SCRIPT};
use rumormill::run::failure::Failure;

use crate::daemon::report::point::Point;
use crate::daemon::report::sample::Sample;

/// What tells how good a model is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Measure {
    /// The share of rows that are classified correctly.
    #[default]
    Accuracy,
    /// The coefficient of determination, for models that predict a number.
    Determination,
    /// The mean reward of a language model's answers. The loss is its negative, so people do not see it.
    Reward,
    /// What a program says. Higher is better.
    Score,
    /// Only the loss. Its negative stands for the accuracy, so people do not see that.
    Loss,
    /// The loss of a script on its last minibatch, if it is known.
    TrainingLoss,
    /// The value of a black box, as the loss.
    Value,
}

/// What a panel of the metrics history shows: its title, and the value of a point.
pub(crate) type Panel = (&'static str, fn(&Point) -> f64);

impl Measure {
    /// That of a model, as the manifest names it.
    pub(crate) fn new(model: &str) -> Measure {
        match () {
            () if model.starts_with("regression") => Measure::Determination,
            () if model.starts_with("language:") && model.contains(";reward=") => Measure::Reward,
            () if model == "program:score" => Measure::Score,
            () if model == "program" => Measure::Loss,
            () if model == SCRIPT => Measure::TrainingLoss,
            () if model == BLACK_BOX => Measure::Value,
            () => Measure::Accuracy,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Measure::Accuracy => "accuracy",
            Measure::Determination => "R²",
            Measure::Reward => "reward",
            Measure::Score | Measure::Loss | Measure::TrainingLoss => "score",
            Measure::Value => "value",
        }
    }

    /// The word for where it is measured, with a blank.
    pub(crate) fn rows(self) -> &'static str {
        if self == Measure::Value { "" } else { "held-out " }
    }

    /// What the two panels of the metrics history show.
    pub(crate) fn panels(self) -> [Panel; 2] {
        match self {
            Measure::Reward => [
                ("reward on training rows", |point| 0.0 - point.train_loss),
                ("reward on held-out rows", |point| point.accuracy),
            ],
            Measure::Loss => [
                ("loss on training rows", |point| point.train_loss),
                ("loss on held-out rows", |point| point.loss),
            ],
            Measure::TrainingLoss => [
                ("training loss", |point| point.train_loss),
                ("MB sent", |point| point.bytes_sent as f64 / 1e6),
            ],
            Measure::Value => {
                [("value", |point| point.loss), ("calls", |point| point.calls.unwrap_or(0) as f64)]
            }
            _ => [
                ("loss on held-out rows", |point| point.loss),
                (self.name(), |point| point.accuracy),
            ],
        }
    }

    /// How good a model is, in a sentence.
    pub(crate) fn quality(self, value: f64, loss: f64) -> String {
        match self {
            Measure::Reward | Measure::TrainingLoss => self.text(value),
            Measure::Loss => format!("loss {loss:.4}"),
            Measure::Value => self.text(-loss),
            _ => format!("{}, loss {loss:.4}", self.text(value)),
        }
    }

    /// How good a model is, in a sentence that names its rows if they are only a `sample` of the held-out ones.
    pub(crate) fn estimate(self, value: f64, loss: f64, sample: Option<Sample>) -> String {
        let Some(sample) = sample else { return self.quality(value, loss) };
        let quality = match self {
            Measure::Accuracy if sample.shows_accuracy() => {
                let margin = 100.0 * sample.margin(value);
                format!("accuracy {:.1} ± {margin:.1} %, loss {loss:.4}", 100.0 * value)
            }
            Measure::Accuracy => format!("loss {loss:.4}"),
            _ => self.quality(value, loss),
        };
        format!("{quality} on {} of {} rows", sample.rows, sample.of)
    }

    /// How training has failed, and what helps.
    pub(crate) fn failure(self, failure: Failure) -> String {
        let what = match failure {
            Failure::Diverged if self == Measure::TrainingLoss => {
                return "training has failed: the scripts' loss has diverged, and has not come down again; lower the learning rate, \
                        or clip the gradients"
                    .into();
            }
            Failure::Diverged => "the model has diverged, and its loss is not finite".into(),
            Failure::WorseThanBase { before, after } if self == Measure::Reward => {
                format!("the held-out reward fell from {:.4} to {:.4}", -before, -after)
            }
            Failure::WorseThanBase { before, after } => {
                format!(
                    "the model is worse than its base model: the held-out loss rose from {before:.4} to {after:.4}"
                )
            }
            Failure::FarFromTrials { expected, reached } => {
                format!(
                    "the model has {}, but trials on one machine reached {}",
                    self.text(reached),
                    self.text(expected)
                )
            }
        };
        format!("training has failed: {what}")
    }

    /// A value for a table.
    pub(crate) fn short(self, value: f64) -> String {
        match self {
            Measure::Accuracy => format!("{:.2}%", 100.0 * value),
            Measure::Determination | Measure::Reward | Measure::Score => format!("{value:.4}"),
            Measure::Loss | Measure::TrainingLoss => "-".into(),
            Measure::Value if (1e-3..1e7).contains(&value.abs()) || value == 0.0 => {
                format!("{:.4}", 0.0 - value)
            }
            Measure::Value => format!("{:.3e}", -value),
        }
    }

    /// A value in a sentence.
    pub(crate) fn text(self, value: f64) -> String {
        match self {
            Measure::Accuracy => format!("accuracy {:.2} %", 100.0 * value),
            Measure::Loss => format!("loss {:.4}", -value),
            Measure::TrainingLoss if value.is_nan() => "training loss unknown".into(),
            Measure::TrainingLoss => format!("training loss {:.4}", -value),
            Measure::Value => format!("value {}", self.short(value)),
            _ => format!("{} {value:.4}", self.name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_accuracy_on_some_rows_names_them_and_its_margin_and_needs_a_hundred() {
        let shown = |rows| Measure::Accuracy.estimate(0.76, 0.5, Some(Sample { rows, of: 300 }));
        assert_eq!(shown(150), "accuracy 76.0 ± 4.9 %, loss 0.5000 on 150 of 300 rows");
        assert_eq!(shown(38), "loss 0.5000 on 38 of 300 rows");
        assert_eq!(Measure::Accuracy.estimate(0.76, 0.5, None), "accuracy 76.00 %, loss 0.5000");
    }

    #[test]
    fn runs_by_reward_show_rewards_and_no_loss() {
        let point = Point { train_loss: -0.5, loss: -0.75, accuracy: 0.75, ..Point::default() };
        let measure = Measure::new("language:chat;reward=exact;answer=24");
        assert_eq!(measure.panels().map(|(_, value)| value(&point)), [0.5, 0.75]);
        assert_eq!(measure.quality(point.accuracy, point.loss), "reward 0.7500");
        let others = Measure::new("mlp:32");
        assert_eq!(others.panels().map(|(_, value)| value(&point)), [-0.75, 0.75]);
        assert_eq!(others.quality(0.5, 0.25), "accuracy 50.00 %, loss 0.2500");
    }
}
