//! The numbers of the sparse method that were fitted to measurements.
//!
//! Plans and weights follow from them, and are hashed into the chain. So they are settings of a run, and a better fit is no new
//! protocol. The defaults are the numbers of a built-in model on one table. Other kinds of runs name
//! those that differ. A default cannot change, because stored manifests leave it out.

use std::ops::RangeInclusive;

use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

/// Declares [`Fit`]. Each field has its default and its range.
macro_rules! fit {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $default:expr, $range:expr;)*) => {
        /// The fitted numbers of a run. In `run.toml`, they are the table `sparse.fit`.
        #[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct Fit {
            $($(#[$doc])* pub $name: $type,)*
        }

        impl Default for Fit {
            fn default() -> Fit {
                Fit { $($name: $default,)* }
            }
        }

        /// Numbers that have their defaults are left out, so a new one changes no run's identity.
        impl Serialize for Fit {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut table = serializer.serialize_map(None)?;
                $(if self.$name != $default {
                    table.serialize_entry(stringify!($name), &self.$name)?;
                })*
                table.end()
            }
        }

        impl Fit {
            /// These numbers, with those of `usual` in the place of defaults.
            pub(crate) fn or(self, usual: Fit) -> Fit {
                Fit { $($name: if self.$name == $default { usual.$name } else { self.$name },)* }
            }

            /// Each number with its key in the manifest, and its range.
            pub fn ranges(&self) -> Vec<(&'static str, f64, RangeInclusive<f64>)> {
                vec![$((concat!("sparse.fit.", stringify!($name)), self.$name.into(), $range),)*]
            }
        }
    };
}

fit! {
    /// Members compute this many times as long as they exchange. They also wait a little for slower ones.
    work_per_wait: f64 = 5.0, 0.1..=1000.0;
    /// Groups of this size double the staleness of a round. Fitted to a small GPT.
    doubling_group: f64 = 48.0, 1.0..=4096.0;
    /// Members need this root of the staleness times as many steps for the same loss. Fitted to the same GPT.
    staleness_root: u8 = 7, 1.0..=32.0;
    /// Joining does not pay if a run has fewer steps than this multiple of the staleness. Fitted to the same GPT.
    paying_stalenesses: f64 = 6.0, 0.0..=1000.0;
    /// With overlap, a step by which a round's result comes late adds as much staleness as this number of steps in the round.
    delay_staleness: f64 = 1.0, 0.0..=1000.0;
    /// With overlap, a member takes up to this multiple of a round's steps while its record travels. Then it waits.
    ahead_rounds: f64 = 3.0, 0.0..=1000.0;
    /// With overlap, a script's fragment is sent again after as few as this number of steps, if its
    /// groups are not dense. With 0, and with dense groups, the fewest are `local_steps`.
    period_min: u16 = 0, 0.0..=1024.0;
    /// A script's record looks ahead by at most this multiple of the cosine between its successive
    /// pseudo-gradients.
    lookahead: f64 = 0.0, 0.0..=4.0;
    /// A node with a link to every member, and with up to this number of neighbors, gets votes and
    /// small records from their authors without asking. With 0, all news is gossiped.
    direct_neighbors_max: u8 = 0, 0.0..=255.0;
    /// Rounds do not grow so long that a run has fewer.
    rounds_min: u16 = 12, 1.0..=65535.0;
    /// The fewest rounds if members have own files. Such members drift apart sooner.
    own_files_rounds_min: u16 = 100, 1.0..=65535.0;
    /// Binary logarithm of the group size until times are known. With more than eight senders, groups are twice as large.
    first_group_log2: u8 = 5, 0.0..=7.0;
    /// Steps in which the learning rate of a built-in model rises at the start, unless that is more than a tenth of the run.
    warmup_steps: u16 = 20, 0.0..=65535.0;
    /// AdamW adds this to the size of a gradient before it divides by that. Smaller gradients take steps in proportion, as with SGD.
    adam_epsilon: f64 = 1e-8, 1e-12..=1000.0;
    /// The decay of the gradient's mean in AdamW. A member with one step per round would follow the gradients of ten rounds ago.
    adam_momentum: f64 = 0.9, 0.0..=0.999;
    /// AdamW's weight decay.
    weight_decay: f64 = 0.01, 0.0..=1.0;
    /// A member with few own rows takes a part of a round's steps, rounded up. With 1, it shortens them to make up for the rounding.
    exact_shares: u8 = 0, 0.0..=1.0;
    /// A built-in model lengthens its pseudo-gradient up to this factor where the agreed model hardly moves. With 1, it never does.
    outer_gain_max: f64 = 1.0, 1.0..=1000.0;
    /// That factor is 1 where updates have this multiple of the learning rate, per unit of epsilon, times the root of a round's steps.
    outer_length: f64 = 0.1, 0.001..=1000.0;
    /// The exponent `p` of the outer step is zero up to two to the power of this number of steps per byte.
    power_from_log2: u8 = 4, 0.0..=32.0;
    /// It would reach 1 after this number of further doublings.
    power_doublings: u8 = 5, 1.0..=64.0;
    /// The largest `p`, in eighths.
    power_8_max: u8 = 6, 0.0..=8.0;
    /// Binary logarithm of the largest *dense* groups. With these, most numbers have several senders, and the update is nearly their mean.
    dense_group_log2: u8 = 2, 0.0..=7.0;
    /// The largest `p` with dense groups, in eighths. These have a gain of their own.
    dense_power_8_max: u8 = 3, 0.0..=8.0;
    /// With overlap, `N^p` is at most two to the power of this many eighths. Members send a number again before they have merged it, so
    /// it can be added that often.
    overlap_overshoot_8: u8 = 12, 0.0..=32.0;
    /// The gain of a dense update grows up to this number of independent records. With 10, training on MNIST is unstable.
    gain_records_max: f64 = 4.0, 1.0..=16.0;
    /// If members may lie, records are clipped to this multiple of the median norm.
    median_clip: f64 = 1.0, 1.0..=1000.0;
    /// If some members have other classes than most, records are clipped to this multiple instead,
    /// until members report [harm](super::harm). It is 0 in other runs.
    other_classes_clip: f64 = 0.0, 0.0..=1000.0;
    /// The clip grows to that multiple in this many rounds, and harm must last as long. With 5,
    /// honest sites whose classes overlap are taken for liars in long runs.
    harm_rounds: u16 = 10, 1.0..=65535.0;
    /// In each block, a robust update clips a record to this multiple of the median norm. Otherwise, an attacker could spend its whole
    /// norm on one sensitive tensor.
    block_clip: f64 = 3.0, 1.0..=1000.0;
    /// The part of a pass over the model in a member's trust.
    trust_rate: f64 = 0.3, 0.001..=1.0;
    /// A member is left out if its trust is lower than the median by this part of the median.
    trust_margin: f64 = 0.5, 0.0..=10.0;
    /// It must also be lower by this much. Honest members whose rows differ hardly agree, so their median trust is near zero.
    trust_gap: f64 = 0.0, 0.0..=2.0;
    /// And by this much, divided by the root of a fragment's parameters. The cosines of small fragments differ by chance.
    trust_noise: f64 = 0.0, 0.0..=1000.0;
    /// Only for logs of protocol 21: with 1, a member has a trust for each fragment. With 0, it has one for all.
    fragment_trust: u8 = 1, 0.0..=1.0;
    /// A record with less than this part of the median norm stands for less than a whole member. So it does not dilute the others.
    whole_norm: f64 = 0.5, 0.001..=1.0;
    /// For this number of heights, MoNNA still counts on a member whose records are missing. So late records do not switch it off.
    seen_heights: u8 = 8, 1.0..=32.0;
    /// The part of the residual that outlasts a round. The agreed model moves on, so old parts of it no longer fit.
    residual_decay: f64 = 0.97, 0.0..=1.0;
    /// The others' records deliver a part of a script's residual, so it loses this multiple of
    /// `(N^p − 1) / G` at each cut, if that is more than `residual_decay` takes. Its own part
    /// falls with that. This applies to groups of 16 or more.
    overshoot_decay: f64 = 0.0, 0.0..=128.0;
    /// The part of the residual that a built-in model keeps in its weights. With none, it would learn the same again in each round.
    own_part: f64 = 0.6, 0.0..=1.0;
    /// The part of the residual that a script keeps in its weights. What it lacks, it learns again, which lengthens its steps. A
    /// script's learning rate may leave no room for that: with 0.6, an LSTM learns less than alone.
    script_own_part: f64 = 0.8, 0.0..=1.0;
    /// A script that is behind sends records of at most this multiple of the norm that its steps would have with the fastest member.
    behind_norm: f64 = 1.25, 0.1..=1000.0;
    /// With overlap, that multiple is multiplied by this power of the part of the run's steps that the script has taken.
    behind_power: f64 = 0.5, 0.0..=4.0;
    /// A member has finished if its script ends after this part of the run's steps. It still counts for the run's tolerance then.
    finished_part: f64 = 0.9, 0.0..=1e9;
    /// If nobody may lie, records are clipped to this multiple of the references' norm. A fast member's allowance grows by this factor per record.
    accident_norm: f64 = 1.5, 1.0..=1e9;
    /// A record is left out if it has more than this multiple of the references' norm. After two such records,
    /// a member stays out until it needs no clip.
    long_norm: f64 = 8.0, 1.0..=1e9;
    /// Of two or three members, one is accepted for good when its mean cosine with the others reaches this.
    accepted_cosine: f64 = 0.15, -1.0..=1.0;
    /// Until then, it is left out while that cosine is below this.
    opposed_cosine: f64 = -0.1, -1.0..=1.0;
    /// Only for logs of protocol 21: it counts again when that cosine has risen to this.
    returning_cosine: f64 = 0.1, -1.0..=1.0;
    /// It is accepted, too, when its mean cosine in the output layer's bias falls to this. Then it has other classes.
    other_classes_cosine: f64 = -0.45, -1.0..=1.0;
    /// While that cosine is below this, it is not left out.
    doubtful_classes_cosine: f64 = -0.3, -1.0..=1.0;
    /// If nobody may lie, a value of a buffer counts if it is within this number of doublings of the references'.
    buffer_octaves: u16 = 2, 0.0..=512.0;
    /// People are told if more than this part of a member's buffers is further away.
    far_buffers: f64 = 0.4, 0.0..=1.0;
}

impl Fit {
    /// Whether some members have other classes than most, so that all report [harm](super::harm).
    pub fn has_other_classes(&self) -> bool {
        self.other_classes_clip > 0.0
    }

    /// The numbers of a new run of sites with own files, whose AdamW has this large epsilon.
    pub fn of_sites(adam_epsilon: f64) -> Fit {
        Fit {
            adam_epsilon,
            adam_momentum: 0.0,
            weight_decay: 0.0,
            outer_gain_max: 30.0,
            // A lengthened residual would carry a member far from the agreed model.
            own_part: 0.0,
            own_files_rounds_min: 200,
            // Honest records differ in norm, and those of sites with rare classes are the longest.
            median_clip: 1.5,
            exact_shares: 1,
            trust_gap: 0.3,
            // A record is as long as its site is large, and no site can have a wrong learning rate.
            accident_norm: 1e9,
            long_norm: 1e9,
            ..Fit::default()
        }
    }

    /// The numbers of a new run of scripts that train on while records travel. Their rounds are as
    /// short as the links allow.
    pub fn of_scripts() -> Fit {
        Fit {
            period_min: 4,
            lookahead: 1.0,
            overshoot_decay: 2.0,
            direct_neighbors_max: 16,
            // These rounds are as long as their delay, so that need not count twice. Without it,
            // the staleness is a third lower.
            delay_staleness: 0.0,
            paying_stalenesses: 9.0,
            dense_power_8_max: 0,
            ..Fit::of_waiting_scripts()
        }
    }

    /// The numbers of a new run of scripts that wait for each exchange.
    pub fn of_waiting_scripts() -> Fit {
        Fit { trust_margin: 0.75, trust_noise: 5.0, ..Fit::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_that_differ_from_their_defaults_are_written() {
        let fit = Fit { trust_rate: 0.1, staleness_root: 5, ..Fit::default() };
        let json = serde_json::to_string(&fit).unwrap();
        assert_eq!(json, r#"{"staleness_root":5,"trust_rate":0.1}"#);
        assert_eq!(serde_json::from_str::<Fit>(&json).unwrap(), fit);
        assert!(Fit::default().ranges().iter().all(|(_, value, range)| range.contains(value)));
    }
}
