//! Audits: with public data, members measure each other's records again and find lies.
//!
//! When a height is certified, every member derives a few assignments from its own signature on the certified digest. No
//! other member can foresee them. It repeats these assignments with the same minibatch and with the models that the assignment's member
//! may have had. It reports the repetition that fits best. It appends the seed and the repeated bytes to its own segment of the
//! height after next. So audits are signed, relayed, agreed on and checked for equivocation like any other record.
//!
//! One backward pass yields [`REPEATED`] bytes, at positions drawn from the seed. An auditor that only probes repeats
//! [`PROBED`]. The bytes of one assignment share a minibatch and any difference between the models. So an assignment counts for
//! little more than one measurement ([`ASSIGNMENT_WORTH`]).
//!
//! Auditors may lie, too. An origin that most of its auditors find honest is a reference for all auditors. An auditor
//! is not heard if its repetitions of these origins do not fit ([`AuditScores`]).
//!
//! An origin's *score* is a correlation over the last [`WINDOW`] heights. The auditors with the lowest and the highest
//! correlations are left out: on either side, up to a third of the number of members. So these auditors cannot move the
//! score beyond what honest ones found, even if they lie about one origin alone or copy its records.
//!
//! An origin is excluded if its score is below a part of the usual one ([`LOW`]), and also lower than chance explains. At
//! least [`DOUBTERS_MIN`] auditors must have repeated its records, and all of them together must doubt it, too.
//! Before that it may be *suspected* ([`AuditScores::suspected`]). All of this is a function of certified records, so the
//! verdict is the same at every node.
//!
//! A member measures on its tentative model, which may lack late records. Auditors have only the certified one, so some assignments of
//! an honest member fit badly. A verdict thus needs many repetitions, unless they oppose the records
//! ([`Score::is_beyond_doubt`]). Additional audits bring them soon ([`Watch`]).

mod watch;

pub use watch::Watch;

use crate::base::id::{Height, NodeId, Origin, RunId};
use crate::base::keys::{Keys, Scheme, Signature};
use crate::base::sample::KeyedRng;
use crate::base::statistics::upper_median;
use crate::consensus::block::ProposalDigest;
use crate::run::manifest::Manifest;
use crate::spsa::lb8;

/// Bytes of an audit section before its audits: the auditor's signature on the digest.
pub const SEED_LEN: usize = 64;

/// Maximum number of heights that a score covers.
pub const WINDOW: u64 = 32;

/// Records of an assignment that are repeated by a backward pass.
pub const REPEATED: usize = 16;

/// Records of an assignment that are repeated by probes, each at both ends.
pub const PROBED: usize = 2;

/// Maximum number of independent measurements that a repeated assignment counts as.
const ASSIGNMENT_WORTH: u32 = 5;

/// Minimum worth of an origin's repetitions for a verdict ([`Pooled::worth`]).
const WORTH_MIN: u32 = 10;

/// Minimum number of repetitions in the middle for a verdict ([`Pooled::kept`]). With 6, Byzantine members stayed for longer.
const KEPT_MIN: u32 = 2;

/// A verdict needs a score below this part of the usual one.
///
/// Measured: most honest origins score 0.99 of the usual. But on a busy machine, records are late, and the model of a record
/// lacks some of them. Then honest origins score 0.7 now and then. Most Byzantine members score below 0.4. Members that repeat what another
/// one measured score 0.46 to 0.91, and do no harm.
const LOW: f64 = 0.5;

/// Standard deviations below the usual score that a verdict needs in the first heights ([`unusual`], [`deviations`]).
/// With few repetitions or a low usual score, this bound is stricter than [`LOW`].
const VERDICT_DEVIATIONS: f64 = 4.0;

/// The standard deviation of honest nodes' scores in addition to chance, after Fisher's transformation. The model of a
/// record may be one round newer than that of its repetition, or lack late records.
const DIFFERENCE: f64 = 0.15;

/// Standard deviations below the usual at which an auditor is not heard. They apply to its repetitions of origins found
/// honest.
const BELIEF_DEVIATIONS: f64 = 2.5;

/// Minimum correlation at which an origin is found honest. The usual auditor must reach it, too, before any is heard.
const HONEST: f64 = 0.75;

/// An origin may be suspected or excluded only below this correlation.
const DOUBTFUL: f64 = 0.7;

/// An auditor is not heard if its repetitions of origins found honest correlate less than this, and less than chance
/// explains. Honest auditors reach 0.9, those that report the opposite −0.8, and those that report random bytes 0.
const BELIEVED: f64 = 0.3;

/// Minimum number of repetitions of origins found honest before an auditor is heard.
const BELIEF_MIN: u32 = 4;

/// Minimum number of repetitions for a suspicion; the newest ones count. A suspicion can be withdrawn, so it may come sooner
/// than a verdict and err more often.
const DOUBT_MIN: u32 = 8;

/// Minimum number of auditors for a suspicion or a verdict. If one of three auditors lies, the other two are still the majority.
pub const DOUBTERS_MIN: usize = 3;

/// Standard deviations below the usual score at which an origin is suspected.
const DOUBT_DEVIATIONS: f64 = 2.0;

/// Values are clipped at this many standard deviations of the height's scale. Otherwise a few large honest values would
/// hide many small lies.
const CLIP: f64 = 3.0;

/// Heights at the start of a run that members audit more thoroughly, to exclude early Byzantine members soon.
const THOROUGH: u64 = 2;

/// Maximum number of additional assignments that each member repeats for each of these first heights.
const THOROUGH_ASSIGNMENTS: u64 = 20;

/// The number of auditors that may lie, of this many members. It is a third. Fewer than nine members would have too few
/// auditors then, so it must be less than a third of them.
pub fn faulty_auditors(members: usize) -> usize {
    let third = if members < 9 { members.saturating_sub(1) / 3 } else { members / 3 };
    third.max(1)
}

/// Additional assignments that each of this many members repeats for each of the first heights. Together they are one assignment of
/// each other member.
fn thorough_assignments(members: usize) -> u64 {
    THOROUGH_ASSIGNMENTS.min(members as u64 / 2)
}

/// The number of assignments that a member has repeated before it audits a height. Members start at different phases, so the
/// audits of a height are spread over all members.
fn before(manifest: &Manifest, height: u64, auditor: Origin, members: usize) -> u64 {
    let phase = u64::from(auditor.0) * 617 % 1000;
    let rounds = height * u64::from(manifest.rounds_per_height);
    let usual = (rounds * u64::from(manifest.subspace.audit_permille) + phase) / 1000;
    usual + thorough_assignments(members) * height.min(THOROUGH)
}

/// Maximum size of a member's audits of a height, in bytes; zero when audits are off.
pub fn len_max(manifest: &Manifest) -> usize {
    let usual = u64::from(manifest.rounds_per_height) * u64::from(manifest.subspace.audit_permille);
    match usual.div_ceil(1000) {
        0 => 0,
        usual => SEED_LEN + REPEATED * (usual + THOROUGH_ASSIGNMENTS) as usize,
    }
}

fn statement(run: &RunId, height: Height, digest: &ProposalDigest) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 audit seed");
    hasher.update(&run.0).update(&height.0.to_le_bytes()).update(digest);
    *hasher.finalize().as_bytes()
}

/// The seed of a member's audits of a certified height. No other member can foresee it. A faulty auditor could try
/// several signatures, but it could as well lie about its results.
pub fn seed(run: &RunId, height: Height, digest: &ProposalDigest, keys: &Keys) -> Signature {
    keys.sign(&statement(run, height, digest))
}

/// Whether a seed is that of `auditor`.
pub fn is_seed_of(
    auditor: &NodeId,
    seed: &Signature,
    run: &RunId,
    height: Height,
    digest: &ProposalDigest,
    scheme: Scheme,
) -> bool {
    scheme.verify(auditor, &statement(run, height, digest), seed)
}

/// An assignment that an auditor repeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The member that measured the assignment.
    pub origin: Origin,
    /// Its round within the height.
    pub within: usize,
    /// Positions in the assignment of the records to repeat. An auditor that probes repeats the first [`PROBED`] of them.
    pub positions: Vec<usize>,
}

/// A member that audits.
#[derive(Clone, Copy, Debug)]
pub struct Auditor<'a> {
    /// The member.
    pub origin: Origin,
    /// Its [`seed`].
    pub seed: &'a Signature,
    /// The additional audits that are due.
    pub watch: &'a Watch,
}

/// The assignments of a certified height that an auditor repeats. `counts` gives the number of an origin's records in each
/// round of that height. It is empty for an origin without records to audit.
///
/// The audited member rotates, so that many auditors see each origin. The records to repeat follow from the seed.
pub fn targets<'a>(
    manifest: &Manifest,
    run: &RunId,
    height: Height,
    &Auditor { origin: auditor, seed, watch }: &Auditor<'_>,
    roster_len: usize,
    counts: impl Fn(Origin) -> &'a [u16],
) -> Vec<Target> {
    let is_open =
        |origin: &Origin| *origin != auditor && counts(*origin).iter().any(|&count| count > 0);
    let in_turn = |turn: u64| {
        let others = (roster_len as u64).saturating_sub(1).max(1);
        let cycle = (turn / others).to_le_bytes();
        let mut order = KeyedRng::new("rumormill v2 audit turns", run, &[&cycle])
            .permutation(roster_len as u32)
            .into_iter()
            .map(|index| Origin(index as u16))
            .collect::<Vec<Origin>>();
        // All members go round one circle, each from its own place, so all origins have the same number of auditors.
        let place = order.iter().position(|member| *member == auditor).unwrap_or(0);
        order.rotate_left((place + 1 + (turn % others) as usize) % roster_len.max(1));
        order.into_iter().find(is_open)
    };
    let before = |height| before(manifest, height, auditor, roster_len);
    let mut origins: Vec<Origin> =
        (before(height.0)..before(height.0 + 1)).filter_map(in_turn).collect();
    if height.0 >= THOROUGH {
        origins.extend(watch.origins(height, auditor, roster_len, is_open));
    }
    let mut rng = KeyedRng::new("rumormill v2 audit targets", run, &[&seed.0]);
    let target = |origin: Origin| {
        let rounds = counts(origin).iter().enumerate().filter(|(_, count)| **count > 0);
        let rounds: Vec<(usize, u16)> = rounds.map(|(round, &count)| (round, count)).collect();
        let (within, count) = rounds[rng.index(rounds.len() as u32) as usize];
        let mut positions = rng.permutation(count.into());
        positions.truncate(REPEATED);
        let positions = positions.into_iter().map(|position| position as usize).collect();
        Target { origin, within, positions }
    };
    origins.into_iter().map(target).collect()
}

/// How well repetitions fit the records: their correlation, or −2 if there is nothing to compare.
pub(crate) fn fit(records: &[u8], repetitions: &[u8]) -> f64 {
    let mut sample = Sample::new(Origin(0), Origin(0));
    sample.add(records, repetitions);
    if sample.count > 0 { sample.correlation() } else { -2.0 }
}

/// What one auditor found about one origin in one height.
#[derive(Clone, Copy, Debug, PartialEq, bincode::Encode, bincode::Decode)]
pub struct Sample {
    /// The member that repeated the records.
    pub auditor: Origin,
    /// The member that measured the records.
    pub origin: Origin,
    /// Sum of products of record and repetition, in units of the scale.
    product: f64,
    /// Sum of squares of records.
    record: f64,
    /// Sum of squares of repetitions.
    repeated: f64,
    /// Independent measurements that the repetitions count as.
    count: u32,
}

impl Sample {
    /// A sample without repetitions.
    pub fn new(auditor: Origin, origin: Origin) -> Sample {
        Sample { auditor, origin, product: 0.0, record: 0.0, repeated: 0.0, count: 0 }
    }

    /// Adds a repeated assignment: its records and their repetitions, as bytes of one scale. Abstentions are skipped.
    pub fn add(&mut self, records: &[u8], repetitions: &[u8]) {
        let value = |byte: &u8| Some(f64::from(lb8::decode(*byte, 0)?).clamp(-CLIP, CLIP));
        let mut count = 0;
        for (record, repetition) in records.iter().zip(repetitions) {
            if let (Some(record), Some(repeated)) = (value(record), value(repetition)) {
                self.product += record * repeated;
                self.record += record * record;
                self.repeated += repeated * repeated;
                count += 1;
            }
        }
        self.count += count.min(ASSIGNMENT_WORTH);
    }

    /// The number of independent measurements that its repetitions count as.
    pub fn count(&self) -> u64 {
        self.count.into()
    }

    /// Whether the count is possible for one height. The bound keeps sums of counts within their range.
    pub(crate) fn is_plausible(&self) -> bool {
        self.count <= u32::from(u16::MAX)
    }

    fn join(&mut self, other: &Sample) {
        self.product += other.product;
        self.record += other.record;
        self.repeated += other.repeated;
        self.count += other.count;
    }

    /// The sum of at least one sample, under the names of the first.
    fn sum(samples: &[Sample]) -> Sample {
        let mut sum = samples[0];
        samples[1..].iter().for_each(|sample| sum.join(sample));
        sum
    }

    fn correlation(&self) -> f64 {
        let scale = (self.record * self.repeated).sqrt();
        if scale > 0.0 { self.product / scale } else { 0.0 }
    }
}

/// What audits say about an origin.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Score {
    /// Correlation of its bytes with their repetitions, in [−1, 1].
    pub correlation: f64,
    /// The correlation with no auditor left out.
    pub overall: f64,
    /// Auditors that were heard.
    pub auditors: usize,
    /// Repetitions, before any were left out.
    pub samples: u32,
    /// Whether at least half of the repeated assignments fit, each on its own.
    pub mostly_fits: bool,
    /// Whether this score fails the origin.
    pub fails: bool,
}

/// Below this correlation, repetitions oppose the records.
const OPPOSED: f64 = -0.3;

/// Below this one, they have nothing to do with them. Above it, a member is at most suspected: with steps that are too long,
/// paths from slightly different models part, and an honest member has scored 0.38.
const UNRELATED: f64 = 0.2;

/// Repetitions that a verdict needs if they do not oppose the records: eight assignments by backward passes, or twenty by probes.
const CONFIRMED: u32 = 40;

/// The heights with such repetitions that a verdict needs. The member is suspected meanwhile.
const BAD_HEIGHTS_MIN: usize = 3;

impl Score {
    /// Whether a few assignments on tentative models cannot explain this score.
    pub fn is_beyond_doubt(&self) -> bool {
        // The auditors in the middle may have repeated two records only, and these can oppose by chance.
        let is_opposed = self.correlation < OPPOSED && self.overall < 0.0;
        // The first gradients of a run are the largest by far. A few of them that do not fit would outweigh all later ones.
        !self.mostly_fits
            && (is_opposed || (self.correlation < UNRELATED && self.samples >= CONFIRMED))
    }
}

/// The standard deviations that a decision needs at a height: `at_first + log₂(height)/6`. Each height brings a new
/// verdict, and the probability of an error must stay small over all heights together.
fn deviations(at_first: f64, height: Height) -> f64 {
    at_first + f64::from(height.0.max(1).ilog2()) / 6.0
}

/// The correlation that is this many standard deviations below `usual`, for `count` repetitions. It is −1 where there
/// are too few repetitions to tell.
///
/// Fisher's transformation `ln((1 + r)/(1 − r))/2` of a correlation is nearly normal with variance `1/(count − 3)`. The
/// square of [`DIFFERENCE`] is added to this variance.
fn unusual(usual: f64, count: u32, deviations: f64) -> f64 {
    if count <= 3 {
        return -1.0;
    }
    let variance = 1.0 / f64::from(count - 3) + DIFFERENCE * DIFFERENCE;
    // (1 + x/64)^64 instead of exp(x), because only the basic operations give the same bits on every machine.
    let x = 2.0 * deviations * variance.sqrt();
    let shrunk = 1.0 / (0..6).fold(1.0 + x / 64.0, |power, _| power * power);
    let usual = usual.clamp(-0.99, 0.99);
    let odds = (1.0 + usual) / (1.0 - usual) * shrunk;
    (odds - 1.0) / (odds + 1.0)
}

/// The samples of the last heights, and the auditors that are heard.
///
/// A majority of honest auditors is enough to find the auditors that lie about many origins. An origin is *found
/// honest* if its records fit the repetitions of most of its auditors. This is a median, so fewer than half of the
/// auditors cannot move it beyond what honest ones found. An auditor is a Byzantine member if it reports that these origins, taken
/// together, lie.
///
/// An auditor with fewer than [`BELIEF_MIN`] repetitions of such origins is not heard yet. While most auditors do not
/// fit, none is heard. Each Byzantine member found in this way reduces `faulty`, the number of auditors that are left out on either
/// side of a score.
///
/// How well honest repetitions fit depends on the run. They fit less where the model changes quickly between a record
/// and its repetition. So a correlation is low only compared with the usual one ([`unusual`]).
pub struct AuditScores<'a> {
    /// The newest height.
    height: Height,
    /// Samples by height, from the newest to the oldest. Those of a height are sorted by origin.
    heights: Vec<&'a [Sample]>,
    /// Origins whose records no longer count, sorted.
    out: Vec<Origin>,
    /// Auditors that are not heard, sorted. They include all of `out`.
    unheard: Vec<Origin>,
    /// The number of members that may lie together.
    third: usize,
    /// The number of auditors that may lie and are still heard.
    faulty: usize,
    /// Whether a sample without repetitions stands for draws that agree.
    has_draws: bool,
}

/// A correlation and the repetitions behind it.
#[derive(Clone, Copy)]
struct Pooled {
    correlation: f64,
    /// The correlation over all auditors, with none left out.
    overall: f64,
    /// The number of repetitions that would give a correlation as certain as this one if no auditor were left out.
    ///
    /// The `f` lowest and the `f` highest of `n` auditors are left out. This loses only how far out they were, not that
    /// they were low or high. So all repetitions count, multiplied by `1 − 3f/4n`. That is below the efficiency of such
    /// a trimmed mean of normal values, down to the median's 2/π.
    worth: u32,
    /// Repetitions of the auditors that are left in the middle.
    kept: u32,
    /// Whether most of the auditors, each on its own, find a correlation below [`DOUBTFUL`].
    most_find_lies: bool,
    mostly_fits: bool,
    auditors: usize,
    samples: u32,
}

impl<'a> AuditScores<'a> {
    /// Takes the samples of heights, from the newest, `height`, to the oldest. Those of a height are sorted by
    /// origin. Members that do not `count` are not heard and are no reference for others. Up to `faulty` of the other
    /// members may lie as auditors.
    pub fn new(
        height: Height,
        heights: impl Iterator<Item = &'a [Sample]>,
        faulty: usize,
        counts: impl Fn(Origin) -> bool,
    ) -> AuditScores<'a> {
        let heights: Vec<&[Sample]> = heights.collect();
        let all = || heights.iter().flat_map(|height| height.iter());
        let mut out: Vec<Origin> =
            all().flat_map(|sample| [sample.auditor, sample.origin]).collect();
        out.sort_unstable();
        out.dedup();
        out.retain(|&origin| !counts(origin));
        let mut unheard = out.clone();
        let [disbelieved, unproven] = not_believed(height, all(), &unheard);
        let third = faulty;
        let faulty = third.saturating_sub(disbelieved.len());
        unheard.extend(disbelieved.into_iter().chain(unproven));
        unheard.sort_unstable();
        AuditScores { height, heights, out, unheard, third, faulty, has_draws: false }
    }

    /// These scores, for a function whose pairs can be draws.
    pub fn with_draws(self) -> AuditScores<'a> {
        AuditScores { has_draws: true, ..self }
    }

    /// The scores of origins `0 .. roster_len`; `None` where too little is known.
    ///
    /// A score is the correlation over all heights, without the `faulty` lowest and the `faulty` highest
    /// auditors. It fails if it is below [`LOW`] times the usual score of all origins, and also lower than chance
    /// explains. There must be [`DOUBTERS_MIN`] auditors, and the correlation over all of them must be below
    /// [`DOUBTFUL`].
    ///
    /// There must be at least `2·faulty + 1` auditors. Their repetitions must be worth [`WORTH_MIN`] and leave
    /// [`KEPT_MIN`] in the middle.
    pub fn scores(&self, roster_len: usize) -> Vec<Option<Score>> {
        let found: Vec<Option<Pooled>> =
            (0..roster_len as u16).map(|origin| self.middle_of(Origin(origin))).collect();
        let scored = (0..).map(Origin).zip(&found);
        let usual =
            self.usual(scored.filter_map(|(origin, found)| Some((origin, found.as_ref()?))));
        let allowed = deviations(VERDICT_DEVIATIONS, self.height);
        let score = |pooled: Pooled| {
            let low = (LOW * usual).min(unusual(usual, pooled.worth, allowed));
            let Pooled { correlation, overall, auditors, samples, mostly_fits, .. } = pooled;
            // The middle may be a single auditor's two probes. So all auditors together must doubt, too.
            let doubted = auditors >= DOUBTERS_MIN && overall < DOUBTFUL;
            let fails = doubted && correlation < low;
            Score { correlation, overall, auditors, samples, mostly_fits, fails }
        };
        let enough = |pooled: &Pooled| pooled.worth >= WORTH_MIN && pooled.kept >= KEPT_MIN;
        found.into_iter().map(|pooled| pooled.filter(enough).map(score)).collect()
    }

    /// The suspected origins below `roster_len`, sorted: their records do not fit the newest repetitions. A suspicion is less
    /// certain than a verdict, but comes sooner. It is withdrawn when later repetitions fit.
    ///
    /// The newest heights count, as many as it takes to have [`DOUBT_MIN`] repetitions by [`DOUBTERS_MIN`] heard
    /// auditors. All heights count instead if they give a lower correlation.
    ///
    /// Two conditions must hold for a suspicion. Most of these auditors, each on its own, find a correlation below
    /// [`DOUBTFUL`]. And the correlation of all together is below [`DOUBTFUL`] and lower than chance explains.
    pub fn suspected(&self, roster_len: usize) -> Vec<Origin> {
        let lowest = |origin: Origin| {
            let all = self.newest_of(origin, self.heights.len())?;
            let newest = (1..=self.heights.len()).find_map(|to| self.newest_of(origin, to))?;
            Some(if newest.correlation <= all.correlation { newest } else { all })
        };
        let found: Vec<(Origin, Pooled)> = (0..roster_len as u16)
            .filter_map(|origin| Some((Origin(origin), lowest(Origin(origin))?)))
            .collect();
        let usual = self.usual(found.iter().map(|(origin, pooled)| (*origin, pooled)));
        let is_suspected = |pooled: &Pooled| {
            let low = DOUBTFUL.min(unusual(usual, pooled.worth, DOUBT_DEVIATIONS));
            pooled.most_find_lies && pooled.correlation < low
        };
        found
            .into_iter()
            .filter(|(_, pooled)| is_suspected(pooled))
            .map(|(origin, _)| origin)
            .collect()
    }

    /// Whether an origin's records have fitted badly in several heights. All audits of one height see the same tentative model, so
    /// they are one piece of evidence.
    pub fn is_recurring(&self, origin: Origin) -> bool {
        let found = self.heights.iter().filter_map(|height| pooled(self.heard(height, origin), 0));
        found.filter(|pooled| pooled.correlation < UNRELATED).count() >= BAD_HEIGHTS_MIN
    }

    /// Whether tentative models could explain why an origin is suspected. On a busy machine, they make some assignments fit badly. But
    /// most assignments still fit, and the others neither oppose the repetitions nor fail in height after height.
    pub fn is_excused(&self, origin: Origin) -> bool {
        let newest = (1..=self.heights.len()).find_map(|to| self.newest_of(origin, to));
        self.newest_of(origin, self.heights.len()).is_some_and(|all| all.mostly_fits)
            && newest.is_some_and(|newest| newest.correlation >= OPPOSED)
            && !self.is_recurring(origin)
    }

    /// What the heard auditors found about an origin in the newest `heights` heights; `None` where it is too little for a suspicion.
    fn newest_of(&self, origin: Origin, heights: usize) -> Option<Pooled> {
        let found = self.heights[..heights].iter().flat_map(|height| self.heard(height, origin));
        pooled(found, 0)
            .filter(|pooled| pooled.samples >= DOUBT_MIN && pooled.auditors >= DOUBTERS_MIN)
    }

    /// The usual score of honest origins: the highest one after as many as `third` are left out. Only origins that
    /// count and have enough repetitions take part. It is −1 while they are too few, and no score is below that.
    ///
    /// The median would not do: nearly half of the origins may be Byzantine members, and then it is the worst honest score. The
    /// highest scores are left out, because Byzantine members might fit better than honest members on purpose.
    fn usual<'b>(&self, found: impl Iterator<Item = (Origin, &'b Pooled)>) -> f64 {
        let counts = |(origin, pooled): &(Origin, &Pooled)| {
            self.out.binary_search(origin).is_err() && pooled.worth >= WORTH_MIN / 2
        };
        let mut found: Vec<f64> =
            found.filter(counts).map(|(_, pooled)| pooled.correlation).collect();
        found.sort_by(|a, b| b.total_cmp(a));
        found.get(self.third).copied().unwrap_or(-1.0)
    }

    /// What the heard auditors found about an origin in a height.
    fn heard(&self, height: &'a [Sample], origin: Origin) -> impl Iterator<Item = &'a Sample> {
        let from = height.partition_point(|sample| sample.origin < origin);
        let of_origin = height[from..].iter().take_while(move |sample| sample.origin == origin);
        of_origin.filter(|sample| {
            sample.count > 0 && self.unheard.binary_search(&sample.auditor).is_err()
        })
    }

    /// What the heard auditors found about an origin in all heights, without the lowest and the highest of them.
    fn middle_of(&self, origin: Origin) -> Option<Pooled> {
        let found = self.heights.iter().flat_map(|height| self.heard(height, origin));
        pooled(found, self.faulty)
    }
}

/// Auditors whose repetitions of origins found honest do not fit, and auditors with too few such repetitions.
fn not_believed<'a>(
    height: Height,
    samples: impl Iterator<Item = &'a Sample>,
    unheard: &[Origin],
) -> [Vec<Origin>; 2] {
    let heard =
        |sample: &&Sample| sample.count > 0 && unheard.binary_search(&sample.auditor).is_err();
    let mut samples: Vec<Sample> = samples.filter(heard).copied().collect();
    // A stable order, because sums of floating-point numbers depend on it.
    samples.sort_by_key(|sample| (sample.origin, sample.auditor));
    // One sample per pair of an auditor and an origin, over all heights; sorted by origin.
    let pairs = samples.chunk_by(|a, b| (a.origin, a.auditor) == (b.origin, b.auditor));
    let pairs: Vec<Sample> = pairs.map(Sample::sum).collect();
    // Every auditor has an entry, even if it repeated no honest origin.
    let mut of_honest: Vec<Sample> =
        pairs.iter().map(|pair| Sample::new(pair.auditor, pair.origin)).collect();
    for of_origin in pairs.chunk_by(|a, b| a.origin == b.origin) {
        let mut found: Vec<f64> = of_origin.iter().map(Sample::correlation).collect();
        found.sort_by(f64::total_cmp);
        // Of an even number, the lower middle one: in a tie, the origin is not found honest.
        if found[(found.len() - 1) / 2] >= HONEST {
            of_honest.extend(of_origin);
        }
    }
    of_honest.sort_by_key(|pair| (pair.auditor, pair.origin));
    let of_auditors = of_honest.chunk_by(|a, b| a.auditor == b.auditor).map(Sample::sum);
    let (proven, unproven): (Vec<Sample>, Vec<Sample>) =
        of_auditors.partition(|sample| sample.count >= BELIEF_MIN);
    // Of two middle ones, the higher one counts, because most members are honest.
    let usual = upper_median(proven.iter().map(Sample::correlation)).unwrap_or(1.0);
    if usual < HONEST {
        // The auditors contradict each other, so the origins found honest are not reliable yet.
        let all = proven.iter().chain(&unproven);
        return [Vec::new(), all.map(|sample| sample.auditor).collect()];
    }
    let lies = |sample: &&Sample| {
        sample.correlation()
            < BELIEVED.min(unusual(usual, sample.count, deviations(BELIEF_DEVIATIONS, height)))
    };
    let disbelieved = proven.iter().filter(lies).map(|sample| sample.auditor).collect();
    [disbelieved, unproven.iter().map(|sample| sample.auditor).collect()]
}

/// The correlation over all auditors without the `faulty` lowest and the `faulty` highest; `None` if no auditor is
/// left.
fn pooled<'a>(samples: impl Iterator<Item = &'a Sample>, faulty: usize) -> Option<Pooled> {
    let (mut by_auditor, mut fitting): (Vec<Sample>, u32) = (Vec::new(), 0);
    for sample in samples {
        fitting += if sample.correlation() >= HONEST { sample.count } else { 0 };
        match by_auditor.iter_mut().find(|known| known.auditor == sample.auditor) {
            Some(known) => known.join(sample),
            None => by_auditor.push(*sample),
        }
    }
    let (auditors, samples) = (by_auditor.len(), by_auditor.iter().map(|s| s.count).sum());
    if auditors <= 2 * faulty {
        return None;
    }
    by_auditor.sort_by(|a, b| {
        a.correlation().total_cmp(&b.correlation()).then(a.auditor.cmp(&b.auditor))
    });
    let middle = Sample::sum(&by_auditor[faulty..auditors - faulty]);
    let overall = Sample::sum(&by_auditor).correlation();
    let worth = u64::from(samples) * (4 * auditors - 3 * faulty) as u64 / (4 * auditors) as u64;
    let most_find_lies = by_auditor[auditors / 2].correlation() < DOUBTFUL;
    let (correlation, worth, kept) = (middle.correlation(), worth as u32, middle.count);
    let mostly_fits = fitting >= samples - fitting;
    Some(Pooled {
        correlation,
        overall,
        worth,
        kept,
        most_find_lies,
        mostly_fits,
        auditors,
        samples,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::manifest::Subspace;

    const RUN: RunId = RunId([3; 32]);

    fn score(heights: &[&[Sample]], faulty: usize) -> Option<Score> {
        // Six honest origins as a reference.
        let others = (1..=6).flat_map(|origin| {
            (1..=7).map(move |auditor| {
                let truth = sample(auditor, &[(1.0, 0.9), (-0.7, -0.8), (0.5, 0.45)].repeat(3));
                Sample { origin: Origin(origin), ..truth }
            })
        });
        let others: Vec<Sample> = others.collect();
        let heights: Vec<Vec<Sample>> =
            heights.iter().map(|height| [*height, &others[..]].concat()).collect();
        let heights: Vec<&[Sample]> = heights.iter().map(Vec::as_slice).collect();
        audit_scores(&heights, faulty).scores(7)[0]
    }

    fn audit_scores<'a>(heights: &[&'a [Sample]], faulty: usize) -> AuditScores<'a> {
        AuditScores::new(Height(64), heights.iter().copied(), faulty, |_| true)
    }

    fn sample(auditor: u16, pairs: &[(f64, f64)]) -> Sample {
        let mut sample = Sample::new(Origin(auditor), Origin(0));
        for &(record, repeated) in pairs {
            sample.add(&[lb8::encode(record, 0)], &[lb8::encode(repeated, 0)]);
        }
        sample
    }

    #[test]
    fn two_opposed_records_in_the_middle_are_not_beyond_doubt() {
        for (others_find, is_verdict) in [(1.0, false), (-1.0, true)] {
            let few = (1..=3).map(|auditor| sample(auditor, &[(1.0, -1.0); 2]));
            let many = (4..=5).map(|auditor| sample(auditor, &[(1.0, others_find); 5]));
            let score = score(&[&Vec::from_iter(few.chain(many))], 2).unwrap();
            assert!(score.fails && score.is_beyond_doubt() == is_verdict, "{score:?}");
        }
    }

    #[test]
    fn a_few_large_records_that_do_not_fit_are_not_beyond_doubt() {
        for (later_find, is_verdict) in [(0.1, false), (-0.1, true)] {
            let first = Vec::from_iter((1..=5).map(|auditor| sample(auditor, &[(2.0, -2.0); 5])));
            let later =
                Vec::from_iter((1..=5).map(|auditor| sample(auditor, &[(0.1, later_find); 5])));
            let score = score(&[&later, &later, &first], 1).unwrap();
            assert!(score.fails && score.is_beyond_doubt() == is_verdict, "{score:?}");
        }
    }

    #[test]
    fn a_seed_is_its_auditors_and_a_digests_alone() {
        let keys = Keys::simulated(1);
        let seed = seed(&RUN, Height(4), &[7; 32], &keys);
        let is_seed = |id: &NodeId, height, digest| {
            is_seed_of(id, &seed, &RUN, Height(height), &digest, keys.scheme())
        };
        assert!(is_seed(&keys.id(), 4, [7; 32]));
        assert!(!is_seed(&keys.id(), 5, [7; 32]));
        assert!(!is_seed(&keys.id(), 4, [8; 32]));
        assert!(!is_seed(&Keys::simulated(2).id(), 4, [7; 32]));
    }

    #[test]
    fn targets_are_others_assignments_and_reach_everybody_in_turn() {
        let manifest = Manifest {
            rounds_per_height: 8,
            subspace: Subspace { audit_permille: 60, ..Subspace::default() },
            ..Manifest::template()
        };
        let counts = [20_u16, 0, 9];
        let counts = |origin: Origin| if origin == Origin(3) { &[][..] } else { &counts[..] };
        let target_of = |height, seed| {
            let seed = Signature([seed; 64]);
            let auditor = Auditor { origin: Origin(2), seed: &seed, watch: &Watch::default() };
            targets(&manifest, &RUN, Height(height), &auditor, 15, counts)
        };
        let mut seen = std::collections::BTreeSet::new();
        let mut assignments = 0;
        for height in 0..50 {
            assert_eq!(target_of(height, 1), target_of(height, 1));
            for Target { origin, within, positions } in target_of(height, 1) {
                assignments += 1;
                assert!(origin != Origin(2) && origin != Origin(3));
                let mut sorted = positions.clone();
                sorted.sort_unstable();
                sorted.dedup();
                assert_eq!(sorted.len(), if within == 0 { REPEATED } else { 9 });
                seen.insert(origin);
            }
        }
        assert_eq!(assignments, 24 + 14, "6 % of 400 assignments, and one of each other member");
        assert_eq!(seen.len(), 13);
        assert!((0..50).any(|height| target_of(height, 1) != target_of(height, 2)));
        assert_eq!(len_max(&manifest), SEED_LEN + REPEATED * 21);
        let nobody = |_| &[][..];
        let alone =
            Auditor { origin: Origin(0), seed: &Signature([0; 64]), watch: &Watch::default() };
        let none = targets(&manifest, &RUN, Height(1), &alone, 1, nobody);
        assert!(none.is_empty());
    }

    #[test]
    fn an_assignment_counts_for_less_than_its_bytes() {
        let mut sample = Sample::new(Origin(1), Origin(0));
        let bytes = [0x60, 0x61, 0xe0, 0x58, 0x57, 0xd0, 0x60, 0x65];
        sample.add(&bytes, &bytes);
        assert_eq!((sample.count, sample.correlation()), (ASSIGNMENT_WORTH, 1.0));
        sample.add(&bytes[..2], &bytes[..2]);
        sample.add(&[lb8::ABSTAIN], &[0x60]);
        assert_eq!(sample.count, ASSIGNMENT_WORTH + 2);
    }

    #[test]
    fn a_score_is_a_correlation_by_hand() {
        let one = [sample(1, &[(1.0, 1.0), (2.0, -1.0)].repeat(12))];
        let score = score(&[&one[..]], 0).unwrap();
        // Σuv = −1, Σu² = 5, Σv² = 2, twelve times over.
        assert!((score.correlation + 1.0 / 10_f64.sqrt()).abs() < 1e-12);
        assert_eq!((score.auditors, score.samples), (1, 24));
        assert!(!score.fails, "one auditor is not enough");
    }

    #[test]
    fn faulty_auditors_neither_clear_an_attacker_nor_exclude_the_honest() {
        let truth = [(1.0, 0.9), (-0.7, -0.8), (0.5, 0.45)].repeat(3);
        let unrelated = [(1.0, -0.2), (-0.7, -0.3), (0.5, 0.1)].repeat(3);
        let accuse = [(1.0, -1.0), (-0.7, 0.7), (0.5, -0.5)].repeat(3);
        let copy = [(1.0, 1.0), (-0.7, -0.7), (0.5, 0.5)].repeat(3);
        let heard = |honest: &[(f64, f64)], faulty: &[(f64, f64)]| {
            let mut all: Vec<Sample> = (1..=5).map(|auditor| sample(auditor, honest)).collect();
            all.extend((6..=7).map(|auditor| sample(auditor, faulty)));
            score(&[&all[..]; 2], 2).unwrap()
        };
        assert!(!heard(&truth, &accuse).fails);
        assert!(heard(&unrelated, &copy).fails);
    }

    /// A sample of two records, whose repetitions are these multiples of them.
    fn fitting(auditor: u16, origin: u16, [first, second]: [f64; 2]) -> Sample {
        Sample { origin: Origin(origin), ..sample(auditor, &[(1.0, first), (-0.7, -0.7 * second)]) }
    }

    /// The samples of all pairs of 15 members. `fits` gets the auditor and the origin.
    fn all_pairs(fits: impl Fn(u16, u16) -> [f64; 2]) -> Vec<Sample> {
        let pairs = (0..15).flat_map(|origin| (0..15).map(move |auditor| (auditor, origin)));
        let others = pairs.filter(|(auditor, origin)| auditor != origin);
        others.map(|(auditor, origin)| fitting(auditor, origin, fits(auditor, origin))).collect()
    }

    /// What 15 members find about each other in a height; the last five are Byzantine members. About an origin, a Byzantine member reports what
    /// `sign` returns: 1 for records that fit, −1 for the opposite.
    fn found(sign: impl Fn(u16) -> f64) -> Vec<Sample> {
        all_pairs(|auditor, origin| match (auditor < 10, origin < 10) {
            (true, true) => [0.9; 2],
            (true, false) => [-0.9; 2],
            (false, _) => [sign(origin); 2],
        })
    }

    fn failed(heights: &[&[Sample]], faulty: usize) -> Vec<u16> {
        let scores = audit_scores(heights, faulty).scores(15).into_iter().zip(0..);
        scores
            .filter(|(score, _)| score.is_some_and(|score| score.fails))
            .map(|entry| entry.1)
            .collect()
    }

    /// Five of 15 auditors accuse, but only four are tolerated. If all were heard, one accuser would remain in a score.
    #[test]
    fn a_third_of_the_auditors_that_accuse_exclude_nobody_but_are_not_heard() {
        let accuse = found(|origin| if origin < 10 { -1.0 } else { 1.0 });
        let heights = [&accuse[..]; 4];
        let audit_scores = audit_scores(&heights, 4);
        assert_eq!(audit_scores.unheard, [10, 11, 12, 13, 14].map(Origin));
        assert_eq!(audit_scores.faulty, 0);
        assert_eq!(failed(&heights, 4), [10, 11, 12, 13, 14]);
    }

    #[test]
    fn a_third_of_the_auditors_that_frame_one_are_outvoted() {
        let frame = found(|origin| if origin == 3 { -1.0 } else { 1.0 });
        let heights = [&frame[..]; 12];
        assert_eq!(audit_scores(&heights, 5).unheard, []);
        assert_eq!(failed(&heights, 5), [10, 11, 12, 13, 14]);
    }

    #[test]
    fn nearly_half_liars_are_measured_by_the_honest_and_not_by_each_other() {
        // Seven of 15 members copy the bytes of others, but audit like honest members.
        let found = all_pairs(|_, origin| if origin < 8 { [0.95, 0.95] } else { [0.9, -0.9] });
        let heights = [&found[..]; 3];
        assert_eq!(failed(&heights, 5), [8, 9, 10, 11, 12, 13, 14]);
        // Members that do not count are no reference for the others. Two honest members and seven Byzantine members are left here.
        let left = |origin: Origin| origin >= Origin(6);
        let audit_scores = AuditScores::new(Height(64), heights.iter().copied(), 3, left);
        assert!(audit_scores.scores(15)[7].is_some_and(|score| !score.fails));
    }

    /// Whether an origin is suspected if three auditors find `found` in some heights. In `before` older and `after` newer
    /// heights they find it honest.
    fn suspected(found: [f64; 3], heights: usize, [before, after]: [usize; 2]) -> bool {
        let sample = |auditor, origin, fits: f64| fitting(auditor, origin, [fits; 2]);
        let of_origin = (1..).zip(found).map(|(auditor, fits)| sample(auditor, 0, fits));
        let others = (1..6).flat_map(|origin| {
            (1..6)
                .filter(move |auditor| *auditor != origin)
                .map(move |auditor| sample(auditor, origin, 0.95))
        });
        let height: Vec<Sample> = of_origin.chain(others).collect();
        let honest: Vec<Sample> = (1..4).map(|auditor| sample(auditor, 0, 0.95)).collect();
        let honest = [&honest[..], &height[3..]].concat();
        let some = |height, count| std::iter::repeat_n(height, count);
        let newest_first = some(&honest[..], after).chain(some(&height[..], heights));
        let all: Vec<&[Sample]> = newest_first.chain(some(&honest[..], before)).collect();
        audit_scores(&all, 1).suspected(6) == [Origin(0)]
    }

    #[test]
    fn a_bad_height_among_good_ones_is_excused_unless_it_opposes() {
        // What auditors find where a member has sent 1 and −0.7: a correlation of 1, 0.3, 0.1 and −1.
        let [good, poor, bad, opposed] = [[1.0, 1.0], [0.5, -0.55], [0.5, -0.85], [-1.0, -1.0]];
        let is_excused = |newest_first: &[[f64; 2]]| {
            let height = |fits: &[f64; 2]| {
                let of_others =
                    (1..6).flat_map(|origin| (1..6).map(move |auditor| (auditor, origin, good)));
                let all = (1..6).map(|auditor| (auditor, 0, *fits)).chain(of_others);
                let all = all.filter(|(auditor, origin, _)| auditor != origin);
                Vec::from_iter(all.map(|(auditor, origin, fits)| fitting(auditor, origin, fits)))
            };
            let heights = Vec::from_iter(newest_first.iter().map(height));
            let scores = audit_scores(&Vec::from_iter(heights.iter().map(Vec::as_slice)), 1);
            assert_eq!(scores.suspected(6), [Origin(0)]);
            scores.is_excused(Origin(0))
        };
        assert!(is_excused(&[bad, good, good]));
        assert!(!is_excused(&[opposed, good, good]), "it opposes");
        assert!(!is_excused(&[poor, poor, good]), "most do not fit");
        assert!(!is_excused(&[bad, bad, bad, good, good, good, good]), "it has begun to lie");
    }

    #[test]
    fn suspicion_comes_with_few_repetitions_and_goes_again() {
        assert!(suspected([-0.9; 3], 2, [4, 0]), "twelve that do not fit");
        assert!(!suspected([-0.9; 3], 1, [0, 0]), "six are too few");
        assert!(!suspected([-0.9; 3], 2, [0, 12]), "it is long ago");
        assert!(!suspected([0.9; 3], 2, [4, 0]));
        assert!(!suspected([-0.9, 0.9, 0.9], 4, [4, 0]), "one auditor of three says so");
    }

    #[test]
    fn where_nobody_is_found_honest_there_are_no_verdicts() {
        // Only Byzantine members were audited, so there is no honest reference.
        let few = found(|_| -1.0).into_iter().filter(|sample| sample.origin >= Origin(10));
        let few: Vec<Sample> = few.collect();
        assert_eq!(audit_scores(&[&few[..]; 8], 4).scores(15), vec![None; 15]);
    }

    #[test]
    fn too_few_auditors_or_repetitions_give_no_verdict() {
        let some = [sample(1, &[(1.0, -1.0); 30]), sample(2, &[(1.0, -1.0); 30])];
        assert_eq!(score(&[&some[..]; 5], 1), None);
        let few = [sample(1, &[(1.0, -1.0); 9])];
        assert_eq!(score(&[&few[..]; 1], 0), None);
        assert_eq!(score(&[&few[..]; 2], 0).map(|score| score.samples), Some(18));
    }

    #[test]
    fn a_member_that_begins_to_lie_fails_soon() {
        let (lies, truth) = ([(1.0, -1.0); 17], [(1.0, 1.0); 17]);
        let [lies, truth] =
            [lies, truth].map(|found| [1, 2, 3].map(|auditor| sample(auditor, &found)));
        let after = |heights: usize| {
            let new = std::iter::repeat_n(&lies[..], heights);
            let old = std::iter::repeat_n(&truth[..], 16 - heights);
            score(&new.chain(old).collect::<Vec<_>>(), 0).unwrap()
        };
        // Before that it is suspected, so its records have no weight.
        assert!((0..=4).all(|heights| !after(heights).fails));
        assert!((5..=16).all(|heights| after(heights).fails));
    }
}
