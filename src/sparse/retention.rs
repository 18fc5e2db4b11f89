//! How much of its residual a script keeps.
//!
//! Members learn much the same, and a sparse record counts for more than its share of their mean.
//! So the others' records have already delivered a part of a member's residual. That part would
//! count twice if the member sent it later, or kept it in its weights beside the agreed model.

use super::fit::Fit;

/// The others' records deliver at most this part of a residual in one round.
const DELIVERED_MAX: f64 = 0.15;

/// With smaller groups than these, a member soon sends its residual itself. A faster decay then
/// only shortens its steps, and PPO learns less.
const GROUP_LOG2_MIN: u8 = 4;

/// The own part falls by this multiple of the added decay, and by at most this part of itself.
/// Fitted to a small GPT with four members.
const OWN_PER_DECAY: f64 = 2.5;
const OWN_LOSS_MAX: f64 = 0.25;

/// Two factors of a script's residual.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Retention {
    /// The part that outlasts a cut.
    pub(super) decay: f64,
    /// The part that stays in the script's weights at a merge.
    pub(super) own_part: f64,
}

impl Retention {
    /// The factors if records count `overshoot` times their share. A record has one number of each
    /// group, so it delivers less with large groups.
    pub(super) fn new(fit: &Fit, overshoot: f64, group_log2: u8) -> Retention {
        let overshoot = if group_log2 < GROUP_LOG2_MIN { 1.0 } else { overshoot };
        let delivered = fit.overshoot_decay * (overshoot - 1.0) / f64::from(1_u32 << group_log2);
        let decay = fit.residual_decay.min(1.0 - delivered.min(DELIVERED_MAX));
        let own_loss = OWN_PER_DECAY * (fit.residual_decay - decay);
        let own_part = fit.script_own_part - own_loss.min(OWN_LOSS_MAX * fit.script_own_part);
        Retention { decay, own_part }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_gives_up_only_what_others_deliver() {
        for (case, overshoot, group_log2, percents) in [
            ("alone", 1.0, 5, [97.0, 80.0]),
            ("two members", 1.68, 5, [96.0, 77.0]),
            ("four members", 2.83, 5, [89.0, 60.0]),
            ("four members with few bytes", 2.83, 7, [97.0, 80.0]),
            ("four members with more bytes", 2.83, 4, [85.0, 60.0]),
            ("four members with many bytes", 2.83, 3, [97.0, 80.0]),
        ] {
            let kept = Retention::new(&Fit::of_scripts(), overshoot, group_log2);
            let found = [kept.decay, kept.own_part].map(|part| (100.0 * part).round());
            assert_eq!(found, percents, "{case}");
            let usual = Retention::new(&Fit::default(), overshoot, group_log2);
            assert_eq!(usual, Retention { decay: 0.97, own_part: 0.8 }, "{case}");
        }
    }
}
