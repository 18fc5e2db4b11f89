//! What a run is made of: its gradients, the rates of its edges, and its defense.

use rumormill::aggregation::Rule;
use rumormill::run::manifest::Manifest;
use rumormill::subspace::audit::DOUBTERS_MIN;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_topology::rate::RateScheme;

/// What protects a run's updates once it has four members. Empty if nothing does.
pub(crate) fn defenses(manifest: &Manifest) -> Vec<String> {
    let mut names = Vec::new();
    match manifest.subspace.selection {
        _ if manifest.sparse.as_ref().is_some_and(|sparse| sparse.monna) => {
            names.push("MoNNA".into())
        }
        _ if manifest.cannot_compare(DOUBTERS_MIN + 1).is_some() => {}
        Rule::Mean => {}
        Rule::Nnm if manifest.spsa.is_some() => {
            names.push("MoNNA (with SPSA, nnm is another name for nna)".into());
        }
        Rule::Nna | Rule::Nnm => names.push("MoNNA".into()),
        rule => names.push(format!("the rule {rule}")),
    }
    if manifest.subspace.audit_permille > 0 {
        names.push("audits".into());
    }
    names
}

/// One line about a run whose nodes on this machine compute these `gradients`. `members` is `None`
/// if more can join.
pub(crate) fn ingredients(
    manifest: &Manifest,
    gradients: &[Gradient],
    rates: RateScheme,
    members: Option<usize>,
) -> String {
    let probing = gradients.iter().filter(|gradient| **gradient == Gradient::Probe).count();
    let gradients = match gradients.len() - probing {
        _ if manifest.has_scripts() => "computed by each member's script".into(),
        _ if manifest.surrogate().is_some() => {
            "CMA-ES with a quadratic model, from single calls".into()
        }
        _ if manifest.is_black_box() => "SPSA, from pairs of calls".into(),
        0 => "SPSA, from forward passes only".into(),
        _ if probing == 0 => "backward passes".into(),
        others => format!(
            "backward passes at {others} of {} nodes, and SPSA at the others",
            gradients.len()
        ),
    };
    let rates = match rates {
        RateScheme::Uniform => "uniform rates",
        RateScheme::File => "the file's rates",
        RateScheme::Optimal => "DADAO's rates",
    };
    let by = defenses(manifest).join(" and ");
    let defense = match members {
        _ if by.is_empty() && manifest.sparse.is_none() && manifest.surrogate().is_none() => {
            "only clipping".into()
        }
        _ if by.is_empty() || manifest.faulty == Some(0) => "none against liars".into(),
        Some(..4) => "none against liars, which takes four members".into(),
        Some(_) => by,
        None => format!("{by}, if the run has at least four members"),
    };
    format!("gradients: {gradients}; gossip: Poisson clocks with {rates}; defense: {defense}")
}
