//! The lines that a script says, and those with which its node opens a session.

use std::collections::BTreeSet;
use std::path::Path;

use rumormill::learner::script::{Stated, Steps};
use rumormill::model::params::TensorSpec;
use rumormill::sparse::settings::{BUFFERS_MAX, SPARSE_PARAMETERS_MAX, TENSORS_MAX};
use serde::{Deserialize, Serialize};

use super::columns::Columns;
use super::sketch::Sketch;
use crate::program::message::excerpt;

/// Maximum length of a line from a script. The names of the most tensors fit.
pub(super) const LINE_LEN_MAX: u64 = 16 << 20;

/// The keys of orders that let a script end with its own weights.
const OWN_END_KEYS: [&str; 4] = ["stands_still", "waits", "is_own", "is_stale"];

/// The keys of orders for a script that has a supervisor, and can start alone.
const SUPERVISED_KEYS: [&str; 5] = ["backlog", "limit", "keeps", "drops", "evenness"];

/// What a node tells a script before the run. Later, it gives [orders](rumormill::learner::script::Order).
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "do", rename_all = "lowercase")]
pub enum Opening<'a> {
    /// Describe the model again, with the tensors that release 0.3.0 would share. The run is a
    /// successor of one of that release.
    Describe,
    /// Write the first weights to `file`, and what only exports need to `fixed`.
    Open {
        /// The file through which weights pass.
        file: &'a Path,
        /// If `file` names POSIX shared memory instead, its number of bytes.
        #[serde(skip_serializing_if = "Option::is_none")]
        memory: Option<usize>,
        /// A new safetensors file, if one is wanted.
        fixed: Option<&'a Path>,
    },
    /// Train alone: there is no run for this training.
    Alone,
}

/// What a script says.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(tag = "say", rename_all = "lowercase")]
pub enum Said {
    /// Its first line.
    Model(Description),
    /// The answer to [`Opening::Open`].
    Opened,
    /// The answer to `train`.
    Trained(Box<Cut>),
    /// It wants to see the agreed model.
    Agreed,
    /// It goes on after `release`.
    Progress(Stated),
    /// It exits after `release`, and waits for `finish`.
    Exits,
    /// It is blocked until an order comes, or no longer is.
    Waits {
        /// What it waits for.
        #[serde(rename = "for")]
        need: Option<Need>,
    },
    /// Its last line in this training.
    Farewell(Farewell),
}

/// What a script says at the end of a round.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Cut {
    /// What the run needs of it.
    #[serde(flatten)]
    pub steps: Steps,
    /// The last held-out loss that it has printed or named. Only its own user is told.
    pub(super) evaluation: Option<f64>,
    /// A summary of its input features, once.
    pub(super) columns: Option<Columns>,
}

/// What a blocked script waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Need {
    /// Its next round, or the last model of its loop.
    Round,
    /// The end of a run whose steps it has all taken.
    End,
    /// That the run has its last steps, so that it can exit.
    Exit,
}

/// How a training of a script has ended.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Farewell {
    /// The weights that it has held.
    pub weights: Held,
    /// A hash of the parameters that the run has trained.
    pub hash: Option<String>,
    /// Whether it begins another training at once.
    #[serde(default)]
    pub next: bool,
    /// Whether it has trained other models alone meanwhile.
    #[serde(default)]
    pub has_others: bool,
}

/// Which weights a script holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Held {
    /// The model with which the run has ended or paused.
    Last,
    /// An earlier agreed model.
    Agreed,
    /// Some that it has loaded or written after its last step.
    Loaded,
    /// Its own.
    Own,
    /// Those of a training without a run.
    Alone,
}

/// A script's model.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct Description {
    protocol: u32,
    tensors: Vec<(String, Vec<usize>)>,
    #[serde(default)]
    buffers: Vec<(String, Vec<usize>)>,
    /// How many of the tensors, from the first one on, it does not train yet.
    #[serde(default)]
    thawing: usize,
    /// Whether it knows the [`OWN_END_KEYS`].
    #[serde(default)]
    may_end_alone: bool,
    /// Whether it knows the order `start` and the [`SUPERVISED_KEYS`], and says when it waits.
    #[serde(default)]
    pub(super) may_start_alone: bool,
    /// The step of its loop at which it goes on from a checkpoint of its own.
    #[serde(default)]
    pub resumed_at: u64,
    /// Whether it knows the key `orthogonalize`.
    #[serde(default)]
    pub may_orthogonalize: bool,
    /// A hash of the tensors that are not trained.
    #[serde(default)]
    pub frozen: String,
    /// A sketch of each of these tensors.
    #[serde(default)]
    pub sketches: Vec<Sketch>,
    /// The bytes that it needs as a member, beyond those that it needs alone.
    #[serde(default)]
    pub memory: u64,
    /// The number of its trainings since the last one that it has described. `None` if it cannot train alone.
    pub skipped: Option<u32>,
    /// A name for people.
    pub name: Option<String>,
}

impl Said {
    /// Reads a line of a script.
    ///
    /// # Errors
    /// What the script does wrong.
    pub fn parse(line: &str) -> Result<Said, String> {
        let said = serde_json::from_str(line).map_err(|error| {
            format!(
                "sends {:?}, which is no line of protocol 2 or 3: {:.200}",
                excerpt(line),
                error.to_string()
            )
        })?;
        if let Said::Model(description) = &said {
            description.check()?;
        }
        Ok(said)
    }
}

fn values(tensors: &[(String, Vec<usize>)]) -> u64 {
    let len = |shape: &[usize]| shape.iter().fold(1_u64, |len, n| len.saturating_mul(*n as u64));
    tensors.iter().fold(0, |sum, (_, shape)| sum.saturating_add(len(shape)))
}

fn specs(tensors: &[(String, Vec<usize>)]) -> Vec<TensorSpec> {
    tensors.iter().map(|(name, shape)| TensorSpec::new(name, shape)).collect()
}

impl Description {
    /// Whether the script expects this key in an order. Clients of release 0.4.0 get only the keys of that release.
    pub(super) fn knows(&self, key: &str) -> bool {
        match key {
            "orthogonalize" => self.may_orthogonalize,
            _ if SUPERVISED_KEYS.contains(&key) => self.may_start_alone,
            _ => self.may_end_alone || !OWN_END_KEYS.contains(&key),
        }
    }

    fn check(&self) -> Result<(), String> {
        if !(2..=3).contains(&self.protocol) {
            return Err(format!(
                "speaks protocol {}, but this program speaks 2 and 3",
                self.protocol
            ));
        }
        let mut names = BTreeSet::from(["__metadata__"]);
        let mut all = self.tensors.iter().chain(&self.buffers);
        if let Some((name, _)) = all.find(|(name, shape)| shape.contains(&0) || !names.insert(name))
        {
            return Err(format!(
                "has the tensor {:?} twice or without numbers; leave it out",
                excerpt(name)
            ));
        }
        let limits = [
            (
                "parameters to train",
                values(&self.tensors),
                1,
                SPARSE_PARAMETERS_MAX,
                "train fewer, or adapters",
            ),
            (
                "numbers in buffers",
                values(&self.buffers),
                0,
                BUFFERS_MAX.into(),
                "do not let large ones be persistent",
            ),
            ("tensors", names.len() as u64 - 1, 1, TENSORS_MAX as u64, "freeze some"),
        ];
        match limits.iter().find(|(_, count, least, most, _)| !(least..=most).contains(&count)) {
            Some((what, 0, ..)) => Err(format!("has no {what}")),
            Some((what, count, _, most, remedy)) => {
                Err(format!("has {count} {what}, but at most {most} are possible; {remedy}"))
            }
            None => Ok(()),
        }
    }

    /// Whether the script can train while records travel. That needs protocol 3.
    pub fn can_overlap(&self) -> bool {
        self.protocol > 2
    }

    /// The trained tensors, in the order of the file.
    pub fn tensors(&self) -> Vec<TensorSpec> {
        specs(&self.tensors)
    }

    /// The number of parameters, from the first one on, that it does not train yet.
    pub fn frozen_parameters(&self) -> u64 {
        values(&self.tensors[..self.thawing.min(self.tensors.len())])
    }

    /// The buffers. They follow the trained tensors.
    pub fn buffers(&self) -> Vec<TensorSpec> {
        specs(&self.buffers)
    }

    /// The number of values in both.
    pub fn dim(&self) -> usize {
        (values(&self.tensors) + values(&self.buffers)) as usize
    }
}

#[cfg(test)]
mod tests {
    use rumormill::base::sample::KeyedRng;

    use super::*;

    const MODEL: &str =
        r#"{"say":"model","protocol":2,"tensors":[["w",[3,4]],["b",[]]],"buffers":[["m",[5]]]}"#;

    #[test]
    fn descriptions_beyond_the_limits_are_refused_with_the_reason() {
        let Ok(Said::Model(description)) = Said::parse(MODEL) else { panic!("{MODEL}") };
        assert_eq!((description.dim(), description.buffers().len()), (18, 1));
        for (right, wrong, reason) in [
            (":2,", ":4,", "protocol 4"),
            ("\"m\"", "\"w\"", "\"w\" twice"),
            ("[3,4]", "[3,0]", "without numbers"),
            ("[3,4]", "[4294967296,4294967296,7]", "parameters to train"),
            ("[5]", "[5000000]", "numbers in buffers"),
            ("\"say\"", "\"ask\"", "no line of protocol 2"),
        ] {
            let problem = Said::parse(&MODEL.replace(right, wrong)).unwrap_err();
            assert!(problem.contains(reason), "{problem}");
        }
    }

    #[test]
    fn a_client_of_an_earlier_release_gets_no_new_keys() {
        let known = |keys: &str| {
            let line = MODEL.replace(":2,", &format!(":3,{keys}"));
            let Ok(Said::Model(own)) = Said::parse(&line) else { panic!("{line}") };
            ["steps", "is_own", "orthogonalize", "backlog"].map(|key| own.knows(key))
        };
        assert_eq!(known(""), [true, false, false, false]);
        assert_eq!(
            known(r#""may_end_alone":true,"may_orthogonalize":true,"#),
            [true, true, true, false]
        );
        assert_eq!(known(r#""may_start_alone":true,"#), [true, false, false, true]);
    }

    #[test]
    fn a_damaged_line_is_refused_or_describes_a_model_that_can_be_built() {
        let (mut rng, letters) = (KeyedRng::from_seed("script lines", 1, 0), b"0123456789[],\"-e");
        for _ in 0..5000 {
            let mut line = MODEL.as_bytes().to_vec();
            for _ in 0..=rng.index(12) / 4 {
                let (place, letter) =
                    (rng.index(line.len() as u32), rng.index(letters.len() as u32));
                line.insert(place as usize, letters[letter as usize]);
            }
            if let Ok(Said::Model(model)) = Said::parse(std::str::from_utf8(&line).unwrap()) {
                let lens = Vec::from_iter(
                    [model.tensors(), model.buffers()].concat().iter().map(TensorSpec::len),
                );
                assert!(!lens.contains(&0) && lens.iter().sum::<usize>() == model.dim());
            }
        }
    }
}
