//! Metrics of a running node for Prometheus. They are the numbers that `rumormill status` and `rumormill peers` print.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use crate::daemon::report::members::MemberLine;
use crate::daemon::report::point::Point;
use crate::daemon::report::status::Status;

type Labels = Vec<(&'static str, String)>;

/// The metrics in the older format of Prometheus, 0.0.4. There, a counter's name has its suffix everywhere, and an identity is a
/// gauge of 1.
pub(crate) fn plain(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let kinds: std::collections::BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    for line in text.lines().filter(|line| !line.starts_with("# UNIT") && *line != "# EOF") {
        let about = line.strip_prefix("# ").and_then(|rest| {
            let (what, rest) = rest.split_once(' ')?;
            let (name, rest) = rest.split_once(' ')?;
            Some((what, name, rest))
        });
        plain += &match about {
            Some((what, name, rest)) => {
                let (end, kind) = match kinds.get(name) {
                    Some(&"counter") => ("_total", "counter"),
                    Some(&"info") => ("_info", "gauge"),
                    Some(kind) => ("", *kind),
                    None => ("", rest),
                };
                format!("# {what} {name}{end} {}\n", if what == "TYPE" { kind } else { rest })
            }
            None => format!("{line}\n"),
        };
    }
    plain
}

/// The text for Prometheus. `last` is the last measurement of the model.
pub(crate) fn text(status: &Status, members: &[MemberLine], last: Option<&Point>) -> String {
    let mut registry = Registry::with_prefix("rumormill");
    let labels = vec![
        ("run", status.run.clone()),
        ("node", status.node.clone()),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    registry.register("node", "Identity of this node", Info::new(labels));
    let gauges: [(&str, &str, u64); 9] = [
        ("round", "Rounds closed", status.round),
        ("rounds", "Rounds of the run", status.rounds),
        ("certified_heights", "Heights certified", status.certified),
        ("heights", "Heights of the run", status.heights),
        ("members", "Members of the run", status.members as u64),
        ("voters", "Members that decide which records count", status.voters.len() as u64),
        ("differing", "Voters with another history of the run", status.differing.len() as u64),
        ("neighbors", "Neighbors that are connected", status.peers.len() as u64),
        ("stalled", "1 while there is nothing to measure", status.stalled.is_some().into()),
    ];
    for (name, help, value) in gauges {
        registry.register(name, help, ConstGauge::new(value as i64));
    }
    let counts = &status.counts;
    let counters: [(&str, &str, u64); 11] = [
        ("probes", "Projected gradients measured", status.probes),
        ("records", "Records of others accepted for the first time", counts.accepted),
        ("duplicates", "Records received again", counts.duplicates),
        ("sent_bytes", "Bytes of frames sent", counts.bytes_sent),
        ("received_bytes", "Bytes of frames received", counts.bytes_received),
        ("exchanges", "Exchanges begun", counts.exchanges),
        (
            "impatient_rounds",
            "Rounds closed after a long wait, without enough records",
            counts.impatient,
        ),
        ("offences", "Frames and statements that broke the protocol", counts.offences),
        ("ballots", "Votes, skips and finals signed", counts.ballots),
        ("dropped", "Records that came too late to be certified", counts.dropped),
        ("audits", "Assignments of other members that were repeated", counts.audits),
    ];
    for (name, help, value) in counters {
        registry.register(name, help, ConstCounter::new(value));
    }
    if let Some(&Point { loss, calls: Some(calls), dropped_pairs, .. }) = last {
        registry.register("value", "Mean value of the last calls", ConstGauge::new(loss));
        registry.register(
            "calls",
            "Calls of the function by all members",
            ConstCounter::new(calls),
        );
        let help = "Pairs of calls that have given this node no number";
        registry.register("dropped_pairs", help, ConstCounter::new(dropped_pairs.unwrap_or(0)));
    } else if let Some(last) = last {
        registry.register("loss", "Mean loss over the held-out rows", ConstGauge::new(last.loss));
        let help = "Share of the held-out rows that are classified correctly";
        registry.register("accuracy", help, ConstGauge::new(last.accuracy));
    }
    register_members(&mut registry, members);
    let mut page = String::new();
    match encode(&mut page, &registry) {
        Ok(()) => page,
        // Writing to a string does not fail.
        Err(_) => String::new(),
    }
}

/// Registers what the node knows about every member, one line each.
fn register_members(registry: &mut Registry, members: &[MemberLine]) {
    type Values = Family<Labels, Gauge<f64, AtomicU64>>;
    type ValueOf<'a> = &'a dyn Fn(&MemberLine) -> Option<(f64, Option<String>)>;
    let of_all = |registry: &mut Registry, name: &str, help: &str, value: ValueOf<'_>| {
        let family = Values::default();
        for member in members {
            let Some((value, cause)) = value(member) else { continue };
            let mut labels = vec![("member", member.own.node.clone())];
            labels.extend(cause.map(|cause| ("cause", cause)));
            family.get_or_create(&labels).set(value);
        }
        registry.register(name, help, family);
    };
    let plain = |value: Option<f64>| value.map(|value| (value, None));
    of_all(registry, "member_connected", "1 for a neighbor", &|member| {
        plain(Some(f64::from(u8::from(member.connected))))
    });
    let help =
        "Weight of a member's records in the last rounds, relative to the mean of all members";
    of_all(registry, "member_weight", help, &|member| plain(member.weight));
    let help = "1 while a member's records have no weight, and the cause";
    of_all(registry, "member_left_out", help, &|member| {
        member.reason.as_ref().map(|reason| (1.0, Some(reason.clone())))
    });
    let help = "Mean correlation of a member's values with the others'";
    of_all(registry, "member_trust", help, &|member| plain(member.trust));
    let help = "Correlation of a member's bytes with their repetitions by auditors";
    of_all(registry, "member_audit_score", help, &|member| plain(member.audit_score));
    let help = "1 while a member is suspected after audits, so that its records have no weight";
    of_all(registry, "member_suspected", help, &|member| {
        plain(Some(f64::from(u8::from(member.suspected))))
    });
    let help = "First round in which an excluded member's records do not count, and the cause";
    of_all(registry, "member_excluded_from_round", help, &|member| {
        let cause = member.cause.map(|cause| cause.to_string());
        member.excluded_from_round.map(|round| (round as f64, cause))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_older_format_has_no_units_and_no_identities() {
        let text = "# HELP a_frames Frames.\n# TYPE a_frames counter\na_frames_total 3\n# HELP a_node It.\n\
                    # TYPE a_node info\na_node_info{run=\"x\"} 1\n# TYPE a_loss gauge\n# UNIT a_loss x\na_loss 2\n# EOF\n";
        let expected = "# HELP a_frames_total Frames.\n# TYPE a_frames_total counter\na_frames_total 3\n\
                        # HELP a_node_info It.\n# TYPE a_node_info gauge\na_node_info{run=\"x\"} 1\n\
                        # TYPE a_loss gauge\na_loss 2\n";
        assert_eq!(plain(text), expected);
    }
    use crate::daemon::report::members::{Cause, Contribution};

    #[test]
    fn the_page_says_who_is_excluded_and_why() {
        let member = MemberLine {
            own: Contribution { node: "liar".into(), ..Contribution::default() },
            is_here: false,
            connected: true,
            weight: Some(0.25),
            reason: Some(Cause::Audits.reason().into()),
            trust: None,
            audit_score: Some(-0.5),
            suspected: true,
            excluded_from_round: Some(64),
            cause: Some(Cause::Audits),
        };
        let last = Point { loss: 0.25, accuracy: 0.5, ..Point::default() };
        let page = text(&Status::default(), &[member], Some(&last));
        for line in [
            "rumormill_member_connected{member=\"liar\"} 1.0",
            "rumormill_member_audit_score{member=\"liar\"} -0.5",
            "rumormill_member_suspected{member=\"liar\"} 1.0",
            "rumormill_member_excluded_from_round{member=\"liar\",cause=\"audits\"} 64.0",
            "rumormill_probes_total 0",
            "rumormill_loss 0.25",
            "# EOF",
        ] {
            assert!(page.contains(line), "{line} in\n{page}");
        }
        assert!(!page.contains("member_trust{"), "{page}");
    }

    #[test]
    fn a_member_that_is_left_out_has_a_metric_with_the_cause() {
        let member = r#"{"node": "a", "connected": true, "suspected": false, "reason": "it lies"}"#;
        let mut registry = Registry::with_prefix("rumormill");
        register_members(&mut registry, &[serde_json::from_str(member).unwrap()]);
        let mut page = String::new();
        encode(&mut page, &registry).unwrap();
        assert!(
            page.contains(r#"rumormill_member_left_out{member="a",cause="it lies"} 1"#),
            "{page}"
        );
    }
}
