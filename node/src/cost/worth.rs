//! Whether more machines like this one would help a run of SPSA, and what limits it.
//!
//! Machines help as long as twice as many make clearly more probes per second. That ends when the links are full,
//! or when they take so many of the model's directions that the records of others cost more than a member's own.

use rumormill::run::manifest::DataMode;
use rumormill::spsa::row_parts;
use rumormill::spsa::size::LinkTimes;

use crate::config::amount::Rate;
use crate::prepare::prepared::{Prepared, cores};
use crate::prepare::spsa_cost::SpsaCost;

/// Twice the machines help if they make this many times the probes per second.
const GAIN_MIN: f64 = 1.4;

/// No larger run has been simulated.
const MEMBERS_MAX: usize = 1000;

/// What is known of the links before a run.
#[derive(Clone, Copy, Default)]
pub(crate) struct Links {
    /// The bytes that a node may send per second.
    pub(crate) sent_per_s: Option<f64>,
    /// The seconds of a round trip.
    pub(crate) round_trip_s: f64,
}

/// A round with some number of members.
#[derive(Clone, Copy)]
struct Pace {
    probes: f64,
    /// The seconds that a node computes.
    work_s: f64,
    /// The seconds that its links take.
    links_s: f64,
    /// The bytes that it sends.
    sent: f64,
}

impl Pace {
    fn seconds(self) -> f64 {
        self.work_s.max(self.links_s)
    }

    fn probes_per_s(self) -> f64 {
        self.probes / self.seconds()
    }
}

/// Says whether more machines would help. `None` if the run has another method.
pub(crate) fn statement(run: &Prepared, links: Links) -> Option<String> {
    let manifest = &run.manifest;
    let members = manifest.founders.count();
    let has_private_rows = manifest.data_mode == DataMode::Private;
    let settings = manifest.spsa?;
    if run.spec.is_linear_probe() {
        let most =
            if settings.row_parts { row_parts::parts(usize::MAX, run.task.population) } else { 1 };
        return Some(match members < most {
            true => format!(
                "more machines would help, up to {most}: each passes only its part of the rows through the model"
            ),
            false => of_no_gain(
                "each member's rows pass through the model once, and that is the limit",
                has_private_rows,
            ),
        });
    }
    let cores = cores() as f64;
    let times = LinkTimes { shortest_s: links.round_trip_s, ..LinkTimes::default() };
    let pace = |members: usize| {
        let cost = SpsaCost::new(manifest, members, run.measuring_s, cores, times)?;
        let sending_s = links.sent_per_s.map_or(0.0, |limit| cost.sent / limit);
        Some(Pace {
            probes: cost.probes as f64,
            work_s: cost.work_s - cost.probing_s * (1.0 - 1.0 / cores),
            links_s: sending_s.max(links.round_trip_s),
            sent: cost.sent,
        })
    };
    let most = useful_members(members, pace)?;
    let last = pace(most)?;
    let beyond = pace(2 * most)?;
    let limit = match beyond.links_s > beyond.work_s {
        true => "the links are the limit".to_owned(),
        false => format!(
            "the model's size is the limit, since its rounds have only {} directions",
            manifest.subspace.slots_per_round
        ),
    };
    if most == members {
        return Some(of_no_gain(&limit, has_private_rows));
    }
    let rate = Rate(last.sent / last.seconds());
    Some(match most {
        MEMBERS_MAX.. => {
            format!("more machines would help, even up to {MEMBERS_MAX} with links of {rate}")
        }
        _ => format!(
            "more machines would help, up to about {most} with links of {rate}; then {limit}"
        ),
    })
}

fn of_no_gain(limit: &str, has_private_rows: bool) -> String {
    let rows = if has_private_rows { "would add their rows, but " } else { "" };
    format!("more machines {rows}would not make this run faster: {limit}")
}

/// Doubles the `members` as long as that helps.
fn useful_members(mut members: usize, pace: impl Fn(usize) -> Option<Pace>) -> Option<usize> {
    while members < MEMBERS_MAX
        && pace(2 * members)?.probes_per_s() >= GAIN_MIN * pace(members)?.probes_per_s()
    {
        members = (2 * members).min(MEMBERS_MAX);
    }
    Some(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each member makes 100 probes in a second, and needs `member_s` for each record.
    fn useful(member_s: f64, sent_per_s: f64) -> usize {
        let pace = |members: usize| {
            let count = members as f64;
            let sent = 200.0 * count;
            let links_s = sent / sent_per_s;
            Some(Pace { probes: 100.0 * count, work_s: 1.0 + member_s * count, links_s, sent })
        };
        useful_members(2, pace).unwrap()
    }

    #[test]
    fn machines_help_until_their_records_fill_the_cores_or_the_links() {
        assert_eq!(useful(0.0, f64::INFINITY), MEMBERS_MAX);
        assert_eq!(useful(0.01, f64::INFINITY), 128);
        assert_eq!(useful(0.0, 3200.0), 16);
        assert_eq!(useful(1.0, f64::INFINITY), 2);
    }
}
