//! What the released protocols 15 and 19 to 21 need: their bytes, and the rules in which they differ. New settings do not touch this file.
//!
//! A manifest of a later protocol is its derived JSON. It travels in the `scales` of a manifest in the released layout, the *envelope*.
//! So released programs can decode it, list the run, and say that they need an update.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode, impl_borrow_decode};

use super::{Manifest, PROTOCOL_VERSION};
use crate::aggregation::Aggregator;
use crate::base::codec;
use crate::consensus::voters::VoteRule;
use crate::model::math::Math;
use crate::sparse::settings::Sparse;

/// The version of release 0.1.0.
pub const OLDEST_VERSION: u16 = 15;

/// The version of release 0.2.0. Members can take local steps ([`crate::subspace::pace`]), votes last ([`crate::consensus::voters`]), the end can
/// come early ([`crate::run::stopping`]), and members that left make room ([`crate::consensus::roster`]).
pub(super) const LOCAL_STEPS_VERSION: u16 = 19;

/// The version of release 0.3.0. Diverging updates are rolled back ([`crate::run::guard`]), aggregation rules compare members in all
/// their slots ([`crate::subspace::round`]), and audits return to doubtful members ([`crate::subspace::audit`]).
pub const HARDENED_VERSION: u16 = 20;

/// The version of release 0.4.0. The bounds against liars do not depend on who is present ([`crate::aggregation::quorum`]).
pub const REFERENCES_VERSION: u16 = 21;

/// The versions whose runs go on. The others were never released.
pub(super) const VERSIONS: [u16; 5] =
    [OLDEST_VERSION, LOCAL_STEPS_VERSION, HARDENED_VERSION, REFERENCES_VERSION, PROTOCOL_VERSION];

/// Before [`HARDENED_VERSION`]: number of slots with which all assignments begin, if an aggregation rule compares members that would
/// otherwise share none.
const COMMON_SLOTS: u32 = 128;

/// Maximum length of a manifest's JSON, in bytes. With the most founders, it has about 300 kB. Parsing allocates a multiple of it.
pub(super) const JSON_LEN_MAX: usize = 1 << 19;

/// Encodes and decodes the released layout. Between the first lists is the staleness, or both numbers of local steps in one.
/// Validation rows and time limit are text behind the scales, because protocol 15 has no place for them.
macro_rules! released_layout {
    ($($($before:ident).+),*; $($($between:ident).+),*; $($($after:ident).+),*) => {
        fn encode_released<E: Encoder>(run: &Manifest, encoder: &mut E) -> Result<(), EncodeError> {
            let method = &run.subspace;
            let pace = match run.has_local_steps() {
                true => u32::from(method.local_steps_max) << 16 | u32::from(method.local_steps),
                false => method.staleness,
            };
            let limits = format!(" {} {}", run.validation_rows, run.time_limit_ms);
            let text = method.scales.clone() + if run.may_stop_early() { &limits } else { "" };
            $(run$(.$before)+.encode(encoder)?;)*
            pace.encode(encoder)?;
            $(run$(.$between)+.encode(encoder)?;)*
            text.encode(encoder)?;
            $(run$(.$after)+.encode(encoder)?;)*
            Ok(())
        }

        /// The limits are still in the scales.
        fn decode_released<D: Decoder>(decoder: &mut D) -> Result<Manifest, DecodeError> {
            let mut run = Manifest::template();
            $(run$(.$before)+ = Decode::decode(decoder)?;)*
            let (pace, method) = (u32::decode(decoder)?, &mut run.subspace);
            (method.staleness, method.local_steps, method.local_steps_max) = match pace >> 16 {
                0 => (pace, 1, 1),
                most => (1, pace as u16, most as u16),
            };
            $(run$(.$between)+ = Decode::decode(decoder)?;)*
            run.subspace.scales = Decode::decode(decoder)?;
            $(run$(.$after)+ = Decode::decode(decoder)?;)*
            Ok(run)
        }
    };
}

released_layout! {
    version, name, seed, model, data, data_hash, base_hash, data_mode, shards, rounds, rounds_per_height,
    subspace.slots_per_round, subspace.redundancy;
    batch, step_24, subspace.step_auto, decay_from_permille, subspace.scale_exponent;
    subspace.selection, subspace.window, subspace.beta_permille, faulty, founders, key, admission, trial_s, lapse_s, lab,
    subspace.audit_permille, continues
}

impl Encode for Manifest {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        if self.version <= LOCAL_STEPS_VERSION {
            return encode_released(self, encoder);
        }
        let Manifest { version, name, model, data, admission, .. } = self.clone();
        let mut envelope =
            Manifest { version, name, model, data, admission, ..Manifest::template() };
        envelope.subspace.scales = self.json();
        encode_released(&envelope, encoder)
    }
}

impl<Context> Decode<Context> for Manifest {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut run = decode_released(decoder)?;
        let text = &run.subspace.scales;
        if run.version > PROTOCOL_VERSION {
            // `Manifest::check` refuses the envelope, and asks for an update.
            return Ok(run);
        }
        if run.version > LOCAL_STEPS_VERSION {
            let inner = (text.len() <= JSON_LEN_MAX).then(|| serde_json::from_str(text).ok());
            let inner = inner.flatten().filter(|inner: &Manifest| inner.version == run.version);
            return inner.ok_or(DecodeError::Other("the settings of the manifest are malformed"));
        }
        if let [scales, rows, time_ms] = text.splitn(3, ' ').collect::<Vec<_>>()[..]
            && let (Ok(rows), Ok(time_ms)) = (rows.parse(), time_ms.parse())
        {
            (run.validation_rows, run.time_limit_ms) = (rows, time_ms);
            run.subspace.scales = scales.to_owned();
        }
        Ok(run)
    }
}

impl_borrow_decode!(Manifest);

impl Manifest {
    /// The bytes whose hash is the run's identity.
    pub(super) fn hashed_bytes(&self) -> Vec<u8> {
        if self.version <= LOCAL_STEPS_VERSION {
            codec::encode(self)
        } else {
            self.json().into_bytes()
        }
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string(self).expect("all keys are text")
    }

    /// Whether the run is of release 0.3.0 or older. Nodes of such programs may take part, so it has no names and no credits.
    pub fn predates_0_4(&self) -> bool {
        self.version <= HARDENED_VERSION
    }

    /// These settings with the rules that a new run gets. The caller knows whether the run `can_have_guard`.
    pub fn with_newest_rules(self, can_have_guard: bool) -> Manifest {
        if !self.predates_0_4() {
            return Manifest { version: PROTOCOL_VERSION, ..self };
        }
        let mut new = Manifest { version: PROTOCOL_VERSION, guard: can_have_guard, ..self.clone() };
        if self.common_slots() > 0 {
            // Members are now compared in all the slots that they share.
            new.subspace.redundancy = self.subspace.selection.usual_redundancy();
        }
        match self.sparse {
            Some(sparse) => new.with_sparse(Sparse { overlap: true, ..sparse }),
            None => new,
        }
    }

    /// Whether new members take the places of those that left.
    pub fn reuses_places(&self) -> bool {
        self.version > OLDEST_VERSION
    }

    /// Whether the run has the defenses of [`HARDENED_VERSION`]: no record stands for more than was measured, members without
    /// weight influence nothing, and audits return to doubtful members.
    pub fn is_hardened(&self) -> bool {
        self.version > LOCAL_STEPS_VERSION
    }

    /// The functions with which built-in models compute their losses.
    pub fn math(&self) -> Math {
        if self.predates_0_4() { Math::System } else { Math::Portable }
    }

    /// Whether the guard takes a model's loss anew after it has returned to it. With own rows, each member's loss is relative to its
    /// own best model. So the run's best model can look far worse later, and the run would return to it again and again.
    pub fn rejudges_after_rollback(&self) -> bool {
        self.version > HARDENED_VERSION && self.has_own_rows()
    }

    /// Whether a round counts only if it has references ([`crate::aggregation::quorum`]).
    pub fn has_references(&self) -> bool {
        self.version > HARDENED_VERSION && self.compares_members()
    }

    /// Whether all steps of a member count as they were taken: in its record's weight, in the run's step and in its credit. Rounds then
    /// last a step of the slowest member that they need.
    pub fn counts_steps_as_taken(&self) -> bool {
        self.version > REFERENCES_VERSION
    }

    /// Whether scripts state how far their loss has fallen. Of two that undo each other's work, the one that learns is the reference.
    pub fn compares_gains(&self) -> bool {
        self.version > REFERENCES_VERSION
    }

    /// Whether the nodes of such a run know [`Sparse::orthogonalize`].
    pub fn can_orthogonalize(&self) -> bool {
        self.version > REFERENCES_VERSION
    }

    /// Whether logs and history have each height's [verdict](crate::protocol::StoredHeight).
    pub fn stores_verdicts(&self) -> bool {
        self.version > REFERENCES_VERSION && self.sparse.is_some()
    }

    /// Whether the run waits as long as it can for a lower validation loss. With one step per round, a height has so few gradients
    /// that the loss's noise hides its fall.
    pub fn has_noisy_losses(&self) -> bool {
        self.version > REFERENCES_VERSION && self.sparse.is_none() && !self.has_local_steps()
    }

    /// Whether honest members that are unlucky or noisy keep their weight: audits exclude only after several heights, and members that
    /// probe are not compared with those that have backward passes.
    pub fn spares_noisy_members(&self) -> bool {
        self.version > REFERENCES_VERSION
    }

    /// Whether the run judges members by their records over several rounds, as MoNNA does.
    pub fn compares_members(&self) -> bool {
        self.sparse.as_ref().map_or_else(|| self.rule().uses_window(), |sparse| sparse.monna)
    }

    /// The aggregation rule, as this version has it.
    pub fn rule(&self) -> &'static dyn Aggregator {
        if self.is_hardened() {
            self.subspace.selection.selection()
        } else {
            self.subspace.selection.released()
        }
    }

    /// How members get a vote, and how they lose it.
    pub fn vote_rule(&self) -> VoteRule {
        let (trial, lapse) = (self.trial_s.into(), self.lapse_s.into());
        let (lasts, rests) = (self.version > OLDEST_VERSION, self.version > REFERENCES_VERSION);
        VoteRule { trial, lapse, early: self.early_s.into(), lasts, rests }
    }

    /// Number of slots with which all assignments of a round begin. Only older runs have any.
    pub fn common_slots(&self) -> u32 {
        let compares = !self.is_hardened() && self.rule().uses_window();
        if compares && self.subspace.redundancy < 3 { COMMON_SLOTS } else { 0 }
    }
}
