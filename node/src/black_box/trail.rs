//! Whether a parameter was still on its way when its run ended. With a sigma far below its size, it
//! may need more calls than a run has.

/// Between this number of points and twice as many are kept.
const POINTS: usize = 8;

/// A parameter is on its way if the run's second half has moved it by this number of sigmas, and by
/// this part of its whole way.
const SIGMAS_MIN: f64 = 3.0;
const PART_MIN: f64 = 0.02;

/// Points of a run at even intervals.
#[derive(Default)]
pub(super) struct Trail {
    points: Vec<Vec<f64>>,
    /// The binary logarithm of the rounds between two of them.
    interval_log2: u32,
    first_round: u64,
}

impl Trail {
    /// Takes the point of a round.
    pub(super) fn note(&mut self, round: u64, point: &[f64]) {
        if self.points.is_empty() {
            self.first_round = round;
        }
        if round.saturating_sub(self.first_round) >> self.interval_log2 >= self.points.len() as u64
        {
            self.points.push(point.to_vec());
        }
        if self.points.len() == 2 * POINTS {
            self.points = std::mem::take(&mut self.points).into_iter().step_by(2).collect();
            self.interval_log2 += 1;
        }
    }

    /// The parameters that have moved in one direction until the `end`, each with its move in the second half.
    pub(super) fn moving(&self, end: &[f64], sigmas: &[f64]) -> Vec<(usize, f64)> {
        if self.points.len() < POINTS {
            return Vec::new();
        }
        let [start, half, late] =
            [0, 2, 3].map(|quarters| &self.points[quarters * self.points.len() / 4]);
        let moves = (0..end.len()).map(|at| (at, end[at] - half[at]));
        let is_moving = |&(at, way): &(usize, f64)| {
            let last_way = end[at] - late[at];
            way.abs() >= (SIGMAS_MIN * sigmas[at]).max(PART_MIN * (end[at] - start[at]).abs())
                && last_way * way > 0.0
                && (last_way / way).abs() >= PART_MIN
        };
        moves.filter(is_moving).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_that_has_arrived_or_only_jitters_is_not_moving() {
        let point = |round: u64| {
            [round as f64, (round as f64).min(300.0), (round % 2) as f64, -(round as f64)]
        };
        let mut trail = Trail::default();
        for round in 0..1000 {
            trail.note(round, &point(round));
        }
        let moving = trail.moving(&point(1000), &[1.0, 1.0, 1.0, 500.0]);
        assert_eq!(moving, [(0, 488.0)]);
    }
}
