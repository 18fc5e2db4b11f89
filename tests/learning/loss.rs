//! What the settings of the library's runs learn.

use rumormill::aggregation::Rule;
use rumormill_node::LocalPlan;
use rumormill_node::loss::new_run;
use rumormill_node::study::simulated;

use crate::library::Regression;

/// The final loss of a run with these flags of `local`. The initial one is about 1.
fn final_loss(flags: &str, rule: Rule) -> f64 {
    let flags = format!("--method spsa --model softmax --rounds 8 {flags}");
    let words = Vec::from_iter(flags.split(' ').map(String::from));
    let mut plan = LocalPlan::from_flags(&words, simulated::id, &[]).unwrap();
    let founders = plan.prepared.manifest.founders.clone();
    plan.prepared = new_run(Box::new(Regression::new()), founders, 120).unwrap();
    plan.prepared.manifest.lab = true;
    assert_eq!(plan.prepared.manifest.subspace.selection, Rule::Nna);
    plan.prepared.manifest.subspace.selection = rule;
    -simulated::run(&plan, &|| false).unwrap().score
}

#[test]
fn a_loss_is_minimized_by_two_members() {
    let loss = final_loss("--nodes 2", Rule::Nna);
    assert!(loss < 1e-3, "{loss}");
}

#[test]
fn a_loss_is_minimized_beside_liars_only_with_the_defense() {
    let flags = "--nodes 7 --faulty 2:sign-flip:10";
    let defended = final_loss(flags, Rule::Nna);
    let undefended = final_loss(flags, Rule::Mean);
    assert!(defended < 1e-3 && undefended > 10.0 * defended, "{defended} and {undefended}");
}
