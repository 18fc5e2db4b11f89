//! Before a run with own files is made, its creator waits for the summaries of the other founders' rows.
//!
//! It listens as its node will, and its ticket stays good. A founder counts while it is connected.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use libp2p::PeerId;
use rumormill::base::id::NodeId;
use rumormill::data::founders::Founder;
use rumormill::data::mismatch::{described, mismatches};
use rumormill::data::summary::Summary;
use rumormill::protocol::message::{Refusal, Request, Response};
use rumormill::run::manifest::Manifest;
use rumormill_supervisor::{Standing, Stop};
use tokio::sync::{mpsc, watch};

use crate::config::node_settings::Participation;
use crate::console::Unreachable;
use crate::daemon::peers::private_runs::{refusal, tell_refused};
use crate::daemon::peers::tell_no_hole;
use crate::daemon::report::api::{self, Answer, Call, Handle};
use crate::daemon::report::reports::ProgressUpdate;
use crate::description::FoundersRows;
use crate::driver::Remote;
use crate::launch::node::OnStarted;
use crate::launch::options::Options;
use crate::launch::running::AbortOnDrop;
use crate::member::directory::home;
use crate::member::visit::REQUEST_LEN_MAX;
use crate::net::{Network, NetworkConfig, NetworkEvent};
use crate::storage::identity::{DirectoryLock, Identity, node_of};
use crate::storage::running::Registration;

/// The founders that are there so far.
pub(super) struct Gathering {
    /// The creator's rows.
    pub(super) rows: FoundersRows,
    /// The number of founders, with the creator.
    pub(super) members: u16,
    /// The run's public key.
    pub(super) key: NodeId,
    /// Whether the run will be invitation-only. Its founders need a ticket anyway.
    pub(super) is_private: bool,
    /// The connected friends that may take part, and their summaries.
    pub(super) friends: BTreeMap<PeerId, Option<Summary>>,
}

impl Gathering {
    fn missing(&self) -> u16 {
        (self.members - 1).saturating_sub(self.friends.values().flatten().count() as u16)
    }

    /// How a friend's data seem to differ from those of the founders that are present.
    fn mismatch(&self, peer: PeerId, summary: &Summary) -> Option<String> {
        let creators = self.rows.founders.iter().map(|creator| Founder {
            name: "the run's creator".into(),
            summary: creator.summary.clone(),
        });
        let friends = self.friends.iter().filter(|(other, _)| **other != peer);
        let friends = friends.filter_map(|(_, summary)| summary.clone()).map(friend);
        let others: Vec<Founder> = creators.chain(friends).collect();
        described(&mismatches(&self.rows.outline, &friend(summary.clone()), &others))
    }

    fn answer(&mut self, peer: PeerId, request: Request) -> Result<Response> {
        let Some(node) = node_of(peer) else { return Ok(Response::Private) };
        Ok(match request {
            Request::Pass(pass) => {
                match refusal(&pass, &Manifest::ticket_id_of(&self.key), &self.key, &node, 0) {
                    Some(refusal) => {
                        // The nodes of other runs on this network show their tickets, too.
                        if refusal != Refusal::Foreign {
                            tell_refused(refusal);
                        }
                        Response::Refused(refusal)
                    }
                    None => {
                        self.friends.entry(peer).or_default();
                        Response::Nothing
                    }
                }
            }
            _ if !self.friends.contains_key(&peer) => Response::Private,
            Request::Manifest => {
                let has_summary = matches!(self.friends.get(&peer), Some(Some(_)));
                let outline = (!has_summary)
                    .then(|| serde_json::to_string(&self.rows.outline))
                    .transpose()?;
                Response::Gathering { outline, missing: self.missing() }
            }
            Request::Summary(json) => {
                match Summary::decode(&json, &self.rows.outline) {
                    Ok(summary) => {
                        let rows = summary.rows;
                        if let Some(mismatch) = self.mismatch(peer, &summary) {
                            tell_refused(&mismatch);
                            return Ok(Response::Mismatch(mismatch));
                        }
                        self.friends.insert(peer, Some(summary));
                        tracing::info!(
                            "a friend with {rows} rows is there; members that are still missing: {}",
                            self.missing()
                        );
                    }
                    Err(problem) => {
                        tell_refused(format!("it has sent a summary of its rows, but {problem}"))
                    }
                }
                Response::Gathering { outline: None, missing: self.missing() }
            }
            Request::Unfit(misfit) => {
                tell_refused(misfit);
                Response::Nothing
            }
            _ => Response::Nothing,
        })
    }

    /// Waits for all founders, and returns their summaries. `None` if the user has stopped it.
    pub(super) async fn wait(
        mut self,
        directory: &Path,
        options: &Options,
        on_started: OnStarted,
        remote: &Remote,
    ) -> Result<Option<FoundersRows>> {
        let _lock = DirectoryLock::acquire(directory)?;
        let settings = options.settings(Participation::default());
        let config = NetworkConfig {
            request_len_max: REQUEST_LEN_MAX,
            upnp: settings.maps_port(self.is_private),
            ..settings.network_config(None, &[], directory)?
        };
        let mut network = Network::new(Identity::load_or_create(directory)?.to_keypair(), config)?;
        let ((stop, _), (commands, mut calls), (progress, watcher)) =
            (mpsc::channel(1), mpsc::channel(4), watch::channel(ProgressUpdate::default()));
        let handle = Handle { stop, commands, progress: watcher };
        let _socket = crate::daemon::report::control::Socket::open(directory, handle.clone()).ok();
        let _listed = home().ok().and_then(|home| Registration::new(&home, directory).ok());
        let mut stopped = std::pin::pin!(remote.stopped()?);
        progress.send_modify(|progress| {
            progress.standing = Some(Standing { awaits_founders: true, ..Standing::default() });
        });
        let _attended = AbortOnDrop::spawn(remote.clone().attend(vec![handle.clone()]));
        on_started(handle.clone());
        let mut ticks = tokio::time::interval(Duration::from_millis(200));
        // The last friend is to hear that its summary has come, and the user that a stop has.
        let (mut is_stopped, mut was_complete) = (false, false);
        loop {
            tokio::select! {
                event = network.next_event() => match event {
                    NetworkEvent::Request { peer, bytes, token } => {
                        let answer = Request::decode(&bytes).map_or(Ok(Response::Nothing), |request| self.answer(peer, request))?;
                        // The friend may be gone.
                        let _ = network.respond(token, answer.encode());
                    }
                    NetworkEvent::Disconnected { peer, .. } => {
                        let summary = self.friends.remove(&peer).flatten();
                        if summary.is_some() {
                            tracing::info!("a friend has left; members that are still missing: {}", self.missing());
                        }
                    }
                    NetworkEvent::NoHole { .. } => tell_no_hole(),
                    _ => {}
                },
                Some(call) = calls.recv() => if let Call::Ask(request, reply) = call {
                    is_stopped |= request == api::Request::Stop;
                    let reason = format!("waits for the rows of its members; still missing: {}", self.missing());
                    let _ = reply.send(if is_stopped { Answer::Done } else { Answer::Refused { reason } });
                },
                _ = ticks.tick() => {
                    progress.send_modify(|progress| progress.addresses = network.addresses());
                    let is_complete = self.missing() == 0;
                    if is_stopped || (std::mem::replace(&mut was_complete, is_complete) && is_complete) {
                        break;
                    }
                }
                stop = &mut stopped, if !is_stopped => match stop {
                    Stop::Signal => is_stopped = true,
                    Stop::TimeUp => bail!(Unreachable(format!("members that have not come in time: {}; --members sets their number", self.missing()))),
                },
            }
        }
        network.close(Duration::from_secs(1)).await;
        let summaries = self.friends.into_values().flatten();
        self.rows.founders.extend(summaries.map(friend));
        Ok((!is_stopped).then_some(self.rows))
    }
}

fn friend(summary: Summary) -> Founder {
    Founder { name: format!("the friend with {} rows", summary.rows), summary }
}
