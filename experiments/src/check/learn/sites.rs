//! `learn --sites`: members with rows of their own, as real sites have them. The reference is the same model on the pooled rows.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use ndarray::{Axis, concatenate};
use rumormill::base::sample::KeyedRng;
use rumormill::data::balance::{Balance, class_counts};
use rumormill::data::cells::Columns;
use rumormill::data::founders::Founder;
use rumormill::data::source::{Content, DataSource};
use rumormill::data::{Dataset, Features, Table as Rows};
use rumormill::fault::FaultKind;
use rumormill::model::cross_validation::train_alone;
use rumormill::model::objective::{Objective, Scratch, Split, TableModel};
use rumormill::model::params::State;
use rumormill::run::failure::is_worse_than_alone;
use rumormill::run::manifest::MethodKind;
use rumormill::sparse::judge::COMPARED_MIN;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_node::config::gradient::GradientChoice;
use rumormill_node::config::look::look;
use rumormill_node::description::FoundersRows;
use rumormill_node::prepare::prepared::Prepared;
use rumormill_node::study::simulated::Course;
use rumormill_simulator::network::founders;

use super::case::run_args;
use super::machines::{self, Fared};
use super::rivals::Rival;
use super::site::Site;
use super::table::Table;
use super::{LearnArgs, Row, log_uniform, reference};
use crate::scenario::file::{FaultKeys, Gradients, Latency, LinkKeys, Scenario};
use crate::scenario::plan::{Plan, Workload};
use crate::scenario::records;

pub(super) const HEADER: &str = "seed,model,classes,rows,quirks,left_out,rollbacks,gradients,warned,score,reference,rival,points_below,least_share,own_points_below";

/// Number of fresh rows, of all sites together.
const FRESH_ROWS: usize = 2000;

/// Number of fresh rows on which each site's own score is measured.
const OWN_FRESH_ROWS: usize = 500;

/// The sites of a seed, with the run that they make.
#[derive(Clone)]
struct Sites {
    seed: u64,
    sites: Vec<Site>,
    run: Prepared,
    /// Each site's rows, as its node reads them.
    own: Vec<Arc<Dataset>>,
    /// The same with many fresh rows of that site as held-out rows.
    judged: Vec<Arc<Dataset>>,
    /// The training rows of all, and the fresh rows.
    pooled: Arc<Dataset>,
}

/// How their run has ended.
struct Ended {
    model: State,
    gradients: u64,
    rollbacks: u32,
    /// The sites that were left out in a quarter of their rounds.
    left_out: usize,
    /// The honest sites, each with its probes that have counted.
    probes: Vec<(usize, u64)>,
}

/// Trains the sites of a seed together, and in one place.
pub(super) fn row(seed: u64, args: &LearnArgs) -> Result<Row> {
    let mut sites = Sites::draw(seed, &args.flags)?;
    if let Some(sparse) = &mut sites.run.manifest.sparse {
        sparse.fit = args.variation.fit(sparse.fit);
    }
    let Ended { model, gradients, rollbacks, left_out, probes } = sites.simulate(args.liar)?;
    let Sites { run, own, pooled, .. } = &sites;
    let score = TableModel::new(&run.spec, Arc::clone(pooled))?
        .quality(&model, Split::Test, &mut Scratch::default())
        .accuracy;
    let trained = sites.reference(gradients)?;
    let reference = sites.score(&trained, pooled)?;
    let fared = sites.fared(&probes, &model, &trained)?;
    let is_spsa = run.manifest.spsa.is_some();
    let rival = args.rival.map(|rival: Rival| rival.score(run, own, pooled)).transpose()?;
    let below = if score.is_nan() { f64::INFINITY } else { 100.0 * (reference - score) };
    // Models of each site alone take long, and matter only for a run that has ended badly.
    let warned = (below > super::USUAL_POINTS).then(|| sites.is_warned(&model)).transpose()?;
    let each = |cell: fn(&Site) -> String| Vec::from_iter(sites.sites.iter().map(cell)).join(" ");
    let cells = [
        format!(
            "{seed},{},{}",
            run.manifest.model,
            Some(pooled.classes)
                .filter(|all| *all > 1)
                .map_or(String::new(), |all| all.to_string())
        ),
        each(|site| site.rows.to_string()),
        each(Site::quirks),
        format!(
            "{left_out},{rollbacks},{gradients},{}",
            warned.map_or(String::new(), |warned| warned.to_string())
        ),
        format!(
            "{score:.4},{reference:.4},{},{below:.2}",
            rival.map_or(String::new(), |score| format!("{score:.4}"))
        ),
        if is_spsa { format!("{:.2}", machines::least_share(&fared)) } else { String::new() },
        format!("{:.2}", fared.iter().map(|site| site.points_below).fold(f64::MIN, f64::max)),
    ];
    let rival_below = rival.map(|rival| 100.0 * (reference - rival));
    Ok(Row {
        line: cells.join(","),
        below,
        is_bounded: true,
        faults: if is_spsa { machines::faults(&fared) } else { Vec::new() },
        is_told: warned == Some(true),
        rival_below,
    })
}

impl Sites {
    /// Draws the sites, and makes their run with the daemon's own code and defaults. `more` are further flags of the run.
    fn draw(seed: u64, more: &[String]) -> Result<Sites> {
        let rng = &mut KeyedRng::from_seed("rumormill v21 sites", seed, 0);
        let table = Table::draw_within(rng, 600.0..12_000.0, 3.0..40.0);
        let sites = Site::draw_all(rng, &table);
        let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
        let content = if table.classes().is_some() { Content::Classes } else { Content::Targets };
        let source = |name: String, text: String| -> Result<DataSource> {
            let path = folder.path().join(name);
            std::fs::write(&path, text)
                .with_context(|| format!("cannot write {}", path.display()))?;
            let data = path.to_string_lossy().into_owned();
            // The sites really differ, so no shifted column is a mistake in its units.
            let mut columns = Columns::default();
            columns.hints.trusted = table.names();
            Ok(DataSource { data, test: None, format: None, content, columns })
        };
        let files = sites
            .iter()
            .enumerate()
            .map(|(index, site)| source(format!("site{index}.csv"), site.file(&table, rng)));
        let files = files.collect::<Result<Vec<_>>>()?;
        let fresh = source("fresh.csv".into(), Site::fresh_file(&sites, &table, FRESH_ROWS, rng))?;
        let (outline, first) = files[0].outline(&look)?;
        let mut summaries = vec![first];
        for file in &files[1..] {
            summaries.push(file.summarize(&outline, &look)?.0);
        }
        let named = summaries
            .into_iter()
            .zip(0..)
            .map(|(summary, index)| Founder { name: format!("site{index}"), summary });
        let mut flags = Vec::from([
            "--shards=own".into(),
            format!("--seed={seed}"),
            format!("--data={}", files[0].data),
        ]);
        flags.extend((content == Content::Targets).then(|| "--task=regression".into()));
        let mut args = run_args(&[&flags, more].concat())?.defended();
        args.founders_rows = Some(FoundersRows { outline, founders: named.collect() });
        let run = args.prepare(founders(0..sites.len()), sites.len(), 0, GradientChoice::Auto)?;
        let schema = run.manifest.schema.as_ref().context("the run has no schema")?;
        let own = files
            .iter()
            .map(|file| Ok(Arc::new(file.load_own(schema, &look)?)))
            .collect::<Result<Vec<_>>>()?;
        let with_fresh = |file: &DataSource, fresh: DataSource| {
            DataSource { test: Some(fresh.data.into()), ..file.clone() }.load_own(schema, &look)
        };
        let all = with_fresh(&files[0], fresh)?;
        let mut judged = Vec::new();
        for (site, file) in sites.iter().zip(&files) {
            let text = Site::fresh_file(std::slice::from_ref(site), &table, OWN_FRESH_ROWS, rng);
            judged.push(Arc::new(with_fresh(file, source("own.csv".into(), text)?)?));
        }
        let pooled = Arc::new(Dataset { train: pooled(&own)?, logit_offsets: Vec::new(), ..all });
        Ok(Sites { seed, sites, run, own, judged, pooled })
    }

    /// The parameters that the pooled rows lead to. Probes learn less than exact `gradients`, so with
    /// SPSA, they are those of the same run in which each site has the rows of all.
    fn reference(&self, gradients: u64) -> Result<Vec<f32>> {
        if self.run.manifest.spsa.is_none() {
            let mut in_one_place =
                Prepared { dataset: Arc::clone(&self.pooled), ..self.run.clone() };
            in_one_place.task.population = self.pooled.train.rows();
            return reference::train(&in_one_place, Gradient::Backprop, gradients);
        }
        let mut alike = self.clone();
        alike.own.fill(Arc::clone(&self.pooled));
        let Dataset { train, classes, .. } = &*self.pooled;
        let counts = match *classes > 1 {
            true => class_counts(train.labels.iter().copied(), *classes),
            false => vec![train.rows() as u64],
        };
        if let Some(balance) = &mut alike.run.manifest.balance {
            *balance = Balance::new(&vec![counts; self.own.len()]);
        }
        Ok(alike.simulate(None)?.model.to_vec())
    }

    /// Trains on links like those between homes.
    fn simulate(&self, liar: Option<FaultKind>) -> Result<Ended> {
        let (run, rng) = (&self.run, &mut KeyedRng::from_seed("rumormill v21 sites", self.seed, 1));
        let mut scenario = Scenario { nodes: Some(self.own.len()), ..Scenario::default() };
        let min = log_uniform(rng, 1.0, 50.0);
        scenario.link = LinkKeys {
            latency_ms: Latency::Uniform { min, max: 2.0 * min },
            ..LinkKeys::default()
        };
        (scenario.compute.pass_ms, scenario.compute.spread) = (log_uniform(rng, 0.1, 1.0), 3.0);
        (scenario.run.gradient, scenario.run.exchanges_per_round) = (Gradients::Backprop, 2.0);
        if run.manifest.spsa.is_some() {
            scenario.run.method = MethodKind::Spsa;
        }
        let liar = liar.filter(|_| self.own.len() >= COMPARED_MIN);
        scenario.fault.extend(liar.map(|kind| FaultKeys {
            nodes: Vec::new(),
            count: Some(1),
            kind,
            factor: None,
        }));
        let workload = Workload::new(run.spec.clone(), (*self.pooled).clone());
        let plan = Plan::on(&workload, scenario, Path::new("learn"))?;
        let mut network =
            records::network_of(&plan, self.seed, run.manifest.clone(), run.task.base.clone())?;
        for (node, own) in self.own.iter().enumerate() {
            network.trainer.give_rows(
                node,
                Arc::new(TableModel::new(&run.spec, Arc::clone(own))?),
                own.train.rows(),
            );
        }
        if run.manifest.spsa.is_some() {
            let rows = Vec::from_iter(self.own.iter().map(|site| site.train.rows()));
            machines::draw(&mut network, &rows, rng);
        }
        (network.passes_frames, network.keeps_logs) = (true, false);
        let all: Vec<usize> = (0..plan.nodes).collect();
        Course::new(&all).finish(&mut network)?;
        let mut gradients = 0;
        let mut probes = Vec::new();
        for index in all {
            let protocol = network.protocol(index);
            let stats = protocol.stats();
            // A record of SPSA stands for a gradient.
            let records = run.manifest.spsa.map(|_| protocol.training().round().0);
            gradients += records.unwrap_or(stats.backward);
            if plan.lies[index].is_none() {
                probes.push((index, stats.slots.saturating_sub(stats.dropped)));
            }
        }
        let state = network.protocol(0).state();
        let attendances = state.roster().ids().map(|(origin, _)| state.attendance_of(origin));
        Ok(Ended {
            model: network.trainer.state(0).clone(),
            gradients,
            rollbacks: state.guard().map_or(0, |guard| guard.rollbacks()),
            left_out: attendances.filter(|own| 4 * own.flagged > own.judged).count(),
            probes,
        })
    }

    /// Accuracy or R² of these parameters on the held-out rows of a dataset.
    fn score(&self, params: &[f32], rows: &Arc<Dataset>) -> Result<f64> {
        let model = TableModel::new(&self.run.spec, Arc::clone(rows))?;
        Ok(model.evaluate(params, Split::Test, &mut Scratch::default()).accuracy)
    }

    /// How the sites with these counted `probes` have fared with the common `model`.
    fn fared(
        &self,
        probes: &[(usize, u64)],
        model: &State,
        reference: &[f32],
    ) -> Result<Vec<Fared>> {
        let common = model.to_vec();
        let of_site = |&(site, probes): &(usize, u64)| {
            let rows = &self.judged[site];
            let points_below =
                100.0 * (self.score(reference, rows)? - self.score(&common, rows)?);
            Ok(Fared { site, rows: self.sites[site].rows, probes, points_below })
        };
        probes.iter().map(of_site).collect()
    }

    /// Whether a site is told at the end that it would do better alone.
    fn is_warned(&self, model: &State) -> Result<bool> {
        for own in &self.own {
            let common = TableModel::new(&self.run.spec, Arc::clone(own))?.quality(
                model,
                Split::Test,
                &mut Scratch::default(),
            );
            let alone = train_alone(own, self.seed);
            if alone.is_some_and(|alone| is_worse_than_alone(own, common.accuracy, alone.accuracy))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The training rows of all sites.
fn pooled(sites: &[Arc<Dataset>]) -> Result<Rows> {
    let tables = || sites.iter().map(|own| &own.train);
    let features = tables().filter_map(|own| match &own.features {
        Features::F32(values) => Some(values.view()),
        _ => None,
    });
    Ok(Rows {
        features: Features::F32(
            concatenate(Axis(0), &Vec::from_iter(features))?.as_standard_layout().into_owned(),
        ),
        labels: tables().flat_map(|own| own.labels.clone()).collect(),
        targets: tables().flat_map(|own| own.targets.clone()).collect(),
    })
}
