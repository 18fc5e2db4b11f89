//! Nearest-neighbor averaging, and attacks on it.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use rumormill::baselines::monna::{average, distance, nearest};
use serde::Deserialize;
use serde_json::Value;

use super::{AVERAGE, AVERAGE_F32, Cases};
use crate::theory::attack::{self, Attack};

#[derive(Deserialize)]
pub(super) struct NnaFile {
    cases: Vec<NnaCase>,
    attacks_on_honest5: Option<NnaAttacks>,
    factor_search_trace: Option<BTreeMap<String, Value>>,
}

#[derive(Deserialize)]
struct NnaCase {
    name: String,
    dtype: String,
    m: usize,
    f: usize,
    vectors: Vec<Vec<f64>>,
    nodes: Vec<NnaPivot>,
}

#[derive(Deserialize)]
struct NnaPivot {
    pivot: usize,
    kept_count: usize,
    selected_in_order: Vec<usize>,
    distances: Vec<f64>,
    mixed: Vec<f64>,
    mixed_iter2: Vec<f64>,
}

#[derive(Deserialize)]
struct NnaAttacks {
    honest_mean: Vec<f64>,
    honest_std_unbiased: Vec<f64>,
    searched_factor_little: f64,
    searched_factor_empire: f64,
    outputs: BTreeMap<String, Vec<f64>>,
}

pub(super) fn nna_file(file: &NnaFile, tally: &mut Cases) -> Result<()> {
    for case in &file.cases {
        let list: Vec<&[f64]> = case.vectors.iter().map(Vec::as_slice).collect();
        let equal = list.iter().all(|vector| vector.len() == list[0].len());
        if list.len() != case.m || case.f >= case.m || !equal {
            bail!("case {}: m, f and vectors do not fit", case.name);
        }
        if list.iter().any(|vector| vector.iter().any(|value| !value.is_finite())) {
            bail!("case {}: a vector is not finite", case.name);
        }
        let tolerance = if case.dtype == "float32" { AVERAGE_F32 } else { AVERAGE };
        let dim = list[0].len();
        let mix = |pivot: &[f64]| {
            let kept = nearest(pivot, &list, case.m - case.f);
            let mut mixed = vec![0.0; dim];
            average(kept.iter().map(|neighbor| list[neighbor.index]), &mut mixed);
            (kept.iter().map(|neighbor| neighbor.index).collect::<Vec<_>>(), mixed)
        };
        for node in &case.nodes {
            let pivot = *list
                .get(node.pivot)
                .with_context(|| format!("case {}: no vector {}", case.name, node.pivot))?;
            let (selected, mixed) = mix(pivot);
            let distances: Vec<f64> = list.iter().map(|vector| distance(pivot, vector)).collect();
            tally.case(|check| {
                check.same(&selected.len(), &node.kept_count);
                check.same(&selected, &node.selected_in_order);
                check.all_near(&distances, &node.distances, tolerance);
                check.all_near(&mix(&mixed).1, &node.mixed_iter2, tolerance);
                check.all_near(&mixed, &node.mixed, tolerance);
            });
        }
    }
    if let Some(attacks) = &file.attacks_on_honest5 {
        let base = file.cases.iter().find(|case| case.name == "honest5_byz2_far");
        let base = base.context("attacks_on_honest5 needs the case honest5_byz2_far")?;
        let honest = base.vectors.get(..5).context("honest5_byz2_far has 5 honest vectors")?;
        nna_attacks(attacks, &honest.iter().map(Vec::as_slice).collect::<Vec<_>>(), tally)?;
    }
    for (name, probed) in file.factor_search_trace.iter().flatten() {
        let score: fn(f64) -> f64 = match name.as_str() {
            "note" => continue,
            "concave" => |x| -(x - 2.3) * (x - 2.3),
            "unbounded" => |x| x,
            other => bail!("unknown factor search {other:?}"),
        };
        let theirs: Vec<f64> = serde_json::from_value(probed.clone())?;
        let (_, ours) = attack::search(theirs.len(), score);
        tally.case(|check| check.all_near(&ours, &theirs, AVERAGE));
    }
    Ok(())
}

fn nna_attacks(attacks: &NnaAttacks, honest: &[&[f64]], tally: &mut Cases) -> Result<()> {
    const FAULTY: usize = 2;
    let mean = attack::mean(honest);
    let little = Attack::Alie.search(honest, FAULTY, 16);
    let empire = Attack::Foe.search(honest, FAULTY, 16);
    tally.beside(|check| {
        check.all_near(&mean, &attacks.honest_mean, AVERAGE);
        let deviation = attack::deviation(honest, &mean);
        check.all_near(&deviation, &attacks.honest_std_unbiased, AVERAGE);
        // The file's factors have about single precision: they differ by 3e-8 from the factors that its own outputs
        // imply. So they are compared in single precision and left out of the largest difference. The outputs below
        // check the factors to 1e-12.
        let pairs =
            [(little, attacks.searched_factor_little), (empire, attacks.searched_factor_empire)];
        check.right &= pairs.iter().all(|(ours, theirs)| (ours - theirs).abs() <= AVERAGE_F32);
    });
    let times = |factor: f64| mean.iter().map(|value| factor * value).collect::<Vec<f64>>();
    for (name, theirs) in &attacks.outputs {
        let ours = match name.as_str() {
            "little_factor_1.5" => Attack::Alie.vector(honest, 1.5),
            "little_factor_1.5_negative" => Attack::Alie.vector(honest, -1.5),
            "empire_factor_1.1" => Attack::Foe.vector(honest, 1.1),
            "signflipping" => times(-1.0),
            "scaledSF" => times(-(honest.len() as f64) / FAULTY as f64),
            "little_search16_vs_cva" => Attack::Alie.vector(honest, little),
            "empire_search16_vs_cva" => Attack::Foe.vector(honest, empire),
            other => bail!("unknown attack {other:?}"),
        };
        tally.case(|check| check.all_near(&ours, theirs, AVERAGE));
    }
    Ok(())
}
