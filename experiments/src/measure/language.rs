//! Times a round of a node that trains a language model.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Result, bail};
use clap::Args;
use rumormill::base::id::{NodeId, Round, RunId, Slot};
use rumormill::base::sample::minibatch;
use rumormill::data::Dataset;
use rumormill::data::source::Content;
use rumormill::model::direction::{Basis, PAGE_SLOTS, Page};
use rumormill::model::objective::device::Device;
use rumormill::model::objective::language::LanguageTask;
use rumormill::model::objective::{ModelSpec, Objective, Scratch};
use rumormill::model::params::{State, Update, coefficient};
use rumormill::spsa::probe::Directions;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill::subspace::projection::projected_gradients;
use rumormill_language::{Folder, LanguageModel, memory};

use crate::support::data::{load, look};

/// Arguments of `language`.
#[derive(Args)]
pub struct TimingArgs {
    /// Model folder, .gguf file, or a .bin file of llama2.c.
    #[arg(long)]
    weights: PathBuf,
    /// Device: cpu; cuda or cuda:N for an NVIDIA GPU, in a build with the feature `cuda`.
    #[arg(long, default_value_t)]
    device: Device,
    /// Task as in a manifest: `language:classify;…` or `language:causal;…`.
    #[arg(long)]
    model: ModelSpec,
    /// Data: a .tsv, .csv, .jsonl or .txt file.
    #[arg(long)]
    data: String,
    /// Rows per minibatch.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    batch: u32,
    /// Number of rounds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rounds: u32,
}

/// Times rounds. Prints the median and the lowest time of each part as CSV.
///
/// # Errors
/// If the model or the data cannot be loaded.
pub fn run(args: &TimingArgs) -> Result<bool> {
    let content = match &args.model {
        ModelSpec::Language(spec) if spec.task == LanguageTask::Chat => {
            Content::Conversations { needs_answer: true }
        }
        _ => Content::Texts,
    };
    let dataset = load(&args.data, None, None, content)?;
    let model = model(&args.weights, &args.model, args.device, &dataset)?;
    model.notes().iter().for_each(|note| eprintln!("{note}"));
    let mut state = State::from_base(model.tensors(), model.base(1))?;
    // Runs in a thread of the pool, as a trainer does. From outside the pool, every parallel loop would first wait
    // for a thread to wake up.
    let rows = model.training_rows().unwrap_or(dataset.train.rows());
    rayon::scope(|_| time(args, &model, &mut state, rows));
    Ok(true)
}

/// A pretrained model on texts.
///
/// # Errors
/// If the model cannot be read, or does not fit the texts.
pub fn model(
    weights: &Path,
    model: &ModelSpec,
    device: Device,
    dataset: &Dataset,
) -> Result<LanguageModel> {
    let ModelSpec::Language(spec) = model else {
        bail!("--model {model} is no language model: say language:classify or language:causal")
    };
    memory::huge_pages(true);
    let folder = Folder::read(weights, &look)?;
    Ok(LanguageModel::on(device, &folder, spec, dataset)?)
}

/// The parts of a round.
const PARTS: [&str; 3] = [
    "projected gradients of all slots by a backward pass",
    "forward pass of a quarter of the minibatch",
    "update of the model",
];

fn time(args: &TimingArgs, model: &LanguageModel, state: &mut State, rows: usize) {
    let run = RunId([1; 32]);
    let mut scratch = Scratch::default();
    let mut batch = vec![0; args.batch as usize];
    let slots: Vec<Slot> = (0..PAGE_SLOTS as u32).map(Slot).collect();
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    let mut parts = PARTS.map(|_| Vec::new());
    // The first two rounds create the weights and fill caches, so they are not counted.
    for round in 0..args.rounds + 2 {
        let number = Round(round.into());
        minibatch(&run, &NodeId([0; 32]), number, rows, &mut batch);
        let mut took = PARTS.map(|_| f64::NAN);
        if model.is_differentiable() {
            let began = Instant::now();
            let basis = Basis { draws: run, pages: 1 };
            let along = Directions { basis: &basis, round: number, slots: &slots[..] };
            projected_gradients(model, state, along, Gradient::Backprop, &batch, &mut scratch);
            took[0] = began.elapsed().as_secs_f64();
        }
        let began = Instant::now();
        model.losses(state, &[None], Gradient::Probe.rows(&batch), &mut scratch);
        took[1] = began.elapsed().as_secs_f64();
        let page = Page::new(&run, number, 0);
        let to = (0..PAGE_SLOTS).map(|slot| coefficient(1e-9 * slot as f64)).collect();
        let updates = [Update { page, from: Default::default(), to }];
        let began = Instant::now();
        let before = state.mark();
        state.apply_in_threads(cores, &updates);
        model.applied(&before, &updates, state, &mut scratch);
        took[2] = began.elapsed().as_secs_f64();
        if round >= 2 {
            parts.iter_mut().zip(took).for_each(|(part, took)| part.push(1e3 * took));
        }
    }
    println!("part,median_ms,least_ms");
    for (name, mut part) in PARTS.iter().zip(parts) {
        part.sort_by(f64::total_cmp);
        println!("{name},{:.2},{:.2}", part[part.len() / 2], part[0]);
    }
}
