//! How far the friends are that this node has invited, as they have told it.

use std::time::Instant;

use rumormill::data::printable;
use rumormill::protocol::stage::{LINES_MAX, Stage, StageReport};
use serde::{Deserialize, Serialize};

use super::names;
use crate::console::span;

/// Maximum number of friends that are remembered.
const FRIENDS_MAX: usize = 256;

/// A friend in `rumormill status`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FriendLine {
    /// The name that it has stated, or its number in the order of arrival.
    pub name: String,
    /// What it does, or what it did when it failed.
    pub stage: Stage,
    /// Its exit code, if it has failed.
    pub exit_code: Option<u8>,
    /// Seconds since it has told this.
    pub since_s: f64,
}

impl FriendLine {
    fn sentence(&self) -> String {
        let (doing, when) = match self.stage {
            Stage::Fetching => ("is fetching the project", "while fetching the project"),
            Stage::Deciding => ("is asked whether to run the project", "before it ran the project"),
            Stage::Installing => ("is installing the packages", "while installing the packages"),
            Stage::Starting => ("is starting its script", "before its script's first step"),
            Stage::Training => ("has begun to train", "while training"),
            Stage::Stopped => ("has declined or stopped", "while stopping"),
        };
        match self.exit_code {
            Some(code) => format!("{} has failed {when}, with exit code {code}", self.name),
            None => format!("{} {doing}", self.name),
        }
    }

    /// What it does, and since when.
    pub(crate) fn to_text(&self) -> String {
        format!("{} ({} ago)", self.sentence(), span(self.since_s))
    }
}

struct Friend {
    id: u64,
    line: FriendLine,
    since: Instant,
    has_sent_lines: bool,
}

/// The friends, in the order of their arrival.
#[derive(Default)]
pub(crate) struct Friends(Vec<Friend>);

impl Friends {
    /// Takes a report, and returns what is new in it for the user. Its texts come from a peer.
    pub(crate) fn hear(&mut self, report: StageReport) -> Option<String> {
        let StageReport { friend: id, name, stage, exit_code, lines } = report;
        let index = self.0.iter().position(|own| own.id == id).unwrap_or(self.0.len());
        if index >= FRIENDS_MAX {
            return None;
        }
        let name = name.and_then(|name| names::parse(&name).ok());
        let name = name.unwrap_or_else(|| format!("friend {}", index + 1));
        let line = FriendLine { name, stage, exit_code, since_s: 0.0 };
        let known = self.0.get(index).filter(|known| known.line == line);
        let text = match (known, &lines[..]) {
            (Some(Friend { has_sent_lines: true, .. }), _) | (Some(_), []) => return None,
            (None, []) if exit_code.is_some() => format!(
                "warning: {}. It may send its last lines. To fix the project, press Ctrl-C, change it, and run the same command again",
                line.sentence()
            ),
            (None, []) => line.sentence(),
            (_, lines) => {
                // No line of theirs may pass for one of this program.
                let parts = lines.iter().flat_map(|line| line.split(['\n', '\r'])).take(LINES_MAX);
                let quoted =
                    String::from_iter(parts.map(|line| format!("\n  | {}", printable(line))));
                format!("{}; its last lines:{quoted}", line.sentence())
            }
        };
        let friend = Friend { id, line, since: Instant::now(), has_sent_lines: !lines.is_empty() };
        self.0.splice(index..self.0.len().min(index + 1), [friend]);
        Some(text)
    }

    /// How far each one is.
    pub(crate) fn lines(&self) -> Vec<FriendLine> {
        let line = |own: &Friend| FriendLine {
            since_s: own.since.elapsed().as_secs_f64().round(),
            ..own.line.clone()
        };
        self.0.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_told_once_and_a_friends_text_stays_text() {
        let mut friends = Friends::default();
        let first = StageReport {
            friend: 7,
            name: Some("\u{1b}[31m".into()),
            stage: Stage::Starting,
            exit_code: None,
            lines: Vec::new(),
        };
        assert_eq!(friends.hear(first.clone()).unwrap(), "friend 1 is starting its script");
        assert_eq!(friends.hear(first.clone()), None);
        let lines = vec!["a\rerror: forged\n\u{1b}[2J".into(); 100];
        let failed = StageReport { exit_code: Some(3), lines, ..first.clone() };
        let text = friends.hear(failed.clone()).unwrap();
        assert!(text.contains("with exit code 3") && !text.contains(['\u{1b}', '\r']), "{text}");
        assert_eq!(text.lines().skip(1).filter(|line| line.starts_with("  | ")).count(), LINES_MAX);
        assert_eq!((text.lines().count(), friends.hear(failed)), (1 + LINES_MAX, None));
        (100..1000).for_each(|friend| drop(friends.hear(StageReport { friend, ..first.clone() })));
        assert_eq!((friends.lines().len(), friends.lines()[0].exit_code), (FRIENDS_MAX, Some(3)));
    }
}
