//! The names that people have given their nodes. Neighbors pass those of members on, and each node keeps them in its data directory.
//!
//! A name can pass for no other member's. It has only visible characters, and names that look alike are all
//! shown with the ends of their peer ids.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use libp2p::PeerId;
use rumormill::base::codec;
use rumormill::base::id::NodeId;
use rumormill::base::keys::{Keys, Scheme};
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Request, Response};
use rumormill::run::manifest::Graph;
use rumormill::run::name::SignedName;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;
use unicode_security::general_security_profile::IdentifierType;
use unicode_security::{GeneralSecurityProfile, skeleton};

use crate::daemon::sync::DiskResult;
use crate::description::roles::graph_label;
use crate::net::{Network, RequestId};
use crate::storage::disk::Disk;
use crate::storage::identity::short_name;

/// The file of a data directory.
pub(crate) const FILE_NAME: &str = "names";

/// Maximum number of characters in a name.
const LETTERS_MAX: usize = 32;

/// Maximum number of times that a node is renamed. Each time costs all nodes a message.
const RENAMINGS_MAX: u8 = 16;

/// Maximum number of names in a request.
const SENT_MAX: usize = 32;

/// With this number of names, those of nodes that are no members make room.
const KEPT_MAX: usize = 4096;

/// Time between two looks at what the neighbors lack.
const PAUSE: Duration = Duration::from_millis(500);

/// Reads a name.
///
/// # Errors
/// It is too long, or has other characters than a name may have.
pub(crate) fn parse(text: &str) -> Result<String, String> {
    let is_visible =
        |letter: char| letter.identifier_type() != Some(IdentifierType::Default_Ignorable);
    let is_allowed = |before: Option<char>, letter: char| match (before, letter) {
        // Joiners belong to the spelling of Persian and of Indic scripts.
        (Some(before), '\u{200c}' | '\u{200d}') => !before.is_ascii(),
        (Some(_), ' ' | '-' | '_' | '.' | '\'' | '’' | '·' | '・') => true,
        _ => {
            is_visible(letter)
                && (letter.is_alphanumeric() || (before.is_some() && is_combining_mark(letter)))
        }
    };
    let mut pairs = [None].into_iter().chain(text.chars().map(Some)).zip(text.chars());
    let expected = format!(
        "expected at most {LETTERS_MAX} letters and digits, with blanks or - _ . ' between them"
    );
    match pairs.find(|(before, letter)| !is_allowed(*before, *letter)) {
        Some((_, letter)) => {
            Err(format!("{expected}, but it has {letter:?} (U+{:04X})", u32::from(letter)))
        }
        None if (1..=LETTERS_MAX).contains(&text.chars().count()) && !text.ends_with(' ') => {
            Ok(text.into())
        }
        None => Err(expected),
    }
}

/// What names that look alike have in common.
fn looks(name: &str) -> String {
    let name = String::from_iter(name.nfkc());
    // A capital I looks like a small l, and a small i stands for it.
    let letters =
        skeleton(&name).flat_map(char::to_lowercase).filter(|letter| letter.is_alphanumeric());
    skeleton(&String::from_iter(letters).replace('i', "l")).collect()
}

/// The names that this node knows.
#[derive(Default)]
pub(crate) struct Names {
    /// Each with its looks.
    known: BTreeMap<NodeId, (SignedName, String)>,
    /// The names in the graph of `local`. All its nodes have them, so they do not travel.
    of_graph: BTreeMap<NodeId, String>,
    /// The graph of the run, in which each key stands for a name.
    graph: Option<Graph>,
    /// The versions that each neighbor has got from this node.
    told: BTreeMap<NodeId, BTreeMap<NodeId, u8>>,
    /// The request that is on its way to each neighbor, with its names.
    telling: BTreeMap<NodeId, (RequestId, Vec<SignedName>)>,
    due: Option<Instant>,
    path: Option<PathBuf>,
    is_unsaved: bool,
}

impl Names {
    /// The names in a data directory. The node with these keys gets a new name, if one is given.
    pub(crate) fn new(directory: Option<&Path>, keys: &Keys, own: Option<String>) -> Names {
        let mut names = Names {
            path: directory.map(|directory| directory.join(FILE_NAME)),
            ..Names::default()
        };
        let text = names.path.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
        let read = |line: &str| codec::decode::<SignedName, 1024>(&hex::decode(line).ok()?).ok();
        text.unwrap_or_default().lines().filter_map(read).for_each(|name| names.add(name));
        let before = names.known.get(&keys.id()).map(|(own, _)| own.clone());
        names.is_unsaved = false;
        if let Some(own) =
            own.filter(|own| before.as_ref().is_none_or(|before| before.name != *own))
        {
            let version = before.map_or(0, |before| before.version + 1);
            if version > RENAMINGS_MAX {
                tracing::warn!(
                    "--member-name: this node was renamed {RENAMINGS_MAX} times, so it keeps its last name"
                );
            }
            names.add(SignedName::new(keys, own, version));
        }
        names
    }

    /// These names, and those of the nodes of `local` or of a run's `graph`.
    pub(crate) fn with_graph(self, names: Vec<(NodeId, String)>, graph: Option<Graph>) -> Names {
        Names { of_graph: names.into_iter().collect(), graph, ..self }
    }

    fn add(&mut self, name: SignedName) {
        let is_new =
            self.known.get(&name.node).is_none_or(|(known, _)| known.version < name.version);
        if is_new
            && name.version <= RENAMINGS_MAX
            && parse(&name.name).is_ok()
            && name.is_signed(Scheme::Ed25519)
        {
            let looks = looks(&name.name);
            self.known.insert(name.node, (name, looks));
            self.is_unsaved = true;
        }
    }

    /// A node's name, if it has one. If another one looks alike, it has the end of its peer id, too.
    pub(crate) fn of(&self, node: &NodeId) -> Option<String> {
        if let Some(graph) = &self.graph {
            return Some(graph_label(graph.name_of(node)));
        }
        let Some((SignedName { name, .. }, looks)) = self.known.get(node) else {
            return self.of_graph.get(node).cloned();
        };
        let is_contested =
            self.known.iter().any(|(other, (_, theirs))| other != node && theirs == looks);
        Some(if is_contested { format!("{name} ({})", short_name(node)) } else { name.clone() })
    }

    /// What a sentence calls a node: its name, or the end of its peer id.
    pub(crate) fn label(&self, node: &NodeId) -> String {
        self.of(node).unwrap_or_else(|| short_name(node))
    }

    /// Takes the names that a neighbor has sent. Their nodes may not be members here yet.
    pub(crate) fn hear(&mut self, protocol: &Protocol, names: Vec<SignedName>) {
        if self.known.len() >= KEPT_MAX {
            self.known.retain(|node, _| {
                *node == protocol.id() || protocol.state().roster().origin(node).is_some()
            });
        }
        names.into_iter().take(SENT_MAX).for_each(|name| self.add(name));
    }

    /// Notes a new link. The neighbor may have lost what it was told.
    pub(crate) fn meet(&mut self, node: &NodeId) {
        self.told.remove(node);
        self.due = None;
    }

    /// Sends each neighbor the names of members that it has not got from here, and saves new ones.
    pub(crate) fn spread(
        &mut self,
        protocol: &Protocol,
        links: &BTreeMap<NodeId, PeerId>,
        network: &mut Network,
        disk: &mut Disk<DiskResult>,
    ) {
        if self.known.is_empty() || self.due.is_some_and(|due| Instant::now() < due) {
            return;
        }
        self.due = Some(Instant::now() + PAUSE);
        self.told.retain(|node, _| links.contains_key(node));
        self.telling.retain(|node, _| links.contains_key(node));
        let is_member = |node: &NodeId| {
            *node == protocol.id() || protocol.state().roster().origin(node).is_some()
        };
        let names =
            || self.known.values().map(|(name, _)| name).filter(|name| is_member(&name.node));
        if let Some(path) = self.path.clone().filter(|_| self.is_unsaved) {
            disk.save(path, names().map(|name| hex::encode(codec::encode(name)) + "\n").collect());
            self.is_unsaved = false;
        }
        for (node, peer) in links {
            let told = self.told.entry(*node).or_default();
            let news = names().filter(|name| told.get(&name.node) != Some(&name.version));
            let news = Vec::from_iter(news.take(SENT_MAX).cloned());
            if !news.is_empty() && !self.telling.contains_key(node) {
                // A name that is passed on for the first time may be that of a new member.
                self.is_unsaved = true;
                self.telling.insert(
                    *node,
                    (network.request(*peer, Request::Names(news.clone()).encode()), news),
                );
            }
        }
    }

    /// Takes a neighbor's answer. Returns whether it is one to [`Names::spread`].
    pub(crate) fn on_answer(&mut self, id: RequestId, answer: Option<&[u8]>) -> bool {
        let Some((node, (_, names))) =
            self.telling.extract_if(.., |_, (asked, _)| *asked == id).next()
        else {
            return false;
        };
        // A neighbor that has not seen this node's ticket yet is told again.
        if answer.is_some_and(|bytes| Response::decode(bytes) != Ok(Response::Private)) {
            self.told
                .entry(node)
                .or_default()
                .extend(names.iter().map(|name| (name.node, name.version)));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_only_letters_that_stay_text() {
        for name in [
            "anna",
            "Zoë O'Neil",
            "Zoe\u{308}",
            "gpu-box_2",
            "李明",
            "नमस्ते",
            "น้ำ",
            "山﨑",
            "ジョン・スミス",
            "علی\u{200c}رضا",
            "ශ්\u{200d}රී",
            "O’Neil",
        ] {
            assert_eq!(parse(name).as_deref(), Ok(name));
        }
        let long = "a".repeat(33);
        for name in [
            "",
            " a",
            "-a",
            "=1+1",
            "<b>",
            "a\nb",
            "\u{1b}[31m",
            "a\u{202e}b",
            "\u{3164}",
            "a\u{200d}b",
            "a\u{fe0f}",
            "a (…b)",
            "…abc",
            &long,
        ] {
            assert!(parse(name).is_err(), "{name:?}");
        }
        assert!(parse("a@b").unwrap_err().contains("'@'"));
    }

    #[test]
    fn names_that_look_alike_are_shown_with_their_peer_ids() {
        let [mine, theirs] = [1, 2].map(|seed| Keys::from_seed(&[seed; 32]));
        for (other, is_alike) in [
            ("Mia", true),
            ("m i a", true),
            ("Mi\u{430}", true),
            ("MIA", true),
            ("rnia", true),
            ("𝐌ia", true),
            ("Max", false),
        ] {
            let mut names = Names::new(None, &mine, Some("Mia".into()));
            names.add(SignedName::new(&theirs, other.into(), 0));
            let with_ids = [&mine, &theirs].map(|keys| names.label(&keys.id()).contains('…'));
            assert_eq!(with_ids, [is_alike; 2], "{other}");
        }
    }

    #[test]
    fn only_a_node_itself_gives_it_a_name() {
        let [mine, theirs] = [1, 2].map(|seed| Keys::from_seed(&[seed; 32]));
        let mut names = Names::new(None, &mine, Some("Mia".into()));
        let mut forged = SignedName::new(&theirs, "Liar".into(), 1);
        forged.node = mine.id();
        for (name, expected) in [
            (forged, "Mia"),
            (SignedName::new(&mine, "<b>".into(), 1), "Mia"),
            (SignedName::new(&mine, "Max".into(), 1), "Max"),
        ] {
            names.add(name);
            assert_eq!(names.label(&mine.id()), expected);
        }
    }
}
