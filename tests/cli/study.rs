//! `rumormill study`. Its runs are simulated, so each verdict here is the same under any load.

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
    let page = read(&home, "first/report.html");
    assert!(page.contains("DEFENSE HOLDS") && page.contains("=&lt;i&gt;d"), "{page}");
    assert_eq!(page.matches("<svg").count(), 3);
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
        ("--nodes 1", "two nodes"),
        ("--max-cost nan", "--max-cost"),
        ("--dirichlet 0", "Dirichlet"),
        ("--out clean.csv", "name a new folder"),
    ] {
        let said = home.run(&format!("{QUICK} {flags}"), 2).stderr;
        assert!(said.lines().last().unwrap().contains(says), "{flags}: {said}");
    }
    assert!(!home.path("study").exists());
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
