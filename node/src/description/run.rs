//! What a new run is to be.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use rumormill::aggregation::Rule;
use rumormill::data::founders::Founder;
use rumormill::data::schema::Outline;
use rumormill::data::shard::Shards;
use rumormill::data::{Dataset, SCORES};
use rumormill::model::objective::{ModelSpec, language};
use rumormill::run::manifest::{Admission, MethodKind, Width};
use rumormill::spsa::costly::CallCost;
use rumormill::subspace::learning_rate::{LocalStepsChoice, StepChoice};
use smart_default::SmartDefault;

use super::graph::Graph;
use super::language::LanguageChoice;
use super::predecessor::Predecessor;
use super::roles::Role;
use crate::config::inputs::Inputs;
use crate::config::look::look;
use crate::config::node_settings::NodeSettings;
use crate::config::settings::Given;
use crate::console::usage;
use crate::loss::LossObjective;

/// Where the time of a loss comes from. Unless it is measured, a seed repeats the run.
#[derive(Clone, Copy, Debug, Default)]
pub enum Timing {
    /// This machine times the user's loss.
    #[default]
    Measured,
    /// The loss counts as cheap.
    Untimed,
    /// Any model has this cost, and each member has a machine of its own.
    Simulated(CallCost),
}

/// What a new run is to be: its model, rows, graph, faults, length and method. `None` leaves a
/// choice to the defaults, which follow from the data and from measurements.
#[derive(Clone, Debug, SmartDefault)]
pub struct RunDescription {
    /// A name for people.
    #[default("rumormill".into())]
    pub name: String,
    /// The seed of the base model and of the shards.
    pub seed: Option<u64>,
    /// The run from which this one goes on. It settles everything except the length and the
    /// admission.
    pub predecessor: Option<Arc<Predecessor>>,

    // The model. `inputs` can also name a program, a script or pretrained weights.
    /// What the model learns.
    pub task: Option<TaskName>,
    /// A built-in model.
    pub model: Option<ModelSpec>,
    /// How a pretrained model is trained.
    pub language: LanguageChoice,
    /// The loss of a Rust program, which has the model and the rows.
    pub loss: Option<Arc<LossObjective>>,
    /// An earlier model with which the run begins.
    pub from: Option<PathBuf>,

    // The rows.
    /// Where the rows are, and how they are read.
    pub inputs: Given<Inputs>,
    /// Which member has which rows.
    #[default(Shards::Public)]
    pub shards: Shards,
    /// With own rows: the summaries of all founders, if there are others.
    pub founders_rows: Option<FoundersRows>,

    // The members.
    /// Which members are neighbors. Without a graph, nodes connect to any that they find.
    pub graph: Option<Graph>,
    /// Which nodes may join.
    pub admission: Option<Admission>,
    /// The faults that are injected.
    pub faults: Faults,
    /// Whether members may lie, so that the defaults defend the run.
    pub is_defended: bool,
    /// The number of faulty members to tolerate.
    pub tolerate: Option<u16>,

    // The length.
    /// The gradients of each member.
    pub rounds: Option<u64>,
    /// The time limit, including preparations.
    pub seconds: Option<f64>,
    /// The calls of a black box, by all members together.
    pub evaluations: Option<u64>,
    /// With `rounds`: the rows that no member trains on, and whose loss ends the run sooner.
    pub validation_rows: Option<u32>,
    /// How long a loss takes. The plan of SPSA follows from that.
    pub timing: Timing,

    // The method.
    /// How members train, and what they send.
    pub method: Option<MethodKind>,
    /// The learning rate.
    #[default(StepChoice::Auto)]
    pub step: StepChoice,
    /// The percentage of the rounds after which the learning rate falls.
    pub decay_from: Option<f64>,
    /// The rows of a minibatch.
    pub batch: Option<u32>,
    /// The steps that a member takes alone in a round.
    pub local_steps: Option<LocalStepsChoice>,
    /// The shared directions of a round.
    pub slots_per_round: Option<u32>,
    /// The members that measure each slot.
    pub redundancy: Option<u16>,
    /// The rounds of a height.
    pub rounds_per_height: Option<u32>,
    /// The rounds that a node may run ahead.
    pub staleness: Option<u32>,
    /// The aggregation rule.
    pub selection: Option<Rule>,
    /// The rounds that this rule looks at.
    #[default(20)]
    pub window: u32,
    /// The audits per 1000 assignments.
    pub audits: Option<u16>,
    /// With SPSA: the probes of each member in a round.
    pub probes: Option<u16>,
    /// With SPSA: how far a probe moves each parameter.
    pub probe_width: Option<Width>,
    /// With a black box: the width of probes, for parameters without their own.
    pub sigma: Option<f64>,
    /// With the sparse method: the parameters per byte.
    pub group: Option<u8>,
    /// With the sparse method: whether members wait for each exchange.
    pub no_overlap: bool,
    /// With the sparse method: whether members keep their optimizer's steps as they are.
    pub no_orthogonalize: bool,
}

/// The faults that are injected into a run.
#[derive(Clone, Debug, Default)]
pub enum Faults {
    /// No node can be told to misbehave.
    #[default]
    Forbidden,
    /// Each host may tell its own node.
    Allowed,
    /// These nodes of the graph misbehave.
    Cast(Vec<Role>),
}

impl Faults {
    /// The faults of a run on separate hosts.
    pub(crate) fn allowed_if(is_lab: bool) -> Faults {
        if is_lab { Faults::Allowed } else { Faults::Forbidden }
    }

    /// The roles that are known before the run.
    pub(crate) fn roles(&self) -> &[Role] {
        match self {
            Faults::Cast(roles) => roles,
            Faults::Forbidden | Faults::Allowed => &[],
        }
    }
}

/// What the schema of a new run is settled from.
#[derive(Clone, Debug, PartialEq)]
pub struct FoundersRows {
    /// The columns of the run's creator.
    pub outline: Outline,
    /// All founders, with their summaries.
    pub founders: Vec<Founder>,
}

/// What a model learns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskName {
    /// To predict a number.
    Regression,
    /// A task of a language model.
    Language(language::LanguageTask),
}

impl std::str::FromStr for TaskName {
    type Err = String;
    fn from_str(name: &str) -> Result<TaskName, String> {
        match name {
            "regression" => Ok(TaskName::Regression),
            _ => name
                .parse()
                .map(TaskName::Language)
                .map_err(|_| format!("'{name}' is none of regression, classify, causal, chat")),
        }
    }
}

/// Default rate of audits: assignments of other members that a node repeats, per 1000 of its own.
const AUDITS: u16 = 50;

impl RunDescription {
    /// The seed of a new run.
    pub fn seed(&self) -> u64 {
        self.seed.unwrap_or(1)
    }

    /// These settings for a run whose members may lie: with a robust aggregation rule, and with audits if the data are public. Both
    /// take effect whenever the run has four members. What the user has chosen stays.
    pub fn defended(self) -> RunDescription {
        RunDescription { is_defended: true, ..self }
    }

    /// Whether the user has chosen [`MethodKind::Spsa`].
    pub fn is_spsa(&self) -> bool {
        self.method == Some(MethodKind::Spsa)
    }

    /// The rate of audits in a run of the subspace method.
    pub(crate) fn audit_permille(&self) -> u16 {
        self.audits.unwrap_or(if self.is_defended && self.shards == Shards::Public {
            AUDITS
        } else {
            0
        })
    }

    /// The aggregation rule that suits the shards, if members share enough slots for one. Where shards differ, sizes of gradients
    /// tell more than their directions.
    pub(crate) fn robust_rule(&self) -> Option<Rule> {
        let is_monna = self.is_spsa() || !matches!(self.shards, Shards::Dirichlet(_));
        let rule = if is_monna { Rule::Nna } else { Rule::Stack };
        let is_shared = self.redundancy.is_none_or(|members| members >= rule.usual_redundancy());
        (is_shared || self.is_spsa()).then_some(rule)
    }

    /// Loads the dataset.
    ///
    /// # Errors
    /// It cannot be read; the error names the file.
    pub fn load(&self) -> Result<Dataset> {
        Ok(self.inputs.source(&self.spec()?).load(&look)?)
    }

    /// The model: a language model with `--weights`, otherwise the one of `--model`.
    ///
    /// # Errors
    /// A setting of the language model is invalid, or the model does not fit the task.
    pub fn spec(&self) -> Result<ModelSpec> {
        let task = match self.task {
            Some(TaskName::Language(task)) => Some(task),
            _ => None,
        };
        let task =
            task.or(self.inputs.label_column.is_some().then_some(language::LanguageTask::Classify));
        let spec = self.language.spec(&self.inputs, task)?;
        let model = self.model.clone().unwrap_or(ModelSpec::Mlp {
            hidden: vec![32],
            l2: 0.0,
            clips: false,
        });
        match (spec, &model, self.task) {
            (Some(spec), _, None | Some(TaskName::Language(_))) => Ok(spec),
            (None, ModelSpec::Mlp { hidden, l2, clips }, Some(TaskName::Regression)) if !hidden.is_empty() => {
                Ok(ModelSpec::Regression { hidden: hidden.clone(), l2: *l2, clips: *clips })
            }
            (None, ModelSpec::Linear { l2 }, Some(TaskName::Regression)) => {
                Ok(ModelSpec::Regression { hidden: Vec::new(), l2: *l2, clips: false })
            }
            (None, model @ ModelSpec::Regression { .. }, _) => Ok(model.clone()),
            (None, model, None) => Ok(model.clone()),
            (Some(_), ..) => Err(usage(format!("--task regression is for tables of numbers; {SCORES}, and leave --task out"))),
            (None, model, Some(TaskName::Regression)) => Err(usage(format!(
                "--task regression has the models linear and mlp:H, not {model}"
            )))
            .map(|()| model.clone()),
            (None, model, Some(TaskName::Language(_))) => Err(usage(
                "--task classify and --task causal are for language models; name one with --weights"))
            .map(|()| model.clone()),
        }
    }

    /// The settings of a node that reads these data.
    pub fn node_settings(&self) -> NodeSettings {
        NodeSettings { inputs: Inputs::clone(&self.inputs), ..NodeSettings::default() }
    }
}
