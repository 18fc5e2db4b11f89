//! Keeps a node within what its user allows: the traffic of a month, and the writes of a day.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rumormill::base::time::Time;
use rumormill::protocol::{Input, Protocol};
use serde::{Deserialize, Serialize};
use time::{Date, OffsetDateTime};
use tracing::{info, warn};

use crate::config::amount::Bytes;
use crate::cost::limits::{DAY_S, Limits};
use crate::daemon::sync::DiskResult;
use crate::net::Network;
use crate::storage::disk::Disk;
use crate::storage::file::written;

/// Time between two looks at the traffic.
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// The count is saved after this time, and after this part of the limit. So `kill -9` loses little of it.
const SAVE_EVERY: Duration = Duration::from_secs(600);
const SAVE_SHARE: f64 = 0.002;

/// The part of a day's writes that may be made at once, and the part that is spread over the day. The rest is for restarts.
const BURST: f64 = 0.01;
const SPREAD: f64 = 0.9;

/// What a node has sent in a month.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Traffic {
    /// The first day of the next month.
    until: String,
    bytes_sent: u64,
}

impl Traffic {
    fn add(&mut self, bytes: u64, today: Date) {
        let month = today.month().next() as u8;
        let until = format!("{}-{month:02}-01", today.year() + i32::from(month == 1));
        let before = if until == self.until { self.bytes_sent } else { 0 };
        *self = Traffic { until, bytes_sent: before.saturating_add(bytes) };
    }
}

/// A rest pays off one part in this number of the debt. So the models that are written now and then cause no long rests.
const INSTALLMENTS: f64 = 16.0;

/// Writes to the disk that the daily limit does not cover yet.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Writes {
    debt_bytes: f64,
    /// All bytes of this process at the last call, and its age then.
    #[serde(skip)]
    counted: (u64, f64),
}

impl Writes {
    /// How long a node rests that has written `total` bytes after `age_s` seconds.
    fn rest_s(&mut self, total: u64, per_day: f64, age_s: f64) -> f64 {
        let ((before, then_s), per_s) =
            (std::mem::replace(&mut self.counted, (total, age_s)), SPREAD * per_day / DAY_S);
        self.debt_bytes =
            (self.debt_bytes - per_s * (age_s - then_s)).max(0.0) + (total - before) as f64;
        let excess = (self.debt_bytes - BURST * per_day).max(0.0);
        (excess / INSTALLMENTS).max(excess - 4.0 * BURST * per_day) / per_s
    }
}

/// What a node has used. It is the file `usage.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Consumed {
    traffic: Traffic,
    writes: Writes,
}

/// A node's limits, and what it has used.
pub(crate) struct Throttle {
    limits: Limits,
    file: Option<PathBuf>,
    usage: Consumed,
    /// The usage in the file, and when it was saved.
    saved: (Consumed, Instant),
    /// The network's count of sent bytes at the last look, and when that was.
    checked: Option<(u64, Instant)>,
    follows: bool,
    /// Number of certified heights when the node last decided whether to rest.
    certified: u64,
}

impl Throttle {
    pub(super) fn new(limits: Limits, directory: Option<&Path>) -> Throttle {
        let file = directory.map(|directory| directory.join("usage.json"));
        let usage =
            file.as_ref().and_then(|file| serde_json::from_slice(&std::fs::read(file).ok()?).ok());
        let mut usage: Consumed = usage.unwrap_or_default();
        usage.writes.counted.0 = written();
        let saved = (usage.clone(), Instant::now());
        Throttle { limits, file, usage, saved, checked: None, follows: false, certified: 0 }
    }

    /// Bytes that the node has sent in this month.
    pub(super) fn sent(&self) -> u64 {
        self.usage.traffic.bytes_sent
    }

    /// The day on which the node measures again, if it only follows.
    pub(super) fn follows_until(&self) -> Option<String> {
        self.follows.then(|| self.usage.traffic.until.clone())
    }

    /// The shortest time between two checkpoints of this length. They get a twentieth of the writes.
    pub(super) fn checkpoint_pause(&self, bytes: usize) -> Duration {
        self.time_for(20 * bytes)
    }

    /// About the longest rest of voters with this node's limit. It follows the writing of a model and its snapshot.
    pub(super) fn usual_rest(&self, model_bytes: usize) -> Duration {
        self.time_for(model_bytes + (1 << 20))
    }

    fn time_for(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(
            self.limits.written_per_day.map_or(0.0, |limit| bytes as f64 / limit * DAY_S),
        )
    }
}

impl Throttle {
    /// The inputs that let the node follow or rest, if it has used too much.
    pub(crate) fn keep_limits(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        disk: &mut Disk<DiskResult>,
        age: Duration,
    ) -> Vec<Input> {
        let mut inputs = Vec::new();
        if self.checked.is_none_or(|(_, time)| time.elapsed() >= CHECK_EVERY) {
            self.count_traffic(network, disk, false);
            inputs.extend(self.follow_if_due(network));
        }
        let Throttle { limits, usage: Consumed { writes, .. }, certified, .. } = self;
        if std::mem::replace(certified, protocol.certified()) == protocol.certified()
            || protocol.is_finished()
        {
            return inputs;
        }
        let age_s = age.as_secs_f64();
        let rest_s =
            limits.written_per_day.map_or(0.0, |limit| writes.rest_s(written(), limit, age_s));
        if rest_s > 0.0 {
            inputs.push(Input::Rest(Time::from_secs_f64(rest_s.min(DAY_S))));
        }
        inputs
    }

    /// Adds what was sent since the last call, and saves the sum now and then.
    pub(crate) fn count_traffic(
        &mut self,
        network: &Network,
        disk: &mut Disk<DiskResult>,
        must_save: bool,
    ) {
        let Throttle { limits, file, usage, checked, saved, .. } = self;
        let (total, now) = (network.counters().transport_bytes_out, Instant::now());
        let before = checked.replace((total, now)).map_or(0, |(before, _)| before);
        usage.traffic.add(total - before, OffsetDateTime::now_utc().date());
        let [sent, sent_then] = [&*usage, &saved.0].map(|usage| usage.traffic.bytes_sent as f64);
        let new_debt = usage.writes.debt_bytes - saved.0.writes.debt_bytes;
        let is_much = limits
            .sent_per_month
            .is_some_and(|limit| sent - sent_then > SAVE_SHARE * limit && sent_then < limit)
            || limits.written_per_day.is_some_and(|limit| new_debt > SAVE_SHARE * limit);
        if (must_save || is_much || now - saved.1 > SAVE_EVERY)
            && let Some(file) = file.clone()
        {
            *saved = (usage.clone(), now);
            let text = serde_json::json!(usage).to_string();
            disk.save(file, text);
        }
    }

    fn follow_if_due(&mut self, network: &mut Network) -> Option<Input> {
        let Throttle { limits, usage: Consumed { traffic, .. }, follows, .. } = self;
        let limit = limits.sent_per_month?;
        let is_used_up = traffic.bytes_sent as f64 >= limit;
        match (std::mem::replace(follows, is_used_up), is_used_up) {
            (false, true) => warn!(
                "the {} of --traffic-per-month are used up; this node only follows until {} (UTC), relays for nobody, and keeps its vote",
                Bytes(limit),
                traffic.until
            ),
            (true, false) => info!("a new month has begun, so this node measures again"),
            _ => return None,
        }
        network.allow_relaying(!is_used_up);
        Some(Input::Follow(is_used_up))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_month_begins_at_zero() {
        let mut traffic = Traffic::default();
        let last = Date::from_ordinal_date(2026, 365).unwrap();
        traffic.add(5, last.previous_day().unwrap());
        traffic.add(7, last);
        assert_eq!(traffic, Traffic { until: "2027-01-01".into(), bytes_sent: 12 });
        traffic.add(1, last.next_day().unwrap());
        assert_eq!(traffic, Traffic { until: "2027-02-01".into(), bytes_sent: 1 });
    }

    #[test]
    fn a_fast_node_writes_less_than_its_limit_even_after_an_idle_week() {
        let (mut writes, mut total, mut age_s) = (Writes::default(), 0, 7.0 * DAY_S);
        while age_s < 8.0 * DAY_S {
            total += 100_000;
            age_s += 0.02 + writes.rest_s(total, 1e9, age_s);
        }
        assert!((900_000_000..1_000_000_000).contains(&total), "{total}");
    }
}
