//! The files and commands of systemd and launchd.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::job::ServiceJob;
use crate::config::busy::busy;

const IS_LAUNCHD: bool = cfg!(target_os = "macos");

/// How long a service may take to end. launchd kills it sooner.
const UNLOAD_MAX: Duration = Duration::from_secs(120);

/// Which service is meant.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Service {
    /// A service of the whole machine, which needs sudo. It still runs as the user who calls sudo
    #[arg(long)]
    system: bool,
    /// Name for one of several services; the service is rumormill-NAME
    #[arg(long, value_parser = plain_name)]
    name: Option<String>,
}

fn plain_name(name: &str) -> Result<String, &'static str> {
    let is_plain =
        name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter));
    (is_plain && (1..=64).contains(&name.len()))
        .then(|| name.to_owned())
        .ok_or("expected up to 64 letters, digits, - and _")
}

/// The user of a service.
pub(super) struct User {
    pub(super) id: u32,
    name: String,
}

impl Service {
    fn name(&self) -> String {
        self.name.as_ref().map_or("rumormill".into(), |name| format!("rumormill-{name}"))
    }

    pub(super) fn user(&self) -> User {
        let sudo = |name| std::env::var(name).ok().filter(|_| self.system);
        let id = sudo("SUDO_UID")
            .and_then(|id| id.parse().ok())
            .unwrap_or(rustix::process::getuid().as_raw());
        User { id, name: sudo("SUDO_USER").unwrap_or("root".into()) }
    }

    fn configuration(&self) -> Result<PathBuf> {
        match std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from) {
            _ if self.system => Ok("/etc".into()),
            Some(folder) if folder.is_absolute() => Ok(folder),
            _ => Ok(home()?.join(".config")),
        }
    }

    pub(super) fn job_file(&self) -> Result<PathBuf> {
        Ok(self.configuration()?.join(format!("rumormill/{}.json", self.name())))
    }

    pub(super) fn definition_file(&self) -> Result<PathBuf> {
        let name = self.name();
        Ok(match (IS_LAUNCHD, self.system) {
            (true, true) => format!("/Library/LaunchDaemons/{name}.plist").into(),
            (true, false) => home()?.join(format!("Library/LaunchAgents/{name}.plist")),
            (false, _) => {
                self.configuration()?.join(format!("systemd/{}/{name}.service", self.scope()))
            }
        })
    }

    /// The text of [`Service::definition_file`].
    pub(super) fn definition(&self, job: &ServiceJob) -> Result<String> {
        let file = self.job_file()?;
        let words = [text(&job.program)?, "service", "run", text(&file)?];
        if IS_LAUNCHD {
            Ok(self.property_list(words, text(&self.log_file()?)?))
        } else {
            self.unit(words)
        }
    }

    fn unit(&self, [program, arguments @ ..]: [&str; 4]) -> Result<String> {
        ensure!(
            !program.contains(['\'', '"', '\\']),
            "systemd starts no program with a quote or a backslash in its path; copy {program} to a folder such as /usr/local/bin"
        );
        let quoted = |word: &str| {
            format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%"))
        };
        let (network, user, target) = match self.system {
            true => (
                "Wants=network-online.target\nAfter=network-online.target\n",
                format!("User={}\nProtectSystem=yes\n", self.user().id),
                "multi-user",
            ),
            false => ("", String::new(), "default"),
        };
        // systemd expands variables in arguments, but not in the program's path.
        let arguments = arguments.map(|word| quoted(&word.replace('$', "$$")));
        let command = format!("{} {}", quoted(program), arguments.join(" "));
        Ok(format!(
            include_str!("unit.service"),
            network = network,
            command = command,
            user = user,
            target = target
        ))
    }

    fn property_list(&self, words: [&str; 4], log: &str) -> String {
        let string = |text: &str| {
            format!(
                "<string>{}</string>",
                text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
            )
        };
        let user = if self.system {
            format!("<key>UserName</key>{}", string(&self.user().name))
        } else {
            String::new()
        };
        format!(
            include_str!("job.plist"),
            name = self.name(),
            command = words.map(string).concat(),
            user = user,
            log = string(log)
        )
    }

    /// Where launchd writes the log.
    fn log_file(&self) -> Result<PathBuf> {
        Ok(home()?.join(format!("Library/Logs/{}.log", self.name())))
    }

    pub(super) fn log_command(&self) -> Result<String> {
        Ok(match (IS_LAUNCHD, self.system) {
            (true, _) => format!("tail -f {}", shlex::try_quote(text(&self.log_file()?)?)?),
            (false, true) => format!("journalctl --unit {}", self.name()),
            (false, false) => format!("journalctl --user-unit {}", self.name()),
        })
    }

    fn scope(&self) -> &'static str {
        if self.system { "system" } else { "user" }
    }

    fn systemctl(&self, arguments: &[&str]) -> Result<()> {
        call("systemctl", &[&[&*format!("--{}", self.scope())], arguments].concat())
    }

    fn launchd_domain(&self) -> String {
        if self.system { "system".into() } else { format!("gui/{}", self.user().id) }
    }

    fn launchctl(&self, verb: &str) -> Result<()> {
        call("launchctl", &[verb, &self.launchd_domain(), text(&self.definition_file()?)?])
    }

    /// `bootout` returns before the job has ended, and until then the job cannot be loaded again.
    fn unload_from_launchd(&self) -> Result<()> {
        // launchd calls it a failure if the service was not loaded.
        let _ = self.launchctl("bootout");
        let target = format!("{}/{}", self.launchd_domain(), self.name());
        let began = Instant::now();
        busy("waiting for the service to end", || {
            while call("launchctl", &["print", &target]).is_ok() {
                ensure!(
                    began.elapsed() < UNLOAD_MAX,
                    "the service has not ended; `launchctl print {target}` shows its state"
                );
                std::thread::sleep(Duration::from_millis(200));
            }
            Ok(())
        })
    }

    /// Fails if this user cannot have such a service.
    pub(super) fn check_manager(&self) -> Result<()> {
        ensure!(
            !self.system || rustix::process::geteuid().is_root(),
            "--system needs root; put sudo before the command"
        );
        self.reload().context(match self.system {
            true => "systemd does not run here; `rumormill start` needs none",
            false => {
                "systemd does not run for this user; use sudo and --system, or `rumormill start`"
            }
        })
    }

    pub(super) fn reload(&self) -> Result<()> {
        if IS_LAUNCHD { Ok(()) } else { self.systemctl(&["daemon-reload"]) }
    }

    /// Starts the service now and with the machine.
    pub(super) fn start(&self) -> Result<()> {
        if IS_LAUNCHD {
            return self.stop().and_then(|()| self.launchctl("bootstrap"));
        }
        self.reload()?;
        self.systemctl(&["enable", &self.name()])?;
        self.systemctl(&["restart", &self.name()])?;
        if self.system {
            return Ok(());
        }
        if call("loginctl", &["enable-linger"]).is_ok() {
            say!(
                "your services now start at boot and outlast your logins; `loginctl disable-linger` undoes that"
            );
        } else {
            say!(
                "warning: the service runs only while you are logged in; `sudo loginctl enable-linger $USER` lets it start at boot"
            );
        }
        Ok(())
    }

    pub(super) fn stop(&self) -> Result<()> {
        if IS_LAUNCHD {
            self.unload_from_launchd()
        } else {
            self.systemctl(&["disable", "--now", &self.name()])
        }
    }
}

fn home() -> Result<PathBuf> {
    std::env::home_dir().context("this user has no home folder; set HOME")
}

fn text(path: &Path) -> Result<&str> {
    let text = path.to_str().filter(|text| !text.contains(char::is_control));
    text.with_context(|| format!("a service cannot name {path:?}; use a folder with a plain name"))
}

fn call(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program)
        .args(arguments)
        .output()
        .with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} {}: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_stay_text() {
        let service = Service { system: false, name: None };
        let words = ["/a $b/100%", "service", "${run}", "/R&D/\"<x>\""];
        let refused = service.unit(["/home/o'brien/rumormill", "", "", ""]).unwrap_err();
        assert!(refused.to_string().contains("o'brien"), "{refused}");
        assert!(
            service
                .unit(words)
                .unwrap()
                .contains(r#"ExecStart="/a $b/100%%" "service" "$${run}" "/R&D/\"<x>\"""#)
        );
        assert!(
            service
                .property_list(words, "/log")
                .contains("<string>/R&amp;D/\"&lt;x&gt;\"</string>")
        );
    }
}
