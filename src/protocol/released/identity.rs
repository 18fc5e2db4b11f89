//! The bytes whose hash is a run's identity: the manifest's JSON, except in protocols 15 and 19.

use crate::base::codec::encode;
use crate::run::manifest::Manifest;

/// The first version whose identity is the hash of JSON.
const JSON_VERSION: u16 = 20;

impl Manifest {
    /// The run's identity is the hash of these bytes.
    pub(crate) fn hashed_bytes(&self) -> Vec<u8> {
        if self.version < JSON_VERSION { self.binary_layout() } else { self.json().into_bytes() }
    }

    fn binary_layout(&self) -> Vec<u8> {
        let method = &self.subspace;
        let pace = if self.has_local_steps() {
            u32::from(method.local_steps_max) << 16 | u32::from(method.local_steps)
        } else {
            method.staleness
        };
        let mut scales = method.scales.clone();
        if self.may_stop_early() {
            // Protocol 15 has no other place for these.
            scales += &format!(" {} {}", self.validation_rows, self.time_limit_ms);
        }
        let continues = self.continues.map(|old| (old.run, old.height, old.signature));
        [
            encode(&(self.version, &self.name, self.seed, &self.model, &self.data)),
            encode(&(&self.data_hash, &self.base_hash, self.data_mode, &self.shards)),
            encode(&(self.rounds, self.rounds_per_height)),
            encode(&(method.slots_per_round, method.redundancy, pace, self.batch)),
            encode(&(self.step_24, method.step_auto, self.decay_from_permille)),
            encode(&(method.scale_exponent, scales)),
            encode(&(method.selection, method.window, method.beta_permille, self.faulty)),
            encode(&(&self.founders, self.key, self.admission, self.trial_s, self.lapse_s)),
            encode(&(self.lab, method.audit_permille, continues)),
        ]
        .concat()
    }
}
