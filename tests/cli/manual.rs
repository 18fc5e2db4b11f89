//! The manual and the help are true: the README's commands run, the reference is current, and all links lead somewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::network::namespaces::Network;
use crate::support::{Home, Running, run, run_command, usually};

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

pub(super) fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

/// The README, and the page with its further examples.
fn examples() -> String {
    read("README.md") + &read("node/docs/guides/examples.md")
}

/// The lines of the examples' blocks of commands under this heading, without their comments.
fn commands_under(heading: &str) -> Vec<String> {
    let examples = examples();
    let section = examples.split_once(&format!("# {heading}\n")).expect(heading).1;
    let blocks = section.split("\n#").next().unwrap().split("```sh\n").skip(1);
    let lines = blocks.flat_map(|block| block.split("```").next().unwrap().lines());
    let commands = lines.map(|line| line.split(" #").next().unwrap().trim().to_owned());
    commands.filter(|line| !line.is_empty()).collect()
}

/// A line of the README as a user's shell runs it, in the folder of `home`.
fn shell(home: &Home, line: &str) -> Command {
    let program = Path::new(env!("CARGO_BIN_EXE_rumormill")).parent().unwrap();
    // A uv that fails stands for none, so that no test downloads PyTorch.
    let _ = std::fs::create_dir(home.path(".bin"))
        .and_then(|()| std::os::unix::fs::symlink("/bin/false", home.path(".bin/uv")));
    let path = format!(
        "{}:{}:{}",
        program.display(),
        home.path(".bin").display(),
        std::env::var("PATH").unwrap()
    );
    let mut command = home.command_of("sh");
    // Some systems know Python only as python3.
    command.arg("-c").arg(format!("exec {}", line.replace("-- python ", "-- python3 ")));
    // No test opens a port to other machines.
    command.env("PATH", path).env("RUMORMILL_LISTEN", "127.0.0.1:0");
    command
}

/// Runs lines one after the other. Returns what they print.
fn run_all(home: &Home, lines: &[String]) -> String {
    assert!(!lines.is_empty());
    let printed = lines.iter().map(|line| {
        let ended = run_command(&mut shell(home, line));
        assert_eq!(ended.code, 0, "{line}: {ended:#?}");
        ended.stdout + &ended.stderr
    });
    printed.collect()
}

/// Runs a line with `share`, and a friend's line with its ticket. Returns what the friend prints.
fn with_a_friend(home: &Home, share: &str, join: &str) -> String {
    let maker = Running::start(&mut shell(home, share));
    let line = maker.first_line();
    let mut join = join.replace("TICKET", line.rsplit(' ').next().unwrap());
    if share.contains("--with-code") {
        // This stands for the friend's answer. Without uv, the tests' own Python runs the script.
        join += &format!(" --trust {}", maker.wait_for("--trust").rsplit(' ').next().unwrap());
    }
    let printed = run_all(home, &[join]);
    // The maker of a run without scripts stays for late friends.
    if !share.contains(" -- ") {
        maker.wait_for("the run is finished");
        maker.signal("INT");
    }
    assert_eq!(maker.end().code, 0);
    printed
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_readmes_first_commands_install_run_and_test() {
    let [main_job, test] = &commands_under("rumormill")[..] else { panic!("not two") };
    let (install, train) = main_job.split_once(" && ").expect(main_job);
    assert!(install.starts_with("cargo install --locked --path node"), "{install}");
    assert!(read(".ci/run").lines().any(|line| line.ends_with(test)), "{test}");
    let printed = run_all(&Home::empty(), &[format!("{train} --rounds 48")]);
    let ingredients =
        "forward passes only; gossip: Poisson clocks with DADAO's rates; defense: MoNNA";
    assert!(printed.contains(ingredients) && printed.contains("IDENTICAL: all 5"), "{printed}");
}

#[test]
#[ignore = "processes: takes long"]
fn the_readmes_main_job_learns_beside_its_liars() {
    let main_job = &commands_under("rumormill")[0];
    let train = main_job.split_once(" && ").expect(main_job).1;
    let printed = run_all(&Home::empty(), &[train.into()]);
    assert!(printed.contains("IDENTICAL: all 5"), "{printed}");
    let accuracy = printed.split_once("held-out accuracy ").expect(&printed).1;
    usually(accuracy[..5].parse::<f64>().unwrap() >= 96.0);
}

/// The scripts find an ignored test by the part that its reason names, and by the line after that.
#[test]
fn each_ignored_test_is_run_by_a_part_of_ci() {
    let scripts = read(".ci/run") + &read(".ci/release");
    let mut names = BTreeSet::new();
    for file in files(&root(), ".rs") {
        let source = read(&file);
        for (line, next) in source.lines().zip(source.lines().skip(1)) {
            let Some(reason) = line.trim_start().strip_prefix("#[ignore") else { continue };
            let part = reason.strip_prefix(" = \"").and_then(|reason| reason.split_once(": "));
            let is_run = part.is_some_and(|(part, _)| {
                let calls = ["ignored_tests", "tests_with_data"];
                calls.iter().any(|call| scripts.contains(&format!("{call} {part}")))
            });
            assert!(is_run && next.contains("fn "), "{}: {line}", file.display());
            assert!(names.insert(next.trim().to_owned()), "two ignored tests are named {next}");
        }
    }
}

#[test]
#[ignore = "tools: needs root"]
fn the_readmes_machines_find_each_other() {
    let network = Network::new("readme", |network| network.two_switches(4, 2));
    let lines = commands_under("Machines that find each other");
    let [init, nodes @ ..] = &lines[..] else { panic!("no commands") };
    let home = Home::empty();
    run_all(&home, std::slice::from_ref(init));
    let start = |(host, line): (usize, &String)| {
        let (host, line) = (network.namespace(&format!("h{host}")), line.trim_end_matches(" &"));
        let mut command = shell(&home, &format!("ip netns exec {host} {line}"));
        Running::start(command.env_remove("RUMORMILL_LISTEN"))
    };
    let ended = Vec::from_iter(nodes.iter().enumerate().map(start)).into_iter().map(Running::end);
    let digests = BTreeSet::from_iter(ended.map(|ended| {
        assert_eq!(ended.code, 0, "{ended:#?}");
        ended.stdout.lines().next().unwrap().to_owned()
    }));
    assert!(digests.len() == 1 && digests.first().unwrap().contains("4 members"), "{digests:?}");
}

#[test]
#[ignore = "processes: takes long"]
fn the_readmes_topology_runs_spsa() {
    let printed = run_all(&Home::empty(), &commands_under("A topology from a petgraph file"));
    assert!(
        printed.contains("Poisson clocks") && printed.contains("IDENTICAL: all 7"),
        "{printed}"
    );
}

#[test]
#[ignore = "processes: takes long"]
fn the_readmes_faulty_peers_are_named_once_each() {
    let [local, _] = &commands_under("Faulty peers")[..] else { panic!("not two") };
    let printed = run_all(&Home::empty(), std::slice::from_ref(local));
    assert_eq!(printed.matches("misbehaves on request").count(), 2, "{printed}");
    assert!(printed.contains("IDENTICAL: all 5"), "{printed}");
    assert_eq!(printed.matches("WARN node 5 is left out").count(), 1, "{printed}");
}

#[test]
#[ignore = "processes: takes long"]
fn the_readmes_study_finds_that_the_defense_holds() {
    let [_, study] = &commands_under("Faulty peers")[..] else { panic!("not two") };
    let home = Home::empty();
    let running = Running::start(&mut shell(&home, study));
    // On a busy machine, all runs together take longer than one wait may.
    for run in 1..=12 {
        running.wait_for(&format!("run {run} of 12 "));
    }
    let ended = running.end();
    assert!(ended.code == 0 && ended.stdout.contains("DEFENSE HOLDS"), "{ended:#?}");
}

#[test]
#[ignore = "processes: downloads a model, and takes long"]
fn the_examples_language_model_learns_from_forward_passes() {
    let home = Home::empty();
    let mut lines = commands_under("A language model from forward passes");
    // The tests' build is slower than a user's, and would plan for more time than a test waits.
    *lines.last_mut().unwrap() += " --seconds 70";
    let printed = run_all(&home, &lines);
    assert!(
        printed.contains("linear probing") && printed.contains("IDENTICAL: all 3"),
        "{printed}"
    );
    assert!(home.path("tuned/model.safetensors").exists());
}

#[test]
#[ignore = "processes: needs Python, and takes long"]
fn the_examples_script_trains_alone_and_with_a_friend() {
    let (home, lines) = (Home::empty(), commands_under("Your PyTorch script"));
    let [before @ .., share, join] = &lines[..] else { panic!("no commands") };
    // The script alone ends above 2.0.
    for printed in [run_all(&home, before), with_a_friend(&home, share, join)] {
        let loss = printed.split_once("held-out loss ").expect(&printed).1;
        let loss: f64 = loss[..5].parse().expect(&printed);
        assert!(loss < 2.5, "{printed}");
        usually(loss < 2.0);
    }
}

#[test]
#[ignore = "processes: needs Python, and takes long"]
fn the_examples_game_is_tuned() {
    let home = Home::empty();
    home.run("example", 0);
    let printed = run_all(&home, &commands_under("A game or a simulator"));
    // It begins at 8, and the best is near 20.
    let hold = printed.rsplit_once("hold = ").expect(&printed).1.split(',').next().unwrap();
    let hold: f64 = hold.parse().expect(&printed);
    assert!(hold > 10.0, "{printed}");
    usually((14.0..35.0).contains(&hold));
}

#[test]
#[ignore = "processes: takes long"]
fn the_readmes_friends_keep_their_rows_in_a_folder_that_has_another_run() {
    let lines = commands_under("Several machines beat one");
    let [example, share, join, predict] = &lines[..] else { panic!("not four") };
    let home = Home::empty();
    run_all(&home, &["rumormill init".into(), example.clone()]);
    let printed = with_a_friend(&home, share, join);
    assert!(printed.contains("its rows alone has") && !printed.contains("warning"), "{printed}");
    assert!(run_all(&home, std::slice::from_ref(predict)).contains("yes,"));
    std::fs::write(home.path("train.py"), "mine").unwrap();
    assert!(home.run("example", 0).stderr.contains("train.py exists"));
    assert_eq!(std::fs::read(home.path("train.py")).unwrap(), b"mine");
}

/// `tests/library` runs the example.
#[test]
fn the_rust_in_the_manual_is_that_of_the_example() {
    let examples = examples();
    let block = examples.split("```rust\n").nth(1).unwrap().split("```").next().unwrap();
    let example = read("node/examples/embed.rs");
    for line in block.lines().filter(|line| !line.starts_with("//")) {
        assert!(example.contains(line), "{line}");
    }
}

#[test]
fn the_examples_have_no_command_without_a_test() {
    assert_eq!(examples().matches("```sh\n").count(), 8);
}

type Row = BTreeMap<String, String>;

fn rows_of(file: &str) -> Vec<Row> {
    let mut table = csv::Reader::from_path(root().join("experiments/results").join(file)).unwrap();
    table.deserialize().map(Result::unwrap).collect()
}

/// `headlines.csv` names the file, the column and the rows of which each figure is the mean.
#[test]
fn the_readmes_figures_are_those_of_their_experiments() {
    let mut known = BTreeSet::new();
    for headline in rows_of("headlines.csv") {
        let has = |row: &Row, condition: &str| {
            let (column, value) = condition.split_once('=').unwrap();
            row[column] == value
        };
        let mut rows = rows_of(&headline["file"]);
        rows.retain(|row| headline["rows"].split(';').all(|condition| has(row, condition)));
        let values = rows.iter().map(|row| row[&headline["column"]].parse::<f64>().unwrap());
        let mean = values.sum::<f64>() / rows.len() as f64;
        let scaled = mean * headline["factor"].parse::<f64>().unwrap();
        let figure = &headline["figure"];
        let decimals = figure.split_once('.').map_or(0, |(_, decimals)| decimals.len());
        assert_eq!(&format!("{scaled:.decimals$}"), figure, "{headline:?}");
        known.insert(figure.clone());
    }
    let readme = read("README.md");
    let section = readme.split_once("# Beside what you would do instead\n").unwrap().1;
    let table = section.lines().take_while(|line| !line.starts_with('#'));
    let bold = table
        .filter(|line| line.starts_with('|'))
        .flat_map(|line| line.split("**").skip(1).step_by(2));
    assert_eq!(BTreeSet::from_iter(bold.map(|text| text.trim_end_matches(" %").to_owned())), known);
}

#[test]
fn the_reference_is_current() {
    assert!(
        run(&["reference"]).stdout == read("node/docs/reference/commands.md"),
        "run `rumormill reference > node/docs/reference/commands.md`, in a build with the feature `language`"
    );
}

/// The commands, by the script that completes them. It knows nothing of the help's groups.
fn commands() -> BTreeSet<String> {
    let script = run(&["completions", "bash"]).stdout;
    let names = script.lines().filter_map(|line| line.trim().strip_circumfix("rumormill,", ')'));
    names.filter(|name| !["help", "reference"].contains(name)).map(str::to_owned).collect()
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn each_short_help_fits_a_screen_and_has_an_example_with_known_flags() {
    let (commands, short, long) = (commands(), run(&["-h"]).stdout, run(&["--help"]).stdout);
    assert!(commands.len() > 30 && short.lines().count() <= 24, "{short}");
    assert_eq!(run::<&str>(&[]).stderr, short);
    for command in commands {
        assert!(short.contains(&format!(" {command}")), "{command}: {short}");
        assert!(long.contains(&format!("\n  {command} ")), "{command}: {long}");
        let [short, long] = ["-h", "--help"].map(|flag| run(&[&command, flag]).stdout);
        assert!(short.lines().count() <= 24, "{short}");
        assert!(long.lines().all(|line| line.chars().count() <= 100), "{long}");
        let examples = short.lines().filter_map(|line| line.strip_prefix("  rumormill "));
        let examples = Vec::from_iter(examples.map(|line| line.split(" -- ").next().unwrap()));
        assert!(!examples.is_empty(), "{short}");
        for example in examples {
            let (words, flags): (Vec<_>, Vec<_>) =
                example.split(' ').partition(|word| !word.starts_with("--"));
            let is_inner = ["topology", "fault"].contains(&words[0]);
            let help =
                if is_inner { run(&[words[0], words[1], "--help"]).stdout } else { long.clone() };
            let help = help.split("\nExample").next().unwrap();
            assert!(flags.iter().all(|flag| help.contains(flag)), "{example}: {help}");
        }
    }
}

/// The files with this ending in a folder and below.
fn files(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let found = entries.flat_map(|path| match path.file_name().unwrap().to_str().unwrap() {
        name if name.starts_with('.') || name == "target" => Vec::new(),
        _ if path.is_dir() => files(&path, ending),
        name => Vec::from_iter(name.ends_with(ending).then(|| path.clone())),
    });
    found.collect()
}

#[test]
fn the_page_on_trouble_quotes_what_the_program_says() {
    let source = String::from_iter(files(&root().join("node/src"), ".rs").into_iter().map(read));
    // A long text goes on after a backslash.
    let source = String::from_iter(source.split("\\\n").map(str::trim_start));
    let page = read("node/docs/guides/troubleshooting.md");
    let quotes =
        Vec::from_iter(page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()));
    assert!(quotes.len() > 10);
    for quote in quotes {
        assert!(source.contains(quote), "{quote}");
    }
}

/// The anchors that GitHub gives the headings of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        text.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
    };
    headings.map(anchor).collect()
}

#[test]
fn all_links_of_the_pages_lead_somewhere() {
    let mut broken = Vec::new();
    for page in files(&root(), ".md") {
        let text = read(&page);
        let links = text.split("](").skip(1).map(|rest| rest.split(')').next().unwrap());
        for link in links.filter(|link| !link.starts_with("http")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let target = if target.is_dir() { target.join("README.md") } else { target };
            if !target.exists() || !(anchor.is_empty() || anchors(&read(&target)).contains(anchor))
            {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}
