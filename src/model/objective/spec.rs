//! The names of models, as the command line and the manifest have them.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use super::language::{LanguageSpec, LanguageSpecError};

/// The name of a model.
#[derive(Clone, Debug, PartialEq)]
pub enum ModelSpec {
    /// `logistic`, or `logistic:L2` with a penalty of `L2/2 · |weights|²`: two classes.
    ///
    /// `logistic:L2:no-bias` is the problem of the optimization literature, where the penalty
    /// covers every parameter.
    Logistic {
        /// The penalty's factor, at least zero.
        l2: f64,
        /// Whether there is a bias; it has no penalty.
        bias: bool,
    },
    /// `linear`, or `linear:L2` with a penalty of `L2/2 · |weights|²`: least squares onto the
    /// classes.
    Linear {
        /// The penalty's factor, at least zero.
        l2: f64,
    },
    /// `cnn`: two convolutions and two layers, for square images.
    Cnn,
    /// `mlp:H[,H2…][:L2]`: hidden layers of these sizes with rectified units, then softmax. Without any, it is `softmax[:L2]`.
    Mlp {
        /// The sizes, first hidden layer first.
        hidden: Vec<usize>,
        /// The factor of the penalty `L2/2 · |weights|²`, at least zero.
        l2: f64,
        /// Whether scaled features are clipped to ±[`CLIP`]. Its name then ends with `:clip`.
        clips: bool,
    },
    /// `regression[::L2]`, or `regression:H[,H2…][:L2]` with hidden layers: predicts a number.
    Regression {
        /// The sizes, first hidden layer first.
        hidden: Vec<usize>,
        /// The factor of the penalty `L2/2 · |weights|²`, at least zero.
        l2: f64,
        /// Whether scaled features are clipped to ±[`CLIP`]. Its name then ends with `:clip`.
        clips: bool,
    },
    /// `language:…`: a pretrained transformer, whose weights are in a folder.
    Language(LanguageSpec),
    /// `program`, or `program:score`: a model whose losses a program of the user computes.
    Program {
        /// Whether it gives a score of held-out rows besides their loss.
        has_score: bool,
    },
    /// `script`: a model that each member trains in a loop of its own.
    Script,
    /// `black-box`: the parameters of a function that gives only a number.
    BlackBox,
}

/// A model that clips its features does so at this number of standard deviations. A hidden layer extrapolates wildly beyond the rows
/// that it has learned from, so a few outliers would outweigh all other rows.
pub const CLIP: f32 = 3.0;

/// The name of [`ModelSpec::Script`].
pub const SCRIPT: &str = "script";

/// The name of [`ModelSpec::BlackBox`].
pub const BLACK_BOX: &str = "black-box";

impl ModelSpec {
    /// Whether only code of the user can compute it.
    pub fn is_users(&self) -> bool {
        matches!(self, ModelSpec::Program { .. } | ModelSpec::Script | ModelSpec::BlackBox)
    }

    /// Whether it is a linear head on a frozen language model.
    pub fn is_linear_probe(&self) -> bool {
        matches!(self, ModelSpec::Language(spec) if spec.linear_probe.is_some())
    }

    /// Whether adapters along the inputs of a language model's upper layers are trained.
    pub fn has_input_adapters(&self) -> bool {
        matches!(self, ModelSpec::Language(spec) if spec.input_adapters.is_some())
    }

    /// Whether it is one of the small models for tables and images.
    pub fn is_built_in(&self) -> bool {
        !self.is_users() && !matches!(self, ModelSpec::Language(_))
    }

    /// Whether it clips its features to ±[`CLIP`].
    pub fn clips(&self) -> bool {
        matches!(
            self,
            ModelSpec::Mlp { clips: true, .. } | ModelSpec::Regression { clips: true, .. }
        )
    }

    /// Whether there are layers between the rows and the output. The loss of a model without them is convex.
    pub fn has_hidden_layers(&self) -> bool {
        match self {
            ModelSpec::Logistic { .. } | ModelSpec::Linear { .. } => false,
            ModelSpec::Regression { hidden, .. } | ModelSpec::Mlp { hidden, .. } => {
                !hidden.is_empty()
            }
            ModelSpec::Cnn
            | ModelSpec::Language(_)
            | ModelSpec::Program { .. }
            | ModelSpec::Script
            | ModelSpec::BlackBox => true,
        }
    }
}

/// Maximum size of a hidden layer: a guess at what one-scalar updates can still train.
pub const HIDDEN_MAX: usize = 4096;

/// Maximum number of hidden layers.
pub const DEPTH_MAX: usize = 8;

/// The names of models, for messages.
const KNOWN: &str = "softmax, linear[:L2], logistic[:L2[:no-bias]], mlp:H[,H2…], cnn and regression[:H,…]; a pretrained \
                     transformer is named with --weights";

/// Why a text does not name a model.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ModelSpecError {
    /// An unknown word.
    #[error("unknown model {0:?}; known are {KNOWN}")]
    Unknown(String),
    /// A hidden layer with an invalid size.
    #[error("hidden layer size {0:?} is not a number from 1 to {HIDDEN_MAX}")]
    Hidden(String),
    /// Too many hidden layers.
    #[error("{0} hidden layers; at most {DEPTH_MAX} are supported")]
    Depth(usize),
    /// An invalid penalty.
    #[error("penalty {0:?} is not a number from 0 on")]
    Penalty(String),
    /// An invalid language model.
    #[error(transparent)]
    Language(#[from] LanguageSpecError),
}

impl FromStr for ModelSpec {
    type Err = ModelSpecError;

    fn from_str(text: &str) -> Result<ModelSpec, ModelSpecError> {
        let (word, rest) = match text.split_once(':') {
            Some((word, rest)) => (word, Some(rest)),
            None => (text, None),
        };
        match (word, rest) {
            ("softmax", l2) => Ok(ModelSpec::Mlp {
                hidden: Vec::new(),
                l2: l2.map_or(Ok(0.0), penalty)?,
                clips: false,
            }),
            ("program", None | Some("score")) => {
                Ok(ModelSpec::Program { has_score: rest.is_some() })
            }
            (SCRIPT, None) => Ok(ModelSpec::Script),
            (BLACK_BOX, None) => Ok(ModelSpec::BlackBox),
            ("cnn", None) => Ok(ModelSpec::Cnn),
            ("language", Some(spec)) => Ok(ModelSpec::Language(spec.parse()?)),
            ("linear", None) => Ok(ModelSpec::Linear { l2: 0.0 }),
            ("linear", Some(l2)) => Ok(ModelSpec::Linear { l2: penalty(l2)? }),
            ("logistic", None) => Ok(ModelSpec::Logistic { l2: 0.0, bias: true }),
            ("logistic", Some(rest)) => match rest.split_once(':') {
                None => Ok(ModelSpec::Logistic { l2: penalty(rest)?, bias: true }),
                Some((l2, "no-bias")) => Ok(ModelSpec::Logistic { l2: penalty(l2)?, bias: false }),
                Some(_) => Err(ModelSpecError::Unknown(text.to_owned())),
            },
            ("mlp", Some(rest)) => {
                layers(rest).map(|(hidden, l2, clips)| ModelSpec::Mlp { hidden, l2, clips })
            }
            ("regression", None) => {
                Ok(ModelSpec::Regression { hidden: Vec::new(), l2: 0.0, clips: false })
            }
            ("regression", Some(rest)) => {
                layers(rest).map(|(hidden, l2, clips)| ModelSpec::Regression { hidden, l2, clips })
            }
            _ => Err(ModelSpecError::Unknown(text.to_owned())),
        }
    }
}

fn penalty(text: &str) -> Result<f64, ModelSpecError> {
    let l2 = text.parse().ok().filter(|l2| (0.0..f64::INFINITY).contains(l2));
    l2.ok_or_else(|| ModelSpecError::Penalty(text.to_owned()))
}

/// Reads `H[,H2…][:L2][:clip]` or `:L2`.
fn layers(text: &str) -> Result<(Vec<usize>, f64, bool), ModelSpecError> {
    let clipped = text.strip_suffix(":clip");
    match clipped.unwrap_or(text).split_once(':') {
        None => Ok((hidden_sizes(clipped.unwrap_or(text))?, 0.0, clipped.is_some())),
        Some(("", l2)) if clipped.is_none() => Ok((Vec::new(), penalty(l2)?, false)),
        Some((sizes, l2)) => Ok((hidden_sizes(sizes)?, penalty(l2)?, clipped.is_some())),
    }
}

fn hidden_sizes(text: &str) -> Result<Vec<usize>, ModelSpecError> {
    let hidden: Vec<usize> = text.split(',').map(hidden_size).collect::<Result<_, _>>()?;
    if hidden.len() > DEPTH_MAX {
        return Err(ModelSpecError::Depth(hidden.len()));
    }
    Ok(hidden)
}

fn hidden_size(text: &str) -> Result<usize, ModelSpecError> {
    let size = text.parse().ok().filter(|size| (1..=HIDDEN_MAX).contains(size));
    size.ok_or_else(|| ModelSpecError::Hidden(text.to_owned()))
}

impl fmt::Display for ModelSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ModelSpec::Program { has_score } => {
                f.write_str(if *has_score { "program:score" } else { "program" })
            }
            ModelSpec::Script => f.write_str(SCRIPT),
            ModelSpec::BlackBox => f.write_str(BLACK_BOX),
            ModelSpec::Cnn => f.write_str("cnn"),
            ModelSpec::Language(spec) => write!(f, "language:{spec}"),
            ModelSpec::Linear { l2: 0.0 } => f.write_str("linear"),
            ModelSpec::Linear { l2 } => write!(f, "linear:{l2:?}"),
            ModelSpec::Logistic { l2: 0.0, bias: true } => f.write_str("logistic"),
            ModelSpec::Logistic { l2, bias: true } => write!(f, "logistic:{l2:?}"),
            ModelSpec::Logistic { l2, bias: false } => write!(f, "logistic:{l2:?}:no-bias"),
            ModelSpec::Mlp { hidden, l2, clips } | ModelSpec::Regression { hidden, l2, clips } => {
                let clip = if *clips { ":clip" } else { "" };
                let sizes = hidden.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
                let name = match self {
                    ModelSpec::Mlp { .. } if hidden.is_empty() => "softmax".into(),
                    ModelSpec::Mlp { .. } => format!("mlp:{sizes}"),
                    _ => format!("regression:{sizes}"),
                };
                if *l2 == 0.0 {
                    write!(f, "{}{clip}", name.trim_end_matches(':'))
                } else {
                    write!(f, "{name}:{l2:?}{clip}")
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_names_survive_a_round_trip() {
        for name in [
            "softmax",
            "logistic",
            "logistic:0.001",
            "logistic:0.01:no-bias",
            "logistic:0.0:no-bias",
            "linear",
            "linear:0.5",
            "cnn",
            "mlp:32",
            "mlp:64,32,1",
            "regression",
            "regression:32",
            "softmax:0.5",
            "mlp:8,4:6.7e-6",
            "regression::0.3",
            "regression:8:0.3",
            "regression:8:0.3:clip",
            "mlp:8,4:clip",
            "language:classify;head=linear",
        ] {
            assert_eq!(name.parse::<ModelSpec>().unwrap().to_string(), name);
        }
        assert_eq!("logistic:1e-3".parse(), Ok(ModelSpec::Logistic { l2: 1e-3, bias: true }));
    }

    #[test]
    fn wrong_model_names_are_refused() {
        let error = |text: &str| text.parse::<ModelSpec>().unwrap_err();
        for text in ["", "mlp", "program:1", "cnn:3", "logistic:0:bias"] {
            assert_eq!(error(text), ModelSpecError::Unknown(text.to_owned()));
        }
        for size in ["", "0", "-1", "4097", "x"] {
            assert_eq!(error(&format!("mlp:8,{size}")), ModelSpecError::Hidden(size.to_owned()));
        }
        assert_eq!(error("mlp:1,1,1,1,1,1,1,1,1"), ModelSpecError::Depth(9));
        for l2 in ["-1", "nan", "inf"] {
            for model in ["logistic", "linear", "softmax", "mlp:8", "regression:"] {
                let error = error(&format!("{model}:{l2}"));
                assert_eq!(error, ModelSpecError::Penalty(l2.to_owned()));
            }
        }
    }
}
