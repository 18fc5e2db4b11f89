//! The settings that the successor of an old run gets, because its release did not have them.

use crate::run::manifest::{Manifest, MethodKind, PROTOCOL_VERSION};
use crate::sparse::fit::Fit;
use crate::sparse::settings::Sparse;
use crate::spsa::size;

impl Manifest {
    /// These settings with the rules of a new run. Nothing is measured, so all nodes get the same
    /// result. The caller knows whether the run `can_have_guard`.
    pub fn with_newest_rules(self, can_have_guard: bool) -> Manifest {
        if !self.is_of_earlier_release() {
            return self;
        }
        let mut new = Manifest { version: PROTOCOL_VERSION, ..self.clone() };
        if new.lacks_spsa() {
            new.spsa = Some(size::settings(&new, None, None));
        }
        if self.common_slots() > 0 {
            // Members are now compared in all the slots that they share.
            new.subspace.redundancy = self.subspace.selection.usual_redundancy();
        }
        if !self.ruleset().references {
            // These releases had no overlap, and no guard for some models or for any.
            new.guard = can_have_guard;
            if let Some(sparse) = self.sparse {
                new = new.with_sparse(Sparse { overlap: true, ..sparse });
            }
        }
        let has_scripts = new.has_scripts();
        if let Some(sparse) = &mut new.sparse {
            sparse.fit = sparse.fit.without_retired().or(usual_fit(sparse, has_scripts));
        }
        new
    }

    /// Whether the run has the method SPSA without its settings, as before protocol 24. Its log
    /// has the rules of the subspace method then.
    pub(super) fn lacks_spsa(&self) -> bool {
        self.method == MethodKind::Spsa && !self.is_black_box() && self.spsa.is_none()
    }
}

impl Fit {
    /// Whether a number is set that only the judge of protocol 21 reads.
    pub(super) fn has_retired(&self) -> bool {
        let usual = Fit::default();
        self.fragment_trust != usual.fragment_trust
            || self.returning_cosine != usual.returning_cosine
    }

    /// These numbers without the retired ones.
    fn without_retired(self) -> Fit {
        let Fit { fragment_trust, returning_cosine, .. } = Fit::default();
        Fit { fragment_trust, returning_cosine, ..self }
    }
}

/// The fitted numbers that a new run of this kind gets.
fn usual_fit(sparse: &Sparse, has_scripts: bool) -> Fit {
    if has_scripts && sparse.overlap {
        Fit::of_scripts()
    } else if has_scripts {
        Fit::of_waiting_scripts()
    } else if sparse.fit.outer_gain_max > 1.0 {
        Fit::of_sites(sparse.fit.adam_epsilon)
    } else {
        Fit::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::objective::SCRIPT;

    fn sparse_run(version: u16, model: &str, fit: Fit) -> Manifest {
        let sparse = Sparse { fit, overlap: true, ..Sparse::new(vec![1000], 100, false) };
        Manifest { version, model: model.into(), ..Manifest::template() }.with_sparse(sparse)
    }

    fn next_fit(old: Manifest) -> Fit {
        assert_eq!(old.check(), Ok(()));
        let new = old.with_newest_rules(true);
        assert_eq!(new.check(), Ok(()));
        new.sparse.unwrap().fit
    }

    #[test]
    fn a_successor_gets_the_fit_of_its_kind_where_its_predecessor_has_set_none() {
        let chosen = Fit { trust_margin: 2.0, ..Fit::default() };
        for version in [20, 21, 25] {
            let expected = Fit { trust_margin: 2.0, ..Fit::of_scripts() };
            assert_eq!(next_fit(sparse_run(version, SCRIPT, chosen)), expected);
            assert_eq!(next_fit(sparse_run(version, "softmax", chosen)), chosen);
        }
        assert_eq!(next_fit(sparse_run(PROTOCOL_VERSION, SCRIPT, chosen)), chosen);
        let sites = Fit { trust_gap: 0.0, ..Fit::of_sites(0.3) };
        assert_eq!(next_fit(sparse_run(21, "softmax", sites)), Fit::of_sites(0.3));
    }

    #[test]
    fn retired_numbers_are_refused_in_a_new_run_and_dropped_by_a_successor() {
        let usual = Fit::default();
        for fit in [Fit { fragment_trust: 0, ..usual }, Fit { returning_cosine: 0.5, ..usual }] {
            let new = sparse_run(PROTOCOL_VERSION, "softmax", fit);
            assert_eq!(new.check().unwrap_err().field, "sparse.fit");
            assert_eq!(next_fit(sparse_run(21, "softmax", fit)), usual);
        }
    }

    #[test]
    fn spsa_needs_its_settings_and_a_successor_gets_them() {
        let run = |version| Manifest { version, method: MethodKind::Spsa, ..Manifest::template() };
        assert_eq!(run(PROTOCOL_VERSION).check().unwrap_err().field, "spsa");
        assert_eq!(run(23).check(), Ok(()));
        assert_eq!(run(23).with_newest_rules(true).check(), Ok(()));
    }
}
