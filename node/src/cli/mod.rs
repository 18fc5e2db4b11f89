//! The command line: commands, exit codes and logs.

mod admin;
mod help;
mod line;
mod log;
mod model;
mod signal;
mod supervised;
mod topology;
mod train;
mod which_run;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::error::ErrorKind;
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::console::message;
use crate::jobs;
use line::mistake;
use log::LogArgs;

/// Train one model on many machines, without trusting each other's numbers
#[derive(Parser)]
#[command(name = "rumormill", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    log: LogArgs,
}

#[derive(Subcommand)]
enum Command {
    Local(Box<jobs::local::args::LocalArgs>),
    Study(Box<crate::study::args::StudyArgs>),
    Look(Box<model::look::LookArgs>),
    Share(Box<jobs::share::args::ShareArgs>),
    Join(Box<jobs::join::args::JoinArgs>),
    /// Write a script, a game and tables with which you can try the other commands. No file is overwritten
    Example,
    Init(Box<jobs::init::InitArgs>),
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
                | Command::Study(_)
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
    crate::terminal::own_stderr();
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
        // Its many runs would each warn of their faults.
        Command::Study(_) => "off",
        _ => "info",
    };
    let LogArgs { log: level, log_format } = &cli.log;
    if let Err(problem) = log::start(level.as_deref().unwrap_or(default), *log_format) {
        say!("error: --log: {problem}");
        return ExitCode::from(2);
    }
    if !cli.command.listens_for_signals() {
        signal::obey_as_first_process();
    }
    let result = match &cli.command {
        Command::Local(args) => train::local::run(args),
        Command::Study(args) => train::study::run(args),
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
        Command::Chat { .. } => Err(anyhow::anyhow!(crate::config::hub::ABSENT)),
        Command::Verify(args) => model::verify::run(args),
        Command::Topology(args) => topology::run(args),
        Command::Completions { shell } => completions(*shell),
        Command::Man { folder } => manual(folder),
        Command::Reference => {
            crate::terminal::print(&help::reference(&help::full(Cli::command()))).map(|()| 0)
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
    crate::terminal::print(&String::from_utf8_lossy(&script))?;
    Ok(0)
}

fn manual(folder: &Path) -> Result<u8> {
    let cannot = || format!("cannot write the manual pages to {}", folder.display());
    std::fs::create_dir_all(folder).with_context(cannot)?;
    clap_mangen::generate_to(help::full(Cli::command()), folder).with_context(cannot)?;
    Ok(0)
}
