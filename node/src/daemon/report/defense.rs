//! How many Byzantine members a run withstands with its present members.

use std::fmt;

use rumormill::protocol::Protocol;
use rumormill::run::manifest::Manifest;
use serde::{Deserialize, Serialize};

use crate::config::ingredients::defenses;

/// The Byzantine members that a run withstands now.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Defense {
    /// Among the voters.
    pub votes: usize,
    /// Among the members whose gradients count.
    pub updates: usize,
    /// What protects the updates, or would with four working members. Empty if nothing does.
    pub by: Vec<String>,
    /// Whether each member's influence is bounded even so, as with a black box.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_bounded: bool,
    /// Whether it is a search without audits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub believes_all: bool,
    /// Whether a liar is left out only once it harms the others, as when sites have other classes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_harm: bool,
    /// Whether a gentle push can pass SPSA's defense, and no audit repeats it. That is so with short
    /// records, and in a run that is too large for the bound.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub misses_gentle_push: bool,
}

impl Defense {
    /// That of a run with these numbers of voters and of working members.
    pub(crate) fn new(manifest: &Manifest, voters: usize, working: usize) -> Defense {
        let by = defenses(manifest);
        let updates =
            if by.is_empty() { 0 } else { manifest.faulty_of(manifest.senders_of(working)) };
        Defense {
            votes: manifest.faulty_of(voters.min(manifest.voters_max())),
            updates,
            by,
            is_bounded: manifest.is_black_box() && manifest.surrogate().is_none(),
            believes_all: manifest.surrogate().is_some() && manifest.subspace.audit_permille == 0,
            needs_harm: manifest.sparse.as_ref().is_some_and(|it| it.fit.has_other_classes()),
            misses_gentle_push: misses_gentle_push(manifest, working),
        }
    }

    /// That of a node's run.
    pub(crate) fn of(protocol: &Protocol) -> Defense {
        let (manifest, state) = (protocol.manifest(), protocol.state());
        let working = state.on_duty(manifest).unwrap_or_else(|| state.active(manifest));
        Defense {
            // The bound needs room also for the members that are away.
            misses_gentle_push: misses_gentle_push(manifest, state.roster().len()),
            ..Defense::new(manifest, state.voters().voting().len(), working.len())
        }
    }
}

/// Whether a gentle push can pass in a run of SPSA with this number of members.
fn misses_gentle_push(manifest: &Manifest, members: usize) -> bool {
    let lacks_bound = manifest.probes_momenta() && manifest.momentum_len(members).is_none();
    (manifest.has_short_records() || lacks_bound) && manifest.subspace.audit_permille == 0
}

impl fmt::Display for Defense {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (by, votes, updates) = (self.by.join(" and "), self.votes, self.updates);
        match updates {
            _ if self.believes_all => f.write_str("has no audits, so no member may lie"),
            _ if by.is_empty() && self.is_bounded => {
                f.write_str("bounds each member's influence, but cannot tell a liar from noise")
            }
            _ if by.is_empty() => {
                f.write_str("takes the plain mean of all updates, so no member may lie")
            }
            0 => f.write_str("needs at least four training members to withstand a lying one"),
            _ if self.needs_harm => write!(
                f,
                "leaves out up to {updates} of its members for lying, by {by}, but only once they \
                 harm the others: sites have other classes, so a gentle liar costs accuracy unnamed"
            ),
            _ if self.misses_gentle_push => write!(
                f,
                "leaves out up to {updates} of its members for lying, by {by}; without audits, a \
                 gentle push can still cost some points of accuracy unnamed"
            ),
            1 => write!(f, "withstands 1 lying member, by {by}"),
            _ => write!(f, "withstands {updates} lying members, by {by}"),
        }?;
        match votes {
            _ if votes >= updates => Ok(()),
            0 => {
                f.write_str("; it tolerates no dishonest voter, because it has fewer than 4 voters")
            }
            1 => f.write_str("; it tolerates only 1 dishonest voter"),
            _ => write!(f, "; it tolerates only {votes} dishonest voters"),
        }
    }
}

#[cfg(test)]
mod tests {
    use rumormill::aggregation::Rule;

    use super::*;
    use rumormill::run::manifest::{Costly, MethodKind, Spsa, Subspace};
    use rumormill::sparse::settings::Sparse;
    use rumormill::spsa::size;

    #[test]
    fn the_defense_follows_the_members() {
        let run = Manifest {
            subspace: Subspace {
                selection: Rule::Nna,
                redundancy: 3,
                audit_permille: 50,
                ..Subspace::default()
            },
            ..Manifest::template()
        };
        let text = |run: &Manifest, voters, working| Defense::new(run, voters, working).to_string();
        assert!(
            text(&run, 1, 2).ends_with("at least four training members to withstand a lying one")
        );
        assert_eq!(
            text(&run, 4, 7),
            "withstands 2 lying members, by MoNNA and audits; it tolerates only 1 dishonest voter"
        );
        let blind = Manifest {
            subspace: Subspace { redundancy: 1, audit_permille: 0, ..run.subspace },
            ..run
        };
        assert!(text(&blind, 7, 7).ends_with("plain mean of all updates, so no member may lie"));
    }

    #[test]
    fn spsa_with_short_records_or_without_the_bound_claims_to_withstand_liars_only_with_audits() {
        let text = |audit_permille, parameters, probes, costly| {
            let subspace = Subspace {
                selection: Rule::Nna,
                redundancy: 3,
                audit_permille,
                parameters,
                ..Subspace::default()
            };
            let mut run = Manifest { method: MethodKind::Spsa, subspace, ..Manifest::template() };
            run.spsa = Some(Spsa { costly, ..size::settings(&run, None, probes) });
            Defense::new(&run, 7, 7).to_string()
        };
        assert!(text(0, 5000, None, None).starts_with("withstands 2 lying members"));
        let costly = Some(Costly { rounds: 600, watched_rows: 32 });
        for (parameters, probes, costly) in
            [(5000, None, costly), (5000, Some(24), None), (1 << 20, None, None)]
        {
            assert!(text(50, parameters, probes, costly).starts_with("withstands 2 lying members"));
            let unaudited = text(0, parameters, probes, costly);
            assert!(unaudited.starts_with("leaves out up to 2"), "{unaudited}");
            assert!(unaudited.contains("gentle push"), "{unaudited}");
        }
    }

    #[test]
    fn a_run_with_other_classes_does_not_claim_to_withstand_every_liar() {
        let text = |other_classes_clip| {
            let mut sparse = Sparse::new(vec![1000], 100, false);
            sparse.fit.other_classes_clip = other_classes_clip;
            Defense::new(&Manifest::template().with_sparse(sparse), 7, 7).to_string()
        };
        assert_eq!(text(0.0), "withstands 2 lying members, by MoNNA");
        assert!(text(6.0).starts_with("leaves out up to 2") && text(6.0).contains("gentle liar"));
    }
}
