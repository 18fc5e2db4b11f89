//! How fast a run has gone on lately. Its first rounds are slow, because models and links are being prepared.

/// Two earlier states of a run, each as seconds and work done.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Speed {
    marks: Option<[(f64, f64); 2]>,
    /// The last state in which more was done, and the seconds since the one before it.
    last: (f64, f64, f64),
    /// Seconds per unit of work, as measured before the run.
    expected_s: Option<f64>,
}

/// The time grows by this factor from mark to mark. So the speed is that of the last third or half of the time.
const GROWTH: f64 = 1.4;

/// The run has stood still if it has not moved for this many times as long as before, and for this number of seconds.
const STANDSTILL: f64 = 10.0;

impl Speed {
    pub(crate) fn new(expected_s: Option<f64>) -> Speed {
        Speed { expected_s, ..Speed::default() }
    }

    /// Notes how much is done after these seconds.
    pub(crate) fn note(&mut self, seconds: f64, done: f64) {
        let (then, before, gap) = self.last;
        if done > before {
            self.last = (seconds, done, seconds - then);
            // The time of a sleep or an outage says nothing about the speed.
            self.marks.take_if(|_| before > 0.0 && seconds - then > STANDSTILL * gap.max(1.0));
        }
        let [older, newer] = self.marks.get_or_insert([(seconds, done); 2]);
        if done > newer.1 && seconds > GROWTH * newer.0 {
            *older = std::mem::replace(newer, (seconds, done));
        }
    }

    /// Seconds per unit of work. Until two units are done, these are the expected ones.
    pub(crate) fn pace_s(&self, seconds: f64, done: f64) -> Option<f64> {
        let older = self.marks.map(|[older, _]| older).filter(|(_, before)| done >= before + 2.0);
        older.map(|(then, before)| (seconds - then) / (done - before)).or(self.expected_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standstill_is_forgotten() {
        let mut speed = Speed::new(None);
        (0..20)
            .map(f64::from)
            .for_each(|done| speed.note(done + if done < 15.0 { 0.0 } else { 3600.0 }, done));
        assert_eq!(speed.pace_s(3619.0, 19.0), Some(1.0));
    }

    #[test]
    fn a_slow_start_is_forgotten() {
        let mut speed = Speed::new(Some(0.4));
        speed.note(0.0, 0.0);
        assert_eq!(speed.pace_s(3.0, 0.0), Some(0.4));
        (1..=16).map(f64::from).for_each(|done| speed.note(4.0 + done / 2.0, done));
        assert_eq!(speed.pace_s(12.0, 16.0), Some(0.5));
    }
}
