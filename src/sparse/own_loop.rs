//! A member that trains in a loop of its own: with its own optimizer and data, in another process.
//!
//! Weights pass through a [`WeightFile`], in pieces, so the node holds only the agreed model and the residual. For each fragment:
//!
//! ```text
//! merge    start ← agreed + part · residual;   the loop adds start − (its weights at the last cut) to its weights
//! cut      the loop writes its weights;        residual ← decay · residual + weights − start
//! ```
//!
//! So the steps between a cut and its merge stay in the weights, and enter the next record. A member with a
//! [backlog](super::job::Backlog) sends only a part of its residual. The rest does not decay, and stays in its weights whole.

use std::ops::Range;

use super::buffers;
use super::fragment::{Fragment, SLICES};
use super::job::{Job, LastRecord, Trained};
use super::lookahead::Lookahead;
use super::member::{Member, OpenRound};
use super::retention::Retention;
use crate::base::float::pow2_f64;
use crate::model::params::{Layout, STATE_MAX, State, Tensor};

/// Number of values in a piece. They stay in a core's cache.
const PIECE: usize = 1 << 15;

/// A member is behind if it has taken less than this part of the run's steps.
pub const BEHIND: f64 = 0.9;

/// A merge rounds some weights of a piece, by less than this part of the largest one. That is no step.
const ROUNDING: f32 = 4.0 * f32::EPSILON;

/// Whether a member has taken far fewer steps than the run: `taken` in all, of which `steps` were in this job. Its learning rate may be
/// much higher than the others' then.
pub fn is_behind(taken: u64, job: &Job, steps: u16) -> bool {
    (taken as f64) < BEHIND * (job.plan.first_step + u64::from(steps)) as f64
}

/// Numbers that the node shares with the loop: one for each parameter, and then for each value of a buffer.
pub trait WeightFile {
    /// Why they cannot be reached.
    type Error;

    /// Reads the values from this one on.
    ///
    /// # Errors
    /// They cannot be reached.
    fn read(&mut self, at: usize, values: &mut [f32]) -> Result<(), Self::Error>;

    /// Writes the values from this one on.
    ///
    /// # Errors
    /// They cannot be reached.
    fn write(&mut self, at: usize, values: &[f32]) -> Result<(), Self::Error>;
}

impl WeightFile for Vec<f32> {
    type Error = std::convert::Infallible;

    fn read(&mut self, at: usize, values: &mut [f32]) -> Result<(), Self::Error> {
        values.copy_from_slice(&self[at..][..values.len()]);
        Ok(())
    }

    fn write(&mut self, at: usize, values: &[f32]) -> Result<(), Self::Error> {
        self[at..][..values.len()].copy_from_slice(values);
        Ok(())
    }
}

/// A tensor with a number that must not reach the other members.
#[derive(Clone, Debug, PartialEq)]
pub struct Unfit {
    /// Its name.
    pub tensor: String,
    /// The magnitude that a finite number has exceeded. `None` if a number is not finite.
    pub limit: Option<f32>,
}

/// What a loop is to do at the start of a round. Ranges are those of the [`WeightFile`].
#[derive(Clone, Debug)]
pub struct Orders {
    /// The values that it merges into its weights.
    pub merge: Range<usize>,
    /// Whether it adds them. Otherwise they replace its weights.
    pub adds: bool,
    /// The values that it writes after its steps.
    pub cut: Range<usize>,
}

/// Where the loop's present steps in a slice have started.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Start {
    /// At the agreed model, plus this part of the residual.
    Agreed(f32),
    /// The residual has decayed already, and the start is subtracted from it. The agreed model may change.
    Subtracted,
    /// At the weights in the file: the slice is cut.
    File,
}

/// The node's side of a member with its own loop.
#[derive(Debug)]
pub struct OwnLoop {
    /// Its residual and records.
    pub member: Member,
    /// Whether the loop waits for each exchange, and writes how far all its weights have moved instead of their values.
    writes_moves: bool,
    starts: [Start; SLICES as usize],
    /// The fragment that the next round merges. `None` if it replaces all weights.
    cut: Option<Fragment>,
    /// The number of frozen parameters to which `starts` belong. `None` before the first round.
    frozen: Option<u32>,
    /// The part of the residual that its last record has held back.
    held_part: f32,
    lookahead: Lookahead,
    /// What its last cut has kept of the residual, and what the next merge keeps in its weights.
    retention: Retention,
    /// The steps that the loop has left, if it has said so.
    pub steps_left: Option<u32>,
}

/// Each piece of each tensor within a range: the tensor with its index, and the piece's range in the model.
fn pieces(
    layout: &Layout,
    range: Range<usize>,
) -> impl Iterator<Item = (usize, &Tensor, Range<usize>)> {
    layout.tensors().iter().enumerate().flat_map(move |(index, tensor)| {
        let end = range.end.min(tensor.offset + tensor.len);
        let piece = move |first: usize| (index, tensor, first..end.min(first + PIECE));
        (range.start.max(tensor.offset)..end).step_by(PIECE).map(piece)
    })
}

/// Writes all parameters and buffers of the agreed model, from the value `at` of the file on.
///
/// # Errors
/// Those of the file.
pub fn write_agreed<F: WeightFile>(
    agreed: &State,
    at: usize,
    file: &mut F,
) -> Result<(), F::Error> {
    let mut piece = vec![0.0; PIECE];
    pieces(agreed.layout(), 0..agreed.layout().dim()).try_for_each(|(index, tensor, range)| {
        let piece = &mut piece[..range.len()];
        agreed.write_part(index, range.start - tensor.offset, None, piece);
        file.write(at + range.start, piece)
    })
}

impl OwnLoop {
    /// A member whose loop has not trained yet. One that `writes_moves` gets all weights in each round, and answers with how far they
    /// have moved.
    pub fn new(member: Member, writes_moves: bool) -> OwnLoop {
        OwnLoop {
            retention: Retention::new(&member.fit, 1.0, 0),
            member,
            writes_moves,
            starts: [Start::File; SLICES as usize],
            cut: None,
            frozen: None,
            held_part: 0.0,
            lookahead: Lookahead::default(),
            steps_left: None,
        }
    }

    /// Whether the loop's weights have steps that the run has not taken yet.
    pub fn is_ahead(&self) -> bool {
        self.held_part > 0.0
    }

    /// A factor of the residual that applies only to the part which is being sent.
    fn sparing(&self, factor: f64) -> f32 {
        factor as f32 + self.held_part * (1.0 - factor as f32)
    }

    /// Begins a round, and writes what the loop merges. A member that is alone keeps its whole residual in its weights.
    ///
    /// # Errors
    /// Those of the file.
    pub fn open<F: WeightFile>(
        &mut self,
        agreed: &State,
        job: &Job,
        file: &mut F,
    ) -> Result<(OpenRound, Orders), F::Error> {
        // The first round also replaces the frozen weights. Later, the loop may change them on its own.
        let whole = if self.frozen.is_some() { job.plan.fragment.whole() } else { Fragment::WHOLE };
        self.unfreeze(job.plan.fragment);
        self.frozen = Some(job.plan.fragment.frozen);
        if self.cut.is_none() {
            self.drop_starts();
        }
        let mut open = self.member.open(job);
        let cut = self.cut.take().filter(|_| job.last != LastRecord::Void);
        let (merged, adds) =
            (cut.unwrap_or(if self.writes_moves { Fragment::WHOLE } else { whole }), cut.is_some());
        let part = if job.is_alone { 1.0 } else { self.sparing(self.retention.own_part) };
        let declined = self.declined(job);
        let (mut start, mut own) = (vec![0.0; PIECE], vec![0.0; PIECE]);
        for piece in pieces(agreed.layout(), self.values(agreed, merged)) {
            let is_buffer = piece.1.is_buffer();
            let (at, start) = (piece.2.start, self.start(agreed, piece, part, &mut start));
            if adds {
                file.read(at, &mut own[..start.len()])?;
                start.iter_mut().zip(&own).for_each(|(start, own)| *start -= own);
            }
            if adds && declined > 0.0 {
                // What the loop declines stays in its residual.
                if !is_buffer {
                    let residual = self.member.residual[at..].iter_mut();
                    residual
                        .zip(&*start)
                        .for_each(|(own, change)| *own -= declined * change / part);
                }
                start.iter_mut().for_each(|change| *change *= 1.0 - declined);
            }
            file.write(at, start)?;
        }
        self.starts[merged.slices()].fill(Start::Agreed(part));
        if self.writes_moves {
            open.job.cut = job.plan.fragment.whole();
        }
        let [merge, cut] = [merged, open.job.cut].map(|fragment| self.values(agreed, fragment));
        Ok((open, Orders { merge, adds, cut }))
    }

    /// The part of the others' updates that a loop declines because it is ahead of the run: they are those of an older model. If it is
    /// far ahead, they also have a higher learning rate. Then it takes only as much of their noise as its remaining steps can anneal.
    fn declined(&self, Job { backlog, plan, is_alone, .. }: &Job) -> f32 {
        let unseen = if *is_alone { 0 } else { backlog.unseen };
        let lead = unseen.max(backlog.steps + backlog.lead);
        let lead = lead.saturating_sub(plan.ahead.into()) as f64;
        let (done, left) =
            (plan.first_step as f64, self.steps_left.map_or(f64::INFINITY, f64::from));
        let is_far = lead > (1.0 - BEHIND) * (done + left);
        let room = if is_far { done.min(left) } else { done };
        (lead / (lead + room + f64::from(plan.steps.max(1)))) as f32
    }

    /// Gives up the steps since the last cuts. The next round replaces all weights.
    fn drop_starts(&mut self) {
        if self.starts.contains(&Start::Subtracted) {
            self.member.forget(Fragment::WHOLE);
        }
        (self.starts, self.cut) = ([Start::File; SLICES as usize], None);
    }

    /// Slices become others if fewer parameters are frozen in this fragment's round. That costs the steps since the last cuts.
    fn unfreeze(&mut self, fragment: Fragment) {
        if self.frozen.is_some_and(|frozen| frozen != fragment.frozen) {
            self.drop_starts();
        }
    }

    /// Writes the agreed model for a loop that has ended with a cut of the whole model. If it goes on, it does so from there.
    ///
    /// # Errors
    /// Those of the file.
    pub fn release<F: WeightFile>(&mut self, agreed: &State, file: &mut F) -> Result<(), F::Error> {
        self.drop_starts();
        self.cut = self.frozen.map(|frozen| Fragment::WHOLE.without(frozen));
        write_agreed(agreed, 0, file)
    }

    /// Writes the weights of the loop's last cut, which had the whole model, from the value `at` of the file on.
    ///
    /// # Errors
    /// Those of the file.
    pub fn write_own<F: WeightFile>(
        &self,
        agreed: &State,
        at: usize,
        file: &mut F,
    ) -> Result<(), F::Error> {
        write_agreed(agreed, at, file)?;
        let (trained, mut piece) =
            (Fragment::WHOLE.without(self.frozen.unwrap_or(0)), vec![0.0; PIECE]);
        pieces(agreed.layout(), self.values(agreed, trained)).try_for_each(|(.., range)| {
            file.read(range.start, &mut piece[..range.len()])?;
            file.write(at + range.start, &piece[..range.len()])
        })
    }

    /// Must be called before a fragment of the agreed model changes, or with `None` all of it. If the loop has missed that round, its steps there still count from
    /// the old model.
    pub fn keep_starts(&mut self, agreed: &State, fragment: Option<Fragment>) {
        let fragment = fragment.unwrap_or(Fragment::WHOLE.without(self.frozen.unwrap_or(0)));
        self.unfreeze(fragment);
        let (decay, mut start) = (self.sparing(self.member.fit.residual_decay), Vec::new());
        for slice in fragment.split().filter(|_| !self.writes_moves) {
            let Start::Agreed(part) = self.starts[slice.slices().start] else { continue };
            start.resize(PIECE, 0.0);
            for piece in pieces(agreed.layout(), self.member.range(slice)) {
                let (at, start) = (piece.2.start, self.start(agreed, piece, part, &mut start));
                start.iter_mut().for_each(|start| *start = -*start);
                self.member.accumulate(at, decay, start);
            }
            self.starts[slice.slices().start] = Start::Subtracted;
        }
    }

    /// Ends a round in which the loop has taken `steps` steps, and has written its cut. A member that [`is_behind`] shortens its record.
    ///
    /// # Errors
    /// Those of the file. The inner error is a number that cannot be sent. The member then begins anew at the agreed model.
    pub fn close<F: WeightFile>(
        &mut self,
        agreed: &State,
        open: &OpenRound,
        steps: u16,
        is_behind: bool,
        file: &mut F,
    ) -> Result<Result<Trained, Unfit>, F::Error> {
        let (job, mut has_moved) = (&open.job, steps == 0 || open.is_near_end);
        let fit = &self.member.fit;
        let keeps_pace = !is_behind && self.keeps_pace(job);
        let looks_ahead = keeps_pace && fit.lookahead > 0.0;
        let overshoot = if keeps_pace { job.overshoot } else { 1.0 };
        self.retention = Retention::new(fit, overshoot, job.plan.group_log2);
        self.lookahead.begin(looks_ahead.then(|| self.member.range(job.cut).len()));
        for slice in job.cut.split() {
            match self.accumulate(agreed, slice, file)? {
                Ok(moved) => has_moved |= moved,
                Err(unfit) => {
                    self.member.forget(Fragment::WHOLE);
                    return Ok(Err(unfit));
                }
            }
        }
        if !has_moved {
            // Old parts of the residual would pass for work.
            self.member.forget(job.cut);
        }
        self.cut = (self.member.overlaps && !self.writes_moves).then_some(job.cut);
        // A record is about as late as the last round was long.
        let delay = f32::from(steps) / (job.backlog.unsent + u64::from(steps)).max(1) as f32;
        let mut ahead = self.lookahead.end(job.cut, delay, self.member.fit.lookahead as f32);
        let first = self.member.range(job.cut).start;
        self.member.accumulate(first, 1.0, &ahead);
        let trained = self.record(agreed, open, steps, is_behind, file);
        for step in &mut ahead {
            *step = -*step;
        }
        self.member.accumulate(first, 1.0, &ahead);
        trained.map(Ok)
    }

    /// Whether the loop trains in step with other members. Only then do its records look ahead, and
    /// theirs stand in for its residual. Rounds with the whole model are the last ones, or follow a
    /// late one.
    fn keeps_pace(&self, job: &Job) -> bool {
        let has_usual_start = |start: &Start| matches!(start, Start::Agreed(_));
        job.sends
            && !job.is_alone
            && job.weight.is_none()
            && !self.is_ahead()
            && !self.writes_moves
            && job.cut.count() > 1
            && self.starts[job.cut.slices()].iter().all(has_usual_start)
    }

    /// Makes a record without the loop, whose last cut had the whole model. It has ended, or that cut came too late for its round.
    ///
    /// # Errors
    /// Those of the file.
    pub fn flush<F: WeightFile>(
        &mut self,
        agreed: &State,
        job: &Job,
        is_behind: bool,
        file: &mut F,
    ) -> Result<Trained, F::Error> {
        let open = self.member.open(job);
        self.record(agreed, &open, job.steps, is_behind, file)
    }

    /// Makes the record of a round, from the residual and the buffers in the file.
    fn record<F: WeightFile>(
        &mut self,
        agreed: &State,
        open: &OpenRound,
        steps: u16,
        is_behind: bool,
        file: &mut F,
    ) -> Result<Trained, F::Error> {
        let fragment = open.job.plan.fragment;
        let at = self.member.range(fragment).end..self.values(agreed, fragment).end;
        let mut values = vec![0.0; at.len()];
        file.read(at.start, &mut values)?;
        let tail = buffers::encode(&values, &agreed.values()[at]).collect();
        let usual_norm = open.job.usual_norm.filter(|_| is_behind);
        let norm_max = usual_norm.map(|usual| self.member.fit.behind_norm * f64::from(usual));
        let mut open = open.clone();
        let Job { backlog, plan, .. } = &open.job;
        // A record must not stand for more steps than the run takes, or it would be clipped like an accident, and the rest be lost.
        let carried = backlog.carried_max(plan) as f32;
        let excess =
            |unsent: u64| ((unsent + backlog.lead + u64::from(steps)) as f32 - carried).max(0.0);
        let (own, most) = (excess(backlog.unsent), excess(backlog.unsent_max));
        self.held_part = most / (most + carried);
        open.sent_part = carried / (own + carried);
        Ok(self.member.close(&open, steps, tail, norm_max))
    }

    /// Adds the pseudo-gradient of a slice to the residual. Returns whether a weight has moved.
    fn accumulate<F: WeightFile>(
        &mut self,
        agreed: &State,
        slice: Fragment,
        file: &mut F,
    ) -> Result<Result<bool, Unfit>, F::Error> {
        let from = std::mem::replace(&mut self.starts[slice.slices().start], Start::File);
        let decay =
            if from == Start::Subtracted { 1.0 } else { self.sparing(self.retention.decay) };
        let len = PIECE.min(agreed.layout().dim());
        let (mut values, mut start, mut has_moved) = (vec![0.0; len], vec![0.0; len], false);
        let mut unmoved = 0;
        for piece in pieces(agreed.layout(), self.values(agreed, slice)) {
            let (tensor, range) = (piece.1, piece.2.clone());
            let values = &mut values[..range.len()];
            file.read(range.start, values)?;
            let is_finite = values.iter().fold(true, |all, value| all & value.is_finite());
            let keys = &agreed.values()[range.clone()];
            let exceeded = if tensor.is_buffer() {
                None
            } else {
                let mut rounding = 0.0;
                if let (Start::Agreed(part), false) = (from, self.writes_moves) {
                    let start = self.start(agreed, piece, part, &mut start);
                    values.iter_mut().zip(&*start).for_each(|(value, start)| *value -= start);
                    rounding = if has_moved { 0.0 } else { ROUNDING * largest(start) };
                }
                self.lookahead.collect(values);
                has_moved = has_moved || largest(values) > rounding;
                unmoved += if has_moved {
                    0
                } else {
                    values.iter().filter(|value| **value == 0.0).count()
                };
                exceeded(self.member.accumulate(range.start, decay, values), keys, tensor)
            };
            if !is_finite || exceeded.is_some() {
                let limit = exceeded.filter(|_| is_finite);
                return Ok(Err(Unfit { tensor: tensor.name.clone(), limit }));
            }
        }
        // The last steps of a schedule can be as short as the rounding, but they move most weights.
        Ok(Ok(has_moved || 2 * unmoved < self.member.range(slice).len()))
    }

    /// The values of a fragment in the file, with its buffers.
    fn values(&self, agreed: &State, fragment: Fragment) -> Range<usize> {
        let range = self.member.range(fragment);
        range.start..if fragment.is_last() { agreed.layout().dim() } else { range.end }
    }

    /// Computes a piece of the agreed model, plus a part of the residual.
    fn start<'a>(
        &self,
        agreed: &State,
        (index, tensor, range): (usize, &Tensor, Range<usize>),
        part: f32,
        out: &'a mut [f32],
    ) -> &'a mut [f32] {
        let out = &mut out[..range.len()];
        agreed.write_part(index, range.start - tensor.offset, None, out);
        if !tensor.is_buffer() {
            let residual = &self.member.residual[range];
            out.iter_mut().zip(residual).for_each(|(weight, own)| *weight += part * own);
        }
        out
    }
}

fn largest(values: &[f32]) -> f32 {
    values.iter().fold(0.0, |largest, value| value.abs().max(largest))
}

/// The limit of a tensor's numbers, if this residual would lead beyond it.
fn exceeded(residual: &[f32], agreed: &[i32], tensor: &Tensor) -> Option<f32> {
    let lsb = pow2_f64(tensor.lsb_log2) as f32;
    let limit = lsb * STATE_MAX as f32;
    let fits = |(residual, agreed): (&f32, &i32)| {
        let weight = lsb * *agreed as f32;
        (weight + residual).abs() <= limit.max(weight.abs())
    };
    (!residual.iter().zip(agreed).fold(true, |all, pair| all & fits(pair))).then_some(limit)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::model::params::TensorSpec;
    use crate::sparse::codec::tests::noise;
    use crate::sparse::job::Backlog;
    use crate::sparse::member::tests::member;
    use crate::sparse::plan::Plan;

    fn state(values: Vec<f32>) -> State {
        State::from_base(vec![TensorSpec::new("w", &[1000])], values).unwrap().widened()
    }

    /// The norm of the record of a member whose weights have all moved this far.
    fn sent(moved: f32, is_behind: bool) -> Result<f64, Unfit> {
        let ((member, job), agreed) = (member(), state(vec![0.0; 1000]));
        let mut own = OwnLoop::new(member, true);
        let Ok((open, _)) = own.open(&agreed, &job, &mut vec![0.0; 1000]);
        let Ok(trained) = own.close(&agreed, &open, 4, is_behind, &mut vec![moved; 1000]);
        assert!(own.member.residual.iter().all(|value| value.is_finite()));
        Ok(own.member.codec(&job).gram(&[trained?.record.unwrap().bytes()])[0][0].sqrt())
    }

    #[test]
    fn a_member_that_is_behind_sends_little_more_than_the_others() {
        assert!(sent(0.1, false).unwrap() > 1.0);
        assert!((sent(0.1, true).unwrap() - 0.125).abs() < 0.005);
        assert_eq!(sent(1e-4, true), sent(1e-4, false));
    }

    #[test]
    fn numbers_that_the_state_cannot_hold_are_not_sent() {
        assert_eq!(sent(f32::NAN, false).unwrap_err().limit, None);
        assert!(sent(1e6, false).unwrap_err().limit.is_some());
    }

    /// The residual after eight rounds of four fragments, in which a loop moves all weights by `step` before and after each merge. The
    /// others change the whole agreed model in each round. The member's own records never count.
    fn residual_after(step: f32) -> Vec<f32> {
        let (mut member, mut job) = member();
        (member.overlaps, member.fit.residual_decay) = (true, 1.0);
        let (mut own, mut agreed) = (OwnLoop::new(member, false), state(noise(1000, 0)));
        let (mut weights, mut file) = (vec![0.0; 1000], vec![0.0; 1000]);
        for round in 0..=8 {
            job.plan = Plan { fragment: job.plan.fragment.next(4), ..job.plan };
            job.cut = if round < 8 { job.plan.fragment } else { Fragment::WHOLE };
            let Ok((open, Orders { merge, adds, cut })) = own.open(&agreed, &job, &mut file);
            merge.for_each(|at| weights[at] = f32::from(adds) * weights[at] + file[at]);
            weights.iter_mut().for_each(|weight| *weight += step);
            file[cut.clone()].copy_from_slice(&weights[cut]);
            assert_matches!(own.close(&agreed, &open, 2, false, &mut file), Ok(Ok(_)));
            weights.iter_mut().for_each(|weight| *weight += step);
            let changed = if step == 0.0 { job.cut } else { Fragment::WHOLE };
            own.keep_starts(&agreed, Some(changed));
            agreed.values_mut()[changed.range(1000)].iter_mut().for_each(|value| *value += 12_345);
            job.last = LastRecord::Unsent;
        }
        own.member.residual
    }

    #[test]
    fn frozen_parameters_are_replaced_once_and_sent_only_after_they_thaw() {
        let ((member, mut job), agreed) = (member(), state(vec![0.0; 1000]));
        let (mut own, mut merged) = (OwnLoop::new(member, false), Vec::new());
        for (frozen, is_sent) in [(600, false), (600, false), (0, true)] {
            job.cut = Fragment::WHOLE.without(frozen);
            (job.plan.fragment, job.last) = (job.cut, LastRecord::Unsent);
            let Ok((open, orders)) = own.open(&agreed, &job, &mut vec![0.0; 1000]);
            let Ok(trained) = own.close(&agreed, &open, 4, false, &mut vec![0.1; 1000]);
            let len = trained.unwrap().record.unwrap().bytes().len();
            assert_eq!((len > 100, own.member.residual[0] != 0.0), (is_sent, is_sent));
            merged.push(orders.merge.start);
        }
        assert_eq!(merged, [0, 600, 0]);
    }

    #[test]
    fn each_step_enters_the_residual_once_and_no_merge_does() {
        assert!(residual_after(1e-3).iter().all(|value| (value - 17e-3).abs() < 1e-6));
        assert_eq!(residual_after(0.0), [0.0; 1000]);
    }

    #[test]
    fn a_loop_that_is_far_ahead_declines_what_it_cannot_anneal() {
        let (member, job) = member();
        let mut own = OwnLoop::new(member, false);
        let plan = Plan { first_step: 80, steps: 5, ahead: 15, ..job.plan };
        // Its lead, its steps left, and the percent that it declines.
        for (lead, left, percent) in [
            (15, Some(0), 0),
            (20, Some(0), 6),
            (60, Some(900), 35),
            (60, None, 35),
            (60, Some(0), 90),
        ] {
            own.steps_left = left;
            for backlog in [
                Backlog { steps: lead, ..Backlog::NONE },
                Backlog { unseen: lead, ..Backlog::NONE },
            ] {
                let job = Job { plan, backlog, ..job.clone() };
                assert_eq!(
                    (100.0 * own.declined(&job)).round() as u8,
                    percent,
                    "{backlog:?} {left:?}"
                );
            }
        }
    }
}
