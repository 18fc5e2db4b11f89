//! The bytes of a manifest, and the settings that older protocols lack. New settings do not touch this file.
//!
//! A manifest of a later protocol is its derived JSON. It travels in the `scales` of a manifest in the released layout, the *envelope*.
//! So released programs can decode it, list the run, and say that they need an update.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode, impl_borrow_decode};

use crate::base::codec;
use crate::run::manifest::{
    Admission, DIRECT_VERSION, Founders, HARDENED_VERSION, JSON_LEN_MAX, LOCAL_STEPS_VERSION,
    MOMENTA_VERSION, Manifest, ManifestError, MethodKind, OLDEST_VERSION, PROTOCOL_VERSION,
    RATINGS_VERSION, REFERENCES_VERSION, VERDICTS_VERSION, is_default, require,
};
use crate::sparse::settings::Sparse;
use crate::spsa::size;

/// Runs of these versions go on. The others were never released.
const VERSIONS: [u16; 9] = [
    OLDEST_VERSION,
    LOCAL_STEPS_VERSION,
    HARDENED_VERSION,
    REFERENCES_VERSION,
    VERDICTS_VERSION,
    DIRECT_VERSION,
    RATINGS_VERSION,
    MOMENTA_VERSION,
    PROTOCOL_VERSION,
];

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
    /// The run's identity is the hash of these bytes.
    pub(crate) fn hashed_bytes(&self) -> Vec<u8> {
        if self.version <= LOCAL_STEPS_VERSION {
            codec::encode(self)
        } else {
            self.json().into_bytes()
        }
    }

    /// These settings with the rules that a new run gets. The caller knows whether the run `can_have_guard`.
    pub fn with_newest_rules(mut self, can_have_guard: bool) -> Manifest {
        if self.method == MethodKind::Spsa && !self.is_black_box() && self.spsa.is_none() {
            self.spsa = Some(size::settings(&self, None, None));
        }
        if self.version > HARDENED_VERSION {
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

    /// Checks that this program knows the version, and that the version knows each setting.
    pub(crate) fn check_version(&self) -> Result<(), ManifestError> {
        let version = self.version;
        let is_older = version < PROTOCOL_VERSION;
        let remedy = if is_older { "take the program that made it" } else { "update the program" };
        require!(
            VERSIONS.contains(&version),
            "version",
            "is {version}, this program speaks versions {VERSIONS:?}: {remedy}"
        );
        require!(
            version > OLDEST_VERSION || !self.may_stop_early(),
            "version",
            "must be at least {LOCAL_STEPS_VERSION} for validation_rows and time_limit_ms"
        );
        require!(
            version >= HARDENED_VERSION || is_default(&(self.method, self.guard, self.baseline)),
            "version",
            "must be at least {HARDENED_VERSION} for method, guard and baseline"
        );
        require!(
            version > HARDENED_VERSION
                || (self.early_s, &self.code, &self.tickets_of) == (0, &None, &None),
            "version",
            "must be above {HARDENED_VERSION} for early_s, code and tickets_of"
        );
        require!(
            version > HARDENED_VERSION || is_default(&(self.base_halvings, self.anneals)),
            "version",
            "must be above {HARDENED_VERSION} for base_halvings and anneals"
        );
        require!(
            version >= HARDENED_VERSION || !self.has_own_rows(),
            "shards",
            "is own, which needs at least version {HARDENED_VERSION}"
        );
        require!(
            version > HARDENED_VERSION || !(self.has_scripts() && self.guard),
            "guard",
            "must be false in a run of scripts before version {REFERENCES_VERSION}"
        );
        require!(
            version > REFERENCES_VERSION || !self.orthogonalizes(),
            "sparse.orthogonalize",
            "needs protocol 22: leave it out"
        );
        require!(
            version > REFERENCES_VERSION || is_default(&(self.earlier_trainings, &*self.sketches)),
            "version",
            "must be above {REFERENCES_VERSION} for earlier_trainings and sketches"
        );
        require!(
            version > REFERENCES_VERSION || !self.is_black_box(),
            "version",
            "must be above {REFERENCES_VERSION} for a black box"
        );
        require!(
            version > VERDICTS_VERSION
                || !self.black_box.as_ref().is_some_and(|settings| settings.needs_protocol_23()),
            "version",
            "must be above {VERDICTS_VERSION} for bounds and probes that adapt"
        );
        require!(
            version > DIRECT_VERSION || self.spsa.is_none(),
            "version",
            "must be above {DIRECT_VERSION} for the settings in spsa"
        );
        require!(
            version > RATINGS_VERSION || (self.balance.is_none() && self.graph.is_none()),
            "version",
            "must be above {RATINGS_VERSION} for the settings in balance and graph"
        );
        require!(
            version > RATINGS_VERSION
                || self.spsa.is_none_or(|it| it.costly.is_none() && !it.row_parts && !it.committee),
            "version",
            "must be above {RATINGS_VERSION} for spsa.committee, spsa.costly and spsa.row_parts"
        );
        require!(
            version > MOMENTA_VERSION || self.earlier_members.is_empty(),
            "version",
            "must be above {MOMENTA_VERSION} for earlier_members"
        );
        require!(
            version > MOMENTA_VERSION || self.earlier.is_none(),
            "version",
            "must be above {MOMENTA_VERSION} for earlier"
        );
        let has_guests = matches!(self.founders, Founders::Minimum(2..));
        require!(
            version > HARDENED_VERSION
                || self.has_own_rows()
                || !(has_guests && self.admission == Admission::Invited),
            "admission",
            "is invited, so the run begins with one node: the others join with their tickets"
        );
        Ok(())
    }
}
