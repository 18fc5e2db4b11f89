//! What a study settles before its first run: its question, its settings, and its description.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use rumormill::model::objective::Split;
use rumormill::run::manifest::Manifest;
use rumormill::spsa::size::RoundPlan;
use rumormill_topology::format::write_with_labels;

use super::design::{Design, Question};
use super::folder::Settings;
use super::judgment::Criterion;
use super::python::sources;
use super::runner::Runner;
use super::trial::{Trial, Variant};
use crate::console::{refuse_if, span, subject, usage};
use crate::description::roles::{Attack, Liars, Nodes, Role, cast};
use crate::jobs::local::links;
use crate::prepare::lab::fits;
use crate::program::process::words;
use crate::program::python;
use crate::verdict::criterion::Scale;

/// The file in which `rumormill.study` describes the source of its model.
const MODEL_OF_PYTHON: &str = "model.txt";

/// Finds all wrong input before any trial runs.
pub(super) fn design(runner: &Runner) -> Result<Design> {
    let Runner { args, topology, .. } = runner;
    let nodes = topology.node_count();
    refuse_if(nodes < 2, "a study needs at least two nodes, because one must be honest")?;
    let mut variants = Vec::new();
    for shards in 0..args.dirichlet.len().max(1) {
        variants.extend((0..args.rules.len().max(1)).map(|rule| Variant { rule, shards }));
    }
    for &variant in variants.iter().filter(|variant| runner.own_rule(**variant).is_none()) {
        if let Some(problem) = runner.first_plan(variant)?.prepared.manifest.cannot_compare(nodes) {
            say!("warning: {problem}");
        }
    }
    let mut plan = runner.first_plan(Variant::default())?;
    let question = question(runner, &plan.prepared.manifest)?;
    for fault in question.attacks().iter().map(|attack| attack.fault()) {
        fits(fault, &plan.prepared.manifest).map_err(usage)?;
        refuse_if(
            fault.kind.needs_sockets() && !args.real,
            format!("the fault {fault} needs sockets; add --real"),
        )?;
    }
    let is_blind = plan.prepared.manifest.sparse.is_some() || args.local.run.has_own_files();
    let has_own = question.attacks().iter().any(|attack| matches!(attack, Attack::Python(_)));
    if args.real && is_blind && has_own {
        say!(
            "warning: with --real, a liar of this run cannot know the honest members' numbers, so `honest` has those of its own rows"
        );
    }
    if let Question::Given(liars) = &question {
        plan.liars.clone_from(liars);
        plan.tolerance().warn();
    }
    let scale = Scale::new(&plan.prepared, &plan.prepared.evaluate_base(Split::Test)?);
    Ok(Design {
        question,
        topology: topology.clone(),
        cut: plan.smallest_cut().map(<[usize]>::to_vec),
        tolerated: plan.prepared.manifest.faulty_of(nodes),
        variants,
        seeds: args.all_seeds(),
        criterion: Criterion {
            limit: args.check.flatten().map(|limit| scale.of_number(limit)),
            scale,
            max_cost: args.max_cost,
            has_liars: args.liars != Some(0),
        },
    })
}

/// The liars of `--faulty`, or the attacks that are tried.
fn question(Runner { args, topology, .. }: &Runner, manifest: &Manifest) -> Result<Question> {
    if !args.local.faulty.is_empty() {
        return Ok(Question::Given(cast(&args.local.faulty, topology).map_err(usage)?));
    }
    if args.liars == Some(0) {
        return Ok(Question::Given(Liars::new()));
    }
    let mut attacks = args.attacks.clone();
    if !args.has_given_attacks() {
        attacks.retain(|attack| {
            !attack.fault().kind.needs_directions() || fits(attack.fault(), manifest).is_ok()
        });
    }
    let needs_labels =
        |attack: &Attack| attack.fault().kind.flips_labels() && manifest.has_program();
    if !attacks.iter().all(needs_labels) {
        for attack in attacks.extract_if(.., |attack| needs_labels(attack)) {
            say!("the attack {attack} is left out: it needs labels, which only your program has");
        }
    }
    let Some(count) = args.liars else { return Ok(Question::Search(attacks)) };
    let liars = |attack| {
        let role = Role { nodes: Nodes::Count(count.into()), attack };
        cast(&[role], topology).map_err(|problem| usage(problem.replace("--faulty", "--liars")))
    };
    Ok(Question::Each(attacks.into_iter().map(liars).collect::<Result<_>>()?))
}

/// Everything that decides the results.
pub(super) fn settings(runner: &Runner, design: &Design) -> Result<Settings> {
    let args = &runner.args;
    let read = |role: python::Role, name: &str| {
        let source = std::fs::read(args.path_of(name)).map_err(|error| {
            usage(format!("cannot read the {role} {name}: {error}; `rumormill example` writes one"))
        })?;
        anyhow::Ok(String::from_utf8_lossy(&source).into_owned())
    };
    let mut attacks = BTreeMap::new();
    let mut functions = BTreeMap::new();
    for attack in design.question.attacks() {
        let Attack::Python(name) = attack else { continue };
        attacks.insert(name.clone(), read(python::Role::Attack, name)?);
        functions.insert(Trial::mark_of_attack(name), sources(&args.path_of(name)));
    }
    for (place, rule) in args.rules.iter().enumerate() {
        let Some(name) = rule.file() else { continue };
        read(python::Role::Rule, name)?;
        functions.insert(Trial::mark_of_rule(place), sources(&args.path_of(name)));
    }
    let plan = runner.first_plan(Variant::default())?;
    let mut members = plan.members()?;
    members.dedup_by(|a, b| Arc::ptr_eq(&a.dataset, &b.dataset));
    let mut inputs = vec![plan.prepared.manifest.base_hash.clone()];
    inputs.extend(members.iter().map(|member| hex::encode(member.dataset.hash())));
    if plan.prepared.manifest.has_program() {
        // Only the program has its rows, but its losses on some of them show a change.
        inputs.push(plan.prepared.manifest.data_hash.clone());
    }
    Ok(Settings {
        version: env!("CARGO_PKG_VERSION").into(),
        flags: runner.args.deciding_flags(),
        inputs,
        graph: write_with_labels(&design.topology),
        graphs: Vec::new(),
        attacks,
        model: model_sources(runner),
        functions,
    })
}

/// The hashes of the Python files that the command of `--program` names, and of their modules.
fn model_sources(Runner { args, .. }: &Runner) -> BTreeMap<String, String> {
    let program = args.local.run.inputs.program.as_ref();
    let words = program.and_then(|program| words(program.command()).ok()).unwrap_or_default();
    let mut files = Vec::new();
    for (place, word) in words.iter().enumerate() {
        if word.ends_with(".py") {
            files.push(word.into());
        } else if place > 0 && words[place - 1] == "-m" {
            files.push(PathBuf::from(word.replace('.', "/") + ".py"));
        }
    }
    files.extend(args.functions.as_ref().map(|folder| folder.join(MODEL_OF_PYTHON)));
    files.iter().flat_map(|file| sources(file)).collect()
}

/// The graph, the task and the seeds, in one line.
pub(super) fn description(runner: &Runner) -> Result<String> {
    let topology = &runner.topology;
    let outages = runner.outages.iter().map(|outage| outage.statement(topology));
    let troubles = links::statement(topology).into_iter().chain(outages);
    let troubles: String = troubles.map(|trouble| format!("; {trouble}")).collect();
    let task = task(runner)?;
    Ok(format!(
        "{} nodes, {} edges; {task}{troubles}",
        topology.node_count(),
        topology.edge_count()
    ))
}

/// The task, the seeds and the limits of the links.
pub(super) fn task(runner: &Runner) -> Result<String> {
    let Runner { args, topology, .. } = runner;
    let manifest = runner.first_plan(Variant::default())?.prepared.manifest;
    let plan = RoundPlan::new(&manifest, topology.node_count(), None);
    let length = match (args.row_ms, manifest.time_limit_s(), plan) {
        (Some(row_ms), Some(limit_s), Some(plan)) => format!(
            "{} at {row_ms} ms per row, which is time for {} records of {} probes on {} rows",
            span(limit_s),
            manifest.planned_rounds(),
            plan.table.probes(),
            plan.rows
        ),
        _ => format!("{} gradients per node", args.local.run.rounds.unwrap_or(manifest.rounds)),
    };
    let mut parts = vec![
        subject(&manifest.model, &manifest.data),
        length,
        format!("{} {}", args.seeds, if args.seeds == 1 { "seed" } else { "seeds" }),
        if args.real { "real sockets" } else { "simulated network" }.into(),
    ];
    parts.extend(args.exchanges_per_second.map(|rate| format!("{rate} exchanges per second")));
    parts.extend(args.link_mbit.map(|mbit| format!("{mbit} Mbit/s for each node")));
    Ok(parts.join("; "))
}
