//! A node's own settings, which may differ between the nodes of a run.

use std::fmt::Display;
use std::path::Path;

use libp2p::Multiaddr;
use rumormill::protocol::CatchUp;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use smart_default::SmartDefault;

use crate::config::address;
use crate::config::amount::{Bytes, Rate};
use crate::config::gradient::GradientChoice;
use crate::config::inputs::Inputs;
use crate::config::settings::{Settings, settings};
use crate::config::text;
use crate::storage::log::Sync;

/// A node's own settings: the `[node]` table of `run.toml`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "toml::Table")]
pub struct NodeSettings {
    /// What it learns from.
    #[serde(flatten)]
    pub inputs: Inputs,
    /// How it takes part.
    #[serde(flatten)]
    pub part: Participation,
}

impl NodeSettings {
    /// These settings with this file of the base model.
    pub fn with_base(self, path: &Path) -> NodeSettings {
        let base = Some(path.to_string_lossy().into_owned());
        NodeSettings { inputs: Inputs { base, ..self.inputs }, ..self }
    }
}

settings! {
    /// How a node takes part in a run: flags of `node`, `join` and `share`, and keys of `[node]` in `run.toml`.
    #[derive(Clone, Debug, SmartDefault, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Participation {
        /// Address to listen on; may be given several times. Port 0: a free one, which is kept in the data directory
        #[serde(deserialize_with = "listen")]
        #[default(ANY.map(|address| address.parse().expect("valid")).into())]
        pub listen: Vec<Multiaddr>,
        /// Addresses of other nodes: HOST:PORT, or /ip4/192.0.2.7/tcp/4001/p2p/12D3…
        #[serde(deserialize_with = "addresses")]
        pub peers: Vec<Multiaddr>,
        /// Relays through which others reach this node; it also finds some by itself
        #[serde(deserialize_with = "addresses")]
        pub relays: Vec<Multiaddr>,
        /// Find nodes on the local network
        #[default(true)]
        pub mdns: bool,
        /// Find nodes through nodes that are already known
        #[default(true)]
        pub kad: bool,
        /// Reach nodes behind routers, and be reached there: relays, hole punching and UPnP
        #[default(true)]
        pub nat: bool,
        /// Ask the router to forward this node's port while it runs (UPnP): true or false [default:
        /// only in an invitation-only run]
        #[serde(skip_serializing_if = "Option::is_none")]
        pub upnp: Option<bool>,
        /// Connections that the node opens itself; it accepts more
        #[default(8)]
        pub neighbors: usize,
        /// How this node measures projected gradients: backprop, probe (it only runs the model forwards), auto (backprop if the model and the
        /// memory allow it)
        #[default(GradientChoice::Auto)]
        pub gradient: GradientChoice,
        /// Exchanges per second on an average edge; 0: adapted to the speed of the measurements
        pub edge_rate_per_s: f64,
        /// Mean rate of the Poisson clock for gradients, per second. An event is a whole round, with all its probes or local steps,
        /// but only a quarter of one at a node that probes in the subspace method. With the sparse
        /// method, it limits the steps per second. 0: as fast as the node computes
        pub gradient_rate_per_s: f64,
        /// Seconds between two checkpoints, which make a restart short; 0: only at the end
        #[default(60.0)]
        pub checkpoint_s: f64,
        /// How a node that is far behind catches up: history (it checks and replays everything), checkpoint (it begins with
        /// the model that the voters have signed), auto (the faster way)
        #[default(CatchUp::Auto)]
        pub catch_up: CatchUp,
        /// Interval, in certified heights, at which old history is dropped; 0 keeps everything
        #[default(256)]
        pub retain_heights: u64,
        /// What the disk must confirm before the node sends it: always (all that it signs), votes (only its votes)
        #[default(Sync::Always)]
        pub sync: Sync,
        /// What this node may send per second, such as 2Mbit/s or 250kB/s
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub up_limit: Option<Rate>,
        /// What this node may send in a calendar month (UTC), such as 20GB. After that it only follows the run, and keeps its vote
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub traffic_per_month: Option<Bytes>,
        /// What this node may write to its disk per day, such as 5GB, or none. It rests between heights to keep this [default: 1GB in
        /// runs of ten million gradients or more, unless they end within a week; otherwise none]
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub writes_per_day: Option<Bytes>,
    }
}

/// Any port of all interfaces.
pub(crate) const ANY: [&str; 4] =
    ["/ip4/0.0.0.0/tcp/0", "/ip4/0.0.0.0/udp/0/quic-v1", "/ip6/::/tcp/0", "/ip6/::/udp/0/quic-v1"];

impl TryFrom<toml::Table> for NodeSettings {
    type Error = toml::de::Error;
    fn try_from(table: toml::Table) -> Result<NodeSettings, toml::de::Error> {
        let keys = comments().into_iter().map(|(key, _)| key).collect::<Vec<String>>();
        if let Some(wrong) = table.keys().find(|key| !keys.contains(key)) {
            let known = keys.join(", ");
            return Err(toml::de::Error::custom(format!(
                "unknown field `{wrong}`; known are {known}"
            )));
        }
        let ours: Vec<String> = help::<Inputs>().map(|(key, _)| key).collect();
        let (inputs, part): (toml::Table, _) =
            table.into_iter().partition(|(key, _)| ours.contains(key));
        Ok(NodeSettings { inputs: inputs.try_into()?, part: part.try_into()? })
    }
}

/// The keys of these settings, with their help.
fn help<T: Settings>() -> impl Iterator<Item = (String, String)> {
    let sentence = |help: String| if help.ends_with('…') { help } else { help + "." };
    let keys = T::FIELDS.iter().filter(|field| field.is_key);
    keys.map(move |field| (field.name.to_owned(), sentence(field.help())))
}

/// The comment above each key of `[node]`.
pub(super) fn comments() -> Vec<(String, String)> {
    help::<Inputs>().chain(help::<Participation>()).collect()
}

fn read<'de, D: Deserializer<'de>, T, E: Display>(
    deserializer: D,
    parse: fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, D::Error> {
    let wrong = |text: &str, problem| D::Error::custom(format!("'{text}': {problem}"));
    let texts = Vec::<String>::deserialize(deserializer)?;
    texts.iter().map(|text| parse(text).map_err(|problem| wrong(text, problem))).collect()
}

fn addresses<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Multiaddr>, D::Error> {
    read(deserializer, address::parse)
}

fn listen<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Multiaddr>, D::Error> {
    read(deserializer, address::parse_listen)
}
