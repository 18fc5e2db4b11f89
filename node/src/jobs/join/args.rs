//! The flags of `join`, and the ticket among them.

use anyhow::{Result, anyhow};
use clap::Args;

use crate::config::address;
use crate::config::inputs::Inputs;
use crate::config::ticket::TicketLine;
use crate::description::RunDescription;
use crate::launch::command_line::TICKET_VARIABLE;
use crate::launch::options::Options;
use crate::member::destination::Destination;
use crate::member::project::HASH_DIGITS;

/// Take part in a run: with the ticket that `rumormill share` or `invite` prints, or with a node's address. Without
/// either, list the runs of the local network
#[derive(Clone, Debug, clap::Args)]
#[command(mut_args = hide_settings)]
pub(crate) struct JoinArgs {
    /// Ticket, or address of a node of the run
    #[arg(value_name = "TICKET|ADDRESS", env = TICKET_VARIABLE, hide_env_values = true)]
    pub ticket: Vec<String>,
    /// Run the code that the run's creator shares without a question, if it has this hash
    #[arg(long, value_name = "HASH", env = "RUMORMILL_TRUST", value_parser = hash)]
    pub trust: Option<String>,
    /// If the shared code or its installation fails, send its last lines to the run's creator without a question
    #[arg(long)]
    pub send_errors: bool,
    /// What this node reads, if it should not be what the other node says. The run's own settings are only compared.
    #[command(flatten)]
    pub settings: RunDescription,
    #[command(flatten)]
    pub options: Options,
}

fn hash(text: &str) -> Result<String, String> {
    let is_hash = text.len() >= HASH_DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_hash
        .then(|| text.to_ascii_lowercase())
        .ok_or_else(|| format!("expected the {HASH_DIGITS} digits that `share` and `join` print"))
}

/// `join` takes the settings of a run, so that one command line can serve all friends. They decide nothing, so its help leaves them out.
fn hide_settings(arg: clap::Arg) -> clap::Arg {
    let has = |command: clap::Command| {
        command.get_arguments().any(|other| other.get_id() == arg.get_id())
    };
    let is_setting = has(RunDescription::augment_args(clap::Command::new("")))
        && !has(Inputs::augment_args(clap::Command::new("")));
    if is_setting { arg.hide(true) } else { arg }
}

impl JoinArgs {
    /// Reads the ticket or the address, if there is one.
    pub(crate) fn target(&self) -> Result<Option<Destination>> {
        // People paste the whole line, and tickets that were broken into several.
        let words = self.ticket.iter().flat_map(|text| text.split_whitespace());
        let is_command = |word: &&str| {
            let word = word.trim_matches(['`', '"', '\'', '$']);
            ["", "rumormill", "join"].iter().any(|command| word.eq_ignore_ascii_case(command))
        };
        let from =
            TicketLine::found_in(&words.filter(|word| !is_command(word)).collect::<String>());
        if from.is_empty() {
            return Ok(None);
        }
        let ticket = TicketLine::is_named(&from).then(|| TicketLine::parse(&from)).transpose()?;
        let addresses = match &ticket {
            Some(ticket) => ticket.addresses.clone(),
            None => vec![address::parse(&from).map_err(|problem| anyhow!("{problem}"))?],
        };
        Ok(Some(Destination::new(ticket, addresses)))
    }
}
