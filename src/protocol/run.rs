//! What a node of a run knows from the start.

use super::config::Config;
use super::in_process::Cache;
use super::rules::Rules;
use crate::base::id::NodeId;
use crate::base::keys::Keys;

/// The rules of the run, this node's key, and its own settings.
pub(super) struct Run {
    pub(super) rules: Rules,
    pub(super) keys: Keys,
    /// This node.
    pub(super) me: NodeId,
    pub(super) config: Config,
    /// Results that the nodes of one process share.
    pub(super) cache: Option<Cache>,
    /// Whether frames leave as values instead of bytes.
    pub(super) passes_frames: bool,
    /// See [`Input::Follow`](super::Input::Follow).
    pub(super) follows: bool,
}

impl Run {
    pub(super) fn new(rules: Rules, keys: Keys, config: Config) -> Run {
        Run {
            rules,
            me: keys.id(),
            keys,
            config,
            cache: None,
            passes_frames: false,
            follows: false,
        }
    }
}
