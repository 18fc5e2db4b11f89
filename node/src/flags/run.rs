//! The flags that describe a new run.

use std::path::PathBuf;

use rumormill::aggregation::Rule;
use rumormill::data::shard::Shards;
use rumormill::model::objective::ModelSpec;
use rumormill::model::objective::language::{ANSWER, Head, SAMPLES};
use rumormill::run::manifest::{MethodKind, Width};
use rumormill::subspace::learning_rate::{LocalStepsChoice, StepChoice};

use super::filling::flags;
use crate::config::inputs::Inputs;
use crate::config::settings::Given;
use crate::description::language::{LanguageChoice, Stages};
use crate::description::{RunDescription, TaskName};

flags! {
    struct RunFlags for RunDescription {
        /// Task: regression (the labels are numbers to predict). With --weights: classify, causal (predict the next token), or
        /// chat (answer in conversations) (default: what the data file holds)
        #[arg(long, conflicts_with = "program")]
        task: Option<TaskName>,
        /// Model: `softmax[:L2]`, `linear[:L2]`, `logistic[:L2[:no-bias]]`, `mlp:H[,H2…][:L2][:clip]` or `cnn`. L2 is a penalty on the
        /// weights. --task regression has linear and mlp [default: the best of several, on rows that are taken out of the training rows]
        #[arg(long, conflicts_with_all = ["weights", "program"])]
        model: Option<ModelSpec>,
        /// Training method. sparse: members train all parameters with AdamW, and send one byte per group of parameters. subspace: members
        /// project gradients onto shared directions, by backward passes if they can. spsa: forward passes only (SPSA), one byte each,
        /// Poisson clocks for gradients and edges with DADAO's rates, and MoNNA's momentum and nearest-neighbor averaging against
        /// Byzantine peers [default: sparse for own rows and for built-in models of 16384 parameters or more, unless a flag is about slots, audits or
        /// probes, or --step, --local-steps or --selection is given; otherwise subspace]
        #[arg(long)]
        method: Option<MethodKind>,
        /// Sparse method: parameters per byte, a power of two up to 128 [default: follows from the speed of the links]
        #[arg(long, value_name = "G", value_parser = group)]
        group: Option<u8>,
        /// Sparse method: members wait for each exchange, instead of training on while records travel
        #[arg(long)]
        no_overlap: bool,
        /// Sparse method: members keep their optimizer's steps as they are, instead of orthogonalizing the sum of several, as Muon does
        #[arg(long, conflicts_with = "orthogonalize")]
        no_orthogonalize: bool,
        /// Distribution of the training rows: `public` (every node has all), `own` (each member brings a file, which stays on its machine), or parts of one file that all have: `iid` (equal random ones), `dirichlet:ALPHA`
        /// (parts in which the classes differ; more so for a small ALPHA)
        #[arg(long, default_value = "public")]
        shards: Shards,
        /// Length of the run, in gradients per node. A round has several of them (--local-steps), so a run has fewer rounds
        /// [default: follows from the data; the run ends early if its validation loss no longer falls. Scripts train until they end]
        #[arg(long, visible_alias = "max-steps", conflicts_with = "seconds")]
        rounds: Option<u64>,
        /// Time limit, including preparations. The wait for the first friends does not count [default: none; for language
        /// models two minutes, or the time of 100 gradients if that is longer]
        #[arg(long)]
        seconds: Option<f64>,
        /// With --minimize: the width of probes, for parameters without their own. It should make a clear difference to the number
        #[arg(long, requires = "parameter_table", allow_negative_numbers = true)]
        sigma: Option<f64>,
        /// With --minimize: calls of all members together [default: 10000, unless --seconds or --rounds is given]
        #[arg(long, value_name = "CALLS", requires = "parameter_table", conflicts_with = "rounds")]
        evaluations: Option<u64>,
        /// Seed of the base model, the shards and, for `local`, the nodes' keys [default: 1]
        #[arg(long)]
        seed: Option<u64>,
        /// Maximum number of steps that a member takes alone in a round, before it sends where they led. auto: up to 20, and more if
        /// exchanges take long [default: auto; 1 with --reward, below 4096 parameters, for --shards dirichlet below 1, and with --step,
        /// --staleness, --rounds-per-height or --slots-per-round]. With the sparse method, a number fixes the steps, and auto follows the links
        #[arg(long, value_name = "N|auto")]
        local_steps: Option<LocalStepsChoice>,
        /// Learning rate. auto: the members adjust it to what lowers the loss. A number: how far a round moves the model along
        /// its gradient, or with --local-steps the learning rate of SGD. With the sparse method, it is that of AdamW, and auto follows from the model
        #[arg(long, visible_alias = "lr", default_value = "auto")]
        step: StepChoice,
        /// Percentage of the rounds after which the learning rate starts to fall to zero [default: 70]. Use 0 if millions of
        /// parameters are trained
        #[arg(long, value_name = "PERCENT")]
        decay_from: Option<f64>,
        /// Rows of a member's minibatch in a round; probes use a quarter of them, and with --method spsa up to all on slow links
        /// [default: 256; 64 for programs and vector algorithms; for language models 16, and 64 with --rounds; for a linear head
        /// 64 texts, 16 conversations or 8 blocks]
        #[arg(long)]
        batch: Option<u32>,
        /// Shared directions per round. Members measure the projected gradient along each one and send it as one byte [default: 4096 to
        /// 16384, fewer for models with fewer than 4096 parameters]
        #[arg(long, value_name = "SLOTS")]
        slots_per_round: Option<u32>,
        /// With --method spsa: probes of each member in a round, rounded down to a multiple of the members
        /// that share a slot [default: follows the members' speed and links]
        #[arg(long, value_name = "N", conflicts_with_all = ["minimize", "script"], value_parser = clap::value_parser!(u16).range(1..))]
        probes: Option<u16>,
        /// With --method spsa: how far a probe moves each parameter, rounded to a power of two [default: 0.0005; for a program, as
        /// much more as its precision and its loss need]
        #[arg(long, value_name = "EPSILON", conflicts_with_all = ["minimize", "script"], allow_negative_numbers = true, value_parser = width)]
        probe_width: Option<Width>,
        /// Members that measure each slot. More members per slot teach the model more per round, and cost more bytes
        /// [default: 1; 3 with every aggregation rule except mean; 4 for language models with up to 65536 trained parameters]
        #[arg(long)]
        redundancy: Option<u16>,
        /// Rounds per height. The voters certify whole heights [default: 2; with one step per round 8, with audits in the subspace method 4, with
        /// more than 32 founders twice as many]
        #[arg(long, value_name = "ROUNDS")]
        rounds_per_height: Option<u32>,
        /// Rounds that a node may run ahead of the last one that it has closed, if it takes one step per round [default: 2]
        #[arg(long)]
        staleness: Option<u32>,
        /// Aggregation rule: mean, median, trimmed-mean, krum, nna (MoNNA), nnm, geometric-median, trust, stack [default: nna, and stack for
        /// --shards dirichlet; mean in a `local` run of the subspace method without Byzantine members, unless four or more nodes have different --shards]. The sparse method has nna and mean
        #[arg(long, visible_alias = "aggregation")]
        selection: Option<Rule>,
        /// Number of rounds that the aggregation rule looks at
        #[arg(long, default_value_t = 20)]
        window: u32,
        /// Audits: assignments of other members that a node repeats, per 1000 assignments of its own. They expose false values, and
        /// need public data and four members (default: 50; in `local`, 0 without Byzantine members or with --method spsa)
        #[arg(long, value_name = "PERMILLE", value_parser = clap::value_parser!(u16).range(0..=1000))]
        audits: Option<u16>,
        /// Faulty members to tolerate (default: the maximum, F of 3F + 1 members)
        #[arg(long, value_name = "F")]
        tolerate: Option<u16>,
        /// Name of the run
        #[arg(long, default_value = "rumormill")]
        name: String,
        /// Begin with an earlier model: a name that `rumormill models` lists, or a folder of --export. The data may have other rows,
        /// but must have the same columns
        #[arg(long, value_name = "MODEL", conflicts_with = "weights")]
        from: Option<PathBuf>,
        #[command(flatten)]
        inputs: Given<Inputs>,
        #[command(flatten)]
        language: LanguageChoice,
    }
}

flags! {
    struct LanguageFlags for LanguageChoice {
        /// Tensors to train: a regular expression that matches their whole names, such as 'encoder.layer.5.*|classifier.*'
        /// (default: all; with --lora the adapters and the head). It also chooses among the adapters, if it names any
        #[arg(long, value_name = "REGEX")]
        train: Option<String>,
        /// Rank of the low-rank adapters on the attention's queries and values (0: no adapters) [default: 2 for a folder with more
        /// than 16 MB of weights, unless --train or --step is given; otherwise 0]. Without these three flags,
        /// --method spsa follows --stages
        #[arg(long, value_name = "RANK")]
        lora: Option<u16>,
        /// What --method spsa trains: head (a linear head on the last hidden state), adapters (along the inputs of a decoder's upper
        /// layers), both (`local` runs one after the other) [default: head; both if --seconds leaves `local` the time for a decoder's classes]
        #[arg(long, requires = "weights", conflicts_with_all = ["train", "lora", "reward"])]
        stages: Option<Stages>,
        /// How an encoder's vector becomes a class: linear, prototype (cosines to the labels' words), both. Labels that are
        /// numbers have no words without --labels, and both means linear then
        #[arg(long, default_value = "both")]
        head: Head,
        /// Text around every row; {} stands for the row. A decoder's answer follows this text
        #[arg(long)]
        template: Option<String>,
        /// The word of each label: LABEL:WORD,LABEL:WORD
        #[arg(long, value_name = "LABEL:WORD")]
        labels: Option<String>,
        /// Maximum number of tokens per text. Longer texts are truncated, and their number is
        /// reported (default: 128; conversations are read in full up to 2048; at most as many as
        /// the model can read)
        #[arg(long)]
        tokens: Option<u32>,
        /// Maximum number of tokens per minibatch. Rows beyond it are left out (0: no limit)
        #[arg(long, default_value_t = 0)]
        token_budget: u32,
        /// Number of answers to each prompt, if the model learns from rewards
        #[arg(long, value_name = "ANSWERS", default_value_t = SAMPLES)]
        samples: u32,
        /// Maximum number of tokens of these answers
        #[arg(long, value_name = "TOKENS", default_value_t = ANSWER)]
        answer_tokens: u32,
    }
}

fn group(text: &str) -> Result<u8, String> {
    let group = text.parse().ok().filter(|group: &u8| group.is_power_of_two());
    group.ok_or_else(|| "expected 1, 2, 4, 8, 16, 32, 64 or 128".into())
}

fn width(text: &str) -> Result<Width, &'static str> {
    text.parse().ok().and_then(Width::nearest).ok_or("give a number from 0.000001 to 16")
}
