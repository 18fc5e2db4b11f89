//! What a language model says about texts: classes if it was trained as a classifier, and else completions.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use rumormill::data::Values;
use rumormill::data::cells::canonical;
use rumormill::data::conversation::Example;
use rumormill::data::file::{DataFile, FileFormat};
use rumormill::data::text;
use rumormill_language::{Conversations, Folder, Sampling, Trained};

use super::args::PredictArgs;
use super::lines::{Lines, warn_of_unknown};
use crate::cli::model::chat::Writer;
use crate::config::look::look;
use crate::daemon::report::classes::ClassReport;
use crate::config::busy::busy;

/// Number of texts that are continued side by side.
const BATCH: usize = 16;

/// Runs `rumormill predict` for a language model.
pub(super) fn run(path: &Path, args: &PredictArgs) -> Result<u8> {
    let file = DataFile::open(Path::new(&args.data), &look)?;
    let located = crate::config::hub::located(path)?;
    let folder = Folder::read(&located, &look)?;
    let trained = trained(&located, &folder)?;
    if trained.is_none() && args.text_column.is_none() && text::has_conversations(&file) {
        let raw = text::conversations(&file, false).with_context(|| args.data.clone())?;
        let Values::Texts(rows) = raw.values else { bail!("{} has no texts", args.data) };
        return answer(path, &rows, folder, args);
    }
    let raw = text::read_unlabeled(&file, &args.columns()).with_context(|| args.data.clone())?;
    raw.notes.iter().filter(|note| note.starts_with("warning")).for_each(|note| say!("{note}"));
    let Values::Texts(texts) = raw.values else { bail!("{} has no texts", args.data) };
    let Some(trained) = trained else {
        drop(folder);
        let writer = Writer::read(path, args.adapter.as_deref())?;
        let prompts = texts.iter().map(|text| writer.question(text));
        complete(&writer, &prompts.collect::<Result<Vec<_>>>()?, args)?;
        return Ok(0);
    };
    let count = texts.len();
    let probabilities = busy("classifying the texts", || trained.probabilities(&folder, texts))?;
    let mut lines = Lines::default();
    lines.push(["prediction", "probability"])?;
    let (mut right, mut predicted) = (0, Vec::new());
    for (classes, label) in probabilities.iter().zip(&raw.labels) {
        let best =
            classes.iter().zip(trained.labels.iter().enumerate()).max_by(|a, b| a.0.total_cmp(b.0));
        let Some((probability, (number, class))) = best else { bail!("the model has no classes") };
        lines.push([class.as_str(), &format!("{probability:.4}")])?;
        predicted.push(number);
        right += usize::from(canonical(class) == canonical(label));
    }
    lines.write(args)?;
    warn_of_unknown(&trained.labels, &raw.labels);
    if file.format != Some(FileFormat::Plain) && raw.labels.iter().any(|label| !label.is_empty()) {
        say!("{count} rows, accuracy {:.2} %", 100.0 * right as f64 / count as f64);
        if let Some(report) =
            ClassReport::compare(&trained.labels, predicted.into_iter(), &raw.labels)
        {
            crate::console::tell(&report.to_text());
        }
    }
    Ok(0)
}

/// How the folder's classifier was trained. `None` if the model writes texts.
fn trained(path: &Path, folder: &Folder) -> Result<Option<Trained>> {
    let file = path.join(Trained::FILE);
    if file.is_file() {
        let bytes =
            std::fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
        return Ok(Some(
            serde_json::from_slice(&bytes).with_context(|| file.display().to_string())?,
        ));
    }
    match &folder.labels {
        // Older exports have no such file.
        Some(labels) => Ok(Some(Trained { model: "classify".into(), labels: labels.clone() })),
        None if folder.config.is_decoder() => Ok(None),
        None => bail!(
            "{} has no classifier of rumormill; train one with `rumormill local --weights`",
            path.display()
        ),
    }
}

/// Answers the last question of each conversation, as in training. Says how many answers are those in the file.
fn answer(path: &Path, rows: &[String], folder: Folder, args: &PredictArgs) -> Result<u8> {
    let examples = rows.iter().map(|row| Example::from_row(row)).collect::<Result<Vec<_>, _>>();
    let examples = examples.map_err(anyhow::Error::msg)?;
    let conversations = Conversations::load(&folder, folder.config.positions)?;
    drop(folder);
    let prompt = |(example, row): (&Example, usize)| {
        let prompt = conversations.prompt(example, args.max_tokens);
        prompt.map_err(|problem| anyhow!("{}: conversation {row}: {problem}", args.data))
    };
    let prompts = examples.iter().zip(1..).map(prompt).collect::<Result<Vec<_>>>()?;
    let writer = Writer::read(path, args.adapter.as_deref())?;
    let answers = complete(&writer, &prompts, args)?;
    let expected = examples.iter().map(Example::answer);
    let known = expected.clone().flatten().count();
    let is_right = |(found, is): &(&String, Option<&str>)| Some(found.trim()) == is.map(str::trim);
    let right = answers.iter().zip(expected).filter(is_right).count();
    if known > 0 {
        say!("{right} of {known} answers are exactly those in the file");
    }
    Ok(0)
}

/// Writes what the model writes after each prompt.
fn complete(writer: &Writer, prompts: &[Vec<u32>], args: &PredictArgs) -> Result<Vec<String>> {
    let sampling = Sampling { max_tokens: args.max_tokens, ..Sampling::default() };
    let mut lines = Lines::default();
    lines.push(["completion"])?;
    let mut texts = Vec::new();
    busy("writing answers", || {
        for prompts in rumormill::base::progress::through("the texts", prompts.chunks(BATCH)) {
            for completion in writer.complete(prompts, &sampling)? {
                lines.push([completion.text.as_str()])?;
                texts.push(completion.text);
            }
        }
        anyhow::Ok(())
    })?;
    lines.write(args)?;
    Ok(texts)
}
