//! `rumormill export`: writes a model for other programs.

use std::path::{Path, PathBuf};

use anyhow::Result;
use rumormill::model::objective::ModelSpec;

use crate::cli::model::source::{ModelSource, model};
use crate::cli::which_run::existing_directory;
use crate::console::usage;
use crate::daemon::report::members;
use crate::launch::export::export_folder;
use crate::prepare::script::fixed_file;
use crate::storage::export;
use crate::storage::file::newest;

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
    /// Format of the weights
    #[arg(long, value_enum, default_value = "safetensors")]
    format: ExportFormat,
    /// File to write; for a language model, a new folder (default: model.safetensors or model.onnx)
    #[arg(long, value_name = "PATH")]
    out: Option<PathBuf>,
}

/// Runs `rumormill export`.
pub(crate) fn run(args: &ExportArgs) -> Result<u8> {
    let directory = existing_directory(args.source.data_dir.as_deref())?;
    let source = ModelSource { data_dir: Some(directory.clone()), ..args.source.clone() };
    let (file, prepared, id, state) = model(&source)?;
    let kept = members::kept(&newest(&directory));
    let kept = kept.filter(|_| args.source.checkpoint.is_none()).unwrap_or_default();
    let members = members::exported(&Vec::from_iter(kept.into_iter().map(|line| line.own)));
    let usual = match args.format {
        ExportFormat::Safetensors => "model.safetensors",
        ExportFormat::Onnx => "model.onnx",
    };
    let out = args.out.as_deref().unwrap_or(Path::new(usual));
    match (args.format, file.run.model.parse()?) {
        // With the names and files of the original folder.
        (ExportFormat::Safetensors, ModelSpec::Language(_)) => {
            export_folder(out, &file, &prepared.dataset, id.round, &state, members)?;
        }
        (ExportFormat::Onnx, spec) if !spec.is_built_in() => {
            let problem = "--format onnx: a language model, or that of a program or a script, is exported as safetensors only";
            return Err(usage(problem));
        }
        (format, _) => {
            let (run, model) = (id.run.to_string(), file.run.model.clone());
            let origin = export::Provenance {
                run,
                round: id.round,
                model,
                fixed: fixed_file(&file.node.inputs),
                members,
                black_box: file.run.black_box.clone(),
            };
            let write = match format {
                ExportFormat::Safetensors => export::write,
                ExportFormat::Onnx => export::write_onnx,
            };
            write(out, &origin, &prepared.dataset, &state)?;
        }
    }
    say!(
        "wrote {}: {} parameters in {} tensors after {} rounds",
        out.display(),
        state.layout().named_len(),
        state.layout().named_tensors().len(),
        id.round
    );
    Ok(0)
}
