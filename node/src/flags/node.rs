//! The flags for a node's own settings. Their help is the doc comments of these settings.
//!
//! Settings without a flag are only keys of `run.toml`.

use clap::ArgAction;
use libp2p::Multiaddr;
use rumormill::data::cells::Missing;
use rumormill::data::kind::DecimalMark;
use rumormill::data::labels::Spellings;
use rumormill::data::source::DataFormat;
use rumormill::model::objective::device::Device;
use rumormill::protocol::CatchUp;

use super::filling::flags;
use crate::config::address;
use crate::config::amount::{Bytes, Rate};
use crate::config::gradient::GradientChoice;
use crate::config::inputs::{Inputs, YesOrNo};
use crate::config::node_settings::Participation;
use crate::config::settings::Settings;
use crate::program::Program;
use crate::program::python::Interpreter;
use crate::storage::log::Sync;

flags! {
    struct InputsFlags for Inputs {
        #[arg(long, env = "RUMORMILL_DATA", help = Inputs::help("data"))]
        data: String,
        #[arg(long, value_name = "FILE", help = Inputs::help("test"))]
        test: Option<String>,
        #[arg(long, help = Inputs::help("format"))]
        format: Option<DataFormat>,
        #[arg(long, value_name = "PATH", env = "RUMORMILL_WEIGHTS", help = Inputs::help("weights"))]
        weights: Option<String>,
        #[arg(long, value_name = "DEVICE", help = Inputs::help("device"))]
        device: Option<Device>,
        #[arg(long, value_name = "REWARD|COMMAND", help = Inputs::help("reward"))]
        reward: Option<String>,
        #[arg(long, value_name = "COMMAND", conflicts_with_all = ["data", "test", "weights", "reward", "device"], help = Inputs::help("program"))]
        program: Option<Program>,
        #[arg(long, value_name = "SECONDS", requires = "program", value_parser = clap::value_parser!(u32).range(1..), help = Inputs::help("program_timeout"))]
        program_timeout: Option<u32>,
        #[arg(long, value_name = "TABLE", group = "parameter_table", requires = "script", help = Inputs::help("minimize"))]
        minimize: Option<String>,
        #[arg(long, value_name = "TABLE", group = "parameter_table", requires = "script", help = Inputs::help("maximize"))]
        maximize: Option<String>,
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024), help = Inputs::help("workers"))]
        workers: Option<u16>,
        #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..), help = Inputs::help("call_timeout"))]
        call_timeout: Option<u32>,
        #[arg(last = true, value_name = "SCRIPT", conflicts_with_all = ["data", "test", "weights", "reward", "device", "program"], help = Inputs::help("script"))]
        script: Vec<String>,
        #[arg(long, help = Inputs::help("orthogonalize"))]
        orthogonalize: bool,
        #[arg(long, value_name = "SHEET", help = Inputs::help("sheet"))]
        sheet: Option<String>,
        #[arg(long, value_name = "COLUMN", help = Inputs::help("text_column"))]
        text_column: Option<String>,
        #[arg(long, value_name = "COLUMN", help = Inputs::help("label_column"))]
        label_column: Option<String>,
        #[arg(long, value_name = "YES|NO", help = Inputs::help("header"))]
        header: Option<YesOrNo>,
        #[arg(long, value_name = "WAY", help = Inputs::help("missing"))]
        missing: Option<Missing>,
        #[arg(long, value_name = "MARK", help = Inputs::help("decimal"))]
        decimal: Option<DecimalMark>,
        #[arg(long, value_name = "COLUMNS", value_delimiter = ',', help = Inputs::help("ignore_columns"))]
        ignore_columns: Vec<String>,
        #[arg(long, value_name = "COLUMNS", help = Inputs::help("trust_columns"))]
        trust_columns: Option<String>,
        #[arg(long, value_name = "VALUES", allow_hyphen_values = true, help = Inputs::help("missing_values"))]
        missing_values: Option<String>,
        #[arg(long, value_name = "WAY", help = Inputs::help("spellings"))]
        spellings: Option<Spellings>,
        #[arg(long, value_name = "OLD=NEW", value_delimiter = ',', allow_hyphen_values = true, help = Inputs::help("rename_labels"))]
        rename_labels: Vec<String>,
    }
}

flags! {
    struct ParticipationFlags for Participation {
        #[arg(long, value_name = "ADDRESS", env = "RUMORMILL_LISTEN", value_delimiter = ',', value_parser = address::parse_listen, help = Participation::help("listen"))]
        listen: Vec<Multiaddr>,
        #[arg(long, hide = true, action = ArgAction::Set, help = Participation::help("nat"))]
        nat: bool,
        #[arg(long, value_name = "BOOL", hide_possible_values = true, help = Participation::help("upnp"))]
        upnp: Option<bool>,
        #[arg(long, help = Participation::help("gradient"))]
        gradient: GradientChoice,
        #[arg(long = "edge-rate", value_name = "RATE", help = Participation::help("edge_rate_per_s"))]
        edge_rate_per_s: f64,
        #[arg(long = "gradient-rate", value_name = "RATE", help = Participation::help("gradient_rate_per_s"))]
        gradient_rate_per_s: f64,
        #[arg(long, value_name = "WAY", help = Participation::help("catch_up"))]
        catch_up: CatchUp,
        #[arg(long, value_name = "HEIGHTS", help = Participation::help("retain_heights"))]
        retain_heights: u64,
        #[arg(long, help = Participation::help("sync"))]
        sync: Sync,
        #[arg(long, value_name = "RATE", help = Participation::help("up_limit"))]
        up_limit: Option<Rate>,
        #[arg(long, value_name = "SIZE", help = Participation::help("traffic_per_month"))]
        traffic_per_month: Option<Bytes>,
        #[arg(long, value_name = "SIZE", help = Participation::help("writes_per_day"))]
        writes_per_day: Option<Bytes>,
    }
}

flags! {
    struct InterpreterFlags for Interpreter {
        /// The Python that runs an own attack or rule. It needs NumPy [default: python3, or else python]
        #[arg(long, value_name = "PROGRAM")]
        python: Option<String>,
        /// The time in which an own attack or rule must answer a call
        #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
        attack_timeout: u32,
    }
}
