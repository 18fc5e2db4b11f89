//! `rumormill export`: writes a model for other programs.

use std::path::{Path, PathBuf};

use anyhow::Result;
use rumormill::model::objective::{BLACK_BOX, ModelSpec};

use crate::cli::model::models::{announce_kept, kept_by_name};
use crate::cli::model::source::{ModelSource, NodeModel, check_trained, model};
use crate::cli::which_run::{LastRun, announce, directory_with_model, run_of};
use crate::console::{refuse_if, usage};
use crate::daemon::report::members;
use crate::launch::export::{export_folder, provenance};
use crate::member::directory::home;
use crate::member::replay::run_file;
use crate::output::{
    Kind, Output, check_new_folder, copy_model_folder, files_of_node, originals_of_node,
};
use crate::storage::export;
use crate::storage::file::newest;
use crate::storage::models::{KeptModel, MODEL, kept};

const ONLY_SAFETENSORS: &str = "--format onnx: a language model, or that of a program or a script, \
    is exported as safetensors only";

/// A format of exported weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ExportFormat {
    /// One file of named `F32` tensors, as the Python libraries read it
    Safetensors,
    /// ONNX, for programs of other languages. Not for language models
    Onnx,
}

/// Export the weights for other programs
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    source: ModelSource,
    /// Export a model that `rumormill models` lists, instead of that of a data directory
    #[arg(long, value_name = "NAME", conflicts_with = "checkpoint")]
    model: Option<String>,
    /// Format of the weights
    #[arg(long, value_enum, default_value = "safetensors")]
    format: ExportFormat,
    /// File to write; for a language model, a new folder (default: model.safetensors or model.onnx)
    #[arg(long, value_name = "PATH")]
    out: Option<PathBuf>,
    /// Replace a file that is not an earlier export, or that is the last copy of its model
    #[arg(long)]
    force: bool,
}

impl ExportArgs {
    /// The name of a model's file in this format.
    fn usual_name(&self) -> &'static str {
        match self.format {
            ExportFormat::Safetensors => MODEL,
            ExportFormat::Onnx => "model.onnx",
        }
    }

    fn out(&self) -> &Path {
        self.out.as_deref().unwrap_or(Path::new(self.usual_name()))
    }

    fn output(&self) -> Output {
        Output::new(self.out(), Kind::Export).forced(self.force)
    }
}

/// Runs `rumormill export`.
pub(crate) fn run(args: &ExportArgs) -> Result<u8> {
    let ModelSource { data_dir, checkpoint } = &args.source;
    if let Some(name) = &args.model {
        export_kept(args, &kept_by_name(name)?)?;
    } else if data_dir.is_some() || checkpoint.is_some() {
        export_node(args, &directory_with_model(data_dir.as_deref())?)?;
    } else {
        match LastRun::here()?.unless_failed()? {
            LastRun::Kept(kept) => export_kept(args, &kept)?,
            LastRun::Node(directory, _) => {
                announce(&directory);
                export_node(args, &directory)?;
            }
        }
    }
    Ok(0)
}

fn export_kept(args: &ExportArgs, kept: &KeptModel) -> Result<()> {
    announce_kept(kept);
    let source = kept.path.join(args.usual_name());
    refuse_if(args.format == ExportFormat::Onnx && !source.exists(), ONLY_SAFETENSORS)?;
    if kept.is_language_model() {
        check_new_folder(Some(args.out()), "--out")?;
        copy_model_folder(&kept.path, args.out())?;
    } else {
        let output = args.output().reading([&kept.path]).copy_of([source.clone()]);
        output.check()?;
        output.copy(&source)?;
    }
    say!("wrote {}", args.out().display());
    Ok(())
}

fn export_node(args: &ExportArgs, directory: &Path) -> Result<()> {
    let checkpoint = &args.source.checkpoint;
    let spec: ModelSpec = run_file(&newest(directory))?.run.model.parse()?;
    if args.format == ExportFormat::Onnx && !spec.is_built_in() {
        return Err(usage(ONLY_SAFETENSORS));
    }
    let source = ModelSource { data_dir: Some(directory.into()), ..args.source.clone() };
    let output = args.output().reading(files_of_node(directory)).reading(checkpoint);
    let output = match checkpoint {
        Some(checkpoint) => output.copy_of([checkpoint.clone()]),
        None => output.copy_of(originals_of_node(directory)),
    };
    let is_folder = matches!(spec, ModelSpec::Language(_));
    if is_folder {
        check_new_folder(Some(args.out()), "--out")?;
    } else {
        output.check()?;
    }
    if checkpoint.is_none()
        && let Some(result) = black_box_result(directory)
    {
        output.copy(&result.path.join(MODEL))?;
        say!("wrote {}: the result of the run, {:?}", args.out().display(), result.name());
        return Ok(());
    }

    let NodeModel { file, prepared, id, state, past } = model(&source)?;
    if args.source.data_dir.is_none() {
        check_trained(&file, &id)?;
    }
    let mut members = Vec::new();
    if checkpoint.is_none() {
        let lines = members::kept(&newest(directory)).unwrap_or_default();
        members.extend(lines.into_iter().map(|line| line.own));
    }
    let origin = provenance(&file, id.round, past, members::exported(&members));
    if is_folder {
        // With the names and files of the original folder.
        export_folder(args.out(), &file, &prepared.dataset, &state, origin)?;
    } else {
        let write = match args.format {
            ExportFormat::Safetensors => export::write,
            ExportFormat::Onnx => export::write_onnx,
        };
        output.write_by(|path| write(path, &origin, &prepared.dataset, &state))?;
    }
    say!(
        "wrote {}: {} parameters in {} tensors after {} rounds",
        args.out().display(),
        state.layout().named_len(),
        state.layout().named_tensors().len(),
        id.round
    );
    Ok(())
}

/// The kept result of a black box's finished run. Unlike the log, it has the first point if the
/// last one was worse.
fn black_box_result(directory: &Path) -> Option<KeptModel> {
    let run = Some(run_of(directory)?);
    kept(&home().ok()?).into_iter().find(|kept| {
        let about = &kept.about;
        about.model == BLACK_BOX && about.run == run && about.unfinished_run.is_none()
    })
}
