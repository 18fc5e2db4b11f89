//! The flags of `study`: those of `local` that describe a run, and its own.

use std::path::PathBuf;

use anyhow::Result;
use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use rumormill::data::shard::Shards;

use super::outage::Span;
use super::rule::StudyRule;
use crate::console::refuse_if;
use crate::description::roles::Attack;
use crate::jobs::local::args::LocalArgs;
use crate::program::python::Interpreter;

/// The flags of `local` that a study lacks. It keeps no model, has no page, and must be repeatable.
const LOCAL_ONLY: &str = "algorithm baseline processes without_run export trace page no_page ui tensorboard \
    script reward minimize maximize sigma evaluations workers call_timeout precision unit_ms \
    exchange_factor margin penalty smoothness momentum";

/// The defaults that a study writes down, so that a later release can repeat it.
const KEPT_DEFAULTS: [&str; 5] = ["method", "rates", "seed", "seeds", "max_cost"];

/// The range of a row's simulated time, in milliseconds.
const ROW_MS_MIN: f64 = 0.001;
const ROW_MS_MAX: f64 = 10_000.0;

/// The range of a budget of exchanges, and of a link's speed.
const RATE_MIN: f64 = 0.001;
const RATE_MAX: f64 = 1e6;

/// The papers' attacks, those that adapt to the defense, and two on the protocol.
const USUAL_ATTACKS: [&str; 13] = [
    "sign-flip",
    "scaled-sign-flip",
    "alie",
    "foe",
    "label-flip",
    "clique",
    "mirror",
    "push",
    "turncoat",
    "anchor",
    "credit",
    "silent",
    "equivocation",
];

/// Find out whether a network withstands faulty nodes. It runs clean, with the liars abstaining,
/// attacked, and attacked without a defense, and ends with a verdict. Without --faulty, it searches
/// for the fewest liars that break the run. With several graphs, rates or sizes, it compares their
/// time and traffic instead. For a black box of --minimize, use `local --faulty`
#[derive(Clone, Debug, Args)]
pub(crate) struct StudyArgs {
    // It is read first, while the matches still have all flags.
    #[command(flatten)]
    pub local: LocalFlags,
    /// Number of seeds for each kind of run, from --seed on
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    pub seeds: u64,
    /// Folder for report.html, runs.csv and the settings [default: study, or study-2 and so on]
    #[arg(long, value_name = "FOLDER")]
    pub out: Option<PathBuf>,
    /// Exit with 6 unless the defense holds. A LIMIT replaces --max-cost: it is the most that an attack may cost, in points of
    /// accuracy, or in the units of another score
    #[arg(long, value_name = "LIMIT", num_args = 0..=1)]
    #[expect(
        clippy::option_option,
        reason = "that is clap's type for a flag whose value is optional"
    )]
    pub check: Option<Option<f64>>,
    /// Use real sockets instead of the simulator
    #[arg(long)]
    pub real: bool,
    /// Simulate a costly loss, which takes this many milliseconds for each row. The runs get the probes, heights and
    /// learning rate that hosts with such a loss would get
    #[arg(long, value_name = "MS", requires = "seconds", conflicts_with_all = ["real", "rounds"])]
    pub row_ms: Option<f64>,
    /// The attacks that are tried without --faulty, separated by commas: KIND[:FACTOR], or a Python
    /// file
    #[arg(long, value_delimiter = ',', default_values = USUAL_ATTACKS, conflicts_with = "faulty")]
    pub attacks: Vec<Attack>,
    /// Try each attack with this number of liars, instead of searching for the fewest that break the run. With 0, the study
    /// shows what the defense costs honest nodes
    #[arg(long, value_name = "COUNT", conflicts_with = "faulty")]
    pub liars: Option<u16>,
    /// Repeat the study with each of these aggregation rules, such as nna,median,krum. A rule can be a Python file
    #[arg(long, value_delimiter = ',', conflicts_with = "selection")]
    pub rules: Vec<StudyRule>,
    /// Repeat the study on Dirichlet shards with each of these parameters, such as 1,0.1. Among them, iid means alike shards
    #[arg(long, value_name = "ALPHAS", value_delimiter = ',', value_parser = dirichlet, conflicts_with = "shards")]
    pub dirichlet: Vec<Shards>,
    /// Let nodes crash in each run, and return: COUNT:FROM-TO or @NODE,@NODE:FROM-TO, in percent of the run. Without -TO, they
    /// stay away
    #[arg(long, value_name = "NODES:FROM-TO")]
    pub crash: Vec<Span>,
    /// Split these nodes off from the others in each run, and heal the network: as for --crash
    #[arg(long, value_name = "NODES:FROM-TO")]
    pub split: Vec<Span>,
    /// The most that an attack may cost, in percent of what the clean run has learned
    #[arg(long, value_name = "PERCENT", default_value_t = 5.0)]
    pub max_cost: f64,
    /// The exchanges per second on all edges together, so that each graph has the same budget
    #[arg(long, value_name = "RATE", conflicts_with_all = ["edge_rate", "exchanges_per_round"])]
    pub exchanges_per_second: Option<f64>,
    /// The megabits per second that a simulated node can send [default: no limit]
    #[arg(long, value_name = "MBIT", conflicts_with = "real")]
    pub link_mbit: Option<f64>,
    /// The score up to which a comparison counts time and traffic, in percent if it is an accuracy
    /// [default: 95 % of what the median run learns]
    #[arg(long, value_name = "SCORE", allow_negative_numbers = true)]
    pub target: Option<f64>,
    /// Run nothing, and make the tables and the report from the data directories of a graph's hosts.
    /// Those of several runs are compared
    #[arg(long, value_name = "DIR", num_args = 1..)]
    pub hosts: Vec<PathBuf>,
    #[command(flatten)]
    pub python: Interpreter,
    /// The folder into which `rumormill.study` has written its functions as Python files
    #[arg(long, hide = true, value_name = "FOLDER")]
    pub functions: Option<PathBuf>,
}

fn dirichlet(alpha: &str) -> Result<Shards> {
    Ok(if alpha == "iid" { alpha.parse()? } else { format!("dirichlet:{alpha}").parse()? })
}

fn is_local_only(flag: &Arg) -> bool {
    LOCAL_ONLY.split(' ').any(|id| flag.get_id() == id)
}

fn all_flags() -> Vec<Arg> {
    StudyArgs::augment_args(Command::new("study")).get_arguments().cloned().collect()
}

impl StudyArgs {
    /// Refuses what a study cannot run.
    pub(crate) fn check(&self) -> Result<()> {
        for flag in all_flags().iter().filter(|flag| is_local_only(flag)) {
            let name = flag.get_long().map_or("a script".into(), |long| format!("--{long}"));
            refuse_if(
                self.local.given.value_source(flag.get_id().as_str())
                    == Some(ValueSource::CommandLine),
                format!(
                    "{name} is not for `study`; leave it out, or use `rumormill local --faulty`{}",
                    if flag.get_long().is_none() {
                        "; a study takes your own model with --program"
                    } else {
                        ""
                    }
                ),
            )?;
        }
        refuse_if(
            self.target.is_some_and(|score| !score.is_finite()),
            "--target must be a number",
        )?;
        if !self.hosts.is_empty() {
            return self.check_hosts();
        }
        let rates = [
            ("--exchanges-per-second", self.exchanges_per_second),
            ("--link-mbit", self.link_mbit),
        ];
        for (name, rate) in rates {
            refuse_if(
                rate.is_some_and(|rate| !(RATE_MIN..=RATE_MAX).contains(&rate)),
                format!("{name} must be from {RATE_MIN} to {RATE_MAX}"),
            )?;
        }
        refuse_if(
            !(self.max_cost > 0.0 && self.max_cost <= 100.0),
            "--max-cost must be above 0 and at most 100",
        )?;
        refuse_if(
            self.check.flatten().is_some_and(|limit| !(limit > 0.0 && limit.is_finite())),
            "the limit of --check must be a number above 0, such as 2 for two points of accuracy",
        )?;
        refuse_if(
            self.row_ms.is_some_and(|ms| !(ROW_MS_MIN..=ROW_MS_MAX).contains(&ms)),
            format!("--row-ms must be from {ROW_MS_MIN} to {ROW_MS_MAX}"),
        )?;
        refuse_if(
            self.row_ms.is_some() && !self.local.run.is_spsa(),
            "--row-ms needs --method spsa, since only that has a plan for a costly loss",
        )?;
        refuse_if(
            self.local.run.seconds.is_some() && self.row_ms.is_none(),
            "in a study, --seconds is simulated time, and needs --row-ms; otherwise, use --rounds",
        )?;
        refuse_if(
            self.local.quic && !self.real,
            "--quic needs --real, because the simulator has no sockets",
        )?;
        refuse_if(
            self.real && !(self.crash.is_empty() && self.split.is_empty()),
            "--crash and --split need the simulator; leave --real out",
        )?;
        if let Some(file) = self.rules.iter().find_map(StudyRule::file) {
            refuse_if(
                self.real,
                format!(
                    "the rule {file} runs only in the simulator, because real nodes must all compute the same bits; leave --real out"
                ),
            )?;
            refuse_if(
                !self.local.run.is_spsa(),
                format!(
                    "the rule {file} needs --method spsa, whose members can all measure the same directions"
                ),
            )?;
        }
        self.local.check_rates()
    }

    /// Refuses the flags that describe a run, since the hosts have made theirs.
    fn check_hosts(&self) -> Result<()> {
        const FOR_HOSTS: [&str; 5] = ["hosts", "out", "target", "json", "force"];
        for flag in all_flags().iter().filter(|flag| !FOR_HOSTS.contains(&flag.get_id().as_str())) {
            let source = self.local.given.value_source(flag.get_id().as_str());
            let name = flag.get_long().unwrap_or_default();
            refuse_if(
                source == Some(ValueSource::CommandLine),
                format!(
                    "--{name} is not for --hosts, which reads runs that were made; leave it out"
                ),
            )?;
        }
        Ok(())
    }

    /// Where the Python file of an attack or a rule is.
    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        let written = self.functions.as_ref().map(|folder| folder.join(name));
        written.filter(|path| path.exists()).unwrap_or_else(|| name.into())
    }

    /// Whether the user has chosen the attacks.
    pub(super) fn has_given_attacks(&self) -> bool {
        self.local.given.value_source("attacks") != Some(ValueSource::DefaultValue)
    }

    /// Whether `rumormill.study` has started this program.
    pub(super) fn is_from_python(&self) -> bool {
        self.functions.is_some()
    }

    pub(super) fn all_seeds(&self) -> Vec<u64> {
        (0..self.seeds).map(|number| self.local.run.seed().wrapping_add(number)).collect()
    }

    /// The flags that decide the results, except for those that name the graph.
    pub(super) fn deciding_flags(&self) -> Vec<String> {
        const OTHERS: [&str; 13] = [
            "hosts",
            "force",
            "functions",
            "program_timeout",
            "out",
            "check",
            "json",
            "timeout",
            "python",
            "attack_timeout",
            "topology",
            "family",
            "nodes",
        ];
        let given = &self.local.given;
        let mut words = Vec::new();
        for flag in all_flags().iter().filter(|flag| !is_local_only(flag)) {
            let id = flag.get_id().as_str();
            let Some((long, source)) = flag.get_long().zip(given.value_source(id)) else {
                continue;
            };
            let is_kept = match id {
                "attacks" => self.local.faulty.is_empty() && self.liars != Some(0),
                "rounds" => self.row_ms.is_none(),
                _ => KEPT_DEFAULTS.contains(&id),
            };
            if OTHERS.contains(&id) || (source == ValueSource::DefaultValue && !is_kept) {
                continue;
            }
            for values in given.get_raw_occurrences(id).into_iter().flatten() {
                words.push(format!("--{long}"));
                if flag.get_action().takes_values() {
                    words.push(
                        Vec::from_iter(values.map(|value| value.to_string_lossy())).join(","),
                    );
                }
            }
        }
        words
    }
}

/// The flags of `local`, with the defaults of a study.
#[derive(Clone, Debug, derive_more::Deref, derive_more::DerefMut)]
pub(crate) struct LocalFlags {
    #[deref]
    #[deref_mut]
    args: LocalArgs,
    /// The whole command line.
    given: ArgMatches,
}

impl LocalFlags {
    /// All different values of a flag that takes a list here. [`LocalArgs`] has only the first.
    pub(super) fn all<T: Clone + PartialEq + Send + Sync + 'static>(&self, id: &str) -> Vec<T> {
        let mut all = Vec::new();
        for value in self.given.get_many::<T>(id).into_iter().flatten() {
            if !all.contains(value) {
                all.push(value.clone());
            }
        }
        all
    }
}

/// A flag that can be repeated, and takes values with commas between them.
fn listed(flag: Arg, help: &'static str) -> Arg {
    flag.action(ArgAction::Append).value_delimiter(',').help(help)
}

impl Args for LocalFlags {
    fn augment_args(command: Command) -> Command {
        LocalArgs::augment_args(command).mut_args(|flag| match flag.get_id().as_str() {
            _ if is_local_only(&flag) => flag.hide(true),
            "method" => flag.default_value("spsa").help("Training method: spsa, subspace or sparse"),
            "topology" => flag
                .action(ArgAction::Append)
                .help("Graph from a file: petgraph JSON, edge list, …; repeat it to compare graphs"),
            "family" => listed(flag, "Graphs to compare, or one: complete, ring, line, star, grid, … [default: ring]")
                .conflicts_with(Resettable::Reset),
            "rates" => listed(flag, "Rates of the edges to compare, or one: optimal (after DADAO), uniform, or file")
                .default_value("optimal")
                .hide_default_value(false),
            "rounds" => flag.default_value("200").help("Length of each run, in gradients per node"),
            "seconds" => flag.help("With --row-ms: the simulated length of each run"),
            "seed" => flag.default_value("1").help("The first seed. It also draws a random graph"),
            "nodes" => listed(flag, "Numbers of nodes to compare, or one [default: 8, or those of --topology]"),
            "timeout" => flag.help("Stop after this number of seconds, and keep the finished runs"),
            "selection" => flag.help(
                "Aggregation rule: nna (MoNNA), mean, median, trimmed-mean, krum, geometric-median, trust or stack \
                 [default: nna; stack for the subspace method on Dirichlet shards]",
            ),
            "faulty" => flag.help(
                "The faulty nodes: COUNT:ATTACK, or @NODE:ATTACK for one node by its name or index. An attack is \
                 KIND[:FACTOR], such as sign-flip, alie:2 or silent, or a Python file",
            ),
            _ => flag,
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        LocalFlags::augment_args(command)
    }
}

impl FromArgMatches for LocalFlags {
    fn from_arg_matches(given: &ArgMatches) -> Result<LocalFlags, clap::Error> {
        Ok(LocalFlags { args: LocalArgs::from_arg_matches(given)?, given: given.clone() })
    }

    fn update_from_arg_matches(&mut self, given: &ArgMatches) -> Result<(), clap::Error> {
        *self = LocalFlags::from_arg_matches(given)?;
        Ok(())
    }
}
