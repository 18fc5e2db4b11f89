//! `rumormill service`: a node or a relay that starts with the machine.
//!
//! The service runs as the user who installs it, in the same folder. So its data and keys stay where they are.

mod job;
mod manager;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::error::ErrorKind;

use crate::cli::line::{NodeCommand, mistake};
use crate::config::inputs::Inputs;
use crate::config::run_file::RunFile;
use crate::console::usage;
use crate::storage::file::write_atomically;
use crate::terminal::print;
use job::ServiceJob;
use manager::Service;

/// Let systemd or launchd start a node at boot, and again after a failure
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ServiceArgs {
    #[command(subcommand)]
    action: ServiceCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum ServiceCommand {
    /// Install and start a service, or replace the one of this name. It runs in this folder, with today's RUMORMILL_… variables
    Install {
        #[command(flatten)]
        service: Service,
        /// Only print the file for systemd or launchd
        #[arg(long)]
        print: bool,
        /// The command of the service and its arguments: node, join, share or relay
        #[arg(default_value = "node", trailing_var_arg = true, value_name = "COMMAND")]
        line: Vec<String>,
    },
    /// Stop and remove a service. Its data directory stays
    Uninstall(Service),
    /// Run an installed service
    #[command(hide = true)]
    Run { job: PathBuf },
}

/// Runs the command.
pub(crate) fn run(args: &ServiceArgs) -> Result<u8> {
    match &args.action {
        ServiceCommand::Install { service, print: true, line } => {
            print(&service.definition(&job(line)?)?)?
        }
        ServiceCommand::Install { service, line, .. } => install(service, &job(line)?)?,
        ServiceCommand::Uninstall(service) => uninstall(service)?,
        ServiceCommand::Run { job } => return ServiceJob::read(job)?.supervise(),
    }
    Ok(0)
}

/// Checks a command now, because nobody watches it when it starts.
fn job(line: &[String]) -> Result<ServiceJob> {
    let command = match NodeCommand::parse(line.iter().map(Into::into)) {
        Ok(command) => command,
        Err(error) if error.kind() == ErrorKind::InvalidSubcommand => {
            return Err(usage("a service runs node, join, share or relay"));
        }
        Err(error) if !error.use_stderr() => error.exit(),
        Err(error) => {
            return Err(usage(mistake(&error.render().to_string()).replacen("error: ", "", 1)));
        }
    };
    let trains_on = match &command {
        NodeCommand::Node(args) => args.train_on,
        NodeCommand::Share(args) => args.train_on,
        NodeCommand::Join(_) | NodeCommand::Relay(_) => false,
    };
    if trains_on {
        return Err(usage("--train-on would begin a new run at each start; give it once by hand"));
    }
    let mut job = ServiceJob::here(line)?;
    // Preparing a run starts its program or its scorer, and downloads weights. Only the service's own user may do that.
    let is_root = rustix::process::geteuid().is_root();
    let may_prepare = |inputs: &Inputs| {
        let runs_code = inputs.program.is_some()
            || !inputs.script.is_empty()
            || inputs.reward.is_some()
            || inputs.weights.is_some();
        if is_root && runs_code {
            say!(
                "the model is not tried as root; if the service fails, its log says why. Name programs by their whole paths"
            );
        }
        !(is_root && runs_code)
    };
    let options = match &command {
        NodeCommand::Node(args) => {
            args.check_length()?;
            let mut file = RunFile::read(&args.run)?;
            args.inputs.put_into(&mut file.node.inputs);
            if may_prepare(&file.node.inputs) {
                file.prepare()?;
            }
            &args.options
        }
        NodeCommand::Join(args) => {
            args.target()?
                .ok_or_else(|| usage("a service that joins needs a ticket or an address"))?;
            job.hide_ticket(&args.ticket);
            &args.options
        }
        NodeCommand::Share(args) => {
            if args.run.exists() {
                let mut inputs = RunFile::read(&args.run)?.node.inputs;
                args.settings.inputs.put_into(&mut inputs);
                if may_prepare(&inputs) {
                    crate::jobs::share::existing(args)?;
                }
            } else if args.settings.inputs.program.is_none()
                && args.settings.inputs.script.is_empty()
            {
                let settings = crate::launch::earlier_model::with_earlier_model(&args.settings);
                settings.inputs.source(&settings.spec()?).load(&crate::config::look::look)?;
            }
            &args.options
        }
        NodeCommand::Relay(_) => return Ok(job),
    };
    if options.show.ui || options.export.is_some() {
        return Err(usage(
            "--ui and --export are not for services; use `rumormill watch` and `rumormill export`",
        ));
    }
    if !options.stay && !matches!(command, NodeCommand::Share(_)) {
        job.arguments.insert(1, "--stay".into());
    }
    Ok(job)
}

fn install(service: &Service, job: &ServiceJob) -> Result<()> {
    let (definition, job_file) = (service.definition_file()?, service.job_file()?);
    ensure!(
        !definition.exists() || job_file.exists(),
        "{} exists, and `service install` did not write it; move it away, or choose another --name",
        definition.display()
    );
    let text = service.definition(job)?;
    service.check_manager()?;
    for folder in [&definition, &job_file].into_iter().filter_map(|file| file.parent()) {
        std::fs::create_dir_all(folder)
            .with_context(|| format!("cannot make {}", folder.display()))?;
    }
    job.write(&job_file, service.user().id)?;
    write_atomically(&definition, text)?;
    service.start()?;
    say!("installed {}; `{}` shows its log", definition.display(), service.log_command()?);
    Ok(())
}

fn uninstall(service: &Service) -> Result<()> {
    let definition = service.definition_file()?;
    ensure!(
        definition.exists(),
        "there is no {}; give the same --name and --system as for `service install`",
        definition.display()
    );
    service.check_manager()?;
    service.stop()?;
    for file in [definition, service.job_file()?].iter().filter(|file| file.exists()) {
        std::fs::remove_file(file).with_context(|| format!("cannot remove {}", file.display()))?;
    }
    service.reload()?;
    say!("the service is removed; its data directory stays");
    Ok(())
}
