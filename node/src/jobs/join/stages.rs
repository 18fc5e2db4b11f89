//! Tells the node that invites how far this friend is, and why it has failed. No report holds the friend up, except the last one.

use std::sync::mpsc::{self, Sender};
use std::thread::JoinHandle;

use anyhow::Result;
use rumormill::protocol::message::Request;
use rumormill::protocol::stage::{Stage, StageReport};
use rumormill_supervisor::Step;

use super::args::JoinArgs;
use crate::daemon::runtime;
use crate::driver::Remote;
use crate::member::destination::{Destination, TELLING_WAIT};
use crate::member::plan::Launch;
use crate::script::tail::Tail;
use crate::storage::file::{oldest, write_atomically};
use crate::storage::identity::random_bytes;
use crate::terminal::confirm;

/// The file of a data directory that has the number by which the creator knows this friend's reports.
const NUMBER_FILE: &str = "friend";

/// A friend's way into a run.
pub(super) struct Stages {
    report: StageReport,
    /// `None` if nobody is told: the friend has no ticket or no script, or the run's nodes may not know such reports.
    destination: Option<Destination>,
    teller: Option<(Sender<StageReport>, JoinHandle<bool>)>,
    /// Whether the user has agreed to send the last lines.
    sends_lines: bool,
    /// The last lines of the project's programs.
    pub(super) tail: Tail,
    remote: Remote,
}

fn number_of(plan: &Launch) -> u64 {
    let path = oldest(&plan.directory).join(NUMBER_FILE);
    std::fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()).unwrap_or_else(|| {
        let number = u64::from_le_bytes(random_bytes().as_chunks().0[0]);
        // Without the file, the next start counts as another friend.
        let _ = crate::system::create_private_folder(oldest(&plan.directory));
        let _ = write_atomically(&path, number.to_string());
        number
    })
}

fn send(destination: &Destination, report: StageReport) -> Result<()> {
    runtime()?.block_on(async {
        let mut visit = destination.visit()?;
        (visit.patience, visit.is_quiet) = (TELLING_WAIT, true);
        visit.tell(&Request::Stage(report)).await
    })
}

impl Stages {
    pub(super) fn new(
        plan: &Launch,
        destination: &Destination,
        args: &JoinArgs,
        remote: &Remote,
    ) -> Stages {
        let (run, ticket) = (&plan.file.run, destination.ticket.as_ref());
        let is_told = (run.has_scripts() || run.code.is_some())
            && ticket.is_some_and(|own| own.secret.is_some());
        let report = StageReport {
            friend: if is_told { number_of(plan) } else { 0 },
            name: args.options.member_name.clone(),
            stage: Stage::Fetching,
            exit_code: None,
            lines: Vec::new(),
        };
        let destination = is_told.then(|| destination.clone());
        Stages {
            report,
            destination,
            teller: None,
            sends_lines: args.send_errors,
            tail: Tail::default(),
            remote: remote.clone(),
        }
    }

    /// The present stage.
    pub(super) fn stage(&self) -> Stage {
        self.report.stage
    }

    /// Whether a failure was told.
    pub(super) fn has_failed(&self) -> bool {
        self.report.exit_code.is_some()
    }

    /// Notes the next stage, and tells it in the background.
    pub(super) fn enter(&mut self, stage: Stage) {
        self.report.stage = stage;
        self.remote.reach(match stage {
            Stage::Fetching => Step::Fetching,
            Stage::Deciding => Step::Asking,
            Stage::Installing => Step::Installing,
            _ => Step::Reading,
        });
        let Some(destination) = &self.destination else { return };
        let (reports, _) = self.teller.get_or_insert_with(|| {
            let ((sender, reports), destination) = (mpsc::channel(), destination.clone());
            let tell = move || {
                let mut is_heard = false;
                while let Ok(report) = reports.recv() {
                    // The creator may be away, and only the newest stage matters.
                    is_heard =
                        send(&destination, reports.try_iter().last().unwrap_or(report)).is_ok();
                }
                is_heard
            };
            (sender, std::thread::spawn(tell))
        });
        // The thread lasts as long as its sender.
        let _ = reports.send(self.report.clone());
    }

    /// Waits until the last stage is told. Nothing is told afterwards. Returns who has heard it.
    fn close(&mut self) -> Option<Destination> {
        let (destination, (reports, teller)) = (self.destination.take(), self.teller.take()?);
        drop(reports);
        destination.filter(|_| teller.join().unwrap_or(false))
    }

    /// Tells that the user has declined or stopped, unless its node has trained.
    pub(super) fn stop(&mut self) {
        if self.stage() != Stage::Training {
            self.enter(Stage::Stopped);
            self.close();
        }
    }

    /// Tells that the present stage has failed. The last lines follow only if the user agrees.
    pub(super) fn fail(&mut self, exit_code: u8) -> Result<()> {
        self.report.exit_code = self.destination.as_ref().map(|_| exit_code);
        self.enter(self.stage());
        let (Some(destination), lines) = (self.close(), self.tail.lines()) else {
            if self.has_failed() {
                say!("the run's creator is not told of this, because its node does not answer");
            }
            return Ok(());
        };
        let question = format!(
            "\nThe run's creator is told the exit code. These lines may help it:\n  | {}\nSend them, too?",
            lines.join("\n  | ")
        );
        if !lines.is_empty() && (self.sends_lines || confirm(&question)? == Some(true)) {
            match send(&destination, StageReport { lines, ..self.report.clone() }) {
                Ok(()) => say!("the run's creator has your last lines"),
                Err(error) => say!("warning: your last lines were not sent: {error:#}"),
            }
        }
        Ok(())
    }
}
