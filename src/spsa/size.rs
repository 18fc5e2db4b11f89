//! The size of a round: how many probes a member makes, and on how many rows.
//!
//! A round costs a signature, exchanges and an update, however few probes it has. So a member should
//! compute for a while, and at least as long as it would wait for its links anyway. That time goes
//! into probes, until all slots are taken or the links are full. Time that the links still leave
//! goes into more rows for each byte.
//!
//! Once per height, each member proposes the size that suits it. The medians count in the height
//! after next, so fewer than half of the members cannot choose it. No longer record counts.

use bincode::{Decode, Encode};

use super::deal::Table;
use crate::model::objective::Objective;
use crate::run::manifest::{Manifest, SEATS, Spsa};

/// How long a member computes in a round, in seconds. Its other work then takes a few percent.
pub(super) const ROUND_S: f64 = 0.05;

/// Links are full if frames queue for longer than this, in seconds.
const QUEUE_S: f64 = 0.25;

/// Full links never shorten a record below this length. Signatures would outweigh what that saves.
const LINK_PROBES_MIN: f64 = 256.0;

/// A round of up to this number of bytes costs nothing. With a tiny model, all members thus probe all slots.
const FREE_BYTES: usize = 2048;

/// Members that join make a height no longer than this, even with fixed probes. Checkpoints have
/// room for such a height.
const JOINED_HEIGHT_BYTES: usize = 1 << 19;

/// A height waits for a distant member. With more rounds in its round trip, all would often be idle.
const ROUNDS_PER_ROUND_TRIP: f64 = 5.0;

/// The largest factor of a probe's rows.
const ROW_FACTOR_MAX: u8 = 4;

/// The speed of a modelled core, in operations per second.
const MODELLED_SPEED: f64 = 1e10;

/// The seconds that a modelled core needs for one probe on one row, if the model tells its work.
/// The first rounds and simulations use this instead of a measured time, so that a seed repeats them.
pub fn modelled_row_s(objective: &dyn Objective) -> Option<f64> {
    Some(objective.batched_probes()?.operations() as f64 / MODELLED_SPEED)
}

/// The settings of a new run in which a probe takes about `row_s` seconds per row. The user may have
/// `fixed` the probes per round.
pub fn settings(manifest: &Manifest, row_s: Option<f64>, fixed: Option<u16>) -> Spsa {
    let quarter = manifest.batch.div_ceil(4);
    let fitting = row_s.map_or(0, |row_s| (ROUND_S / (row_s * f64::from(quarter))) as usize);
    let probes = fitting.max(manifest.probes()).min(manifest.subspace.slots_per_round as usize);
    // The members that share a slot of a costly model split its rows.
    let parts = if fitting < manifest.probes() { manifest.probe_factor() } else { 1 };
    Spsa {
        probes: fixed.unwrap_or(probes as u16),
        rows: quarter.div_ceil(parts as u32),
        fixed: fixed.is_some(),
        width: manifest.probe_width(),
        committee: fixed.is_none()
            && row_s.is_some_and(|row_s| is_cheap(manifest, row_s * f64::from(quarter))),
        row_parts: false,
        costly: None,
    }
}

/// Whether a [committee](super::committee) suffices if a probe takes `probe_s` seconds: its members then fill all slots
/// within a round. Their momenta must fit, since a seat is too short for the judges alone.
pub fn is_cheap(manifest: &Manifest, probe_s: f64) -> bool {
    probe_s * manifest.assignment_len(SEATS) as f64 <= ROUND_S
        && manifest.has_room_for_momenta(SEATS)
}

/// The time of a member's probe on [`Spsa::rows`] rows, in seconds.
#[derive(Clone, Copy, Debug)]
pub struct ProbeTimes {
    /// The shortest of the last ones.
    pub shortest_s: f64,
    /// Their mean. It includes the time in which other work had the core.
    pub mean_s: f64,
}

/// The times of a member's usual link, in seconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkTimes {
    /// The shortest round trip.
    pub shortest_s: f64,
    /// The mean of the last round trips. It includes the time that frames queue.
    pub mean_s: f64,
    /// The shortest round trip to the most distant member for which the run waits.
    pub farthest_s: f64,
}

/// What a member proposes, or what the members have agreed on. [`RoundPlan::new`] limits both numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RoundSize {
    probes: u16,
    /// The rows of a probe, as a multiple of [`Spsa::rows`].
    row_factor: u8,
}

impl RoundSize {
    /// The number of its bytes in a member's report. Zeros propose nothing.
    pub(crate) const LEN: usize = 3;

    /// The size for a member whose probes and links have these times, while records have the
    /// `present` number of probes.
    pub fn proposed(probe: ProbeTimes, links: LinkTimes, present: usize) -> RoundSize {
        let present = present as f64;
        let queue_s = (links.mean_s - links.shortest_s).max(f64::MIN_POSITIVE);
        let by_links = (present * QUEUE_S / queue_s).max(LINK_PROBES_MIN);
        let by_speed = ROUND_S.max(links.shortest_s) / probe.shortest_s;
        let probes = by_speed.min(by_links);
        let waiting_s = if by_links < present { links.mean_s } else { links.shortest_s };
        // More rows are worth only time that would be idle, also on a busy machine.
        let for_waiting = waiting_s / (present * probe.mean_s);
        let farther_s = links.farthest_s - links.shortest_s;
        let for_farthest = farther_s / ROUNDS_PER_ROUND_TRIP / (present * probe.shortest_s);
        let row_factor = for_waiting.max(for_farthest.ceil());
        RoundSize { probes: (probes as u16).max(1), row_factor: (row_factor as u8).max(1) }
    }

    /// Its bytes in a member's report.
    pub(crate) fn to_bytes(self) -> [u8; RoundSize::LEN] {
        let [low, high] = self.probes.to_le_bytes();
        [low, high, self.row_factor]
    }

    /// The medians of the members' proposals. Of two middle ones the higher counts, so that a slow
    /// member does not hold back a fast one. `None` if `faulty` members could have chosen them.
    pub(crate) fn agreed(reports: &[[u8; RoundSize::LEN]], faulty: usize) -> Option<RoundSize> {
        let proposals = reports.iter().filter(|report| **report != [0; RoundSize::LEN]);
        let (mut probes, mut factors): (Vec<u16>, Vec<u8>) =
            proposals.map(|&[low, high, factor]| (u16::from_le_bytes([low, high]), factor)).unzip();
        probes.sort_unstable();
        factors.sort_unstable();
        let middle = probes.len() / 2;
        (probes.len() > 2 * faulty)
            .then(|| RoundSize { probes: probes[middle], row_factor: factors[middle] })
    }
}

/// The work of a member in each round of a height.
#[derive(Clone, Copy, Debug)]
pub struct RoundPlan {
    /// Its probes.
    pub table: Table,
    /// The rows of each probe.
    pub rows: u32,
}

impl RoundPlan {
    /// The plan for this number of active members, which may have `agreed` on a size. `None` if the
    /// run has another method.
    pub fn new(
        manifest: &Manifest,
        members: usize,
        agreed: Option<RoundSize>,
    ) -> Option<RoundPlan> {
        let Spsa { probes, rows, fixed, costly, .. } = manifest.spsa?;
        let members = manifest.senders_of(members);
        if fixed {
            let probes = usize::from(probes);
            let room = JOINED_HEIGHT_BYTES / manifest.rounds_per_height as usize;
            let most = room.max(probes * manifest.founders.count()) / members.max(1);
            return Some(RoundPlan {
                table: Table::new(manifest, members, probes.min(most)),
                rows,
            });
        }
        let size = agreed.unwrap_or(RoundSize { probes, row_factor: 1 });
        let most = manifest.assignment_len(members).max(FREE_BYTES / members.max(1));
        let least = if costly.is_some() { probes.into() } else { manifest.probes() };
        let probes = usize::from(size.probes).max(least).min(most);
        let rows = rows * u32::from(size.row_factor.clamp(1, ROW_FACTOR_MAX));
        Some(RoundPlan {
            table: Table::new(manifest, members, probes),
            rows: rows.min(manifest.batch),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aggregation::Rule;
    use crate::run::manifest::Subspace;

    /// The probes and rows of seven members.
    fn planned(size: Option<RoundSize>, fixed: Option<u16>) -> (usize, u32) {
        let subspace = Subspace { redundancy: 3, selection: Rule::Nna, ..Subspace::default() };
        let mut manifest = Manifest::template_with(subspace);
        manifest.spsa = Some(settings(&manifest, Some(1e-8), fixed));
        let plan = RoundPlan::new(&manifest, 7, size).unwrap();
        (plan.table.probes(), plan.rows)
    }

    #[test]
    fn rounds_follow_speed_and_links_unless_they_are_fixed() {
        for (case, probe_s, shortest_s, mean_s, expected) in [
            ("a cheap model", 1e-6, 0.001, 0.002, (1728, 64)),
            ("a costlier model", 1e-4, 0.001, 0.002, (480, 64)),
            ("a very costly model", 1.0, 0.001, 0.002, (96, 64)),
            ("a costlier model on distant links", 1e-4, 0.1, 0.1, (960, 64)),
            ("distant links", 1e-6, 0.1, 0.1, (1728, 256)),
            ("thin links", 1e-6, 0.001, 0.9, (480, 256)),
        ] {
            let probe = ProbeTimes { shortest_s: probe_s, mean_s: probe_s };
            let size =
                RoundSize::proposed(probe, LinkTimes { shortest_s, mean_s, farthest_s: 0.0 }, 1728);
            assert_eq!(planned(Some(size), None), expected, "{case}");
            assert_eq!(planned(Some(size), Some(300)), (300, 64), "{case}");
        }
    }

    #[test]
    fn fixed_records_shrink_if_very_many_members_join() {
        let mut manifest = Manifest::template_with(Subspace::default());
        manifest.spsa = Some(settings(&manifest, None, Some(4096)));
        let probes = |members| RoundPlan::new(&manifest, members, None).unwrap().table.probes();
        assert_eq!([probes(16), probes(64)], [4096, 1024]);
    }

    #[test]
    fn a_busy_machine_takes_no_more_rows_than_it_has_time_for() {
        let probe = ProbeTimes { shortest_s: 5e-6, mean_s: 2.5e-5 };
        let size = RoundSize::proposed(
            probe,
            LinkTimes { shortest_s: 0.1, mean_s: 0.1, farthest_s: 0.1 },
            1728,
        );
        assert_eq!(planned(Some(size), None), (1728, 128));
    }

    #[test]
    fn one_distant_member_makes_the_others_take_more_rows() {
        let probe = ProbeTimes { shortest_s: 5e-6, mean_s: 2.5e-5 };
        let factor = |farthest_s: f64| {
            let links = LinkTimes { shortest_s: 0.001, mean_s: 0.001, farthest_s };
            RoundSize::proposed(probe, links, 1728).row_factor
        };
        assert_eq!([0.0, 0.002, 0.1].map(factor), [1, 1, 3]);
    }

    #[test]
    fn liars_cannot_choose_the_size() {
        let honest = RoundSize { probes: 500, row_factor: 2 };
        for lie in [[255; 3], [1, 0, 0]] {
            let mut reports = vec![lie, lie, [0; 3], honest.to_bytes(), honest.to_bytes()];
            assert_eq!(RoundSize::agreed(&reports, 2), None);
            reports.push(honest.to_bytes());
            assert_eq!(RoundSize::agreed(&reports, 2), Some(honest));
        }
    }
}
