//! How the defense has treated each member. Real and simulated nodes are observed in the same way.

use rumormill::base::id::Round;
use rumormill::protocol::{Protocol, Test};
use serde::{Deserialize, Serialize};

/// How the defense has treated a member in the certified rounds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Treatment {
    /// The number of rounds in which it has sent, and got no weight.
    pub rounds_left_out: u64,
    /// The round by which that had happened for the first time.
    pub left_out_by_round: Option<u64>,
    /// The tests that have left it out, as far as the node has seen these rounds.
    #[serde(default)]
    pub left_out_by: Vec<FailedTest>,
    /// The round from which on it is excluded for good.
    pub excluded_from_round: Option<u64>,
    /// Its mean weight before an exclusion, where an average member has 1.
    pub weight: Option<f64>,
    /// Its mean trust in the same rounds, from −1 to 1, if the rule compares members.
    pub trust: Option<f64>,
    /// The correlation of its bytes with their repetitions by auditors.
    pub audit_score: Option<f64>,
}

/// The rounds in which one test has left a member out. They are counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailedTest {
    /// The test.
    pub test: Test,
    /// The number of the rounds.
    pub rounds: u64,
    /// The first one.
    pub first_round: u64,
    /// The last one.
    pub last_round: u64,
}

#[derive(Clone, Default)]
struct Sums {
    left_out_by: Vec<FailedTest>,
    left_out_by_round: Option<u64>,
    weight: f64,
    average_weight: f64,
    trust: f64,
    trusted_rounds: f64,
}

impl Sums {
    fn note_failure(&mut self, test: Test, round: u64) {
        match self.left_out_by.iter_mut().find(|failed| failed.test == test) {
            Some(failed) => {
                failed.rounds += 1;
                failed.last_round = round;
            }
            None => self.left_out_by.push(FailedTest {
                test,
                rounds: 1,
                first_round: round,
                last_round: round,
            }),
        }
    }
}

/// Follows the rounds that a node certifies.
#[derive(Default)]
pub(crate) struct Observer {
    /// The number of rounds that it has seen.
    rounds: u64,
    /// By origin.
    members: Vec<Sums>,
}

impl Observer {
    /// Takes the rounds that were certified since the last call.
    pub(crate) fn observe(&mut self, protocol: &Protocol) {
        let per_height = u64::from(protocol.manifest().rounds_per_height);
        let rounds = protocol.certified() * per_height;
        if rounds <= self.rounds {
            return;
        }
        let state = protocol.state();
        let excluded = state.excluded();
        self.members.resize(state.roster().len(), Sums::default());
        for round in std::mem::replace(&mut self.rounds, rounds)..rounds {
            let Some(update) = protocol.weights(Round(round)) else { continue };
            for &(origin, test) in &update.left_out {
                self.members[origin.index()].note_failure(test, round + 1);
            }
            let average = update.weights.iter().sum::<f64>() / update.weights.len().max(1) as f64;
            for (origin, _) in state.roster().ids() {
                if excluded.get(&origin).is_some_and(|from| round / per_height >= *from) {
                    continue;
                }
                let sums = &mut self.members[origin.index()];
                sums.weight += update.weights.get(origin.index()).unwrap_or(&0.0);
                sums.average_weight += average;
                if let Some(trust) = update.trust.get(origin.index()) {
                    sums.trust += trust;
                    sums.trusted_rounds += 1.0;
                }
            }
        }
        for (sums, credit) in self.members.iter_mut().zip(state.credits(protocol.manifest())) {
            if credit.left_out > 0 {
                sums.left_out_by_round.get_or_insert(rounds.saturating_sub(credit.left_out) + 1);
            }
        }
    }

    /// The treatment of each member, in the roster's order.
    pub(crate) fn treatments(&self, protocol: &Protocol) -> Vec<Treatment> {
        let state = protocol.state();
        let per_height = u64::from(protocol.manifest().rounds_per_height);
        let credits = state.credits(protocol.manifest());
        let excluded = state.excluded();
        let scores = protocol.audit_scores();
        let ratio = |sum: f64, whole: f64| (whole > 0.0).then(|| sum / whole);
        let mut treatments = Vec::new();
        for (origin, _) in state.roster().ids() {
            let sums = self.members.get(origin.index()).cloned().unwrap_or_default();
            treatments.push(Treatment {
                rounds_left_out: credits.get(origin.index()).map_or(0, |credit| credit.left_out),
                left_out_by_round: sums.left_out_by_round,
                left_out_by: sums.left_out_by,
                excluded_from_round: excluded
                    .get(&origin)
                    .map(|from| from.saturating_mul(per_height)),
                weight: ratio(sums.weight, sums.average_weight),
                trust: ratio(sums.trust, sums.trusted_rounds),
                audit_score: scores.get(origin.index()).copied().flatten(),
            });
        }
        treatments
    }
}
