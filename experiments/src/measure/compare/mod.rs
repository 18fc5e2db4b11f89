//! `rumormill-lab compare`: what would I reach with the other methods, for how many bytes, and in what time?
//!
//! - [`cell`] is one run: a method with a learning rate, under one condition.
//! - [`table`] holds the finished cells, and makes the table of them.
//!
//! All methods have the same data, model, links and machines, and the same model time. Each has three learning rates, and the
//! best accuracy counts. rumormill's subspace method finds its step itself.

pub mod cell;
pub mod table;

use std::fs;
use std::path::PathBuf;
#[cfg(feature = "language")]
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};
use ndarray::Axis;
use rumormill::data::source::{Content, DataFormat};
use rumormill::data::{Dataset, Features, Table};
use rumormill::model::objective::ModelSpec;
#[cfg(feature = "language")]
use rumormill::model::objective::Objective;
#[cfg(feature = "language")]
use rumormill::model::objective::device::Device;
use rumormill::model::objective::language::LanguageTask;

use cell::{Cell, Fixed, LinkName, Method};
use table::{Finished, HEADER};

use crate::scenario::plan::Workload;
use crate::support::data::load;
use crate::support::results::ResultFolder;

/// Arguments of `compare`.
#[derive(Args, Clone, Debug)]
pub struct CompareArgs {
    /// Dataset: `digits` (built in), a folder of MNIST-style idx files, a .csv or a .libsvm file
    #[arg(long, default_value = "digits")]
    pub data: String,
    /// File of held-out rows, for .csv and .libsvm
    #[arg(long, value_name = "FILE")]
    pub test: Option<PathBuf>,
    /// Format of the data file, overriding its suffix: csv, libsvm, idx
    #[arg(long)]
    pub format: Option<DataFormat>,
    /// Model: `softmax`, `logistic[:L2[:no-bias]]`, `mlp:H[,H2…]`, or with --weights `language:classify;…`
    #[arg(long, default_value = "mlp:32")]
    pub model: ModelSpec,
    /// Folder of a pretrained encoder; --data is then a table of texts and labels
    #[arg(long, value_name = "FOLDER")]
    pub weights: Option<PathBuf>,
    /// Number of nodes
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(2..=128))]
    pub nodes: u16,
    /// Links: `home` (20 ms, 10 Mbit/s up, 1 % of packets lost), `lan` (0.2 ms, 1 Gbit/s)
    #[arg(long, value_delimiter = ',', default_value = "home,lan")]
    pub links: Vec<LinkName>,
    /// Percentage of nodes that send the opposite of their gradients, scaled so that the mean of all is zero
    #[arg(long, value_delimiter = ',', default_value = "0,30", value_parser = clap::value_parser!(u16).range(0..=45))]
    pub liars: Vec<u16>,
    /// How many times slower one of the nodes is than the others
    #[arg(long, value_delimiter = ',', default_value = "1", value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub straggler: Vec<u16>,
    /// Methods to run (default: all)
    #[arg(long, value_delimiter = ',')]
    pub methods: Vec<Method>,
    /// Model time per run, in seconds. A gradient takes 0.06 s
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(5..=86_400))]
    pub seconds: u32,
    /// What the methods with AdamW fix.
    #[command(flatten)]
    pub fixed: Fixed,
    /// Learning rates to try: 0 is a third of a method's usual one, 1 is that, and 2 three times as much
    #[arg(long, value_delimiter = ',', default_value = "0,1,2", value_parser = clap::value_parser!(u16).range(0..=2))]
    pub rates: Vec<u16>,
    /// Held-out rows that a measurement uses [default: 2000, or 300 texts]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub test_rows: Option<u32>,
    /// Rows per minibatch
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub batch: u32,
    /// Seed of the base model, minibatches, directions, clocks and links
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Folder for table.csv, table.md and table.svg; created if missing
    #[arg(long)]
    pub out: Option<PathBuf>,
    /// Add to the table in the folder, and skip the runs that it has
    #[arg(long, requires = "out")]
    pub resume: bool,
    /// Let --out replace files that are not earlier results. An input is never replaced
    #[arg(long, requires = "out")]
    pub force: bool,
}

/// The file with a line for each finished cell.
const TABLE: &str = "table.csv";

/// Held-out rows that a measurement uses. More would take longer than training.
const TEST_ROWS_MAX: usize = 2000;

/// Held-out texts that a measurement uses.
const TEST_TEXTS_MAX: usize = 300;

/// Runs all cells and prints the table.
///
/// # Errors
/// If the data cannot be read, the settings do not fit, or results cannot be written.
pub fn run(args: &CompareArgs) -> Result<()> {
    let loaded = loaded(args)?;
    let out = match &args.out {
        Some(path) => {
            let out = ResultFolder::create(path, inputs(args), args.force)?;
            out.check(&["table.md", "table.svg"])?;
            Some(out)
        }
        None => None,
    };
    let mut finished = match &out {
        Some(out) => open_table(out, args)?,
        None => Vec::new(),
    };
    let cells = cells(args, &loaded.dataset);
    for (number, cell) in cells.iter().enumerate() {
        if finished.iter().any(|result: &Finished| result.cell == *cell) {
            continue;
        }
        let began = Instant::now();
        let mut result = cell.run(&loaded).with_context(|| cell.to_string())?;
        result.wall_s = began.elapsed().as_secs_f64();
        eprintln!("{}/{}: {result}", number + 1, cells.len());
        if let Some(out) = &out {
            append(out, &result)?;
        }
        finished.push(result);
    }
    let text = table::markdown(&finished);
    println!("{text}");
    if let Some(out) = &out {
        let figure = table::figure(&finished)?;
        out.write_all(&[("table.md", text), ("table.svg", figure)])?;
    }
    Ok(())
}

/// The data and the model.
fn loaded(args: &CompareArgs) -> Result<Workload> {
    let is_classifier =
        matches!(&args.model, ModelSpec::Language(spec) if spec.task == LanguageTask::Classify);
    match (&args.model, &args.weights) {
        (_, Some(_)) if !is_classifier => {
            bail!("--model {}: with --weights it must be language:classify;…", args.model)
        }
        (ModelSpec::Language(_), None) => {
            bail!("--weights is missing: name the folder of the pretrained model")
        }
        _ => {}
    }
    let content = if is_classifier { Content::Texts } else { Content::Classes };
    let mut dataset = load(&args.data, args.test.as_deref(), args.format, content)?;
    let most = if args.weights.is_some() { TEST_TEXTS_MAX } else { TEST_ROWS_MAX };
    thin(&mut dataset.test, args.test_rows.map_or(most, |rows| rows as usize));
    let Some(weights) = &args.weights else {
        return Ok(Workload::new(args.model.clone(), dataset));
    };
    #[cfg(feature = "language")]
    let loaded = {
        let (weights, spec) = (weights.clone(), args.model.clone());
        let model = move |dataset: Arc<Dataset>| -> Result<Arc<dyn Objective>, String> {
            let model = crate::measure::language::model(&weights, &spec, Device::Cpu, &dataset);
            Ok(Arc::new(model.map_err(|error| error.to_string())?))
        };
        Ok(Workload { dataset: Arc::new(dataset), model: Arc::new(model) })
    };
    #[cfg(not(feature = "language"))]
    let loaded = Err(anyhow::anyhow!("{}: this program has no language models", weights.display()));
    loaded
}

/// The files and folders that the command reads.
fn inputs(args: &CompareArgs) -> Vec<PathBuf> {
    let mut inputs = vec![PathBuf::from(&args.data)];
    inputs.extend(args.test.clone());
    inputs.extend(args.weights.clone());
    inputs
}

/// Starts a new table, or with `--resume` reads the cells of the existing one.
fn open_table(out: &ResultFolder, args: &CompareArgs) -> Result<Vec<Finished>> {
    let path = out.path_of(TABLE);
    let shown = path.display();
    // Appending loses no line, so `--resume` needs no `--force`.
    let output = out.file(TABLE).forced(true);
    output.check()?;
    if path.exists() && args.resume {
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {shown}"))?;
        return table::parse(&text).with_context(|| format!("{shown} is no table of `compare`"));
    }
    // Even an unchanged earlier table needs `--force`, because the user may have meant `--resume`.
    if path.exists() && !args.force {
        bail!(
            "{shown} exists: add --resume to continue it or --force to replace it, or name \
             another folder"
        );
    }
    output.write(format!("{HEADER}\n"))?;
    Ok(Vec::new())
}

/// Adds a line to the table that [`open_table`] has accepted.
fn append(out: &ResultFolder, result: &Finished) -> Result<()> {
    let path = out.path_of(TABLE);
    let text =
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    out.file(TABLE).forced(true).write(format!("{}\n{}\n", text.trim_end(), result.to_line()))
}

/// All cells of the grid, one condition after another.
fn cells(args: &CompareArgs, dataset: &Dataset) -> Vec<Cell> {
    let mut cells = Vec::new();
    for &links in &args.links {
        for &liars in &args.liars {
            for &straggler in &args.straggler {
                let methods = Method::value_variants().iter().copied().filter(|method| {
                    let is_asked = args.methods.is_empty() || args.methods.contains(method);
                    is_asked
                        && method.fits(&args.model)
                        && (method.has_adamw() || args.fixed.steps.is_none())
                });
                for method in methods {
                    for part in (0..method.steps())
                        .filter(|part| method.steps() == 1 || args.rates.contains(part))
                    {
                        cells.push(Cell {
                            data: dataset.name.replace(',', " "),
                            model: args.model.clone(),
                            links,
                            liars,
                            straggler,
                            nodes: args.nodes,
                            seconds: args.seconds,
                            batch: args.batch,
                            seed: args.seed,
                            method,
                            part,
                            fixed: if method.has_adamw() { args.fixed } else { Fixed::default() },
                        });
                    }
                }
            }
        }
    }
    cells
}

/// Keeps up to `most` rows, evenly spread over the table.
fn thin(table: &mut Table, most: usize) {
    let rows = table.rows();
    let stride = rows.div_ceil(most).max(1);
    let kept: Vec<usize> = (0..rows).step_by(stride).collect();
    match &mut table.features {
        Features::U8 { values, .. } => *values = values.select(Axis(0), &kept),
        Features::F32(values) => *values = values.select(Axis(0), &kept),
        Features::Text(texts) => *texts = kept.iter().map(|&row| texts[row].clone()).collect(),
    }
    table.labels = kept.iter().map(|&row| table.labels[row]).collect();
    table.targets = kept.iter().filter_map(|&row| table.targets.get(row).copied()).collect();
}

#[cfg(test)]
mod tests;
