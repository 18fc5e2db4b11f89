//! Compares the flags of `share` with the run file that already exists.

use std::path::Path;

use anyhow::{Context, Result};
use rumormill::aggregation::Rule;
use rumormill::model::objective::ModelSpec;
use rumormill::model::objective::language::{Head, LanguageSpec};
use rumormill::model::params::State;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::settings::ENDLESS_STEPS;
use rumormill::subspace::learning_rate::LocalStepsChoice;

use crate::config::run_file::RunFile;
use crate::console::model_name;
use crate::description::{RunDescription, TaskName};
use crate::launch::earlier_model::with_earlier_model;
use crate::prepare::prepared::Prepared;
use crate::storage::exported::Exported;
use crate::storage::{warm, weights};

/// A flag, its value, and what the run has instead.
type Difference = (String, String, String);

/// The first flag that wants another run than the file at `path` has.
pub(crate) fn contradiction(
    args: &RunDescription,
    members: Option<u16>,
    file: &RunFile,
    path: &Path,
) -> Result<Option<String>> {
    let args = with_earlier_model(args);
    let defaults = RunDescription::default();
    // A member may name other own rows at each start.
    let found = in_inputs(&args, file)?
        .filter(|_| file.run.schema.is_none())
        .or(in_model(&args, &defaults, file)?)
        .or(in_manifest(&args, &defaults, &file.run))
        .or(differs("members", members, file.run.founders.count()));
    let found = if found.is_some() { found } else { in_base(&args, file).context("--from")? };
    Ok(found
        .map(|(flag, asked, has)| format!("--{flag} is {asked}, but {} has {has}", path.display())))
}

fn differs(flag: &str, asked: Option<impl ToString>, has: impl ToString) -> Option<Difference> {
    Some((flag.to_owned(), asked?.to_string(), has.to_string()))
        .filter(|(_, asked, has)| asked != has)
}

fn in_inputs(args: &RunDescription, file: &RunFile) -> Result<Option<Difference>> {
    let mut asked = file.node.inputs.clone();
    args.inputs.put_into(&mut asked);
    let [has, asked] =
        [&file.node.inputs, &asked].map(|inputs| toml::Table::try_from(inputs.with_whole_paths()));
    let has = has?;
    Ok(asked?.iter().find_map(|(key, value)| {
        differs(
            &key.replace('_', "-"),
            Some(value),
            has.get(key).map_or("nothing".into(), toml::Value::to_string),
        )
    }))
}

fn in_model(
    args: &RunDescription,
    defaults: &RunDescription,
    file: &RunFile,
) -> Result<Option<Difference>> {
    let has: ModelSpec = file.run.model.parse()?;
    if args.model.is_some() {
        return Ok(differs("model", Some(args.spec()?), has));
    }
    Ok(match (&has, args.task) {
        (ModelSpec::Regression { .. }, Some(TaskName::Regression)) => None,
        (_, Some(TaskName::Regression)) => differs("task", Some("regression"), has),
        (ModelSpec::Language(ours), _) if args.language != defaults.language => {
            let mut args = args.clone();
            args.inputs.weights.clone_from(&file.node.inputs.weights);
            args.inputs.data.clone_from(&file.node.inputs.data);
            let ModelSpec::Language(asked) = args.spec()? else { return Ok(None) };
            // These defaults follow from weights and data.
            let head = if asked.head == Head::Both { ours.head } else { asked.head };
            let tokens = asked.tokens.or(ours.tokens);
            let asked = LanguageSpec {
                lora: args.language.lora.unwrap_or(ours.lora),
                head,
                tokens,
                ..asked
            };
            let is_open = args.language.lora.is_none()
                && args.language.stages.is_none()
                && asked.allows_linear_probe();
            let name = |spec: &LanguageSpec| model_name(&spec.to_string());
            let LanguageSpec { linear_probe, input_adapters, .. } =
                if is_open { ours.clone() } else { asked.clone() };
            let asked =
                LanguageSpec { linear_probe, input_adapters, cuts_texts: ours.cuts_texts, ..asked };
            differs("weights with its flags", Some(name(&asked)), name(ours))
        }
        _ if args.language != defaults.language => {
            differs("lora or another flag", Some("for language models"), has)
        }
        _ => None,
    })
}

fn in_base(args: &RunDescription, file: &RunFile) -> Result<Option<Difference>> {
    let Some(path) = args.from.as_ref().filter(|_| !file.run.is_black_box()) else {
        return Ok(None);
    };
    if file.run.continues.is_none() {
        return Ok(differs("from", Some(path.display()), "a new model"));
    }
    let mut file = file.clone();
    file.node.inputs.take_commands(&args.inputs);
    let Prepared { dataset, task, .. } = file.prepare()?;
    let parameters = match args.inputs.program {
        Some(_) => weights::read(path)?.1,
        None => warm::parameters(&Exported::read(path)?, &dataset, task.base.layout())?,
    };
    let asked = State::from_base(task.objective()?.tensors(), parameters);
    let asked = asked.map(|asked| if file.run.sparse.is_some() { asked.widened() } else { asked });
    let is_same = asked.is_ok_and(|asked| asked.hash() == task.base.hash());
    Ok(differs("from", (!is_same).then(|| path.display()), "another base model"))
}

fn in_manifest(
    args: &RunDescription,
    defaults: &RunDescription,
    run: &Manifest,
) -> Option<Difference> {
    let steps = u64::from(run.local_steps());
    let step = run.first_learning_rate();
    // Preparations may have used most of the time. Older programs turned it into rounds.
    let is_other_time = |asked: &f64| {
        run.time_limit_s()
            .map_or(run.validation_rows > 0, |has| has > asked + 0.001 || has < 0.1 * asked - 0.001)
    };
    let limit = run.time_limit_s().map_or("no limit".into(), |limit_s| format!("{limit_s:.0}"));
    let sigmas = Vec::from_iter(run.black_box.iter().flat_map(|own| &own.sigma).map(|own| own.1));
    let all = [
        differs(
            if run.has_scripts() { "max-steps" } else { "rounds" },
            args.rounds.filter(|asked| asked.div_ceil(steps) != run.rounds),
            Some(run.rounds * steps)
                .filter(|all| *all < ENDLESS_STEPS)
                .map_or("no limit".into(), |all| all.to_string()),
        ),
        differs("seconds", args.seconds.filter(is_other_time), limit),
        differs("seed", args.seed, run.seed),
        differs("name", (args.name != defaults.name).then_some(&args.name), &run.name),
        differs(
            "shards",
            (args.shards != defaults.shards && !run.has_scripts()).then_some(args.shards),
            &run.shards,
        ),
        differs(
            "window",
            (args.window != defaults.window).then_some(args.window),
            run.subspace.window,
        ),
        differs("step", args.step.size().filter(|asked| (asked - step).abs() > 1e-7), step as f32),
        differs("local-steps", args.local_steps.and_then(LocalStepsChoice::most), steps),
        differs(
            "decay-from",
            args.decay_from.map(|percent| (10.0 * percent).round() / 10.0),
            f64::from(run.decay_from_permille) / 10.0,
        ),
        differs("method", args.method, run.method),
        differs(
            "group",
            args.group,
            run.sparse
                .as_ref()
                .and_then(|sparse| sparse.group)
                .map_or("none".into(), |group| group.to_string()),
        ),
        differs(
            "no-overlap",
            (args.no_overlap && run.has_overlap()).then_some("given"),
            "overlap = true",
        ),
        differs(
            "no-orthogonalize",
            (args.no_orthogonalize && run.orthogonalizes()).then_some("given"),
            "orthogonalize = true",
        ),
        differs(
            "orthogonalize",
            (args.inputs.orthogonalize && !run.orthogonalizes()).then_some("given"),
            "no orthogonalized steps",
        ),
        differs(
            "evaluations",
            args.evaluations,
            run.black_box.as_ref().map_or(0, |own| own.evaluations),
        ),
        differs(
            "sigma",
            args.sigma.filter(|asked| !sigmas.contains(asked)),
            sigmas.first().unwrap_or(&0.0),
        ),
        differs("batch", args.batch, run.batch),
        differs("slots-per-round", args.slots_per_round, run.subspace.slots_per_round),
        differs(
            "probes",
            args.probes.map(|probes| probes.to_string()),
            run.spsa
                .filter(|spsa| spsa.fixed)
                .map_or("auto".into(), |spsa| spsa.probes.to_string()),
        ),
        differs(
            "probe-width",
            args.probe_width.map(|width| width.epsilon()),
            run.probe_width().epsilon(),
        ),
        differs("redundancy", args.redundancy, run.subspace.redundancy),
        differs("rounds-per-height", args.rounds_per_height, run.rounds_per_height),
        differs(
            "staleness",
            args.staleness.filter(|_| !run.has_local_steps()),
            run.subspace.staleness,
        ),
        differs(
            "selection",
            args.selection,
            if run.sparse.as_ref().is_some_and(|sparse| sparse.monna) {
                Rule::Nna
            } else {
                run.subspace.selection
            },
        ),
        differs("audits", args.audits, run.subspace.audit_permille),
        differs(
            "tolerate",
            args.tolerate,
            run.faulty.map_or("the maximum".into(), |faulty| faulty.to_string()),
        ),
    ];
    all.into_iter().flatten().next()
}
