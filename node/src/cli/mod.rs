//! The command line: commands, exit codes and logs.

mod admin;
mod common;
mod help;
mod model;
mod topology;
mod train;

pub use train::local::plan::LocalPlan;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::error::ErrorKind;
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::cli::common::log::LogFormat;
use crate::console::{message, one_line};

/// Train one model on many machines, without trusting each other's numbers
#[derive(Parser)]
#[command(name = "rumormill", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Log level on stderr: error, warn, info, debug, trace, or a filter by module
    #[arg(long, global = true, env = "RUMORMILL_LOG")]
    log: Option<String>,
    /// Format of the log
    #[arg(long, global = true, value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,
}

#[derive(Subcommand)]
enum Command {
    Local(Box<train::local::args::LocalArgs>),
    Look(Box<model::look::LookArgs>),
    Share(Box<train::share::ShareArgs>),
    Join(Box<train::join::JoinArgs>),
    /// Write a script, a game and tables with which you can try the other commands. No file is overwritten
    Example,
    Init(Box<train::init::InitArgs>),
    Node(Box<train::node::NodeArgs>),
    Start(admin::start::StartArgs),
    Stop(admin::stop::StopArgs),
    Resume(admin::resume::ResumeArgs),
    /// List the runs of this user, running or stopped
    List,
    #[cfg(unix)]
    Service(admin::service::ServiceArgs),
    #[cfg(not(unix))]
    #[command(hide = true)]
    Service {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
    Invite(train::invite::InviteArgs),
    Withdraw(admin::revoke::WithdrawArgs),
    Remove(admin::revoke::RemoveArgs),
    Relay(admin::relay::RelayArgs),
    Doctor(admin::doctor::DoctorArgs),
    Continue(train::r#continue::ContinueArgs),
    Id(admin::id::IdArgs),
    Watch(admin::watch::WatchArgs),
    Status(admin::status::StatusArgs),
    Peers(admin::peers::PeersArgs),
    Leave(admin::leave::LeaveArgs),
    Fault(admin::fault::FaultArgs),
    Checkpoint(model::checkpoint::CheckpointArgs),
    Export(model::export::ExportArgs),
    Eval(model::eval::EvalArgs),
    Predict(model::predict::PredictArgs),
    Models(model::models::ModelsArgs),
    #[cfg(feature = "language")]
    Chat(model::chat::ChatArgs),
    /// Talk with a language model; this program was built without them
    #[cfg(not(feature = "language"))]
    Chat {
        #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
        rest: Vec<String>,
    },
    Verify(model::verify::VerifyArgs),
    Topology(topology::TopologyArgs),
    /// Print a script that completes commands and flags in a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write the manual pages into a folder
    Man {
        /// The folder, such as ~/.local/share/man/man1
        folder: std::path::PathBuf,
    },
    /// Print the manual's page of all commands and flags
    #[command(hide = true)]
    Reference,
}

impl Command {
    fn listens_for_signals(&self) -> bool {
        matches!(
            self,
            Command::Local(_)
                | Command::Node(_)
                | Command::Join(_)
                | Command::Share(_)
                | Command::Chat { .. }
        )
    }

    /// Whether the command shows a run in the terminal.
    fn has_view(&self) -> bool {
        match self {
            Command::Local(args) => args.show.ui,
            Command::Node(args) => args.options.show.ui,
            Command::Join(args) => args.options.show.ui,
            Command::Share(args) => args.options.show.ui,
            _ => false,
        }
    }
}

/// Reads the command line. Negative numbers are values, so that a message can name the flag that refuses them.
fn parse() -> clap::error::Result<Cli> {
    let value = |arg: Arg| {
        let is_value = arg.get_action().takes_values();
        if is_value { arg.allow_negative_numbers(true) } else { arg }
    };
    let command = Cli::command().mut_subcommands(|command| command.mut_args(value));
    let wants_brief = |error: &clap::Error| match error.kind() {
        ErrorKind::DisplayHelp => std::env::args_os().any(|argument| argument == "-h"),
        kind => kind == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
    };
    let matches = match help::full(command.clone()).try_get_matches() {
        Err(error) if wants_brief(&error) => help::brief(command).try_get_matches(),
        matches => matches,
    };
    Cli::from_arg_matches(&matches?)
}

/// Runs the program.
pub fn main() -> ExitCode {
    crate::system::main(run)
}

fn run() -> ExitCode {
    let cli = match parse() {
        Ok(cli) => cli,
        // Help and version are not mistakes. They go to stdout, in full.
        Err(error) if !error.use_stderr() => error.exit(),
        Err(error) if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            error.exit()
        }
        Err(error) => {
            say!("{}", mistake(&error.render().to_string()));
            return ExitCode::from(2);
        }
    };
    let default = match cli.command {
        // Lines of the log would destroy the view.
        _ if cli.command.has_view() => "off",
        Command::Local(_) | Command::Doctor(_) | Command::Predict(_) => "warn",
        _ => "info",
    };
    if let Err(problem) = common::log::start(cli.log.as_deref().unwrap_or(default), cli.log_format)
    {
        say!("error: --log: {problem}");
        return ExitCode::from(2);
    }
    if !cli.command.listens_for_signals() {
        common::signal::obey_as_first_process();
    }
    let result = match &cli.command {
        Command::Local(args) => train::local::run(args),
        Command::Look(args) => model::look::run(args),
        Command::Share(args) => train::share::run(args),
        Command::Join(args) => train::join::run(args),
        Command::Example => train::example::run(),
        Command::Init(args) => train::init::run(args),
        Command::Node(args) => train::node::run(args),
        Command::Start(args) => admin::start::run(args),
        Command::Stop(args) => admin::stop::run(args),
        Command::List => admin::list::run(),
        #[cfg(unix)]
        Command::Service(args) => admin::service::run(args),
        #[cfg(not(unix))]
        Command::Service { .. } => Err(crate::console::usage(
            "`service` needs systemd or launchd; on Windows, let the Task Scheduler run `rumormill start resume`",
        )),
        Command::Invite(args) => train::invite::run(args),
        Command::Withdraw(args) => admin::revoke::withdraw(args),
        Command::Remove(args) => admin::revoke::remove(args),
        Command::Resume(args) => admin::resume::run(args),
        Command::Relay(args) => admin::relay::run(args),
        Command::Doctor(args) => admin::doctor::run(args),
        Command::Continue(args) => train::r#continue::run(args),
        Command::Id(args) => admin::id::run(args),
        Command::Watch(args) => admin::watch::run(args),
        Command::Status(args) => admin::status::run(args),
        Command::Peers(args) => admin::peers::run(args),
        Command::Leave(args) => admin::leave::run(args),
        Command::Fault(args) => admin::fault::run(args),
        Command::Checkpoint(args) => model::checkpoint::run(args),
        Command::Export(args) => model::export::run(args),
        Command::Eval(args) => model::eval::run(args),
        Command::Predict(args) => model::predict::run(args),
        Command::Models(args) => model::models::run(args),
        #[cfg(feature = "language")]
        Command::Chat(args) => model::chat::run(args),
        #[cfg(not(feature = "language"))]
        Command::Chat { .. } => Err(anyhow::anyhow!(crate::config::language::ABSENT)),
        Command::Verify(args) => model::verify::run(args),
        Command::Topology(args) => topology::run(args),
        Command::Completions { shell } => completions(*shell),
        Command::Man { folder } => manual(folder),
        Command::Reference => {
            crate::console::print(&help::reference(&help::full(Cli::command()))).map(|()| 0)
        }
    };
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            say!("error: {}", message(&error));
            ExitCode::from(crate::console::exit_code(&error))
        }
    }
}

fn completions(shell: clap_complete::Shell) -> Result<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "rumormill", &mut script);
    crate::console::print(&String::from_utf8_lossy(&script))?;
    Ok(0)
}

fn manual(folder: &Path) -> Result<u8> {
    let cannot = || format!("cannot write the manual pages to {}", folder.display());
    std::fs::create_dir_all(folder).with_context(cannot)?;
    clap_mangen::generate_to(help::full(Cli::command()), folder).with_context(cannot)?;
    Ok(0)
}

/// A runtime for a node. Measurements have their own threads.
fn runtime() -> Result<tokio::runtime::Runtime> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).enable_all().build().context("cannot start the runtime")
}

/// The parser's message about a mistake, in one line. The usage is left out, because `--help` shows it.
fn mistake(rendered: &str) -> String {
    for (flag, hint) in [
        ("--epochs", "--rounds or --seconds set the length of a run"),
        (
            "--resume",
            "--from MODEL goes on from a model; `rumormill resume` goes on with a stopped run",
        ),
    ] {
        if rendered.contains(&format!("unexpected argument '{flag}'")) {
            return format!("error: there is no {flag}; {hint} (see --help)");
        }
    }
    if rendered.contains("'--with-data' cannot be used with '[SCRIPT]") {
        return "error: --with-data is for tables; --with-code sends a script, and --include PATH its data".into();
    }
    if rendered.contains("unexpected argument 'python") {
        return "error: put -- before the script's command, as in `rumormill local -- python train.py`".into();
    }
    let message = rendered.split("\nUsage:").next().unwrap_or(rendered);
    let message = message.split("\nFor more information").next().unwrap_or(message);
    one_line(message) + " (see --help)"
}
