//! The flags of `share`.

use std::path::PathBuf;
use std::time::Duration;

use rumormill::run::manifest::Admission;

use crate::description::RunDescription;
use crate::jobs::init::admission;
use crate::launch::options::Options;
use crate::member::tickets::lifetime;

/// Train with friends: make a run if there is none, start a node, and print the line with which the others join.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ShareArgs {
    /// Run file. If there is none, it is written
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    pub run: PathBuf,
    /// Number of nodes with which a new run starts, including this one [default: 2; 1 with --admission invited, unless members have own rows or get the code]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=128))]
    pub members: Option<u16>,
    /// Nodes that may join a new run: invited (friends with the ticket or the run file; others
    /// learn nothing about the run), open (all, but the others get no vote, and join only after the
    /// start) [default: invited]
    #[arg(long, value_parser = admission)]
    pub admission: Option<Admission>,
    /// Number of friends that may join with this line
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    pub uses: u16,
    /// Time after which nobody can join with this line, such as 30m, 12h or 7d [default: never]
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    pub expires: Option<Duration>,
    /// Send the columns that are trained on to nodes that join. In an open run, every node that can
    /// connect can then download them
    #[arg(long, conflicts_with_all = ["program", "script"])]
    pub with_data: bool,
    /// Send friends the script's command and the files that git tracks here, so that they join with the ticket alone. Other files are
    /// sent only after a question. A key or a token in a file stops the command
    #[arg(long)]
    pub with_code: bool,
    /// With --with-code: also send this file or folder, such as data that git ignores; may be given several times
    #[arg(long, value_name = "PATH", requires = "with_code")]
    pub include: Vec<PathBuf>,
    /// With --with-code: do not send this file or folder; may be given several times
    #[arg(long, value_name = "PATH", requires = "with_code")]
    pub exclude: Vec<PathBuf>,
    /// With --with-code: what looks like a key or a token in this file or folder is not a secret,
    /// and may be sent; may be given several times
    #[arg(long, value_name = "PATH", requires = "with_code")]
    pub not_secret: Vec<PathBuf>,
    /// Connect to friends on other networks through relays of the public IPFS network. Strangers there learn this machine's addresses and its
    /// peer id. The data directory keeps the choice; =false takes it back
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true, conflicts_with = "only_peers")]
    pub public_relays: Option<bool>,
    /// Allow faults to be injected into the nodes of a new run
    #[arg(long)]
    pub lab: bool,
    /// Begin a new run from the last model of this one. The friends' tickets still count
    #[arg(long)]
    pub train_on: bool,
    /// End with the run, instead of staying for friends who come late
    #[arg(long, conflicts_with = "stay")]
    pub no_stay: bool,
    /// What to train in a new run.
    #[command(flatten)]
    pub settings: RunDescription,
    /// How this node behaves.
    #[command(flatten)]
    pub options: Options,
}
