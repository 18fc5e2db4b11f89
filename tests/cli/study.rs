//! `rumormill study`. Its runs are simulated, so each verdict here is the same under any load.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use crate::support::{Home, Running, number, usually};

const QUICK: &str = "study --data clean.csv --model softmax --batch 32 --rounds 32";

fn read(home: &Home, name: &str) -> String {
    fs::read_to_string(home.path(name)).expect(name)
}

fn answer(home: &Home, flags: &str, code: i32) -> Value {
    home.run(&format!("{QUICK} --json {flags}"), code).json()["variants"][0].take()
}

#[test]
fn the_defense_holds_where_the_mean_fails_and_the_kept_command_repeats_the_study() {
    let home = Home::new();
    fs::write(home.path("g.edges"), "a b\nb c\nc =<i>d\n=<i>d a").unwrap();
    let flags = "--topology g.edges --faulty @=<i>d:largest-opposing --seeds 2 --check";
    let held = answer(&home, &format!("{flags} --out first"), 0);
    assert!(held["grade"] == "holds" && held["undefended"]["grade"] == "fails", "{held}");
    let table = read(&home, "first/runs.csv");
    assert!(table.lines().count() == 1 + 4 * 2 && table.contains(",'=<i>d,"), "{table}");
    assert!(!table.contains("stalled"), "{table}");
    let page = read(&home, "first/report.html");
    assert!(page.contains("DEFENSE HOLDS") && page.contains("=&lt;i&gt;d"), "{page}");
    assert_eq!(page.matches("<svg").count(), 3);
    for plot in ["graph", "curves", "attacks"] {
        assert!(page.contains(&read(&home, &format!("first/{plot}.svg"))), "{plot}");
    }
    let curves = read(&home, "first/curves.csv");
    assert!(
        curves.lines().last().unwrap().starts_with("\"attacked, no defense\",32.0,"),
        "{curves}"
    );
    assert!(["<i>", "<script", "src=", "href="].iter().all(|text| !page.contains(text)), "{page}");

    fs::remove_file(home.path("g.edges")).unwrap();
    let command = read(&home, "first/command.txt").replace('\'', "");
    let command = command.trim().strip_prefix("rumormill ").unwrap();
    home.run(command, 0);
    assert_eq!(read(&home, "study/runs.csv"), table);
    let outnumbered = format!("{command} --faulty 2:largest-opposing --check");
    assert!(home.run(&format!("{outnumbered} --out first"), 2).stderr.contains("another study"));
    let failed = home.run(&outnumbered, 6).stdout;
    assert!(failed.lines().last().unwrap().starts_with("DEFENSE FAILS"), "{failed}");
    assert_eq!(read(&home, "study/runs.csv"), table);
}

#[test]
fn a_costly_loss_gets_short_records_for_its_simulated_time_and_the_kept_command_repeats_it() {
    let home = Home::new();
    let flags = "study --model softmax --nodes 4 --family complete --liars 0 --seeds 1";
    let said = home.run(&format!("{flags} --row-ms 4 --seconds 40 --out first"), 0);
    let plan = "at 4 ms per row, which is time for 100 records of 24 probes on 4 rows";
    assert!((said.stdout + &said.stderr).contains(plan));
    let table = read(&home, "first/runs.csv");
    let mut runs = csv::Reader::from_reader(table.as_bytes());
    let rounds = runs.headers().unwrap().iter().position(|name| name == "rounds").unwrap();
    for run in runs.records() {
        let rounds: u64 = run.unwrap()[rounds].parse().unwrap();
        assert!((70..=110).contains(&rounds), "{table}");
    }
    let command = read(&home, "first/command.txt").replace('\'', "");
    home.run(command.trim().strip_prefix("rumormill ").unwrap(), 0);
    assert_eq!(read(&home, "study/runs.csv"), table);

    for (wrong, cause) in [
        ("--row-ms 4", "--seconds"),
        ("--seconds 40", "needs --row-ms"),
        ("--row-ms 0 --seconds 40", "must be from"),
        ("--row-ms 0.001 --seconds 400", "would not count this loss as costly"),
        ("--row-ms 4 --seconds 40 --method sparse", "needs --method spsa"),
        ("--row-ms 4 --seconds 40 --real", "--real"),
    ] {
        let said = home.run(&format!("{flags} {wrong}"), 2).stderr;
        assert!(said.contains(cause), "{wrong}: {said}");
    }
}

#[test]
fn a_search_finds_the_hub_of_a_star_and_the_limit_of_consensus() {
    let home = Home::new();
    let flags = "--nodes 4 --attacks silent --seeds 1 --check --family";
    let star = answer(&home, &format!("{flags} star"), 6);
    assert_eq!(star["fewest_liars"], 1, "{star}");
    assert!(star["reason"].to_string().contains("weakest places: node 0"), "{star}");
    assert_eq!(answer(&home, &format!("{flags} complete"), 0)["fewest_liars"], 2);
}

#[test]
fn a_task_on_which_nothing_is_learned_gets_no_verdict() {
    let home = Home::empty();
    let rows =
        (0..400).map(|row| format!("{},{}\n", row % 7, ["no", "yes"][usize::from(row % 5 == 0)]));
    fs::write(home.path("clean.csv"), format!("x,label\n{}", String::from_iter(rows))).unwrap();
    let answer = answer(&home, "--nodes 4 --faulty 1:sign-flip --seeds 1 --check", 6);
    assert!(answer["reason"].to_string().contains("learned too little"), "{answer}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn rules_and_shards_each_get_a_verdict_and_all_methods_run() {
    let home = Home::new();
    let flags = "--nodes 4 --faulty 1:label-flip --seeds 1";
    let all =
        home.run(&format!("{QUICK} {flags} --rules nna,median --dirichlet 10,1 --json"), 0).json();
    assert!(
        all["variants"][3]["rule"] == "median" && all["variants"][3]["shards"] == "dirichlet:1"
    );
    // The rules share their undefended run.
    assert_eq!(all["runs"], 2 * (2 * 3 + 1));
    for method in ["subspace", "sparse"] {
        let answer = answer(&home, &format!("{flags} --method {method}"), 0);
        assert!(number(&answer["scores"][1]["min"]) > 0.8, "{answer}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn flags_that_a_study_cannot_have_are_refused_before_it_writes() {
    let home = Home::new();
    for (flags, says) in [
        ("--baseline --faulty 1:zero", "--baseline is not for"),
        ("--faulty 1:sybil", "--real"),
        ("--faulty 1:apart", "--method sparse"),
        ("--faulty 1:absent.py", "cannot read the attack absent.py"),
        ("--rules absent.py", "cannot read the rule absent.py"),
        ("--rules own.py --real", "only in the simulator"),
        ("--rules own.py --method subspace", "needs --method spsa"),
        ("--crash 1:20 --real", "need the simulator"),
        ("--split 8:20-40", "all 8 nodes"),
        ("--nodes 1", "two nodes"),
        ("--max-cost nan", "--max-cost"),
        ("--check=-1", "limit of --check"),
        ("--dirichlet 0", "Dirichlet"),
        ("--out clean.csv", "name a new folder"),
    ] {
        let said = home.run(&format!("{QUICK} {flags}"), 2).stderr;
        assert!(said.lines().last().unwrap().contains(says), "{flags}: {said}");
    }
    let said = home.run("study -- python train.py", 2).stderr;
    assert!(said.contains("with --program"), "{said}");
    assert!(!home.path("study").exists());
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_verdict_says_if_an_attack_is_harmless_and_each_run_has_its_left_out_nodes() {
    let home = Home::new();
    let answer = answer(&home, "--nodes 7 --faulty 1:mimic --seeds 1", 0);
    assert!(answer["reason"].to_string().contains("harmless even without a defense"), "{answer}");
    for run in 0..4 {
        assert_eq!(answer["scores"][run]["honest_left_out"], 0.0, "{answer}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn runs_wait_for_crashed_and_split_nodes_that_return_and_stall_without_them() {
    let home = Home::new();
    let flags = "--nodes 4 --family complete --faulty 1:sign-flip --seeds 1";
    for outages in ["--crash 2:20-50", "--split 2:20-50", "--crash @0:10-30 --split 1:50-70"] {
        let answer = answer(&home, &format!("{flags} {outages}"), 0);
        assert_eq!(answer["cases"][0]["end"], "finished", "{outages}: {answer}");
        assert!(number(&answer["scores"][0]["min"]) > 0.8, "{outages}: {answer}");
    }
    let stalled = answer(&home, &format!("{flags} --crash 2:20"), 0);
    assert!(stalled["reason"].to_string().contains("Even without faults, the run stalled"));
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn lines_stay_short_with_many_liars() {
    let flags = "--nodes 19 --faulty 6:sign-flip --seeds 1 --probes 16";
    let ended = Home::new().run(&format!("{QUICK} {flags}"), 0);
    assert!(ended.stderr.contains("(attacked 6:sign-flip, seed 1)"), "{}", ended.stderr);
    assert!(ended.stdout.contains("The 6 faulty nodes had no weight in"), "{}", ended.stdout);
}

/// The liar sends its weight to a file.
#[test]
#[ignore = "tools: needs Python with NumPy"]
fn an_own_attack_learns_when_it_has_lost_its_weight() {
    let home = Home::new();
    let attack = "def attack(honest, weight):
    with open('weights', 'a') as file:
        print(weight, file=file)
    return -honest.mean(0)
";
    fs::write(home.path("own.py"), attack).unwrap();
    answer(&home, OWN, 0);
    let weights = read(&home, "weights");
    let weights: Vec<f64> = weights.lines().map(|line| line.parse().unwrap()).collect();
    assert!(weights[0] == 1.0 && weights.contains(&0.0), "{weights:?}");
}

const OWN: &str = "--nodes 4 --faulty 1:own.py --seeds 1";

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn an_own_attack_sets_the_liars_numbers_and_its_mistakes_get_a_sentence() {
    let home = Home::new();
    let write = |body: &str| {
        fs::write(home.path("own.py"), format!("def attack(honest, liars):\n    {body}\n"))
            .unwrap();
    };
    for (body, flags, says) in [
        ("1 / 0", "", "has raised ZeroDivisionError in line 2"),
        ("return (", "", "has raised SyntaxError"),
        ("return honest", "", "has returned the shape (3, "),
        ("print('hello')", "", "has returned None"),
        ("return honest[0] * float('nan')", "", "has returned NaN"),
        ("import os; os._exit(1)", "", "has ended"),
        ("import time; time.sleep(999)", " --attack-timeout 1", "has not answered within 1 s"),
    ] {
        write(body);
        let said = home.run(&format!("{QUICK} {OWN} --out same{flags}"), 1).stderr;
        assert!(said.contains(&format!("error: the attack own.py {says}")), "{body}: {said}");
    }
    for method in ["spsa", "sparse"] {
        for (factor, grade) in [("liars", "holds"), ("-100", "fails")] {
            write(&format!("return {factor} * honest.mean(0)"));
            let answer = answer(&home, &format!("{OWN} --method {method}"), 0);
            assert_eq!(answer["undefended"]["grade"], grade, "{method}: {answer}");
        }
    }
    home.run("example", 0);
    answer(&home, "--nodes 4 --faulty 1:min_max.py --seeds 1 --real", 0);
}

/// An attack that fails unless it is called once for each liar and round, with a column for each of 14 parameters.
const STRICT: &str = "calls = set()
def attack(honest, round, **more):
    assert (more['liar'], round) not in calls and more['liars'] == 2
    assert honest.shape == (5, len(more['columns'])) and honest.shape[1] >= 14
    assert more['same'].all() == (IS_SPARSE and any(liar == more['liar'] for liar, _ in calls))
    calls.add((more['liar'], round))
    return more['rng'].normal(size=honest.shape[1])";

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn an_attack_is_called_once_for_each_liar_and_round() {
    let home = Home::new();
    for method in ["spsa", "subspace --gradient probe", "sparse"] {
        let is_sparse = if method == "sparse" { "True" } else { "False" };
        let source = STRICT.replace("IS_SPARSE", is_sparse);
        fs::write(home.path("own.py"), source).unwrap();
        answer(&home, &format!("--nodes 7 --faulty 2:own.py --seeds 1 --method {method}"), 0);
    }
}

/// An attack that fails unless `lift` and `project` fit each other, and the weights move against the gradients.
const KNOWING: &str = "import numpy as np
first, total = None, 0
def attack(honest, round, rounds, weights, parameters, project, lift):
    global first, total
    assert rounds == 32 and weights.shape == (parameters,)
    mean, vector = honest.mean(0), np.random.rand(parameters)
    assert np.isclose(project(vector) @ mean / len(mean), lift(mean) @ vector, rtol=1e-2, atol=1e-4)
    first = weights if first is None else first
    total = total + lift(mean)
    assert round < 16 or (weights - first) @ total < 0
    return mean";

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn an_attack_knows_the_weights_and_the_directions_where_the_method_has_them() {
    let home = Home::new();
    fs::write(home.path("own.py"), KNOWING).unwrap();
    answer(&home, OWN, 0);
    let said = home.run(&format!("{QUICK} {OWN} --method sparse"), 1).stderr;
    assert!(said.contains("asks for `weights`, which the sparse method does not offer"), "{said}");
    fs::write(home.path("own.py"), "def attack(honest, lift):\n    return lift(honest)").unwrap();
    let said = home.run(&format!("{QUICK} {OWN}"), 1).stderr;
    assert!(said.contains("ValueError in line 2: `lift` takes "), "{said}");
}

/// A program whose loss is NaN once in 100 calls.
const FLAKY: &str = "import itertools, numpy as np, rumormill
model, calls = {'w': np.zeros(8)}, itertools.count(1)
def loss(rows):
    return float('nan') if next(calls) % 100 == 0 and model['w'].any() else float(((model['w'] - 1) ** 2).sum())
rumormill.serve(model, loss, rows=100)";

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn an_attack_is_called_and_its_user_warned_if_honest_values_are_not_finite() {
    let home = Home::new();
    fs::write(home.path("flaky.py"), FLAKY).unwrap();
    let attack = "def attack(honest):\n    assert abs(honest).sum() < 1e99\n    return honest[0]";
    fs::write(home.path("own.py"), attack).unwrap();
    let mut command =
        home.command("study --nodes 4 --rounds 16 --probes 8 --seeds 1 --faulty 1:own.py");
    command.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../node/python/src"));
    let ended = Running::start(command.args(["--program", "python3 flaky.py"])).end();
    let warning = "some honest values are not finite; the attack own.py gets zeros in their places";
    assert!(ended.code == 0 && ended.stderr.contains(warning), "{ended:#?}");
}

/// A rule with momentum. It fails unless its state has the decided rounds in order, each once.
const STATEFUL: &str = "def aggregate(values, round, members, state, project, lift):
    assert len(members) == len(values)
    seen = state.setdefault('rounds', [])
    assert seen == sorted(set(seen))
    assert round < 31 or len(seen) >= 16
    seen.append(round)
    state['momentum'] = 0.5 * state.get('momentum', 0) + lift(values.mean(0))
    return project(state['momentum'])";

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn a_rule_keeps_the_state_of_the_decided_rounds() {
    let home = Home::new();
    fs::write(home.path("own.py"), STATEFUL).unwrap();
    let answer = answer(&home, "--nodes 4 --liars 0 --seeds 1 --rules own.py", 0);
    assert!(answer["cases"][0]["end"] == "finished", "{answer}");
    assert!(number(&answer["scores"][0]["min"]) > 0.8, "{answer}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_study_without_liars_compares_the_defense_with_none_on_the_same_probes() {
    let home = Home::new();
    let all = home
        .run("study --nodes 7 --liars 0 --rounds 16 --seeds 1 --dirichlet iid,1 --json", 0)
        .json();
    let [alike, unlike] = [0, 1].map(|place| &all["variants"][place]);
    assert!(
        all["runs"] == 4 && alike["shards"] == "iid" && unlike["shards"] == "dirichlet:1",
        "{all}"
    );
    assert_eq!(alike["cases"][0]["reference"], "undefended");
    assert!(alike["reason"].as_str().unwrap().starts_with("The defense costs "), "{alike}");
    assert_eq!(alike["scores"].as_array().unwrap().len(), 2);
}

#[test]
fn the_verdict_names_its_reference_its_limit_and_the_test_that_left_a_liar_out() {
    let home = Home::new();
    let answer = answer(&home, "--nodes 4 --faulty 1:sign-flip --seeds 1 --check 30", 0);
    let reason = answer["reason"].as_str().unwrap();
    assert!(
        reason.contains(", against the ") && reason.contains("limit is 30.0 points (--check)"),
        "{reason}"
    );
    assert!(answer["findings"][1].to_string().contains("(by the "), "{answer}");
}

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn a_seed_repeats_a_random_attack_and_its_modules_belong_to_the_study() {
    let home = Home::new();
    let attack = "import numpy as np\nfrom strength import FACTOR\n\
                  def attack(honest): return FACTOR * np.random.default_rng().normal(size=honest.shape[1])";
    fs::write(home.path("random.py"), attack).unwrap();
    fs::write(home.path("strength.py"), "FACTOR = 9").unwrap();
    let line = format!("{QUICK} --nodes 4 --faulty 1:random.py --seeds 1 --out");
    for folder in ["first", "second"] {
        home.run(&format!("{line} {folder}"), 0);
    }
    assert_eq!(read(&home, "first/curves.csv"), read(&home, "second/curves.csv"));
    fs::write(home.path("strength.py"), "FACTOR = 30").unwrap();
    assert!(home.run(&format!("{line} first"), 2).stderr.contains("another source of an attack"));
}

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn an_own_rule_sets_the_update_and_its_mistakes_get_a_sentence() {
    let home = Home::new();
    let flags = "--nodes 7 --faulty 2:largest-opposing --seeds 1 --rules";
    let write = |body: &str| {
        fs::write(home.path("own.py"), format!("def aggregate(values):\n    {body}\n")).unwrap();
    };
    for (body, more, says) in [
        ("1 / 0", "", "has raised ZeroDivisionError in line 2"),
        ("return values.mean(1)", "", "has returned the shape ("),
        ("import time; time.sleep(999)", " --attack-timeout 1", "has not answered within 1 s"),
    ] {
        write(body);
        let said = home.run(&format!("{QUICK} {flags} own.py --out same{more}"), 1).stderr;
        assert!(said.contains(&format!("error: the rule own.py {says}")), "{body}: {said}");
    }
    home.run("example", 0);
    // A random rule must not split the nodes.
    write(
        "import numpy; assert len(values) >= 5; return values.mean(0) * numpy.random.rand(values.shape[1])",
    );
    let all = home.run(&format!("{QUICK} {flags} trimmed_mean.py,own.py --json"), 0).json();
    let [trimmed, mean] = [0, 1].map(|place| &all["variants"][place]);
    assert!(trimmed["rule"] == "trimmed_mean.py" && mean["cases"][0]["end"] != "split", "{all}");
    let attacked = |answer: &Value| number(&answer["scores"][2]["min"]);
    assert!(attacked(trimmed) > 0.8 && attacked(mean) < 0.6, "{all}");

    write(
        "return -values.mean(0) if abs(values).max() > 50 * abs(values).mean(1).min() else values.mean(0)",
    );
    let harmful = answer(&home, "--nodes 4 --faulty 1:zero --seeds 1 --rules own.py", 0);
    assert!(harmful["reason"].to_string().contains("The defense did harm"), "{harmful}");
}

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn the_examples_of_a_model_an_attack_and_a_rule_make_a_study() {
    let home = Home::empty();
    home.run("example", 0);
    let mut command = home.command(
        "study --nodes 4 --rounds 16 --probes 16 --seeds 1 --faulty 1:min_max.py --rules nna,trimmed_mean.py --json",
    );
    command.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../node/python/src"));
    let ended = Running::start(command.args(["--program", "python3 spirals.py"])).end();
    assert!(ended.code == 0 && ended.json()["runs"] == 7, "{ended:#?}");
    assert!(read(&home, "study/settings.json").contains("\"spirals.py\":"));
}

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn ctrl_c_keeps_the_finished_runs_and_the_same_command_goes_on() {
    let home = Home::new();
    let attack = "import os, time\nwhile not os.path.exists('go'): time.sleep(0.05)\n\
                  def attack(honest): return -honest[0]";
    fs::write(home.path("own.py"), attack).unwrap();
    let line = format!(
        "{QUICK} --nodes 4 --family complete --attacks zero,own.py --seeds 1 --attack-timeout 999"
    );
    let running = Running::start(&mut home.command(&line));
    running.wait_for("run 3 of 4");
    running.signal("INT");
    assert_eq!(running.end().code, 5);
    assert_eq!(read(&home, "study/runs.csv").lines().count(), 1 + 3);
    assert!(read(&home, "study/report.html").contains("has not finished"));
    fs::write(home.path("go"), "").unwrap();
    fs::write(home.path("own.py"), format!("{attack}\n# An edit keeps the other runs.")).unwrap();
    assert!(
        home.run(&line, 0).stderr.contains("going on with the study in study; finished runs: 3")
    );
    home.run(&format!("{line} --out whole"), 0);
    assert_eq!(read(&home, "study/runs.csv"), read(&home, "whole/runs.csv"));
}

#[test]
fn the_other_methods_have_a_run_without_a_defense_too() {
    let home = Home::new();
    for method in ["sparse", "subspace"] {
        // The sparse method has overlap only from 64 parameters on.
        let flags = "--data clean.csv --model mlp:32 --rounds 16 --nodes 4 --faulty 1:sign-flip";
        home.run(&format!("study {flags} --seeds 1 --method {method} --out {method}"), 0);
        assert_eq!(read(&home, &format!("{method}/runs.csv")).lines().count(), 1 + 4);
    }
}

fn assert_both_verdicts(case: &str, grade: &str) {
    let home = Home::empty();
    let line = format!("study --model softmax --seeds 1 --json {case}");
    assert_eq!(home.run(&line, 0).json()["grade"], grade, "{case}");
    usually(home.run(&format!("{line} --real"), 0).json()["grade"] == grade);
}

#[test]
#[ignore = "processes: takes long"]
fn sockets_give_the_simulators_verdict_if_the_defense_holds() {
    for case in [
        "--nodes 7 --faulty 2:sign-flip",
        "--nodes 7 --family complete --faulty 2:scaled-sign-flip --method subspace",
        "--nodes 4 --family complete --faulty 1:sign-flip --method sparse",
        "--nodes 4 --family complete --faulty 1:equivocation",
    ] {
        assert_both_verdicts(case, "holds");
    }
}

#[test]
#[ignore = "processes: takes long"]
fn sockets_give_the_simulators_verdict_if_the_defense_fails() {
    assert_both_verdicts("--nodes 7 --family complete --faulty 4:scaled-sign-flip", "fails");
    assert_both_verdicts("--nodes 4 --family star --faulty @0:silent", "fails");
}

fn rows(home: &Home, name: &str) -> Vec<BTreeMap<String, String>> {
    let table = read(home, name);
    csv::Reader::from_reader(table.as_bytes()).deserialize().map(Result::unwrap).collect()
}

#[test]
fn graphs_and_rates_are_compared_at_one_budget_and_the_kept_command_repeats_that() {
    let home = Home::new();
    fs::write(home.path("=<i>.edges"), "a b\nb c\nc d\nd a").unwrap();
    let flags = "--topology =<i>.edges --family barbell --nodes 8 --rates uniform,optimal";
    let more = "--probes 16 --exchanges-per-second 40 --seeds 1 --json --out first";
    let found = home.run(&format!("{QUICK} {flags} {more}"), 0).json();
    assert!(found["conclusion"].to_string().contains("fewer than 3 seeds cannot tell"), "{found}");

    let runs = rows(&home, "first/runs.csv");
    let cell = |run: usize, name: &str| runs[run][name].parse::<f64>().unwrap();
    let names: Vec<_> =
        runs.iter().map(|run| format!("{} {}", run["graph"], run["rates"])).collect();
    assert_eq!(names, ["'=<i> uniform", "'=<i> optimal", "barbell-8 uniform", "barbell-8 optimal"]);
    for run in 0..4 {
        let per_second = cell(run, "nodes") * cell(run, "exchanges") / cell(run, "seconds");
        assert!((30.0..60.0).contains(&per_second), "{runs:?}");
    }
    assert!(cell(3, "seconds") < cell(2, "seconds"), "{runs:?}");
    let curves = rows(&home, "first/curves.csv");
    let rounds: Vec<&String> = curves.iter().map(|row| &row["round"]).collect();
    assert!(rounds.chunks(17).all(|of_run| of_run == &rounds[..17]), "{rounds:?}");
    let page = read(&home, "first/report.html");
    assert_eq!(page.matches("<svg").count(), 2 + 4);
    assert!(!page.contains("<i>") && page.contains("Quickest was"), "{page}");

    let command = read(&home, "first/command.txt").replace('\'', "");
    home.run(command.trim().strip_prefix("rumormill ").unwrap(), 0);
    assert_eq!(rows(&home, "study/curves.csv"), curves);
}

#[test]
fn a_comparison_has_each_attack_beside_clean_runs_and_slow_links_cost_time() {
    let home = Home::new();
    let flags = "--nodes 4,5 --probes 16 --seeds 1 --json";
    let seconds = |more: &str, out: &str| {
        let found = home.run(&format!("{QUICK} {flags} {more} --out {out}"), 0).json();
        let last = rows(&home, &format!("{out}/runs.csv"))[0]["seconds"].parse::<f64>().unwrap();
        (found, last)
    };
    let (attacked, fast) = seconds("--faulty 1:sign-flip", "fast");
    let cases = attacked["networks"].as_array().unwrap().iter().map(|network| &network["case"]);
    assert!(cases.eq(["No liars", "1 liar: sign-flip"].repeat(2)), "{attacked}");
    let (missed, slow) = seconds("--link-mbit 0.1 --target 101", "slow");
    assert!(slow > 2.0 * fast, "{slow} {fast}");
    assert!(missed["conclusion"].to_string().contains("No network has reached"), "{missed}");

    for (wrong, cause) in [
        ("--nodes 4,5 --check", "a comparison has none"),
        ("--nodes 4 --target 90", "is for a comparison"),
        ("--link-mbit 0", "must be from"),
        ("--exchanges-per-second nan", "must be from"),
        ("--hosts fast --nodes 4", "is not for --hosts"),
        ("--hosts fast", "is no data directory"),
    ] {
        let said = home.run(&format!("study {wrong}"), 2).stderr;
        assert!(said.contains(cause), "{wrong}: {said}");
    }
}
