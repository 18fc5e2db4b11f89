//! The runs that a case needs, and their results so far.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::description::roles::Liars;
use crate::verdict::outcome::Outcome;

/// What the faulty nodes do in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    /// They are honest.
    Clean,
    /// They send no gradients, but vote and pass messages on. A perfect defense would reach this.
    Silent,
    /// They attack.
    Attacked,
    /// They attack a run that takes the plain mean, without clipping or audits.
    Undefended,
}

impl Kind {
    pub(super) const ALL: [Kind; 4] = [Kind::Clean, Kind::Silent, Kind::Attacked, Kind::Undefended];

    /// Whether a user's rule acts in it. Where the liars abstain, the mean is what a perfect rule would give.
    pub(super) fn has_rule(self) -> bool {
        matches!(self, Kind::Clean | Kind::Attacked)
    }

    /// What people call it, in a run that `has_liars` or has none.
    pub(super) fn name(self, has_liars: bool) -> &'static str {
        match self {
            Kind::Clean => "clean",
            Kind::Silent => "liars abstain",
            Kind::Attacked => "attacked",
            Kind::Undefended if has_liars => "attacked, no defense",
            Kind::Undefended => "no defense",
        }
    }
}

/// A rule and a distribution of the rows, by their places in `--rules` and `--dirichlet`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Variant {
    pub(super) rule: usize,
    pub(super) shards: usize,
}

/// An attack by some nodes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Case {
    pub(super) variant: Variant,
    /// The attack and its places, without the number of liars.
    pub(super) name: String,
    pub(super) liars: Liars,
}

/// One run.
#[derive(Clone, Debug)]
pub(super) struct Trial {
    pub(super) variant: Variant,
    pub(super) kind: Kind,
    pub(super) seed: u64,
    /// It is empty unless they attack.
    pub(super) liars: Liars,
    pub(super) abstaining: Vec<usize>,
}

impl Case {
    /// One of its runs. It leaves out what does not matter to that run, so cases share their trials.
    ///
    /// Without liars, the clean run is judged against the one without a defense.
    pub(super) fn trial(&self, kind: Kind, seed: u64) -> Trial {
        let kind = match kind {
            Kind::Attacked if self.liars.is_empty() => Kind::Clean,
            Kind::Silent if self.liars.is_empty() => Kind::Undefended,
            kind => kind,
        };
        let mut trial = Trial {
            variant: self.variant,
            kind,
            seed,
            liars: Liars::new(),
            abstaining: Vec::new(),
        };
        match kind {
            Kind::Clean => {}
            Kind::Silent => trial.abstaining = self.liars.keys().copied().collect(),
            Kind::Attacked => trial.liars = self.liars.clone(),
            Kind::Undefended => {
                trial.liars = self.liars.clone();
                trial.variant.rule = 0;
            }
        }
        trial
    }
}

impl Trial {
    /// The nodes that attack or abstain.
    pub(super) fn faulty(&self) -> Vec<usize> {
        self.liars.keys().chain(&self.abstaining).copied().collect()
    }

    /// What identifies it within its study.
    pub(super) fn key(&self) -> String {
        let Trial { variant: Variant { rule, shards }, kind, seed, liars, abstaining } = self;
        let roles = liars.iter().map(|(node, attack)| format!(" @{node}:{attack}"));
        let nodes =
            String::from_iter(roles.chain(abstaining.iter().map(|node| format!(" @{node}"))));
        format!(
            "{}{nodes}; seed {seed}; rule {rule}; shards {shards}",
            kind.name(!liars.is_empty())
        )
    }

    /// What the keys of all trials with this attack contain.
    pub(super) fn mark_of_attack(attack: &str) -> String {
        format!(":{attack}")
    }

    /// What the keys of all trials with the rule at this place of `--rules` contain.
    pub(super) fn mark_of_rule(place: usize) -> String {
        format!("; rule {place};")
    }
}

/// The finished runs, by the keys of their trials.
pub(super) type Results = BTreeMap<String, Outcome>;
