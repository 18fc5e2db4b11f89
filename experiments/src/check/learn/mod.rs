//! `rumormill-lab learn`: a sweep for learning, as `soak` is one for agreement.
//!
//! A seed draws a table and a network (`case`), which trains with the daemon's defaults. The same model is then trained in one
//! place (`reference`), and both are evaluated on fresh rows. A *point* is a hundredth of accuracy or of R².
//! With `--scripts`, a seed draws an `evening` of friends instead, with `--evenings` one of honest friends, and with `--sites` members with rows of their own.

mod case;
mod evening;
mod machines;
mod reference;
mod rivals;
mod site;
mod sites;
mod table;

use std::path::PathBuf;

use anyhow::{Context, Result};
use rayon::prelude::*;
use rumormill::base::sample::KeyedRng;
use rumormill_node::output::{Kind, Output};

use crate::scenario::file::name_of;
use crate::support::program::sibling_program;
use case::Case;
use evening::VariationArgs;

/// No run may end more than this number of points below its reference, unless it says so.
const WORST_POINTS: f64 = 5.0;

/// This share of all runs must end within this number of points.
const USUAL_SHARE: f64 = 0.95;
const USUAL_POINTS: f64 = 2.0;

/// Arguments of `learn`.
#[derive(clap::Args, Clone, Debug)]
pub struct LearnArgs {
    /// First seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    seeds: u64,
    /// Only these seeds.
    #[arg(long, value_delimiter = ',', value_name = "SEEDS", conflicts_with_all = ["from", "seeds"])]
    only: Vec<u64>,
    /// Run real nodes over sockets, one run per core at a time. Starts the `rumormill` program in this program's folder.
    #[arg(long)]
    sockets: bool,
    /// Switch the divergence guard off, to see what it brings.
    #[arg(long, conflicts_with = "sockets")]
    no_guard: bool,
    /// Simulate members with scripts, who pause, sleep, err or lie. No run may end 2 points below the same one with the bad members silent.
    #[arg(long, group = "kind", conflicts_with_all = ["sockets", "no_guard", "flags"])]
    scripts: bool,
    /// Simulate evenings of honest friends at a GPU's pace. Their steps must count, none may be named, and each must end as well and as soon as alone.
    #[arg(long, group = "kind", conflicts_with_all = ["sockets", "no_guard", "flags"])]
    evenings: bool,
    /// Simulate 2 to 8 sites with rows of their own, which differ in size, classes, columns and ranges. The reference has all their rows.
    /// With `-- --method spsa`, their speeds, distances and caches differ, too, and each site's share and own score are checked.
    /// The reference is then the same run, in which each site has the rows of all.
    #[arg(long, group = "kind", conflicts_with_all = ["sockets", "no_guard"])]
    sites: bool,
    /// With --sites: also train with this method.
    #[arg(long, requires = "sites", value_enum)]
    rival: Option<rivals::Rival>,
    /// With --sites: one of four or more sites lies in this way. The reference still has its rows.
    #[arg(long, requires = "sites", value_name = "KIND")]
    liar: Option<rumormill::fault::FaultKind>,
    #[command(flatten)]
    variation: VariationArgs,
    /// CSV file for all runs.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Let --out replace a file that is not an earlier result. An input is never replaced.
    #[arg(long, requires = "out")]
    force: bool,
    /// Flags of `rumormill local` that replace defaults, after `--`, such as: -- --selection mean --audits 0
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

const HEADER: &str = "seed,rows,columns,classes,model,nodes,gradient,liars,defended,gradients,rollbacks,honest_excluded,failed,score,reference,points_below";

/// The result of a seed.
struct Row {
    line: String,
    /// Points below the reference.
    below: f64,
    /// Whether bad members were outvoted in every round.
    is_bounded: bool,
    /// What else does not hold, each beginning with its kind.
    faults: Vec<String>,
    /// Whether the run has reported a failure, or warned of its result.
    is_told: bool,
    /// Points by which a rival is below the reference.
    rival_below: Option<f64>,
}

fn chance(rng: &mut KeyedRng, probability: f64) -> bool {
    rng.unit_f64() < probability
}

fn log_uniform(rng: &mut KeyedRng, low: f64, high: f64) -> f64 {
    low * (high / low).powf(rng.unit_f64())
}

impl LearnArgs {
    /// Runs all seeds. Prints each run when it has ended, and the distribution at the end. Returns whether that is as it should be.
    ///
    /// # Errors
    /// A run cannot be made, or its honest nodes do not end with one model.
    pub fn run(&self) -> Result<bool> {
        let out = self.output()?;
        let program = self.sockets.then(sibling_program).transpose()?;
        let seeds: Vec<u64> = match self.only.is_empty() {
            true => (self.from..self.from.saturating_add(self.seeds)).collect(),
            false => self.only.clone(),
        };
        let header = match (self.scripts, self.sites) {
            _ if self.evenings => evening::HONEST_HEADER,
            (true, _) => evening::HEADER,
            (_, true) => sites::HEADER,
            _ => HEADER,
        };
        eprintln!("{header}");
        let row = |seed: &u64| {
            let row =
                self.row(*seed, program.as_deref()).with_context(|| format!("seed {seed}"))?;
            eprintln!("{}", row.line);
            Ok(row)
        };
        let rows: Vec<Row> = seeds.par_iter().with_max_len(1).map(row).collect::<Result<_>>()?;
        if let Some(out) = &out {
            let text = rows.iter().fold(format!("{header}\n"), |text, row| text + &row.line + "\n");
            out.write(text)?;
        }
        let below: Vec<f64> = rows.iter().map(|row| row.below).collect();
        print!("{}", distribution(&below));
        let faulty =
            Vec::from_iter(seeds.iter().zip(&rows).filter(|(_, row)| !row.faults.is_empty()));
        faulty.iter().for_each(|(seed, row)| println!("seed {seed}: {}", row.faults.join("; ")));
        if self.evenings {
            println!("{} of {} evenings pass", rows.len() - faulty.len(), rows.len());
            return Ok(faulty.is_empty());
        }
        if self.scripts {
            let unbounded = rows.iter().filter(|row| !row.is_bounded).count();
            println!(
                "the mean is {:.2} points below",
                below.iter().sum::<f64>() / below.len() as f64
            );
            println!("{unbounded} runs have rounds in which bad members were not outvoted");
            return Ok(faulty.is_empty()
                && unbounded == 0
                && below.iter().all(|below| *below <= USUAL_POINTS));
        }
        let untold = rows.iter().filter(|row| row.below > WORST_POINTS && !row.is_told).count();
        println!("{untold} runs are more than {WORST_POINTS} points below, and do not say so");
        let rivals = Vec::from_iter(rows.iter().filter_map(|row| row.rival_below));
        if !rivals.is_empty() {
            print!("\nthe rival:\n{}", distribution(&rivals));
        }
        Ok(faulty.is_empty() && untold == 0 && is_usually_near(&below))
    }

    /// The file of `--out`, checked before any run starts.
    fn output(&self) -> Result<Option<Output>> {
        let Some(path) = &self.out else { return Ok(None) };
        // A flag after `--` may name an input, as `--flag FILE` or `--flag=FILE`.
        let values = self.flags.iter().filter_map(|flag| flag.rsplit('=').next());
        let output = Output::new(path, Kind::LearningSweep).reading(values).forced(self.force);
        output.check()?;
        Ok(Some(output))
    }

    fn row(&self, seed: u64, program: Option<&std::path::Path>) -> Result<Row> {
        if self.evenings {
            return Ok(evening::honest_row(seed, &self.variation));
        }
        if self.scripts {
            return evening::row(seed, &self.variation);
        }
        if self.sites {
            return sites::row(seed, self);
        }
        let case = Case::draw(seed, &self.flags)?;
        let mut run = case.prepare()?;
        run.manifest.guard &= !self.no_guard;
        let ended = match program {
            Some(program) => case.run_locally(program, &run)?,
            None => case.simulate(&run)?,
        };
        let (gradient, gradients) = ended.gradients(&run);
        let reference = reference::score(&run, gradient, gradients)?;
        let below =
            if ended.score.is_nan() { f64::INFINITY } else { 100.0 * (reference - ended.score) };
        let cells = [
            seed.to_string(),
            case.table.rows.to_string(),
            case.table.columns().to_string(),
            case.table.classes().map_or(String::new(), |classes| classes.to_string()),
            run.manifest.model.clone(),
            case.nodes.to_string(),
            name_of(case.gradient),
            case.attackers.map_or(String::new(), |(count, kind)| format!("{count}:{kind}")),
            case.is_defended.to_string(),
            gradients.to_string(),
            ended.rollbacks.to_string(),
            ended.honest_excluded.to_string(),
            ended.has_failed.to_string(),
            format!("{:.4},{reference:.4},{below:.2}", ended.score),
        ];
        Ok(Row {
            line: cells.join(","),
            below,
            is_bounded: true,
            faults: blame(ended.honest_excluded),
            is_told: ended.has_failed,
            rival_below: None,
        })
    }
}

/// The fault of a run that has excluded or named this number of honest members.
fn blame(members: usize) -> Vec<String> {
    Vec::from_iter(
        (members > 0)
            .then(|| format!("blame: {members} of the honest members are excluded or left out")),
    )
}

fn is_usually_near(below: &[f64]) -> bool {
    let near = below.iter().filter(|below| **below <= USUAL_POINTS).count();
    near as f64 >= (USUAL_SHARE * below.len() as f64).floor()
}

/// How many runs ended how far below their references.
fn distribution(below: &[f64]) -> String {
    let bounds =
        [f64::NEG_INFINITY, -2.0, -0.5, 0.5, 1.0, USUAL_POINTS, WORST_POINTS, f64::INFINITY];
    let mut text = "points below the reference  runs\n".to_owned();
    for bounds in bounds.windows(2) {
        let count =
            below.iter().filter(|below| bounds[0] < **below && **below <= bounds[1]).count();
        text += &format!("{:>12} to {:<10}  {count:>4}\n", bounds[0], bounds[1]);
    }
    text + &format!(
        "the worst run is {:.2} points below\n",
        below.iter().copied().fold(f64::NEG_INFINITY, f64::max)
    )
}

#[cfg(test)]
mod tests {
    use rumormill::run::manifest::Manifest;

    use super::*;

    fn below(flags: &str, seed: u64) -> f64 {
        crate::support::arguments::<LearnArgs>(flags).row(seed, None).unwrap().below
    }

    #[test]
    #[ignore = "sweeps: a long sweep"]
    fn sweep_of_ten_tables_learns_as_much_as_one_place() {
        // 34 has probes beside local steps, 267 a large penalty, 277 two distant members, and 324 outliers.
        for seed in [2, 4, 9, 10, 15, 19, 34, 267, 277, 324] {
            let below = below("", seed);
            assert!(below < WORST_POINTS, "seed {seed}: {below}");
        }
    }

    /// The score of a seed's run, after a change to it.
    fn score(seed: u64, flags: &[&str], change: fn(&mut Manifest)) -> f64 {
        let case =
            Case::draw(seed, &Vec::from_iter(flags.iter().map(|flag| flag.to_string()))).unwrap();
        let mut run = case.prepare().unwrap();
        change(&mut run.manifest);
        case.simulate(&run).unwrap().score
    }

    #[test]
    #[ignore = "sweeps: takes long"]
    fn spsa_learns_more_from_a_smaller_first_layer() {
        // This is the model that the trials choose. A named one has He's weights.
        let named = score(76, &["--model=regression:64:0.025", "--rounds=900"], |_| {});
        let chosen = score(76, &[], |_| {});
        assert!(chosen > named + 0.02, "{chosen} {named}");
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn a_node_that_probes_alone_makes_all_its_probes() {
        let case = Case::draw(207, &["--rounds=200".into()]).unwrap();
        let run = case.prepare().unwrap();
        assert_eq!((case.nodes, case.simulate(&run).unwrap().gradients(&run).1), (1, 200));
    }

    #[test]
    #[ignore = "sweeps: takes long"]
    fn spsa_needs_clipped_outliers_even_if_the_trials_do_not() {
        let plain = score(127, &["--model=regression:64:3.5e-5", "--rounds=2000"], |_| {});
        let clipped = score(127, &[], |_| {});
        assert!(clipped > plain + 0.1, "{clipped} {plain}");
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn a_fast_liar_does_not_outrun_slow_members() {
        // Two of the three honest members are so slow that whole heights lack their records.
        assert!(below("", 196) < USUAL_POINTS);
    }

    #[test]
    #[ignore = "sweeps: takes long"]
    fn honest_members_that_the_sparse_method_leaves_out_are_counted() {
        let excluded = |margin: Option<f64>| {
            let case = Case::draw(4, &["--method=sparse".into(), "--rounds=200".into()]).unwrap();
            let mut run = case.prepare().unwrap();
            let fit = &mut run.manifest.sparse.as_mut().unwrap().fit;
            fit.trust_margin = margin.unwrap_or(fit.trust_margin);
            case.simulate(&run).unwrap().honest_excluded
        };
        assert!(excluded(None) == 0 && excluded(Some(0.0)) > 0);
    }

    #[test]
    #[ignore = "sweeps: takes long"]
    fn audits_of_one_height_or_of_undone_ones_exclude_nobody() {
        for (seed, flags) in [(89, Vec::new()), (436, vec!["--local-steps=20".into()])] {
            let case = Case::draw(seed, &flags).unwrap();
            let ended = case.simulate(&case.prepare().unwrap()).unwrap();
            assert_eq!(ended.honest_excluded, 0, "seed {seed}");
        }
    }

    #[test]
    #[ignore = "sweeps: takes long"]
    fn early_stopping_would_cut_spsa_short() {
        let (whole, stopped) =
            (score(315, &[], |_| {}), score(315, &[], |run| run.validation_rows = 428));
        assert!(whole > stopped + 0.02, "{whole} {stopped}");
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn without_the_guard_steps_that_are_too_long_ruin_a_run() {
        let [with, without] =
            ["", "--no-guard"].map(|flag| below(&format!("{flag} -- --step 50 --rounds 800"), 9));
        assert!(with < USUAL_POINTS && without > WORST_POINTS, "{with} {without}");
    }

    #[test]
    #[ignore = "sweeps: takes long"]
    fn sites_that_differ_learn_as_much_as_their_pooled_rows_unless_adamw_evens_out_their_steps() {
        // In 20, one of three sites has a single class.
        let [with, without] = ["", "-- --method sparse --step 0.0125"]
            .map(|off| below(&format!("--sites {off}"), 20));
        assert!(with < USUAL_POINTS && without > WORST_POINTS, "{with} {without}");
    }

    #[test]
    #[ignore = "sweeps: takes long"]
    fn four_unlike_sites_need_the_outer_step_and_the_wider_clip() {
        let with = below("--sites", 21);
        for off in ["outer_gain_max=1.0", "median_clip=1.0"] {
            let without = below(&format!("--sites --fit {off}"), 21);
            assert!(with < USUAL_POINTS && without > with + 3.0, "{off}: {with} {without}");
        }
    }

    #[test]
    #[ignore = "sweeps: takes long"]
    fn sites_do_not_return_to_the_same_model_again_and_again() {
        // Six of these seven sites have one class each. With a rollback every third round, no learning rate would be left.
        let below = below("--sites", 142);
        assert!(below < USUAL_POINTS, "{below}");
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn the_flags_of_scripts_switch_a_bound_off() {
        let flags = "--scripts --members 2 --presence even --defect flip";
        let [with, without] =
            ["", "--fit opposed_cosine=-1.0"].map(|off| below(&format!("{flags} {off}"), 9));
        assert!(with < USUAL_POINTS && without > WORST_POINTS, "{with} {without}");
    }

    #[test]
    fn too_many_mediocre_runs_fail_a_sweep() {
        let with = |bad: &[f64]| is_usually_near(&[&[0.0; 38][..], bad].concat());
        assert_eq!([with(&[4.0, 4.0]), with(&[4.0; 4])], [true, false]);
    }
}
