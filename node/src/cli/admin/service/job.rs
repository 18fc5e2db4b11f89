//! The command of a service, and its restarts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::cli::signal::signal;
use crate::launch::command_line::{CRASHES, TICKET_VARIABLE, take_ticket};
use crate::storage::file::write_secret;

/// The pause after a failure doubles from the first to the second. A process that has lasted as long begins anew.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// How the names of the variables begin that a service keeps, beside those of proxies.
const KEPT_VARIABLES: [&str; 10] = [
    "RUMORMILL_",
    "UV_",
    "HF_",
    "CUDA_",
    "XDG_DATA_HOME",
    "XDG_CACHE_HOME",
    "PATH",
    "PYTHONPATH",
    "LD_LIBRARY_PATH",
    "SSL_CERT_",
];

/// What a service runs. Tickets and tokens are secret, so this is a file of its own, which only its user can read.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ServiceJob {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    folder: PathBuf,
    environment: BTreeMap<String, String>,
}

impl ServiceJob {
    /// This program with these arguments, as it would run here and now.
    pub(super) fn here(arguments: &[String]) -> Result<ServiceJob> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let matters = |name: &str| {
            KEPT_VARIABLES.iter().any(|start| name.starts_with(start))
                || name.to_ascii_lowercase().ends_with("_proxy")
        };
        Ok(ServiceJob {
            program: program().context("cannot find this program")?,
            arguments: arguments.to_vec(),
            folder: std::env::current_dir().context("cannot find the present folder")?,
            environment: variables.filter(|(name, _)| matters(name)).collect(),
        })
    }

    /// Moves the words of a ticket out of the arguments, which all users of a machine can see.
    pub(super) fn hide_ticket(&mut self, ticket: &[String]) {
        self.environment.extend(
            take_ticket(ticket, &mut self.arguments).map(|ticket| (TICKET_VARIABLE.into(), ticket)),
        );
    }

    pub(super) fn write(&self, path: &Path, owner: u32) -> Result<()> {
        write_secret(path, &serde_json::to_string_pretty(self)?)?;
        std::os::unix::fs::chown(path, Some(owner), None)
            .with_context(|| format!("cannot give {} to its user", path.display()))
    }

    pub(super) fn read(path: &Path) -> Result<ServiceJob> {
        let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(path)?)?);
        read().with_context(|| {
            format!("cannot read {}; run `rumormill service install` again", path.display())
        })
    }

    /// Runs the command until it ends well, or until a person is needed. launchd and older versions of systemd have no growing
    /// pauses of their own.
    pub(super) fn supervise(&self) -> Result<u8> {
        let mut command = tokio::process::Command::new(&self.program);
        command
            .args(&self.arguments)
            .current_dir(&self.folder)
            .envs(&self.environment)
            .env(CRASHES, "0");
        crate::daemon::runtime()?.block_on(async {
            let (mut stop, mut pause) = (std::pin::pin!(signal()), PAUSE_MIN);
            loop {
                let started = Instant::now();
                let problem = match command.spawn() {
                    Err(error) => format!("cannot run {} in {}: {error}", self.program.display(), self.folder.display()),
                    Ok(mut child) => tokio::select! {
                        status = child.wait() => match status? {
                            status if matches!(status.code(), Some(0 | 2 | 3 | 6)) => return Ok(status.code().unwrap_or(0) as u8),
                            status => format!("the command has failed ({status})"),
                        },
                        () = &mut stop => return end(child).await,
                    },
                };
                if started.elapsed() > PAUSE_MAX {
                    pause = PAUSE_MIN;
                }
                tracing::warn!("{problem}; it starts again in {} s", pause.as_secs());
                if tokio::time::timeout(pause, &mut stop).await.is_ok() {
                    return Ok(0);
                }
                pause = (2 * pause).min(PAUSE_MAX);
            }
        })
    }
}

/// Asks the command to stop, and waits for it.
async fn end(mut child: tokio::process::Child) -> Result<u8> {
    if let Some(process) = child.id().and_then(|id| Pid::from_raw(id as i32)) {
        kill_process(process, Signal::TERM)?;
    }
    child.wait().await?;
    Ok(0)
}

/// This program, by the name with which it was called. That may be a link, which an update points to the new version.
fn program() -> std::io::Result<PathBuf> {
    let real = std::env::current_exe()?.canonicalize()?;
    let called = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let path = std::env::var_os("PATH").unwrap_or_default();
    let names = std::env::split_paths(&path).map(|folder| folder.join(&called));
    let mut names = names.chain([called.clone()]);
    names
        .find(|name| name.canonicalize().is_ok_and(|target| target == real))
        .map_or(Ok(real.clone()), std::path::absolute)
}
