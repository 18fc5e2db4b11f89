//! Attacks × aggregation rules × shares of faulty nodes × seeds: the accuracy that honest nodes reach.
//!
//! Each result is compared with a fault-free run, in which the honest nodes train alone with the same rounds and the
//! same seed.
//!
//! Every cell is a run of the simulator or, with `--sockets`, of the daemon over real sockets.
//! [`rumormill_node::study`] runs and observes both.

mod attack;
mod placement;
mod scripts;
mod simulated;
mod sockets;
mod table;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use rumormill::aggregation::Rule;
use rumormill::data::source::DIGITS;
use rumormill::fault::Fault;
use rumormill::run::manifest::MethodKind;
use rumormill_node::prepare::prepared::cores;
use rumormill_node::study::pool::parallel;
use rumormill_simulator::presence::Presence;
use rumormill_simulator::trainer::Auditors;

use crate::scenario::Usage;
use crate::scenario::file::Gradients;
use crate::support::results::ResultFolder;
use attack::NamedAttack;
use sockets::Sockets;
use table::{Row, heat_map, table};

/// Arguments of `attack-table`.
#[derive(Args, Clone, Debug)]
pub struct AttackTable {
    /// Attacks: KIND, KIND:FACTOR, alie:search or foe:search. A search tries several factors and keeps the one that
    /// costs the honest nodes most.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "sign-flip,scaled-sign-flip,zero,random,largest-opposing,foe,alie,label-flip,mimic"
    )]
    attacks: Vec<String>,
    /// Names of aggregation rules.
    #[arg(long, value_delimiter = ',', default_value = "mean")]
    rules: Vec<Rule>,
    /// Shares of faulty nodes in percent of --nodes, rounded to the nearest number of nodes.
    #[arg(long, value_delimiter = ',', default_value = "0,10,20,27,33")]
    fractions: Vec<f64>,
    /// Number of seeds: 1, 2, ….
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    seeds: u64,
    /// Number of nodes, including faulty ones.
    #[arg(long, default_value_t = 15)]
    nodes: usize,
    /// Length of a run, in gradients per node.
    #[arg(long, default_value_t = 152)]
    rounds: u64,
    /// Training method: subspace, spsa or sparse. The sparse method has the rules mean and nna.
    #[arg(long, default_value = "subspace")]
    method: MethodKind,
    /// Rows per minibatch.
    #[arg(long, default_value_t = 256)]
    batch: u32,
    /// Sparse method: parameters per byte (default: it follows from the links).
    #[arg(long)]
    group: Option<u8>,
    /// How nodes measure projected gradients.
    #[arg(long, value_enum, default_value_t = Gradients::Backprop)]
    gradient: Gradients,
    /// Number of nodes that measure each slot (default: 1; 3 with every rule except mean).
    #[arg(long)]
    redundancy: Option<u16>,
    /// Number of rounds that are certified together (default: that of `rumormill local`).
    #[arg(long)]
    rounds_per_height: Option<u32>,
    /// Number of past rounds that the aggregation uses.
    #[arg(long, default_value_t = 20)]
    window: u32,
    /// Learning rate: auto, or a number.
    #[arg(long, default_value = "auto")]
    step: String,
    /// Audits: assignments of other nodes that a node repeats for every thousand of its own; 0 turns audits off.
    #[arg(long, default_value_t = 0)]
    audits: u16,
    /// How faulty nodes audit.
    #[arg(long, value_enum, default_value_t = Auditors::Honest)]
    auditors: Auditors,
    /// Data: `digits`, a folder of idx files, a .csv file or a .libsvm file.
    #[arg(long, default_value = DIGITS)]
    data: String,
    /// The model, as in a scenario.
    #[arg(long, default_value = "mlp:32")]
    model: String,
    /// Shards: public, iid or dirichlet:ALPHA.
    #[arg(long, default_value = "public")]
    shards: String,
    /// Graph family: complete, ring, random-regular (of degree 4), …. Faulty nodes are placed where they weaken the
    /// connection between the honest nodes most without cutting it.
    #[arg(long, default_value = "complete")]
    family: String,
    /// How the honest nodes come and go.
    #[arg(long, value_enum, conflicts_with = "sockets")]
    presence: Option<Presence>,
    /// Simulate members with scripts, on a task of their own. Their attacks are rate, buffers, idle, flip, noise, reverse and backdoor.
    #[arg(long, requires = "attacks", conflicts_with_all = ["sockets", "out", "rules", "rounds", "method", "data", "model", "shards", "family", "group"])]
    scripts: bool,
    /// Run real nodes over sockets instead of the simulator.
    #[arg(long)]
    sockets: bool,
    /// Folder for the CSV file and the heat map; created if missing.
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    /// Let --out replace files that are not earlier results. An input is never replaced.
    #[arg(long, requires = "out")]
    force: bool,
    /// Print one JSON object per row on stdout instead of the table.
    #[arg(long)]
    json: bool,
}

/// One combination of attack, rule, share of faulty nodes and seed.
#[derive(Clone, Copy)]
struct AttackCell<'a> {
    /// The settings that all cells share.
    table: &'a AttackTable,
    attack: Option<&'a NamedAttack>,
    rule: Rule,
    /// Share of faulty nodes, in percent.
    fraction: f64,
    faulty: usize,
    seed: u64,
}

/// Runs cells of the table: the simulator, or real nodes over sockets.
trait Field: Sync {
    /// The accuracy on held-out rows when the cell's honest nodes run alone: that of the worst node.
    fn fault_free(&self, cell: &AttackCell<'_>) -> Result<f64>;

    /// Runs the cell, with faulty nodes if there is a fault.
    fn run(&self, cell: &AttackCell<'_>, fault: Option<Fault>, fault_free: f64) -> Result<Row>;

    /// Refuses a cell that cannot run, before any cell runs.
    fn check(&self, cell: &AttackCell<'_>, fault: Option<Fault>) -> Result<()>;
}

impl AttackTable {
    /// The number of faulty nodes that a share in percent stands for.
    fn faulty(&self, fraction: f64) -> usize {
        (fraction / 100.0 * self.nodes as f64).round() as usize
    }

    fn cells<'a>(&'a self, attacks: &'a [NamedAttack]) -> Vec<AttackCell<'a>> {
        let mut cells = Vec::new();
        for &fraction in &self.fractions {
            let faulty = self.faulty(fraction);
            // Without faulty nodes all attacks are the same.
            let attacks: Vec<_> =
                if faulty == 0 { vec![None] } else { attacks.iter().map(Some).collect() };
            for &rule in &self.rules {
                for &attack in &attacks {
                    let of_seed =
                        |seed| AttackCell { table: self, attack, rule, fraction, faulty, seed };
                    cells.extend((1..=self.seeds).map(of_seed));
                }
            }
        }
        cells
    }

    /// Runs all faults that the cell's attack tries. Returns the run that costs the honest nodes most.
    fn worst(&self, field: &dyn Field, cell: &AttackCell<'_>, fault_free: f64) -> Result<Row> {
        let mut worst: Option<Row> = None;
        for fault in NamedAttack::faults(cell.attack) {
            let row = field.run(cell, fault, fault_free)?;
            let is_worse =
                |before: &Row| (row.identical, row.accuracy) < (before.identical, before.accuracy);
            if worst.as_ref().is_none_or(is_worse) {
                worst = Some(row);
            }
        }
        worst.context("an attack tries one factor at least")
    }

    /// Runs all cells. Prints each row when it is ready, and the table at the end.
    ///
    /// # Errors
    /// If the input is wrong or the data cannot be read.
    pub fn run(&self) -> Result<bool> {
        if let Some(fraction) = self.fractions.iter().find(|part| !(0.0..50.0).contains(*part)) {
            let problem = format!("--fractions: {fraction} is not between 0 and 50 percent");
            return Err(Usage(problem).into());
        }
        if self.scripts {
            return self.run_scripts();
        }
        let attacks: Vec<NamedAttack> = self
            .attacks
            .iter()
            .map(|text| text.parse())
            .collect::<Result<_, String>>()
            .map_err(|problem| Usage(format!("--attacks: {problem}")))?;
        let field: Box<dyn Field> = match self.sockets {
            true => Box::new(Sockets),
            false => Box::new(simulated::Simulator),
        };
        let cells = self.cells(&attacks);
        // Finds all wrong input before any cell runs.
        for cell in &cells {
            for fault in NamedAttack::faults(cell.attack) {
                field.check(cell, fault)?;
            }
        }
        let out = match &self.out {
            Some(path) => {
                let out = ResultFolder::create(path, vec![PathBuf::from(&self.data)], self.force)?;
                out.check(&["attacks.csv", "attacks.svg"])?;
                Some(out)
            }
            None => None,
        };
        let mut references: Vec<AttackCell<'_>> =
            cells.iter().map(|cell| AttackCell { attack: None, fraction: 0.0, ..*cell }).collect();
        // Cells with the same key share their fault-free run.
        let key = |cell: &AttackCell<'_>| (cell.rule.name(), cell.faulty, cell.seed);
        references.sort_by_key(key);
        references.dedup_by_key(|cell| key(cell));
        // Real nodes use all cores already.
        let threads = if self.sockets { 1 } else { cores() };
        let fault_free = parallel(threads, &references, |reference| field.fault_free(reference))?;
        let rows = parallel(threads, &cells, |cell| {
            let index = references.iter().position(|reference| key(reference) == key(cell));
            let index = index.context("every cell has a reference")?;
            let row = self.worst(&*field, cell, fault_free[index])?;
            eprintln!("{}", table::csv_line(&row));
            Ok(row)
        })?;
        if self.json {
            for row in &rows {
                println!("{}", serde_json::to_string(row)?);
            }
        } else {
            print!("{}", table(&rows));
        }
        if let Some(out) = &out {
            let files = [("attacks.csv", table::csv(&rows)), ("attacks.svg", heat_map(&rows)?)];
            out.write_all(&files)?;
        }
        Ok(rows.iter().all(|row| row.identical))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::arguments;

    #[test]
    fn unknown_attacks_and_too_many_faulty_are_refused_before_anything_runs() {
        let usage = |flags| arguments::<AttackTable>(flags).run().unwrap_err().to_string();
        assert!(usage("--attacks sing-flip --fractions 20").contains("sign-flip"));
        assert!(usage("--attacks zero:search --fractions 20").contains("alie"));
        assert!(usage("--fractions 50").contains("50"));
        let many = usage("--fractions 40 --attacks zero");
        assert!(many.contains("tolerate"), "{many}");
    }

    #[test]
    #[ignore = "sweeps: a long sweep"]
    fn sweep_of_attacks_on_spsa_is_stopped_by_monna_and_not_by_the_mean() {
        let args = "--gradient probe --nodes 7 --fractions 29 --model softmax --rounds 120 --rules mean,nna";
        let table: AttackTable = arguments(args);
        let attacks = ["silent", "largest-opposing"].map(|name| name.parse().unwrap());
        let accuracy = |cell| table.worst(&simulated::Simulator, cell, 1.0).unwrap().accuracy;
        let cells = table.cells(&attacks);
        let [mean, silent, monna] = [1, 2, 3].map(|index| accuracy(&cells[index]));
        assert!(monna > silent - 0.04 && mean < monna - 0.08, "{mean} {silent} {monna}");
    }

    #[test]
    #[ignore = "sweeps: takes long"]
    fn audits_exclude_liars_and_nobody_else() {
        let args =
            "--attacks alie --fractions 27 --audits 60 --model softmax --rounds 120 --step 0.2";
        let table: AttackTable = arguments(args);
        let attacks = ["alie".parse().unwrap()];
        let cells = table.cells(&attacks);
        let row = table.worst(&simulated::Simulator, &cells[0], 1.0).unwrap();
        assert!(row.identical);
        assert_eq!((row.excluded, row.faulty, row.honest_excluded), (4, 4, 0), "{row:?}");
    }
}
