//! The records of a height, as far as they count.

use super::own::{Own, OwnHeights};
use crate::base::id::{Height, Origin};
use crate::consensus::ledger::Ledger;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::agreed::projected::EstimatorSettings;
use crate::protocol::decided::coefficients::round_part;
use crate::protocol::deciding::Deciding;
use crate::protocol::rules::Rules;
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RunState;
use crate::spsa::lb8;
use crate::spsa::outcome::SpsaSettings;
use crate::subspace::audit::{self, Auditor, Target};
use crate::subspace::projected_gradient::Gradient;
use crate::subspace::round::{MemberUpdates, values_of_bytes};

const FITS: &str = "the counts of a held segment fit its bytes";

/// The records that a node holds of a height, with what says which of them count.
#[derive(Clone, Copy)]
pub(in crate::protocol) struct Records<'a> {
    pub state: &'a RunState,
    pub settings: &'a HeightSettings,
    pub ledger: &'a Ledger,
    /// This node's own records, where they are newer than those in the ledger.
    pub own: Option<OwnRecords<'a>>,
}

/// A node's own records of a height, signed or not.
#[derive(Clone, Copy)]
pub(in crate::protocol) struct OwnRecords<'a> {
    pub origin: Origin,
    pub gradient: Gradient,
    pub counts: &'a [u16],
    pub bytes: &'a [u8],
}

/// Origins whose records of a height have no weight, in order.
pub(in crate::protocol) fn weightless(state: &RunState, settings: &HeightSettings) -> Vec<Origin> {
    let counts_not = |origin: &Origin| {
        state.is_excluded(*origin, settings.height) || settings.projected().is_suspected(*origin)
    };
    (0..settings.roster_len as u16).map(Origin).filter(counts_not).collect()
}

impl<'a> Records<'a> {
    /// The records of a height. `own` are this node's own records, if the ledger does not have all of them.
    pub(crate) fn of(
        deciding: &'a Deciding,
        height: u64,
        own: Option<OwnRecords<'a>>,
    ) -> Option<Records<'a>> {
        let (settings, ledger) = deciding.settings(height).zip(deciding.ledger(height))?;
        let is_open = || deciding.certified_digest(height).is_none();
        let own = own.filter(|own| !own.bytes.is_empty() && is_open());
        Some(Records { state: deciding.state(), settings, ledger, own })
    }

    /// The bytes of one member in a round of the height, at most an assignment's length.
    #[inline]
    pub(crate) fn part(&self, within: usize, origin: Origin) -> &'a [u8] {
        let own = self.own.filter(|own| own.origin == origin).map(|own| (own.counts, own.bytes));
        let held = || self.ledger.segment(origin).map(|held| (&held.counts[..], &held.bytes[..]));
        let part = own
            .or_else(held)
            .map_or(&[][..], |(counts, bytes)| round_part(counts, bytes, within).expect(FITS));
        let mut most = self.settings.projected().assignment_len;
        if self.has_twin(within, origin) {
            most = most.max(2);
        }
        &part[..part.len().min(most)]
    }

    fn has_twin(&self, within: usize, origin: Origin) -> bool {
        let first = self.settings.height * self.settings.limits.rounds as u64;
        self.settings.has_twin(first + within as u64, origin)
    }

    /// The slopes of a round's twins, from the members that have weight and that `counts` accepts.
    pub(crate) fn twins(&self, within: usize, counts: impl Fn(Origin) -> bool) -> Vec<[f64; 2]> {
        let settings = self.settings.projected();
        let slope = |byte: &u8| lb8::decode(*byte, settings.exponent).map(f64::from);
        let counted = self.parts(within).filter(|(origin, _)| {
            self.has_twin(within, *origin) && counts(*origin) && !settings.is_suspected(*origin)
        });
        counted
            .filter_map(|(_, part)| Some([slope(part.first()?)?, slope(part.get(1)?)?]))
            .collect()
    }

    /// Whether a member has measured anything in a round of the height, and not only abstained.
    pub(crate) fn has_values(&self, within: usize, origin: Origin) -> bool {
        self.part(within, origin).iter().any(|byte| *byte != lb8::ABSTAIN)
    }

    /// Whether a member has any bytes in the height.
    pub(crate) fn has_sent(&self, origin: Origin) -> bool {
        self.ledger.len_of(origin) > 0
    }

    /// How a member has measured, if it has any records here.
    pub(crate) fn gradient(&self, origin: Origin) -> Option<Gradient> {
        let own = self.own.filter(|own| own.origin == origin).map(|own| own.gradient);
        // Only some nodes hold an empty segment, so it must make no difference.
        let held = self.ledger.segment(origin).filter(|segment| !segment.bytes.is_empty());
        own.or(held.map(|segment| segment.tag.into()))
    }

    /// The members whose records may count, in order.
    fn senders(self) -> impl Iterator<Item = Origin> {
        let drawn = self.settings.projected().senders.as_deref();
        let origin = move |place: usize| drawn.map_or(Origin(place as u16), |drawn| drawn[place]);
        (0..self.settings.sender_count()).map(origin)
    }

    /// The bytes of a round by member, without the excluded ones and those outside the committee.
    pub(crate) fn parts(self, within: usize) -> impl Iterator<Item = (Origin, &'a [u8])> {
        let origins = self.senders();
        let counted =
            origins.filter(move |&origin| !self.state.is_excluded(origin, self.settings.height));
        counted.map(move |origin| (origin, self.part(within, origin)))
    }

    /// The bytes of a round by member, if it has any. A suspected member has no weight, and other members are not
    /// compared with it.
    pub(crate) fn unsuspected(self, within: usize) -> impl Iterator<Item = (Origin, &'a [u8])> {
        self.parts(within).filter(move |(origin, part)| {
            !part.is_empty() && !self.settings.projected().is_suspected(*origin)
        })
    }

    /// What follows the records of each member that has sent something, is neither excluded nor suspected, and is accepted by
    /// `counts`. It may be empty.
    pub(crate) fn reports(self, counts: impl Fn(Origin) -> bool) -> impl Iterator<Item = &'a [u8]> {
        let weightless = weightless(self.state, self.settings);
        let origins = self.senders().filter(move |origin| counts(*origin));
        let origins = origins.filter(move |origin| weightless.binary_search(origin).is_err());
        origins.filter_map(move |origin| self.report(origin))
    }

    /// What follows the records of a member, if it has sent something.
    pub(crate) fn report(&self, origin: Origin) -> Option<&'a [u8]> {
        // A certificate does not cover empty segments, so only some nodes hold them.
        let segment = self.ledger.segment(origin).filter(|segment| !segment.bytes.is_empty())?;
        segment.bytes.get(segment.records(self.settings.limits)..)
    }

    /// The decoded records of a round, without twins and those that have no weight.
    pub(crate) fn assignments(&self, within: usize) -> MemberUpdates {
        let decoded = values_of_bytes(self.settings.projected().exponent);
        let mut assignments = MemberUpdates::with_capacity(
            self.settings.active.len(),
            self.settings.projected().assignment_len,
        );
        for (origin, part) in self.unsuspected(within) {
            let values = part.iter().map(|&byte| decoded[usize::from(byte)]);
            if self.has_twin(within, origin) {
                assignments
                    .push(origin, values.enumerate().map(|(at, value)| value.filter(|_| at != 1)));
            } else {
                assignments.push(origin, values);
            }
        }
        assignments
    }

    /// The records of a member at these positions of its assignment.
    pub(crate) fn select(
        &self,
        origin: Origin,
        within: usize,
        positions: &[usize],
    ) -> Option<Vec<u8>> {
        let segment = self.ledger.segment(origin)?;
        let part = round_part(&segment.counts, &segment.bytes, within)?;
        Some(positions.iter().map(|&position| part[position]).collect())
    }

    /// Whether an auditor that measures in this way can repeat a member's assignments. Probes see only the start of a path, and its
    /// projected gradients say little about the mean along a long one.
    pub(crate) fn is_repeatable(&self, origin: Origin, gradient: Gradient) -> bool {
        gradient == Gradient::Backprop
            || self.gradient(origin) != Some(Gradient::Backprop)
            || !self.settings.projected().has_long_path(origin)
    }

    /// The assignments of this certified height that an auditor repeats.
    pub(crate) fn targets(
        &self,
        rules: &Rules,
        auditor: &Auditor<'_>,
        gradient: Gradient,
    ) -> Vec<Target> {
        let settings = self.settings;
        let is_open = |origin: Origin| {
            !self.state.is_excluded(origin, settings.height)
                && settings.projected().is_sender(origin)
                && (!rules.manifest.ruleset().subspace.repeated_audits
                    || self.is_repeatable(origin, gradient))
        };
        let counts = |origin: Origin| match self.ledger.segment(origin) {
            Some(segment) if is_open(origin) => {
                &segment.counts[..segment.counts.len().min(settings.limits.rounds)]
            }
            _ => &[],
        };
        let (height, roster_len) = (Height(settings.height), settings.roster_len);
        let mut targets =
            audit::targets(&rules.manifest, &rules.genesis_id, height, auditor, roster_len, counts);
        if let EstimatorSettings::Spsa(SpsaSettings { plan, .. }) = settings.projected().estimator {
            // A liar must not divert its audits to further bytes, which do not count.
            for position in targets.iter_mut().flat_map(|target| &mut target.positions) {
                *position %= plan.table.probes();
            }
        }
        targets
    }
}

/// A round whose records this node holds.
#[derive(Clone, Copy)]
pub(in crate::protocol) struct HeldRound<'a> {
    pub run: &'a Run,
    /// The records of its height.
    pub records: Records<'a>,
    pub round: u64,
    /// Its place in the height.
    pub within: usize,
}

/// Where this node has the records of its rounds.
#[derive(Clone, Copy)]
pub(in crate::protocol) struct Held<'a> {
    pub run: &'a Run,
    pub deciding: &'a Deciding,
    /// Its own ones, of which the ledgers may lack the newest.
    pub own: &'a OwnHeights,
}

impl<'a> Held<'a> {
    /// `None` if the round's height is not open yet, or forgotten.
    pub(crate) fn round(self, round: u64) -> Option<HeldRound<'a>> {
        let Held { run, deciding, own } = self;
        let height = run.rules.height_of(round);
        let own = own.get(&height).and_then(|height| {
            let Own { gradient, ref counts, ref bytes, .. } = height.records;
            Some(OwnRecords { origin: deciding.origin(&run.me)?, gradient, counts, bytes })
        });
        let within = (round - run.rules.first_round(height)) as usize;
        Some(HeldRound { run, records: Records::of(deciding, height, own)?, round, within })
    }
}
