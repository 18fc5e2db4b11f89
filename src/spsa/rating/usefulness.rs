//! Whether a member's records lower the rater's loss: a sequential test for each member.
//!
//! The test is a CUSUM. It adds up the log-likelihood ratio of "these records are mostly noise" against
//! "they are as useful as the usual ones":
//!
//! ```text
//! rating_i    = the loss that i's records save per value, over the job's median magnitude
//! usual       = the median rating, without the f best and the f worst members of earlier jobs
//! evidence_i += mean(usual) · (0.6 · usual − rating_i) / variance
//! ```
//!
//! Early in a run, gradients are large, and two jobs can decide. Near the optimum, a job tells
//! little and adds little. So a liar does not get back in only because ratings have become noisy.
//!
//! With unlike rows, honest records of others do not help the rater either. Its own records then
//! rate far above the usual ones, and this *gap* lowers the bar.

use std::collections::BTreeMap;

use super::job::Objections;
use crate::base::id::NodeId;
use crate::spsa::median;

/// What remains of a mean when a job is added.
const DECAY: f64 = 0.9;

/// No probe counts for more than this many median magnitudes of its job.
const CLIP: f64 = 3.0;

/// A member needs this part of the usual rating. At about half, a record's gradient makes up for its
/// noise. The bar is a little higher, because a liar's gradient may be a copy that adds nothing.
const USEFUL_MIN: f64 = 0.6;

/// A few ratings can be close to each other by chance, so their variance has a floor.
const VARIANCE_MIN: f64 = 1.0 / 16.0;

/// A rater objects above this evidence, which stands for odds of about 150 to 1.
const EVIDENCE_TO_OBJECT: f64 = 5.0;

/// No single job leads to an objection. An honest member may have had an old model in its rounds.
const JOB_EVIDENCE_MAX: f64 = 3.0;

/// A verdict comes some heights after a lie, so a liar could lie whenever it counts, and behave
/// while it does not. An objection thus outlasts its evidence by this number of jobs, times the number of
/// objections so far, of which a few count.
const PROBATION_JOBS: u32 = 10;
const OBJECTIONS_MAX: u32 = 4;

/// Evidence grows no further, so that a member soon counts again when it stops lying.
const EVIDENCE_MAX: f64 = 8.0;

/// Each job takes this much evidence away, so that noise does not add up in a long run.
const EVIDENCE_LEAK: f64 = 0.25;

/// Own records rate a little higher even with like rows, because they come from the same shard.
/// Only a wider gap shows unlike rows.
const LIKE_GAP_MAX: f64 = 1.5;

/// A job needs this number of other members' records, to tell what is usual.
const RECORDS_MIN: usize = 2;

/// The result of one probe.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rated {
    pub(super) member: NodeId,
    /// Whether the run's last verdict was against the member.
    pub(super) is_rejected: bool,
    /// The length of its records, as a part of whole ones.
    pub(super) share: f64,
    /// How much the loss fell.
    pub(super) saved: f64,
}

impl Rated {
    fn magnitude(&self) -> f64 {
        if self.saved.is_nan() { f64::INFINITY } else { self.saved.abs() / self.share }
    }

    /// A loss that is not finite along a record speaks against that record.
    fn rating(&self, unit: f64) -> f64 {
        let clip = CLIP / self.share.sqrt();
        if self.saved.is_nan() {
            -clip
        } else {
            (self.saved / self.share / unit).clamp(-clip, clip)
        }
    }
}

/// A weighted mean in which earlier jobs fade. It begins at zero.
#[derive(Clone, Copy, Debug, Default)]
struct FadingMean {
    mean: f64,
    weight: f64,
}

impl FadingMean {
    fn add(&mut self, value: f64, weight: f64) {
        self.weight = DECAY * self.weight + weight;
        self.mean += (value - self.mean) * weight / self.weight;
    }
}

/// What the rater thinks of one member.
#[derive(Default)]
struct Opinion {
    rating: FadingMean,
    evidence: f64,
    /// How often the rater has begun to object.
    objections: u32,
    /// The jobs that the member still has to pass. The rater objects until there are none.
    probation: u32,
}

impl Opinion {
    fn new(is_rejected: bool) -> Opinion {
        let mut opinion = Opinion::default();
        if is_rejected {
            opinion.add_evidence(EVIDENCE_MAX);
        }
        opinion
    }

    fn objects(&self) -> bool {
        self.probation > 0
    }

    fn add_evidence(&mut self, evidence: f64) {
        self.evidence = (self.evidence + evidence - EVIDENCE_LEAK).clamp(0.0, EVIDENCE_MAX);
        if self.evidence > EVIDENCE_TO_OBJECT {
            if !self.objects() {
                self.objections = OBJECTIONS_MAX.min(self.objections + 1);
            }
            self.probation = PROBATION_JOBS * self.objections;
        } else {
            self.probation = self.probation.saturating_sub(1);
        }
    }
}

/// One rater's tests.
#[derive(Default)]
pub(super) struct Usefulness {
    opinions: BTreeMap<NodeId, Opinion>,
    usual: FadingMean,
    gap: FadingMean,
    /// The variance of the ratings within a job.
    variance: FadingMean,
}

impl Usefulness {
    /// Adds the probes of a job: along the rater's `own` records, and along those of `others`, of
    /// which `faulty` may lie.
    pub(super) fn add(&mut self, own: Option<&Rated>, others: &[Rated], faulty: usize) {
        if others.len() < RECORDS_MIN {
            return;
        }
        let unit = median(others.iter().map(Rated::magnitude));
        if !unit.is_normal() {
            return;
        }
        let ranked = self.worst_first(others, unit);
        let trimmed = faulty.min((ranked.len() - 1) / 2);
        let middle = &ranked[trimmed..ranked.len() - trimmed];
        let usual = median(middle.iter().map(|probe| probe.rating(unit)));
        self.usual.add(usual, 1.0);
        if let Some(own) = own {
            self.gap.add(own.rating(unit) - usual, own.share);
        }
        // The worst members would hide in the variance that they cause.
        let in_job = variance(&ranked[trimmed..], unit);
        self.variance.add(in_job, 1.0);
        let variance = self.variance.mean.midpoint(in_job.max(self.variance.mean));

        let weight = self.usual.mean.max(0.0) / variance.max(VARIANCE_MIN);
        let bar = USEFUL_MIN * usual - (self.gap.mean - LIKE_GAP_MAX).max(0.0);
        for probe in others {
            let opinion =
                self.opinions.entry(probe.member).or_insert(Opinion::new(probe.is_rejected));
            opinion.rating.add(probe.rating(unit), probe.share);
            let evidence = weight * probe.share * (bar - probe.rating(unit));
            opinion.add_evidence(evidence.min(JOB_EVIDENCE_MAX));
        }
    }

    /// Orders probes by their members' earlier ratings. If the present ones counted, liars with very
    /// good records could make the luckiest honest ratings the usual ones.
    fn worst_first(&self, probes: &[Rated], unit: f64) -> Vec<Rated> {
        let so_far = |probe: &Rated| match self.opinions.get(&probe.member) {
            Some(opinion) => opinion.rating.mean,
            None => probe.rating(unit),
        };
        let mut ranked = probes.to_vec();
        ranked.sort_by(|a, b| so_far(a).total_cmp(&so_far(b)));
        ranked
    }

    /// Forgets the members that `keeps` refuses.
    pub(super) fn keep(&mut self, keeps: impl Fn(&NodeId) -> bool) {
        self.opinions.retain(|member, _| keeps(member));
    }

    /// Whether the usual member seems to have rows like the rater's.
    pub(super) fn has_like_rows(&self) -> bool {
        self.gap.weight > 0.0 && self.gap.mean < LIKE_GAP_MAX
    }

    /// A member's mean rating, or zero if it has none.
    pub(super) fn rating(&self, member: &NodeId) -> f64 {
        self.opinions.get(member).map_or(0.0, |opinion| opinion.rating.mean)
    }

    pub(super) fn objections(&self) -> Objections {
        self.opinions.iter().map(|(member, opinion)| (*member, opinion.objects())).collect()
    }
}

/// The variance of the rating of whole records, from at least two probes.
fn variance(probes: &[Rated], unit: f64) -> f64 {
    let shares: f64 = probes.iter().map(|probe| probe.share).sum();
    let mean = probes.iter().map(|probe| probe.share * probe.rating(unit)).sum::<f64>() / shares;
    let squares = probes.iter().map(|probe| probe.share * (probe.rating(unit) - mean).powi(2));
    squares.sum::<f64>() / (probes.len() - 1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::sample::KeyedRng;

    const HONEST: [f64; 7] = [1.0; 7];
    const ONE_HARMS: [f64; 7] = [1.0, 1.0, 1.0, 1.0, 1.0, 1.0, -1.0];
    const TWO_IDLE: [f64; 7] = [1.0, 1.0, 1.0, 1.0, 1.0, 0.0, 0.0];
    const CONVERGED: [f64; 7] = [0.0; 7];

    /// The first of seven members, whose probes have a uniform noise.
    struct FirstMember {
        usefulness: Usefulness,
        rng: KeyedRng,
        noise: f32,
        rejected: Option<u8>,
    }

    impl FirstMember {
        fn new(noise: f32) -> FirstMember {
            let rng = KeyedRng::from_seed("test", 1, 0);
            FirstMember { usefulness: Usefulness::default(), rng, noise, rejected: None }
        }

        /// Its objections after more jobs, in which the members' records have `saved` this on average.
        fn after(&mut self, jobs: usize, saved: [f64; 7]) -> Vec<u8> {
            for _ in 0..jobs {
                let probes = Vec::from_iter((0..).zip(saved).map(|(member, saved)| Rated {
                    member: NodeId([member; 32]),
                    is_rejected: self.rejected == Some(member),
                    share: 1.0,
                    saved: saved + f64::from(self.rng.symmetric(self.noise)),
                }));
                self.usefulness.add(probes.first(), &probes[1..], 2);
            }
            let all = self.usefulness.objections().into_iter();
            all.filter(|(_, objects)| *objects).map(|(member, _)| member.0[0]).collect()
        }
    }

    #[test]
    fn a_rater_objects_to_records_that_do_not_help_unless_honest_ones_do_not_either() {
        for (case, saved, expected) in [
            ("all help", HONEST, &[][..]),
            ("two harm", [1.0, 1.0, 1.0, 1.0, 1.0, -1.0, -1.0], &[5, 6]),
            ("two do nothing", TWO_IDLE, &[5, 6]),
            ("two shine", [1.0, 1.0, 1.0, 1.0, 1.0, 100.0, 100.0], &[]),
            ("one breaks the loss", [1.0, 1.0, 1.0, 1.0, 1.0, 1.0, f64::NAN], &[6]),
            ("the model has converged", CONVERGED, &[]),
            ("the rows differ", [4.0, 0.5, 0.3, 0.0, -0.3, -0.5, -0.5], &[]),
        ] {
            assert_eq!(FirstMember::new(0.7).after(60, saved), expected, "{case}");
        }
    }

    #[test]
    fn opinions_follow_a_member_that_turns_and_returns() {
        let mut rater = FirstMember::new(0.5);
        assert!(rater.after(150, HONEST).is_empty());
        assert_eq!(rater.after(3, ONE_HARMS), [6]);
        assert_eq!(rater.after(150, ONE_HARMS), [6]);
        assert_eq!(rater.after(8, HONEST), [6]);
        assert!(rater.after(8, HONEST).is_empty());
        // The second return takes longer.
        assert_eq!(rater.after(3, ONE_HARMS), [6]);
        assert_eq!(rater.after(16, HONEST), [6]);
        assert!(rater.after(10, HONEST).is_empty());
    }

    #[test]
    fn two_clear_jobs_decide_and_noisy_ones_seldom_undo_that() {
        let mut objections = [0; 7];
        for seed in 0..100 {
            let rng = KeyedRng::from_seed("test", seed, 0);
            let mut rater = FirstMember { rng, ..FirstMember::new(0.1) };
            assert!(rater.after(1, TWO_IDLE).is_empty());
            assert_eq!(rater.after(1, TWO_IDLE), [5, 6]);
            rater.after(1, TWO_IDLE);
            rater.noise = 4.0;
            for member in rater.after(20, TWO_IDLE) {
                objections[usize::from(member)] += 1;
            }
        }
        // A verdict takes three of five honest raters.
        let (honest, idle) = objections.split_at(5);
        assert!(honest.iter().all(|raters| *raters < 5), "{objections:?}");
        assert!(idle.iter().all(|raters| *raters > 60), "{objections:?}");
    }

    #[test]
    fn noise_causes_hardly_any_objections_even_beside_members_that_shine() {
        for saved in [CONVERGED, HONEST, [1.0, 1.0, 1.0, 1.0, 1.0, 3.0, 3.0]] {
            let mut rater = FirstMember::new(2.0);
            let objections: usize = (0..2000).map(|_| rater.after(1, saved).len()).sum();
            assert!(objections < 6 * 2000 / 100, "{saved:?}: {objections}");
        }
    }

    #[test]
    fn a_new_rater_begins_with_the_verdict_of_the_run() {
        let mut rater = FirstMember { rejected: Some(3), ..FirstMember::new(1.0) };
        assert!(rater.usefulness.objections().is_empty());
        assert_eq!(rater.after(1, CONVERGED), [3]);
        assert!(rater.after(30, HONEST).is_empty());
    }
}
