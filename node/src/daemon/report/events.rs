//! The protocol's events in the log.

use std::time::{Duration, Instant};

use rumormill::data::listed;
use rumormill::protocol::{Event, Protocol};
use rumormill::run::script_loss::ROLLBACKS_MAX;
use rumormill::spsa::keeping_up::Lateness;
use tracing::{debug, error, info, warn};

use crate::config::amount::Bytes;
use crate::daemon::error::{DaemonError, TWO_HISTORIES};
use crate::daemon::peers::names::Names;
use crate::daemon::report::reports::Reports;
use crate::daemon::report::summary::RunLength;
use crate::storage::identity::name_of;

impl Reports {
    /// Tells the user about an event of the protocol. `held_out` is the last evaluation of the
    /// node's script.
    pub(crate) fn log_event(
        &mut self,
        protocol: &Protocol,
        names: &Names,
        age: Duration,
        held_out: Option<f64>,
        event: &Event,
    ) {
        match event {
            // A node that has fetched a checkpoint begins anew.
            Event::Started { .. } if std::mem::replace(&mut self.has_started, true) => {}
            Event::Started { members } => {
                info!("the run has started");
                debug!(members, "founded");
            }
            Event::Joined { .. } => info!("this node is a member"),
            Event::Closed { round, impatient } => {
                if *impatient {
                    debug!(
                        round = round.0,
                        "closed without waiting longer for records of other members"
                    );
                }
                if let Some(plan) = protocol.state().last_plan() {
                    debug!(round = round.0, ?plan, "ended");
                }
                self.weigh(protocol, *round);
                let news = protocol.manifest().has_references().then(|| self.told.news(protocol, names, held_out));
                for (text, is_warning) in news.unwrap_or_default() {
                    if is_warning { self.tell_once(&text) } else { info!("{text}") }
                }
                if self.weighed == PRICED_ROUND {
                    round_cost(protocol).iter().for_each(|cost| debug!("{cost}"));
                }
            }
            Event::Certified { height, view, records, digest } => {
                debug!(height = height.0, view, records, %digest, "certified");
                if protocol.manifest().lab {
                    self.observer.observe(protocol);
                }
            }
            Event::Removed(member) => info!("the run's creator has removed {}", names.of(member).unwrap_or_else(|| name_of(member))),
            Event::Left => debug!("this node has given up its vote"),
            Event::Elected { voters } => debug!(votes = voters.len(), "the voters have changed"),
            Event::Differs { peer, height } => {
                let round = height.0 * u64::from(protocol.manifest().rounds_per_height);
                error!("{} has another history of this run after round {round}. {TWO_HISTORIES}", name_of(peer));
            }
            Event::Stalled { reason } => debug!(reason, "stalled"),
            Event::Resumed => debug!("goes on"),
            Event::Equivocation { origin, .. } if !self.convicted.insert(*origin) => {}
            Event::Equivocation { origin, .. } if *origin == protocol.id() => {
                error!("this node's records no longer count: {}", DaemonError::Twin);
            }
            Event::Equivocation { origin, height } => {
                debug!(height = height.0, "equivocation");
                self.tell_once(&format!(
                    "{} is excluded: it has signed two contradicting messages. If two machines use copies of its folder, give one of \
                     them an empty one",
                    names.of(origin).unwrap_or_else(|| name_of(origin))
                ));
            }
            Event::Convicted { origin, score, .. } => {
                self.tell_once(&format!(
                    "{} is excluded: {} other members have repeated its work, and found other bytes (correlation {:.2})",
                    names.of(origin).unwrap_or_else(|| name_of(origin)), score.auditors, score.correlation
                ));
            }
            Event::OtherFunction { member, sent, found } => {
                let settings = protocol.manifest().black_box.as_ref();
                let [sent, found] = [*sent, *found].map(|value| settings.map_or(value, |it| it.shown(value)));
                self.tell_once(&format!(
                    "{} is excluded, and its calls are forgotten: its function differs from that of the run. For the same parameters, it \
                     gave {sent:?} instead of {found:?}. Compare your versions and data",
                    names.of(member).unwrap_or_else(|| name_of(member))
                ));
            }
            Event::Discredited { judge } => {
                self.tell_once(&format!(
                    "{} no longer judges the others: more members than may lie have repeated its reports, and found other bytes",
                    names.of(judge).unwrap_or_else(|| name_of(judge))
                ));
            }
            Event::Suspected { .. } if protocol.manifest().sparse.is_some() && protocol.manifest().has_references() => {}
            Event::Suspected { origins, .. } if origins.is_empty() => info!("each suspected member is now either cleared or excluded"),
            Event::Suspected { origins, .. } => {
                let by = if protocol.manifest().sparse.is_some() { "by MoNNA" } else { "after audits" };
                info!("left out {by}: {}", listed(origins.iter().map(|member| names.label(member))));
            }
            Event::RolledBack(rollback) if protocol.manifest().has_scripts() => warn!(
                "the scripts' loss has diverged, so the run returns to the model after round {}, and goes on with a lower learning \
                 rate. It does so at most {ROLLBACKS_MAX} times. RUMORMILL_WATCH=0 switches this off",
                rollback.to.heights
            ),
            Event::RolledBack(rollback) => {
                let round = rollback.to.heights * u64::from(protocol.manifest().rounds_per_height);
                self.tell_once(&format!(
                    "the loss rose from {:.4} to {:.4}, so the run returns to the model after round {round}, and goes on with shorter steps",
                    rollback.to.loss,
                    rollback.loss.min(1e9)
                ));
            }
            Event::TooSlow(plan) => self.tell_once(&format!(
                "the links are too slow for joining to pay: members need {} steps or more between two exchanges, so that they do not \
                 mostly wait, and the run is too short for that; train for longer, or with fewer parameters, or alone",
                plan.period()
            )),
            Event::TooLate(lateness) => warn!("{}", too_late(*lateness)),
            Event::SameMinibatches(member) => self.tell_once(&format!(
                "{} trains on the same minibatches as this member, so it adds little; give the DataLoader `shuffle=True`, or draw \
                 minibatches with a seed of their own. Keep the seed that splits off validation rows the same at all members",
                names.label(member)
            )),
            Event::OtherSeeds(member) if self.history.is_some() => {
                static TOLD: std::sync::Once = std::sync::Once::new();
                TOLD.call_once(|| say!(
                    "note: {} has begun with other random numbers than your script, so their seeds differ. If both split the same \
                     data at random, each validates on rows that the other trains on, and looks too good; split with a fixed seed",
                    names.label(member)
                ));
            }
            Event::OtherSeeds(_) => {}
            Event::CatchingUp { certified, target, from } => {
                // Each answer brings a part. The user is told now and then.
                let now = Instant::now();
                if self.told_catching_up.is_none_or(|last| now - last > CATCH_UP_NEWS.max(age / 10))
                {
                    self.told_catching_up = Some(now);
                    info!("catching up with {}: {} %", names.label(from), 100 * certified / target.max(&1));
                }
            }
            Event::Finished { digest } => {
                let dropped = protocol.stats().dropped;
                debug!(%digest, dropped, "the last height is certified");
                info!("the run is finished");
                RunLength::of(protocol).note().iter().for_each(|note| info!("{note}"));
            }
        }
    }

    /// Warns of a member. Of several nodes in one process, only the one that follows the metrics history does.
    fn tell_once(&self, text: &str) {
        match self.history.is_some() {
            true => warn!("{text}"),
            false => info!("{text}"),
        }
    }
}

/// Why this member's probes do not count, and what follows.
fn too_late(lateness: Lateness) -> String {
    let cause = match lateness {
        Lateness::Machine { record_s, round_s } => format!(
            "this machine needs {record_s:.2} s for a record, and the others finish a round every \
             {round_s:.2} s"
        ),
        Lateness::Link => "its link is too slow or too long for rounds that are this short".into(),
    };
    format!(
        "this member's probes come too late to count: {cause}. It now only follows the run, and \
         tries again from time to time. A lower --gradient-rate on the other nodes slows the run down"
    )
}

/// Minimum time between two messages about catching up.
const CATCH_UP_NEWS: Duration = Duration::from_secs(5);

/// The cost of a round is logged after this number of rounds, when its times have settled.
const PRICED_ROUND: u64 = 8;

/// What a round of the sparse method costs on these links, if that is known.
fn round_cost(protocol: &Protocol) -> Option<String> {
    let (plan, sparse) = (protocol.state().last_plan()?, protocol.manifest().sparse.as_ref()?);
    let (len, steps_s) = (plan.record_len(sparse), f32::from(plan.steps) * plan.timing.step_s);
    let exchange = match (plan.ahead, plan.fragment.count()) {
        (0, _) => "and then members exchange records of".into(),
        (_, 1) => "and members train on while they exchange records of".into(),
        (_, count) => {
            format!("and members train on while they exchange one of {count} fragments, of")
        }
    };
    (steps_s > 0.0).then(|| {
        format!(
            "a round has {} steps in {steps_s:.2} s, {exchange} {} in {:.2} s",
            plan.steps,
            Bytes(len as f64),
            plan.timing.exchange_s(len)
        )
    })
}
