//! The flags that describe a run.

use std::path::PathBuf;

use anyhow::Result;
use rumormill::aggregation::Rule;
use rumormill::data::Dataset;
use rumormill::data::shard::Shards;
use rumormill::model::objective::{ModelSpec, language};
use rumormill::run::manifest::{MethodKind, Width};
use rumormill::subspace::learning_rate::{LocalStepsChoice, StepChoice};

use crate::config::given::Given;
use crate::config::inputs::Inputs;
use crate::config::language::{LanguageArgs, look};
use crate::config::node_settings::NodeSettings;
use crate::config::own_rows::FoundersRows;
use crate::console::usage;

/// What to train and how. All nodes of a run have the same.
#[derive(Clone, Debug, PartialEq, clap::Args)]
pub struct RunArgs {
    /// Task: regression (the labels are numbers to predict). With --weights: classify, causal (predict the next token), or
    /// chat (answer in conversations) (default: what the data file holds)
    #[arg(long, conflicts_with = "program")]
    pub task: Option<TaskName>,
    /// Model: `softmax[:L2]`, `linear[:L2]`, `logistic[:L2[:no-bias]]`, `mlp:H[,H2…][:L2][:clip]` or `cnn`. L2 is a penalty on the
    /// weights. --task regression has linear and mlp [default: the best of several, on rows that are taken out of the training rows]
    #[arg(long, conflicts_with_all = ["weights", "program"])]
    pub model: Option<ModelSpec>,
    /// Training method. sparse: members train all parameters with AdamW, and send one byte per group of parameters. subspace: members
    /// project gradients onto shared directions, by backward passes if they can. spsa: forward passes only (SPSA), one byte each,
    /// Poisson clocks for gradients and edges with DADAO's rates, and MoNNA's momentum and nearest-neighbor averaging against
    /// Byzantine peers [default: sparse for own rows and for built-in models of 16384 parameters or more, unless a flag is about slots, audits or
    /// probes, or --step, --local-steps or --selection is given; otherwise subspace]
    #[arg(long)]
    pub method: Option<MethodKind>,
    /// Sparse method: parameters per byte, a power of two up to 128 [default: follows from the speed of the links]
    #[arg(long, value_name = "G", value_parser = group)]
    pub group: Option<u8>,
    /// Sparse method: members wait for each exchange, instead of training on while records travel
    #[arg(long)]
    pub no_overlap: bool,
    /// Sparse method: members keep their optimizer's steps as they are, instead of orthogonalizing the sum of several, as Muon does
    #[arg(long, conflicts_with = "orthogonalize")]
    pub no_orthogonalize: bool,
    /// Whether members may lie, so that the defaults defend the run.
    #[arg(skip)]
    pub is_defended: bool,
    /// Whether the plan must not depend on how long a loss takes, so that a seed repeats the run.
    #[arg(skip)]
    pub is_untimed: bool,
    /// Distribution of the training rows: `public` (every node has all), `own` (each member brings a file, which stays on its machine), or parts of one file that all have: `iid` (equal random ones), `dirichlet:ALPHA`
    /// (parts in which the classes differ; more so for a small ALPHA)
    #[arg(long, default_value = "public")]
    pub shards: Shards,
    /// With own rows: the summaries of all founders, if there are others.
    #[arg(skip)]
    pub founders_rows: Option<FoundersRows>,
    /// Length of the run, in gradients per node. A round has several of them (--local-steps), so a run has fewer rounds
    /// [default: follows from the data; the run ends early if its validation loss no longer falls. Scripts train until they end]
    #[arg(long, visible_alias = "max-steps", conflicts_with = "seconds")]
    pub rounds: Option<u64>,
    /// Time limit, including preparations. The wait for the first friends does not count [default: none; for language
    /// models two minutes, or the time of 100 gradients if that is longer]
    #[arg(long)]
    pub seconds: Option<f64>,
    /// With --minimize: the width of probes, for parameters without their own. It should make a clear difference to the number
    #[arg(long, requires = "minimize", allow_negative_numbers = true)]
    pub sigma: Option<f64>,
    /// With --minimize: calls of all members together [default: 10000, unless --seconds or --rounds is given]
    #[arg(long, value_name = "CALLS", requires = "minimize", conflicts_with = "rounds")]
    pub evaluations: Option<u64>,
    /// Seed of the base model, the shards and, for `local`, the nodes' keys [default: 1]
    #[arg(long)]
    pub seed: Option<u64>,
    /// Maximum number of steps that a member takes alone in a round, before it sends where they led. auto: up to 20, and more if
    /// exchanges take long [default: auto; 1 with --reward, below 4096 parameters, for --shards dirichlet below 1, and with --step,
    /// --staleness, --rounds-per-height or --slots-per-round]. With the sparse method, a number fixes the steps, and auto follows the links
    #[arg(long, value_name = "N|auto")]
    pub local_steps: Option<LocalStepsChoice>,
    /// Learning rate. auto: the members adjust it to what lowers the loss. A number: how far a round moves the model along
    /// its gradient, or with --local-steps the learning rate of SGD. With the sparse method, it is that of AdamW, and auto follows from the model
    #[arg(long, visible_alias = "lr", default_value = "auto")]
    pub step: StepChoice,
    /// Percentage of the rounds after which the learning rate starts to fall to zero [default: 70]. Use 0 if millions of
    /// parameters are trained
    #[arg(long, value_name = "PERCENT")]
    pub decay_from: Option<f64>,
    /// Rows of a member's minibatch in a round; probes use a quarter of them, and with --method spsa up to all on slow links
    /// [default: 256; 64 for programs and vector algorithms; for language models 16, and 64 with --rounds; for a linear head
    /// 64 texts, 16 conversations or 8 blocks]
    #[arg(long)]
    pub batch: Option<u32>,
    /// Shared directions per round. Members measure the projected gradient along each one and send it as one byte [default: 4096 to
    /// 16384, fewer for models with fewer than 4096 parameters]
    #[arg(long, value_name = "SLOTS")]
    pub slots_per_round: Option<u32>,
    /// With --method spsa: probes of each member in a round, rounded down to a multiple of the members
    /// that share a slot [default: follows the members' speed and links]
    #[arg(long, value_name = "N", conflicts_with_all = ["minimize", "script"], value_parser = clap::value_parser!(u16).range(1..))]
    pub probes: Option<u16>,
    /// With --method spsa: how far a probe moves each parameter, rounded to a power of two [default: 0.0005; for a program, as
    /// much more as its precision and its loss need]
    #[arg(long, value_name = "EPSILON", conflicts_with_all = ["minimize", "script"], allow_negative_numbers = true, value_parser = super::spsa::parse_width)]
    pub probe_width: Option<Width>,
    /// Members that measure each slot. More members per slot teach the model more per round, and cost more bytes
    /// [default: 1; 3 with every aggregation rule except mean; 4 for language models with up to 65536 trained parameters]
    #[arg(long)]
    pub redundancy: Option<u16>,
    /// Rounds per height. The voters certify whole heights [default: 2; with one step per round 8, with audits in the subspace method 4, with
    /// more than 32 founders twice as many]
    #[arg(long, value_name = "ROUNDS")]
    pub rounds_per_height: Option<u32>,
    /// Rounds that a node may run ahead of the last one that it has closed, if it takes one step per round [default: 2]
    #[arg(long)]
    pub staleness: Option<u32>,
    /// Aggregation rule: mean, median, trimmed-mean, krum, nna (MoNNA), nnm, geometric-median, trust, stack [default: nna, and stack for
    /// --shards dirichlet; mean in a `local` run of the subspace method without Byzantine members, unless four or more nodes have different --shards]. The sparse method has nna and mean
    #[arg(long, visible_alias = "aggregation")]
    pub selection: Option<Rule>,
    /// Number of rounds that the aggregation rule looks at
    #[arg(long, default_value_t = 20)]
    pub window: u32,
    /// Audits: assignments of other members that a node repeats, per 1000 assignments of its own. They expose false values, and
    /// need public data and four members (default: 50; in `local`, 0 without Byzantine members or with --method spsa)
    #[arg(long, value_name = "PERMILLE", value_parser = clap::value_parser!(u16).range(0..=1000))]
    pub audits: Option<u16>,
    /// Faulty members to tolerate (default: the maximum, F of 3F + 1 members)
    #[arg(long, value_name = "F")]
    pub tolerate: Option<u16>,
    /// Name of the run
    #[arg(long, default_value = "rumormill")]
    pub name: String,
    /// Begin with an earlier model: a name that `rumormill models` lists, or a folder of --export. The data may have other rows,
    /// but must have the same columns
    #[arg(long, value_name = "MODEL", conflicts_with = "weights")]
    pub from: Option<PathBuf>,
    /// What is learned from.
    #[command(flatten)]
    pub inputs: Given<Inputs>,
    /// How a pretrained model is trained, instead of --model.
    #[command(flatten)]
    pub language: LanguageArgs,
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

fn group(text: &str) -> Result<u8, String> {
    let group = text.parse().ok().filter(|group: &u8| group.is_power_of_two());
    group.ok_or_else(|| "expected 1, 2, 4, 8, 16, 32, 64 or 128".into())
}

/// Default rate of audits: assignments of other members that a node repeats, per 1000 of its own.
const AUDITS: u16 = 50;

impl RunArgs {
    /// The seed of a new run.
    pub fn seed(&self) -> u64 {
        self.seed.unwrap_or(1)
    }

    /// These settings for a run whose members may lie: with a robust aggregation rule, and with audits if the data are public. Both
    /// take effect whenever the run has four members. What the user has chosen stays.
    pub fn defended(self) -> RunArgs {
        RunArgs { is_defended: true, ..self }
    }

    /// Whether the user has chosen [`MethodKind::Spsa`].
    pub fn is_spsa(&self) -> bool {
        self.method == Some(MethodKind::Spsa)
    }

    /// The rate of audits in a run of the subspace method.
    pub(super) fn audit_permille(&self) -> u16 {
        self.audits.unwrap_or(if self.is_defended && self.shards == Shards::Public {
            AUDITS
        } else {
            0
        })
    }

    /// The aggregation rule that suits the shards, if members share enough slots for one. Where shards differ, sizes of gradients
    /// tell more than their directions.
    pub(super) fn robust_rule(&self) -> Option<Rule> {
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
            (Some(_), ..) => Err(usage(
                "--task regression is for tables of numbers; leave --weights out")),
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
