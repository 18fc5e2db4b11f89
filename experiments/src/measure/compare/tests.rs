//! Tests of the grid, its table, and a small run of every method.

use super::*;

fn args(out: Option<PathBuf>, resume: bool) -> CompareArgs {
    let flags = "--nodes 4 --links lan --liars 0 --methods fedavg,backprop --seconds 5 --batch 16";
    let model = ModelSpec::Mlp { hidden: Vec::new(), l2: 0.0, clips: false };
    CompareArgs { model, out, resume, ..crate::support::arguments(flags) }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_second_start_skips_what_the_table_has() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("out");
    run(&args(Some(out.clone()), false)).unwrap();
    let csv = fs::read_to_string(out.join("table.csv")).unwrap();
    // Three learning rates of FedAvg, and rumormill, which finds its own.
    let finished = table::parse(&csv).unwrap();
    assert_eq!(finished.len(), 4);
    assert!(finished.iter().any(|result| result.end()[2] > 0.6), "{csv}");
    run(&args(Some(out.clone()), true)).unwrap();
    assert_eq!(fs::read_to_string(out.join("table.csv")).unwrap(), csv);
    let refused = run(&args(Some(out.clone()), false)).unwrap_err().to_string();
    assert!(refused.contains("--resume"), "{refused}");
    let shown = fs::read_to_string(out.join("table.md")).unwrap();
    assert!(shown.contains("| FedAvg |") && shown.contains("Most accurate: "), "{shown}");
}

#[test]
fn the_table_has_the_best_step_and_says_who_is_first() {
    let line = |method: &str, part: u16, curve: &str| {
        format!("d,softmax,home,30,1,10,30,64,1,{method},{part},0.3,1.0,0,0,{curve}")
    };
    let lines = [
        HEADER.to_owned(),
        line("fedavg", 0, "0:0:0.1 1000:10:0.2"),
        line("fedavg", 1, "0:0:0.1 2000000:10:0.9 3000000:30:0.9"),
        line("acid", 0, "0:0:0.1 1000:10:0"),
        line("probe", 0, "0:0:0.1 500:10:0.5 3000:20:0.88"),
    ];
    let finished = table::parse(&lines.join("\n")).unwrap();
    let shown = table::markdown(&finished);
    assert!(shown.contains("| FedAvg | 90.0 | 3.0 MB | 10.0 s | 2.0 MB |"), "{shown}");
    assert!(shown.contains("| A2CiD2 | diverged |"), "{shown}");
    let first = "Most accurate: FedAvg. First at 87.0 %: FedAvg. Fewest bytes to 87.0 %: rumormill, probes.";
    assert!(shown.contains(first), "{shown}");
    let wrong = table::parse(&format!("{HEADER}\na,b")).unwrap_err();
    assert_eq!(wrong.to_string(), "line 2");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn in_equal_steps_all_methods_with_adamw_beat_one_machine() {
    let folder = tempfile::tempdir().unwrap();
    let (out, fixed) = (
        folder.path().join("out"),
        Fixed { steps: Some(200), local_steps: Some(5), group: Some(4) },
    );
    let model = ModelSpec::Mlp { hidden: vec![32], l2: 0.0, clips: false };
    run(&CompareArgs {
        methods: Vec::new(),
        rates: vec![1],
        batch: 4,
        model,
        fixed,
        ..args(Some(out.clone()), false)
    })
    .unwrap();
    let finished = table::parse(&fs::read_to_string(out.join("table.csv")).unwrap()).unwrap();
    let (alone, together): (Vec<_>, Vec<_>) =
        finished.iter().partition(|result| result.cell.method == Method::Alone);
    assert_eq!(together.len(), 4);
    assert!(
        together.iter().all(|result| result.loss < alone[0].loss && result.cell.fixed == fixed),
        "{finished:?}"
    );
}
