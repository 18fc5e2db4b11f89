//! This node's own rounds: the jobs of its trainer, and what it signs.

use super::agreed::{Agreed, SparseRules};
use super::commitment::Commitment;
use super::overlap::Overlap;
use super::pace::Pace;
use super::patience::Patience;
use super::script::{Script, are_most_behind};
use super::timing::Exchange;
use super::waiting::grace_min_s;
use crate::base::id::{NodeId, Origin, Round};
use crate::base::time::Time;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::ledger::{Segment, Tag};
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::method::Context;
use crate::protocol::output::{Event, Output, Stats};
use crate::protocol::rules::MethodRules;
use crate::run::stopping::Report;
use crate::sparse::finding::Finding;
use crate::sparse::fragment::Fragment;
use crate::sparse::job::{Backlog, Job, LastRecord, Trained};
use crate::sparse::judge::{COMPARED_MIN, has_output_bias};
use crate::sparse::outcome::SparseOutcome;
use crate::sparse::plan::{Plan, Timing};
use crate::spsa::clock::GradientClock;

/// After this number of rounds without training, a member's residual and moments no longer fit the model. With overlap, rounds can be
/// very short, so the run must also have gone on by this number of steps.
const STALE_ROUNDS: u64 = 8;
const STALE_STEPS: u64 = 40;

/// With overlap, rounds last at least this multiple of the time in which a script copies weights.
const ROUND_PER_COPY: f64 = 64.0;

/// A short script reports this multiple of its time for a step. So the run waits for a long script on a somewhat slower machine.
const SHORT_SLOWDOWN: f64 = 2.0;

/// A node that catches up needs two round trips for each height, and up to this time on a busy machine.
const REPLAY_S: f64 = 0.2;

/// A member sends the steps of a late cut in up to this number of further rounds. The first one may have been nearly over.
const RESENDS_MAX: u8 = 2;

/// While no times are known, a script's steps in a round last about this number of seconds. So a slow one does not hold up the start.
const UNTIMED_S: f64 = 1.0;

/// What the trainer is doing.
enum Task {
    Train {
        since: Time,
        job: Box<Job>,
    },
    /// The steps are taken, but the node's gradient rate does not allow them yet.
    Hold {
        until: Time,
        trained: Trained,
    },
}

/// The last round in which this node has trained.
struct Last {
    round: u64,
    /// The run's step at its start.
    step: u64,
    record: Option<BlobId>,
    fate: LastRecord,
    /// Whether the round has ended without its record.
    is_late: bool,
}

/// The last cut, if it came too late for its round.
#[derive(Default)]
struct LateCut {
    /// The steps of the late cuts since this member's last record in time.
    steps: u16,
    /// In how many further rounds it may be sent. A cut of one fragment cannot, because the next rounds have others.
    resends: u8,
    /// Whether it was late. Then the next cut has the whole model.
    has_missed: bool,
}

#[derive(smart_default::SmartDefault)]
pub(super) struct Worker {
    #[default(true)]
    pub(super) is_on: bool,
    pub(super) stalled: Option<String>,
    pub(super) stats: Stats,
    task: Option<Task>,
    /// The first round that this node has not begun, and the last height of which it may have signed what it does not remember.
    next_round: u64,
    lost: Option<u64>,
    last: Option<Last>,
    /// A commitment that is not signed yet, and its height.
    unsigned: Option<(u64, Commitment)>,
    /// The loss of the model after a number of heights. It is `None` while it is being measured.
    loss: Option<(u64, Option<f32>)>,
    known_loss: Option<(u64, f32)>,
    pub(super) pace: Pace,
    pub(super) script: Script,
    /// The last known norm of the others' records. It counts while the others are there, even if
    /// these are too slow for any round.
    usual_norm: Option<f32>,
    overlap: Overlap,
    pub(super) patience: Patience,
    late: LateCut,
    /// The last height for which it has signed during its steps, to take over a vote.
    called_at: Option<u64>,
    /// Up to when the node's gradient rate is used up.
    paced_until: Time,
}

impl Worker {
    pub(super) fn is_idle(&self) -> bool {
        self.is_on && self.task.is_none()
    }

    pub(super) fn is_training(&self) -> bool {
        self.task.is_some()
    }

    pub(super) fn due(&self) -> Option<Time> {
        match self.task {
            Some(Task::Hold { until, .. }) => Some(until),
            _ => self
                .patience
                .due()
                .into_iter()
                .chain(self.script.due().filter(|_| self.is_on))
                .min(),
        }
    }

    pub(super) fn lose(&mut self, height: u64) {
        self.lost = self.lost.max(Some(height));
    }

    /// Goes on with this node's round. Returns whether it has a new commitment.
    pub(super) fn work(
        &mut self,
        node: Context<'_>,
        round_s: f64,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        self.pace.start(now);
        self.script.note_time(now);
        if let Some(Task::Hold { trained, .. }) =
            self.task.take_if(|task| matches!(task, Task::Hold { until, .. } if *until <= now))
            && trained.round.0 == node.deciding.certified()
            && self.called_at != Some(trained.round.0)
        {
            self.report(node, Some(trained), round_s, now);
            return true;
        }
        out.extend(self.patience.delays(now).map(|(delay, steps)| Output::TrainOn(delay, steps)));
        if self.is_on
            && self.task.is_some()
            && self.called_at != Some(node.deciding.certified())
            && is_called_as_heir(node)
        {
            self.called_at = Some(node.deciding.certified());
            self.report(node, None, round_s, now);
            return true;
        }
        if self.task.is_some() || !self.is_on || matches!(self.loss, Some((_, None))) {
            return false;
        }
        let begun = self.begin(node, round_s, now, out);
        match (&begun, self.stalled.is_some()) {
            (Err(reason), _) if self.stalled != *reason => {
                out.extend(reason.clone().map(|reason| Output::Event(Event::Stalled { reason })));
            }
            (Ok(_), true) => out.push(Output::Event(Event::Resumed)),
            _ => {}
        }
        self.stalled = begun.clone().err().flatten();
        begun.unwrap_or(false)
    }

    /// Begins the lowest open round. Returns whether it is done at once. The error is what this node waits for, if anything.
    fn begin(
        &mut self,
        node: Context<'_>,
        round_s: f64,
        now: Time,
        out: &mut Vec<Output>,
    ) -> Result<bool, Option<String>> {
        let Context { run, deciding, .. } = node;
        let height = deciding.certified();
        let (settings, ledger) =
            deciding.settings(height).zip(deciding.ledger(height)).ok_or(None)?;
        let Some(origin) = deciding.chain.origin_at(&run.me, settings) else {
            return Err(Some(
                "this node is no member yet: its request to join is not certified".into(),
            ));
        };
        if height < self.next_round
            || self.lost >= Some(height)
            || ledger.segment(origin).is_some()
            || deciding.is_decided(height)
        {
            return Err(Some(match deciding.is_complete(height) {
                true => format!("height {height} is not certified: {}", deciding.missing(height)),
                false if run.rules.manifest.has_references() => format!(
                    "round {height} lacks records of others: it waits for members that pause, unless enough others outvote a faulty one"
                ),
                false => format!("round {height} lacks records of others"),
            }));
        }
        // A script may set its schedule by its first round. That must not be one that the others have ended long ago.
        if run.rules.manifest.has_scripts() && node.neighbors.is_recalling() {
            return Err(Some("the other members are being asked how far the run is".into()));
        }
        let agreed = Agreed::new(&run.rules.manifest, deciding.state());
        if agreed.is_paused()
            && !self.script.takes_part_in_pause(agreed, origin, ledger, run.follows)
        {
            return Err(Some("the scripts have ended their loops".into()));
        }
        if !agreed.is_paused() && self.script.holds_back(node, agreed, ledger) {
            return Err(Some(
                "a member with a longer script pauses, and this one is to end with it".into(),
            ));
        }
        self.next_round = height + 1;
        let steps_left = match agreed.sparse.overlap {
            true => self.overlap.steps_left(agreed, origin),
            false => Some(u64::MAX),
        };
        let Some(steps_left) = steps_left.filter(|_| !run.follows && agreed.has_steps(settings))
        else {
            self.report(node, None, round_s, now);
            return Ok(true);
        };
        let job = self.job(node, settings, origin, round_s, steps_left, now);
        self.overlap.go_on();
        self.patience.end();
        let own = Job { rated: Vec::new(), ..job.clone() };
        self.task = Some(Task::Train { since: now, job: Box::new(own) });
        out.push(Output::Train(job));
        if run.rules.manifest.validates() {
            // The trainer gets to this while the records travel.
            self.known_loss = self
                .loss
                .replace((height, None))
                .and_then(|(heights, loss)| Some((heights, loss?)));
            out.push(Output::Validate(Vec::new()));
        }
        Ok(false)
    }

    /// This member's job in the lowest open round.
    fn job(
        &mut self,
        node @ Context { run, deciding, .. }: Context<'_>,
        settings: &HeightSettings,
        me: Origin,
        round_s: f64,
        steps_left: u64,
        now: Time,
    ) -> Job {
        let (manifest, height, round) = (&run.rules.manifest, settings.height, settings.sparse());
        let agreed = Agreed::new(manifest, deciding.state());
        let (step, overlaps) = (agreed.steps_done(), agreed.sparse.overlap);
        let before = self.last.replace(Last {
            round: height,
            step,
            record: None,
            fate: LastRecord::Unsent,
            is_late: false,
        });
        // A script that has paused has only a few old steps, which do no harm.
        let has_few_steps =
            overlaps && manifest.has_scripts() && self.overlap.backlog() <= STALE_ROUNDS;
        let before = before.filter(|last| {
            height <= last.round + STALE_ROUNDS
                || (last.is_late && has_few_steps)
                || (overlaps && step <= last.step + STALE_STEPS)
        });
        if before.is_none() {
            self.overlap.drop_backlog();
        }
        let is_fresh = before
            .as_ref()
            .is_some_and(|last| last.round + 1 == height && last.fate != LastRecord::Void);
        // A script's schedule counts its own steps, and own rows count by their steps. So such members leave none out unless others would wait long for them.
        let is_alone = is_alone(node, &round.senders);
        let takes_all = run.config.is_lockstep
            || ((manifest.has_scripts() || manifest.schema.is_some())
                && (is_alone || self.pace.fits(&round.plan, round_s + grace_min_s(manifest))));
        let steps = if takes_all { round.plan.steps } else { self.pace.steps(&round.plan) };
        let overlaps_script = overlaps && manifest.has_scripts();
        let is_free = agreed.sparse.local_steps < agreed.sparse.local_steps_max;
        let steps = match self.pace.step_s {
            _ if !(overlaps_script && is_free) => steps,
            // A script's first step has begun before the run. It has no time, and no gradient if the weights were others.
            None => 2,
            Some(step_s) if round.plan.timing.latency_s == 0.0 => {
                steps.min((UNTIMED_S / step_s).ceil() as u16)
            }
            Some(_) => steps,
        };
        let outlook = self.script.paced_by(node, agreed);
        let steps = outlook
            .map_or(steps, |outlook| steps.min(self.script.share(outlook, round.plan.steps)));
        let ahead = Overlap::ahead(agreed, me, &round.plan, steps);
        let is_paced = outlook.is_some() || matches!(run.config.clock, GradientClock::PerSecond(_));
        let has_missed = before.as_ref().is_some_and(|last| last.round + 1 < height);
        let is_late =
            before.as_ref().is_some_and(|last| last.is_late && last.fate == LastRecord::Unsent);
        let sends = round.senders.contains(&me);
        let resends = is_late && sends && self.late.resends > 0 && self.late.steps > 0;
        let is_whole =
            has_missed || self.late.has_missed || !overlaps || round.plan.fragment.count() == 1;
        match resends {
            true => self.late.resends -= 1,
            false => {
                self.late = LateCut {
                    steps: if is_late { self.late.steps } else { 0 },
                    resends: if is_whole { RESENDS_MAX } else { 0 },
                    has_missed: false,
                }
            }
        }
        let stays = before.as_ref().is_some_and(|last| last.step == step);
        let usual_norm = match self.script.led_by(agreed).filter(|_| stays) {
            // The fastest scripts pause. Those that are behind would raise each other's limits meanwhile.
            Some(outlook) => self.usual_norm.map(|norm| norm * outlook.noise_factor()),
            None => self.usual_norm(node, me, round.plan.fragment, steps),
        };
        Job {
            resends,
            backlog: if overlaps_script {
                let uncut = self.overlap.uncut_steps(self.pace.step_s, now);
                self.overlap.backlog_before(agreed, me, &round.plan, uncut)
            } else {
                Backlog::NONE
            },
            rated: is_fresh.then(|| rated(node, me)).flatten().unwrap_or_default(),
            round: Round(height),
            owner: run.me,
            plan: Plan { first_step: step, ..round.plan },
            steps: if resends { 0 } else { steps_left.min(steps.into()) as u16 },
            ahead: if is_paced { ahead.min(steps) } else { ahead },
            steps_left,
            cut: if is_whole { round.plan.fragment.whole() } else { round.plan.fragment },
            usual_norm: usual_norm
                .filter(|_| outlook.is_none() && !self.script.is_near(step))
                .map(|norm| norm * Overlap::lag_factor(agreed, me)),
            weight: outlook.map(|outlook| self.script.weight(outlook)),
            member: me.0,
            is_alone,
            are_most_behind: are_most_behind(agreed),
            is_pause_near: self.script.is_pause_near(agreed, round.plan.steps),
            learning_rate: settings.learning_rate * run.rules.manifest.first_decay_factor(),
            sends,
            overshoot: agreed
                .state
                .last()
                .map_or(1.0, |last| last.sparse().overshoot(agreed.sparse, me)),
            last: before.map_or(LastRecord::Void, |last| last.fate),
        }
    }

    /// The norm that the others' last records of a fragment lead to expect of this member's.
    fn usual_norm(
        &mut self,
        node: Context<'_>,
        me: Origin,
        fragment: Fragment,
        steps: u16,
    ) -> Option<f32> {
        if !node.neighbors.greeted().any(|(peer, _)| node.deciding.origin(peer).is_some()) {
            self.usual_norm = None;
        }
        let recent = node.deciding.state().recent().map(|outcome| outcome.sparse());
        let norm = |outcome: &SparseOutcome| outcome.usual_norm(me, steps);
        // Norms fall with the learning rate. So after a change of the plan, another fragment tells more than an old record of this one.
        let pass = recent.clone().take(fragment.count().into());
        let alike = pass.filter(|outcome| outcome.plan.fragment == fragment);
        self.usual_norm = alike.chain(recent).find_map(norm).or(self.usual_norm);
        self.usual_norm
    }

    pub(super) fn on_trained(&mut self, node: Context<'_>, mut trained: Trained, now: Time) {
        let is_its_job =
            |task: &mut Task| matches!(task, Task::Train { job, .. } if job.round == trained.round);
        let (Some(Task::Train { since, job }), Some(last)) =
            (self.task.take_if(is_its_job), &mut self.last)
        else {
            return;
        };
        last.record = trained.record.as_ref().map(|record| record.id());
        self.stats.forward += u64::from(trained.steps);
        self.stats.backward += u64::from(trained.steps);
        self.stats.slots += last.record.map_or(0, |id| id.len.into());
        let agreed = Agreed::new(&node.run.rules.manifest, node.deciding.state());
        let paced = match node.run.config.clock {
            GradientClock::PerSecond(rate) => Time::from_secs_f64(f64::from(trained.steps) / rate),
            GradientClock::Auto | GradientClock::Share(_) => Time::ZERO,
        };
        let (took_s, own_loop) = (now.since(since).as_secs_f64(), trained.own_loop);
        let (is_resent, has_scripts) =
            (job.resends && trained.steps == 0, agreed.manifest.has_scripts());
        self.late.steps = self.late.steps.saturating_add(trained.steps);
        let (until, idle_s) = if is_resent {
            (now, 0.0)
        } else if agreed.sparse.overlap {
            let own_loop = own_loop.filter(|own| own.seconds.is_finite());
            let steps_s = own_loop.map_or(took_s, |own| own.seconds).max(paced.as_secs_f64());
            self.pace.overhead_s = own_loop.map_or(0.0, |own| own.node_s);
            // A script has computed its first step before the run has begun for it.
            let is_first = has_scripts && self.stats.backward == u64::from(trained.steps);
            self.pace.time_steps(
                &Trained {
                    steps: trained.steps.saturating_sub(is_first.into()),
                    ..trained.clone()
                },
                steps_s,
            );
            let until = now.max(self.paced_until + paced);
            let idle_s = (self.overlap.time_cut(until) - steps_s).max(0.0);
            self.patience.note_cut(&job, trained.steps, [steps_s, idle_s]);
            (until, idle_s)
        } else {
            let until = now.max(since + paced);
            self.pace.overhead_s =
                own_loop.map_or(0.0, |own| (took_s - own.seconds).clamp(0.0, took_s));
            self.pace.time_steps(&trained, until.since(since).as_secs_f64() - self.pace.overhead_s);
            (until, self.pace.overhead_s)
        };
        self.script.note_round(own_loop.and_then(|own| own.progress));
        if has_scripts && agreed.sparse.overlap {
            if trained.steps > 0 || trained.record.is_some() {
                self.patience.length_s =
                    self.pace.step_s.unwrap_or(0.0) * f64::from(self.script.length().unwrap_or(0));
                // A short script and one with a gradient rate wait on purpose.
                let may_hurry = job.weight.is_none()
                    && !matches!(node.run.config.clock, GradientClock::PerSecond(_));
                self.patience.begin(agreed, &job, may_hurry, self.script.has_arrived(), until);
            }
            trained.steps = self.overlap.claim(agreed, &job, &trained);
        } else if is_resent {
            trained.steps = self.late.steps;
        }
        if trained.record.is_some() {
            // After the end of a script's loop, its residual counts for a step.
            let least = job.weight.map_or(self.script.has_arrived().into(), |_| job.plan.steps);
            trained.steps = trained.steps.max(least);
        }
        self.stats.idle = self.stats.idle + Time::from_secs_f64(idle_s);
        (self.paced_until, self.task) = (until, Some(Task::Hold { until, trained }));
    }

    pub(super) fn on_validated(&mut self, loss: Option<f64>) {
        if let Some((_, known @ None)) = &mut self.loss {
            // A model that has diverged is worse than any other.
            *known = Some(loss.map_or(f32::NAN, |loss| (loss as f32).min(f32::MAX)));
        }
    }

    /// Makes the commitment of the lowest open round.
    fn report(&mut self, node: Context<'_>, trained: Option<Trained>, round_s: f64, now: Time) {
        let own_loop = trained.as_ref().and_then(|trained| trained.own_loop).unwrap_or_default();
        let is_harmed = trained.as_ref().is_some_and(|trained| trained.is_harmed);
        let (root, steps, ratings) = trained.map_or_else(Default::default, |trained| {
            (trained.record.map(|record| record.id().root), trained.steps, trained.ratings)
        });
        let (height, manifest) = (node.deciding.certified(), &node.run.rules.manifest);
        let agreed = Agreed::new(manifest, node.deciding.state());
        let elapsed_s =
            agreed.state.stopping(manifest).elapsed_s() + self.pace.passed_s(round_s, now);
        let known = self.known_loss.filter(|(heights, _)| heights + 1 == height);
        let loss = own_loop.verdict.or(known.map(|(_, loss)| loss)).unwrap_or(f32::NAN);
        // Zero would mean that a time is not known.
        let [latency_s, byte_s] = self.pace.exchange.map_or([0.0; 2], |times| {
            let copies = if manifest.has_overlap() { ROUND_PER_COPY } else { 0.0 };
            let copy_s = copies * own_loop.copying_s - times.transfer_s;
            let latency_s =
                (times.latency_s + self.pace.overhead_s).max(replay_s(node)).max(copy_s);
            [latency_s, times.byte_s].map(|time| (time as f32).max(1e-12))
        });
        let step_s = self.pace.step_s.filter(|_| steps > 0 && !self.overlap.only_sends);
        let slowdown = self.script.paced_by(node, agreed).map_or(1.0, |_| SHORT_SLOWDOWN);
        let timing =
            Timing { step_s: (slowdown * step_s.unwrap_or(0.0)) as f32, latency_s, byte_s };
        let is_stated = manifest.has_progress() && !node.run.follows;
        let progress =
            is_stated.then(|| self.script.state(agreed, self.overlap.backlog(), now)).flatten();
        self.unsigned = Some((
            height,
            Commitment {
                root,
                steps,
                timing,
                ratings,
                is_harmed,
                progress,
                gain: own_loop.gain,
                seeds: own_loop.seeds,
                minibatch: own_loop.minibatch,
                report: Report { loss, elapsed_s: elapsed_s as f32 },
            },
        ));
    }

    /// Signs this node's commitment of a height, unless it may have signed another one there.
    pub(super) fn sign(
        &mut self,
        Context { run, deciding, .. }: Context<'_>,
        height: u64,
    ) -> Option<(Origin, Segment)> {
        let (_, commitment) = self.unsigned.take_if(|(of, _)| *of == height)?;
        let (origin, ledger) = (
            deciding.chain.origin_at(&run.me, deciding.settings(height)?)?,
            deciding.ledger(height)?,
        );
        let is_free = self.lost < Some(height)
            && ledger.segment(origin).is_none()
            && !ledger.evidence().contains_key(&origin);
        let (context, bytes) = (run.rules.context(height), commitment.encode());
        let counts = vec![bytes.len() as u16];
        is_free.then(|| {
            (origin, Segment::sign(&context, &run.keys, Tag::default(), counts, bytes, true))
        })
    }

    /// Notes what became of this node's record in the round that was certified just now.
    pub(super) fn commit(
        &mut self,
        Context { run, deciding, .. }: Context<'_>,
        exchange: Option<Exchange>,
        is_telling: bool,
    ) {
        let (state, height) = (deciding.state(), deciding.certified() - 1);
        self.pace.exchange = if is_telling {
            exchange.or(self.pace.exchange)
        } else {
            self.pace.exchange.or(exchange)
        };
        let Some(last) = &mut self.last else { return };
        if last.round == height {
            let me = deciding.origin(&run.me);
            let is_on_time = me.is_some_and(|origin| state.was_present(origin))
                && self.called_at != Some(height);
            self.pace.note_round(is_on_time);
            last.is_late = !is_on_time;
            self.late.has_missed |= !is_on_time;
            if is_on_time {
                self.overlap.settle(Agreed::new(&run.rules.manifest, state));
            }
            let counted = state.last().map_or(&[][..], |last| &last.sparse().counted);
            let finding = me.and_then(|origin| state.attendance_of(origin).ongoing());
            if counted.iter().any(|(origin, id, weight)| {
                Some(*id) == last.record && Some(*origin) == me && weight.counts()
            }) {
                last.fate = LastRecord::Counted;
            } else if matches!(finding, Some(Finding::Long | Finding::Opposed)) && is_on_time {
                last.fate = LastRecord::Refused;
                self.overlap.drop_backlog();
            } else if !is_on_time {
                self.stats.dropped += last.record.map_or(0, |id| id.len.into());
            }
        }
        if state.guard().is_some_and(|guard| guard.undoing(height).is_some()) {
            last.fate = LastRecord::Void;
        }
    }
}

/// Whether another member is connected and trains. A script counts before its first record, because that may have been late.
pub(super) fn has_company(Context { run, deciding, neighbors, .. }: Context<'_>) -> bool {
    let mut members = neighbors.greeted().filter_map(|(peer, _)| deciding.origin(peer));
    members.any(|origin| {
        let own = deciding.state().attendance_of(origin);
        own.worked_at.is_some() || (own.steps == 0 && run.rules.manifest.has_scripts())
    })
}

/// Whether none of the other senders was in the last round.
pub(super) fn is_alone(Context { run, deciding, .. }: Context<'_>, senders: &[Origin]) -> bool {
    let me = deciding.origin(&run.me);
    senders.iter().all(|other| Some(*other) == me || !deciding.state().was_present(*other))
}

/// Whether another node decides alone, and wants to leave. Its vote goes to a member that has signed in that height, so this node must
/// not wait for its steps.
fn is_called_as_heir(Context { run, deciding, .. }: Context<'_>) -> bool {
    let state = deciding.state();
    let is_leaving = |id: &NodeId| *id != run.me && deciding.is_leaving(id);
    matches!(state.voters().voting(), [voter] if state.roster().id(*voter).is_some_and(is_leaving))
}

/// The least latency that this node reports, in seconds. A member that is alone exchanges nothing, so its rounds could follow each other faster than
/// a friend can replay them. Longer rounds let that friend catch up, and the run does not wait.
fn replay_s(node @ Context { run, deciding, neighbors, .. }: Context<'_>) -> f64 {
    let height = deciding.certified();
    let manifest = &run.rules.manifest;
    let is_alone =
        deciding.settings(height).is_some_and(|own| is_alone(node, &own.sparse().senders));
    let is_needed = manifest.has_references()
        && if neighbors.is_one_behind(height) {
            is_alone || (manifest.has_overlap() && manifest.has_scripts())
        } else {
            is_alone && has_company(node)
        };
    if is_needed { REPLAY_S + 2.0 * neighbors.round_trip_s() } else { 0.0 }
}

/// The records of the last certified round that this member rates, by sender. MoNNA needs ratings of the others'
/// records. Two or three members also rate their own, until all are accepted.
fn rated(Context { run, deciding, .. }: Context<'_>, me: Origin) -> Option<Vec<Option<Blob>>> {
    let (manifest, state, height) =
        (&run.rules.manifest, deciding.state(), deciding.certified() - 1);
    let (settings, ledger) = deciding.settings(height).zip(deciding.ledger(height))?;
    let (round, named) = (settings.sparse(), SparseRules.blobs(settings, ledger));
    let agreed @ Agreed { sparse, .. } = Agreed::new(manifest, state);
    let is_open = |(origin, _): &(Origin, BlobId)| !agreed.is_accepted(*origin);
    let watches = manifest.has_references()
        && (2..COMPARED_MIN).contains(&named.len())
        && has_output_bias(&sparse.tensors)
        && named.iter().any(is_open);
    let record = |sender: &Origin| {
        let (_, id) =
            named.iter().find(|(origin, _)| origin == sender && (watches || *origin != me))?;
        deciding.blobs.get(id).cloned()
    };
    (watches || (sparse.monna && manifest.faulty_of(round.senders.len()) > 0))
        .then(|| round.senders.iter().map(record).collect())
}
