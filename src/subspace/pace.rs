//! The pace of a run with local steps: how many steps each member takes alone in a round.
//!
//! In a round, a member takes steps of SGD within the subspace that the round's directions span ([`crate::learner`]).
//! Then it sends one byte per direction: the mean projected gradient along its path. More steps per round save exchanges. But a long
//! path leads away from those of the others.
//!
//! Once per height, each member reports how long a gradient and an exchange take there. So all members derive the same
//! numbers of steps for the height after next:
//!
//! ```text
//! H   = 4 · exchange / gradient          medians over members, between the manifest's two numbers of steps
//! H_i = H · gradient / gradient_i        at most H, at least 1; 1 for a member that has reported nothing
//! ```
//!
//! So a round lasts equally long for all members, and a slow one takes fewer steps. Its path counts only as far as it led.
//!
//! If exchanges take almost no time, several members measure each slot. Their mean is less noisy, and the additional bytes
//! do not make the round longer. If some members only run forwards, the others measure their slots, too.

use bincode::{Decode, Encode};

use crate::base::statistics::lower_median;
use crate::run::manifest::Manifest;
use crate::subspace::projected_gradient::Gradient;

/// Number of steps in the first heights. They are few, because the learning rate is not known well there, and because all
/// members are audited.
pub(crate) const FIRST: u16 = 4;

/// How many times longer than an exchange the steps of a round take.
const EXCHANGES: f64 = 4.0;

/// Number of members that measure each slot if exchanges take almost no time. Measured on a LAN: 3 members give 95.7 %
/// instead of 94.7 %.
const COPIES: u16 = 3;

/// Exchanges take almost no time if the steps of a round take this number of times longer.
const NEGLIGIBLE: f64 = 10.0;

/// Number of bytes in which a member reports both times.
pub(crate) const REPORT_LEN: usize = 2;

/// What a member says of its work in a height.
#[derive(Clone, Copy, Debug)]
pub struct PaceReport {
    /// How it measures.
    pub gradient: Gradient,
    /// How long a gradient and an exchange take.
    pub times: [u8; REPORT_LEN],
}

/// The shortest time that a byte can tell, in seconds.
const SHORTEST_S: f64 = 1e-6;

/// The numbers of steps in a round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Pace {
    /// Steps of the usual member.
    pub usual: u16,
    /// How many times more slots a member measures than the manifest says.
    pub copies: u16,
    /// Steps of each member, by origin. Members that are missing at the end take the usual number.
    by_origin: Vec<u16>,
}

impl Pace {
    /// The pace before any member has reported its times.
    pub fn first(manifest: &Manifest) -> Pace {
        Pace { usual: manifest.subspace.local_steps.min(FIRST), copies: 1, by_origin: Vec::new() }
    }

    /// The pace that follows from what members have reported, by origin.
    pub fn next(manifest: &Manifest, reports: &[Option<PaceReport>]) -> Pace {
        let times =
            |kind: usize| reports.iter().map(move |report| decode(report.as_ref()?.times[kind]));
        let usual_time = |kind: usize| lower_median(times(kind).flatten());
        let Some(gradient) = usual_time(0) else {
            return Pace { usual: manifest.subspace.local_steps, copies: 1, by_origin: Vec::new() };
        };
        let [least, most] =
            [manifest.subspace.local_steps, manifest.subspace.local_steps_max].map(f64::from);
        let exchange = usual_time(1).unwrap_or(0.0);
        let usual = (EXCHANGES * exchange / gradient).clamp(least, most).round();
        // The report of a member that takes too long does not arrive. With a single step, it does.
        let steps = |own: Option<f64>| own.map_or(1.0, |own| (usual * gradient / own).round());
        let by_origin = times(0).map(|own| steps(own).clamp(1.0, usual) as u16).collect();
        let is_negligible =
            usual_time(1).is_some_and(|exchange| NEGLIGIBLE * exchange < usual * gradient);
        let copies = if is_negligible { COPIES } else { 1 };
        let all = reports.iter().flatten().count();
        let stepping =
            reports.iter().flatten().filter(|report| report.gradient == Gradient::Backprop);
        let copies = copies.max((all as f64 / stepping.count().max(1) as f64).round() as u16);
        let copies = if manifest.subspace.redundancy == 1 { copies } else { 1 };
        Pace { usual: usual as u16, copies, by_origin }
    }

    /// Lets a member take a single step.
    pub(crate) fn take_one_step(&mut self, origin: usize) {
        self.by_origin.resize(self.by_origin.len().max(origin + 1), self.usual);
        self.by_origin[origin] = 1;
    }

    /// The number of steps of a member.
    pub fn steps(&self, origin: usize) -> u16 {
        self.by_origin.get(origin).copied().unwrap_or(self.usual)
    }
}

/// A time in one byte, with eight codes per octave. Zero means that the time is not known.
pub fn encode(seconds: Option<f64>) -> u8 {
    let code = seconds.map(|seconds| 8.0 * (seconds / SHORTEST_S).log2());
    code.filter(|code| !code.is_nan()).map_or(0, |code| code.round().clamp(1.0, 255.0) as u8)
}

/// The time of a byte. It is computed by products alone, so it is the same on every machine.
fn decode(byte: u8) -> Option<f64> {
    /// The eighth root of two.
    const ROOT: f64 = 1.090_507_732_665_257_7;
    (byte > 0).then(|| (0..byte).fold(SHORTEST_S, |time, _| time * ROOT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::manifest::Subspace;

    fn manifest() -> Manifest {
        Manifest::template_with(Subspace {
            local_steps: 20,
            local_steps_max: 60,
            ..Subspace::default()
        })
    }

    fn after(times: &[[f64; 2]]) -> Pace {
        let reports: Vec<_> =
            times.iter().map(|times| report(Gradient::Backprop, times.map(Some))).collect();
        Pace::next(&manifest(), &reports)
    }

    fn report(gradient: Gradient, seconds: [Option<f64>; 2]) -> Option<PaceReport> {
        Some(PaceReport { gradient, times: seconds.map(encode) })
    }

    #[test]
    fn slow_exchanges_make_long_rounds_within_the_bounds() {
        let usual = |exchange| after(&[[0.01, exchange]; 3]).usual;
        assert_eq!([0.0, 0.01, 10.0].map(usual), [20, 20, 60]);
        assert!((38..=42).contains(&usual(0.1)), "{}", usual(0.1));
    }

    #[test]
    fn a_slow_member_takes_fewer_steps_and_changes_nothing_for_the_others() {
        let pace = after(&[[0.01, 0.0], [0.1, 0.0], [0.001, 0.0], [0.01, 0.0], [90.0, 0.0]]);
        assert_eq!(
            (pace.usual, pace.steps(1), pace.steps(2), pace.steps(4), pace.steps(9)),
            (20, 2, 20, 1, 20)
        );
    }

    #[test]
    fn fast_links_carry_several_measurements_of_each_slot() {
        let copies = |exchange| after(&[[0.01, exchange]; 3]).copies;
        assert_eq!([0.0001, 0.1].map(copies), [COPIES, 1]);
        let probing = report(Gradient::Probe, [None, Some(0.1)]);
        let stepping = report(Gradient::Backprop, [Some(0.01), Some(0.1)]);
        assert_eq!(Pace::next(&manifest(), &[probing, stepping, probing, stepping]).copies, 2);
        let late = report(Gradient::Backprop, [None, Some(0.1)]);
        assert_eq!(Pace::next(&manifest(), &[late, stepping, late, stepping]).copies, 1);
    }

    #[test]
    fn members_that_say_nothing_take_one_step() {
        let reports = [None, report(Gradient::Backprop, [None; 2])];
        assert_eq!(Pace::next(&manifest(), &reports).steps(0), 20);
        let reports = [None, report(Gradient::Backprop, [Some(0.01), None])];
        assert_eq!([0, 1].map(|origin| Pace::next(&manifest(), &reports).steps(origin)), [1, 20]);
        assert_eq!(Pace::first(&manifest()).steps(0), FIRST);
    }

    #[test]
    fn a_byte_tells_a_time_within_five_percent() {
        for seconds in [2e-6, 1e-3, 0.7, 60.0, 3000.0] {
            let found = decode(encode(Some(seconds))).unwrap();
            assert!((found / seconds - 1.0).abs() < 0.05, "{seconds} s became {found} s");
        }
        let unknown = [None, Some(f64::NAN)].map(|time| decode(encode(time)));
        assert_eq!(unknown, [None, None]);
        assert_eq!([0.0, f64::INFINITY].map(|time| encode(Some(time))), [1, 255]);
    }
}
