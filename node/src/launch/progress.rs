//! What a running node tells its user.

use std::time::{Duration, Instant};

use crate::console::span;
use crate::daemon::report::api::Handle;
use crate::daemon::report::reports::ProgressUpdate;
use crate::daemon::report::status_report::StatusReport;
use crate::net::{Reach, has_public_relays, reach};

/// Time after which a node without peers explains what to do.
const NO_PEER_WARNING: Duration = Duration::from_secs(20);

/// While nothing but the progress changes, the node's age grows by this factor from line to line. A month has about 500 lines.
const PAUSE_GROWTH: f64 = 1.02;

/// A script has lines of its own. Beside it, the time since the last line is this long at first, and grows with the run up to the second.
const BESIDE_SCRIPT: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(600)];

/// Logs the progress, at first every few seconds. The node that has the run's key starts the run. An
/// open one can be joined without a ticket.
pub(crate) async fn watch(handle: Handle, has_run_key: bool, is_open: bool, stays: bool) {
    let (mut before, mut explained, started) = (None, false, Instant::now());
    let (mut finished, mut last_line) = (false, None);
    let mut defense = None;
    // The last gap in the graph, and whether the user knows of it.
    let mut gap = (None, false);
    loop {
        tokio::time::sleep(Duration::from_secs(5)).await;
        let Some(StatusReport {
            status, view, gathering, graph_gap, other_runs, has_visitor, ..
        }) = handle.status_report().await
        else {
            return;
        };
        let (peers, waits_for) = (status.peers.len(), view.waits.clone());
        let has_script = view.steps.is_some();
        // Most friends are fewer than four, and `share` has told the creator what that means.
        let is_plain = has_script && defense.is_none() && status.defense.updates == 0;
        if gathering.is_none()
            && !is_plain
            && defense.replace(status.defense.clone()).as_ref() != Some(&status.defense)
        {
            tracing::info!("the run {}", status.defense);
        }
        // A friend that has asked for the run may need minutes for its packages and its script.
        explained |= peers > 0 || has_visitor;
        let waits = gathering.is_some() || waits_for.is_some();
        if !explained && waits && started.elapsed() >= NO_PEER_WARNING {
            explained = true;
            match status.members {
                0 | 1 => {
                    tracing::warn!(
                        "{}",
                        no_peer_warning(&handle.progress.borrow(), other_runs, is_open)
                    )
                }
                _ => tracing::warn!(
                    "no member answers at its last address. Check that one of them runs, and the relay if the run has one; \
                     `rumormill doctor` checks this machine"
                ),
            }
        }
        if stays && view.is_finished {
            if !std::mem::replace(&mut finished, true) {
                tracing::info!("this node stays for late friends, until Ctrl-C");
            }
            continue;
        }
        // A cut that one look shows may be a restart. A node that waits names it as its wait.
        let is_old = gap.0 == graph_gap;
        gap = (graph_gap, is_old && gap.1);
        if let (Some(text), false) = &gap
            && (gathering.is_some() || (is_old && waits_for.is_none() && !view.is_finished))
        {
            tracing::warn!("{text}");
            gap.1 = true;
        }
        if gathering.is_some() && gap.0.is_some() {
            continue;
        }
        let state = (status.round, status.probes, peers, waits_for.is_some());
        if before.replace((state, gathering)) == Some((state, gathering)) {
            continue;
        }
        let (kind, age) = ((gathering, waits_for.is_some()), started.elapsed());
        let is_beside_script = has_script && !waits;
        let due = |then: Duration| match is_beside_script {
            true => then + then.clamp(BESIDE_SCRIPT[0], BESIDE_SCRIPT[1]),
            false => then.mul_f64(PAUSE_GROWTH),
        };
        // The first rounds say little about the speed.
        let is_early = is_beside_script && view.seconds_left.is_none() && age < BESIDE_SCRIPT[0];
        if is_early || last_line.is_some_and(|(was, then)| was == kind && age < due(then)) {
            continue;
        }
        last_line = Some((kind, age));
        match (gathering, waits_for) {
            (Some((present, needed)), _) if has_run_key => tracing::info!(
                "the run starts when {needed} nodes are present that have its file or a ticket; now there are {present}"
            ),
            (Some((present, needed)), _) => tracing::info!(
                "waiting for the node that has run.key to start the run: {present} of {needed} \
                 members are present, {peers} connected",
            ),
            (None, Some(reason)) => {
                tracing::info!("waits in round {}: {reason}", status.round);
            }
            (None, None) => {
                let quality = view.quality().map(|text| text + ", ").unwrap_or_default();
                let left = view.seconds_left.map(|left| span(left) + " left, ").unwrap_or_default();
                tracing::info!(
                    "{}, {quality}{left}{:.1} MB sent",
                    view.progress(),
                    view.bytes_sent as f64 / 1e6,
                );
            }
        }
    }
}

/// The warning of a node that has found no peer for a while.
fn no_peer_warning(progress: &ProgressUpdate, other_runs: usize, is_open: bool) -> String {
    let mut text = String::from("no peer was found yet. ");
    if other_runs > 0 {
        text += "There are nodes of other runs here: every machine needs the same run.toml, or a ticket. ";
    }
    match progress.addresses.first() {
        _ if has_public_relays(&progress.addresses) => {
            text += "Members meet through public relays. "
        }
        Some(address) if reach(address) == Reach::Loopback => {
            text += &format!(
                "This node has only a loopback address, on which mDNS finds nobody: start the other nodes of this machine with \
                 --peer {address}. "
            );
        }
        Some(address) => {
            let join = if is_open {
                format!("run `rumormill join {address}`")
            } else {
                "use the ticket that `rumormill invite` prints".into()
            };
            text += &format!(
                "mDNS does not reach every network, so on a new machine {join}, or give a node that has run.toml --peer {address} "
            );
            text += match reach(address) {
                Reach::Private => {
                    "(this address works only in this network; `rumormill share` prints a line for other networks). "
                }
                Reach::Vpn => "(this address works within this machine's VPN). ",
                Reach::Loopback | Reach::Public | Reach::Relayed | Reach::PublicRelays => "",
            };
        }
        None => text += "This machine has no network address. ",
    }
    text + "`rumormill doctor` checks what may be in the way"
}
