//! What a language model says about texts: classes if it was trained as a classifier, and else completions.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rumormill::data::Values;
use rumormill::data::cells::{Columns, canonical};
use rumormill::data::conversation::Example;
use rumormill::data::file::DataFile;
use rumormill::data::source::Content;
use rumormill::data::text;
use rumormill_language::{Conversations, Folder, Sampling, Trained};

use super::args::PredictArgs;
use super::lines::{Lines, warn_of_unknown};
use crate::cli::model::chat::Writer;
use crate::config::busy::busy;
use crate::config::look::look;
use crate::daemon::report::classes::ClassReport;

/// Number of texts that are continued side by side.
const BATCH: usize = 16;

/// Runs `rumormill predict` for a language model.
pub(super) fn run(path: &Path, args: &PredictArgs) -> Result<u8> {
    let file = DataFile::open(Path::new(&args.data), &look)?;
    let located = crate::config::hub::located(path)?;
    let folder = Folder::read(&located, &look)?;
    let trained = trained(&located, &folder)?;
    if trained.is_none() && args.text_column.is_none() && text::has_conversations(&file) {
        let raw = text::conversations(&file, &Columns::default(), false)
            .with_context(|| args.data.clone())?;
        let Values::Texts(rows) = raw.values else { bail!("{} has no texts", args.data) };
        return answer(path, &file, &rows, folder, args);
    }
    let trained_texts = trained.as_ref().map_or(Vec::new(), |trained| trained.text_columns.clone());
    let columns = Columns { trained_texts, ..args.columns() };
    let raw = text::read_unlabeled(&file, &columns).with_context(|| args.data.clone())?;
    for warning in raw.notes.iter().filter(|note| note.starts_with("warning")) {
        say!("{warning}");
    }
    let Values::Texts(all) = raw.values else { bail!("{} has no texts", args.data) };
    let has_text = Vec::from_iter(all.iter().map(|text| !text.trim().is_empty()));
    let of_texts = |all: Vec<String>| {
        Vec::from_iter(
            all.into_iter().zip(&has_text).filter_map(|(one, has_text)| has_text.then_some(one)),
        )
    };
    let texts = of_texts(all);
    ensure!(!texts.is_empty(), "all texts of {} are empty", args.data);
    let write = |names: &[&str], cells: Vec<Vec<String>>| {
        let mut lines = Lines::new(args, names, Some((&file, Content::Texts)), has_text.len())?;
        let mut cells = cells.into_iter();
        for has_text in &has_text {
            lines.push(&has_text.then(|| cells.next()).flatten().unwrap_or_default())?;
        }
        lines.write(args)
    };
    let Some(trained) = trained else {
        drop(folder);
        let writer = Writer::read(path, args.adapter.as_deref())?;
        let prompts = texts.iter().map(|text| writer.question(&text.replace(text::JOINT, "\n")));
        let completions = complete(&writer, &prompts.collect::<Result<Vec<_>>>()?, args)?;
        write(&["completion"], completions.into_iter().map(|text| vec![text]).collect())?;
        return Ok(0);
    };
    let probabilities = busy("classifying the texts", || trained.probabilities(&folder, texts))?;
    let mut predicted = Vec::new();
    let mut cells = Vec::new();
    for classes in probabilities {
        let best = classes.into_iter().enumerate().max_by(|a, b| a.1.total_cmp(&b.1));
        let (class, probability) = best.context("the model has no classes")?;
        cells.push(vec![trained.labels[class].clone(), format!("{probability:.4}")]);
        predicted.push(class);
    }
    write(&["prediction", "probability"], cells)?;
    let mut labels = of_texts(raw.labels);
    let respelled = rumormill::data::labels::align(&mut labels, &trained.labels);
    let is_known =
        |label: &String| trained.labels.iter().any(|class| canonical(class) == canonical(label));
    if !args.keep.is_empty() && columns.label.is_none() && !labels.iter().any(is_known) {
        // The other column of two is the one to keep, such as an id.
        return Ok(0);
    }
    if let Some(note) = respelled {
        say!("{note}");
    }
    warn_of_unknown(&trained.labels, &labels);
    // Rows without a label are neither right nor wrong.
    let (predicted, labels): (Vec<usize>, Vec<String>) =
        predicted.into_iter().zip(labels).filter(|(_, label)| !label.is_empty()).unzip();
    if !labels.is_empty() {
        let is_right = |(class, label): &(&usize, &String)| {
            canonical(&trained.labels[**class]) == canonical(label)
        };
        let right = predicted.iter().zip(&labels).filter(is_right).count();
        say!("{} rows, accuracy {:.2} %", labels.len(), 100.0 * right as f64 / labels.len() as f64);
        if let Some(report) = ClassReport::compare(&trained.labels, predicted.into_iter(), &labels)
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
        Some(labels) => Ok(Some(Trained {
            model: "classify".into(),
            labels: labels.clone(),
            ..Trained::default()
        })),
        None if folder.config.is_decoder() => Ok(None),
        None => bail!(
            "{} has no classifier of rumormill; train one with `rumormill local --weights`",
            path.display()
        ),
    }
}

/// Answers the last question of each conversation, as in training. Says how many answers are those in the file.
fn answer(
    path: &Path,
    file: &DataFile,
    rows: &[String],
    folder: Folder,
    args: &PredictArgs,
) -> Result<u8> {
    let table = (!args.keep.is_empty()).then_some((file, Content::Texts));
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
    let mut lines = Lines::new(args, &["completion"], table, answers.len())?;
    for answer in &answers {
        lines.push(std::slice::from_ref(answer))?;
    }
    lines.write(args)?;
    let expected = examples.iter().map(Example::answer);
    let known = expected.clone().flatten().count();
    let is_right = |(found, is): &(&String, Option<&str>)| Some(found.trim()) == is.map(str::trim);
    let right = answers.iter().zip(expected).filter(is_right).count();
    if known > 0 {
        say!("{right} of {known} answers are exactly those in the file");
    }
    Ok(0)
}

/// What the model writes after each prompt.
fn complete(writer: &Writer, prompts: &[Vec<u32>], args: &PredictArgs) -> Result<Vec<String>> {
    let sampling = Sampling { max_tokens: args.max_tokens, ..Sampling::default() };
    let mut texts = Vec::new();
    busy("writing answers", || {
        for prompts in rumormill::base::progress::through("the texts", prompts.chunks(BATCH)) {
            texts.extend(
                writer.complete(prompts, &sampling)?.into_iter().map(|completion| completion.text),
            );
        }
        anyhow::Ok(())
    })?;
    Ok(texts)
}
