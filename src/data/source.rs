//! Datasets by name: finds their files, and chooses the reader.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::assembly::standardization;
use super::cells::{Columns, canonical};
use super::file::{DataFile, FileError, FileFormat, Found, Look, format_of};
use super::folder::parquet_files;
use super::schema::{Outline, Schema};
use super::summary::Summary;
use super::{
    AssembleError, Dataset, ModelInput, Purpose, Raw, Values, digits, extract, holdout, idx,
    labels, libsvm, mismatch, renaming, tabular, text, withheld,
};

/// Seed of the built-in task: all nodes draw the same digits.
const DIGITS_SEED: u64 = 1;

/// The name of the built-in task.
pub const DIGITS: &str = "digits";

/// File formats of datasets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataFormat {
    /// A folder of MNIST-style idx files, with or without gzip.
    Idx,
    /// Numbers in columns, the label in the last one.
    Csv,
    /// `label index:value …`.
    Libsvm,
}

rumormill_base::named!(DataFormat, "data format");

/// Where a dataset comes from.
#[derive(Clone, Debug)]
pub struct DataSource {
    /// [`DIGITS`], a folder or a file.
    pub data: String,
    /// Held-out rows, if they are in a file of their own.
    pub test: Option<PathBuf>,
    /// Overrides the suffix.
    pub format: Option<DataFormat>,
    /// What the data are for.
    pub content: Content,
    /// What the user says about the columns.
    pub columns: Columns,
}

/// What the rows of a dataset are for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Content {
    /// Numbers, each row with a class.
    #[default]
    Classes,
    /// Numbers, each row with a number to predict.
    Targets,
    /// Texts for a language model.
    Texts,
    /// Conversations for a language model ([`super::conversation`]).
    Conversations {
        /// Whether each must have an answer of the assistant.
        needs_answer: bool,
    },
}

impl Content {
    /// Whether a language model reads the rows.
    pub fn is_text(self) -> bool {
        matches!(self, Content::Texts | Content::Conversations { .. })
    }
}

/// Why a dataset could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// A file cannot be read, or does not parse.
    #[error(transparent)]
    File(#[from] FileError),
    /// A file of the folder is missing.
    #[error(
        "{} has no {stem} (an MNIST-style folder holds train-images-idx3-ubyte, \
         train-labels-idx1-ubyte, t10k-images-idx3-ubyte and t10k-labels-idx1-ubyte, each with or \
         without .gz), and no Parquet files; name a file in it", folder.display()
    )]
    Missing {
        /// The folder.
        folder: PathBuf,
        /// The name without `.gz`.
        stem: String,
    },
    /// Held-out rows for data that have their own.
    #[error(
        "{data} has held-out rows of its own, so {} cannot stand in for them; a file of held-out rows goes \
         with a file of rows", test.display()
    )]
    Test {
        /// The data.
        data: String,
        /// The file.
        test: PathBuf,
    },
    /// A member's file seems to have a column of its run under another name, or with another kind
    /// of cells.
    #[error("{}: {problem}", path.display())]
    LostColumn {
        /// The file.
        path: PathBuf,
        /// The cause, and the flag that settles it.
        problem: String,
    },
    /// The parts do not make a dataset.
    #[error("{}: {source}", path.display())]
    Assemble {
        /// The file or folder.
        path: PathBuf,
        /// What is wrong.
        source: AssembleError,
    },
}

/// The training rows of a source, and its held-out ones if they are apart.
pub(super) type Tables = (Raw, Option<Raw>);

impl DataSource {
    /// Reads the dataset.
    ///
    /// # Errors
    /// See [`DataError`]; each names the file.
    pub fn load(&self, look: Look<'_>) -> Result<Dataset, DataError> {
        if self.data == DIGITS && !self.content.is_text() {
            self.refuse_test("the built-in dataset")?;
            return Ok(digits::dataset(DIGITS_SEED));
        }
        if !self.columns.renamed_labels.is_empty() {
            return Err(self.refusal("--rename-labels is for --shards own; leave it out".into()));
        }
        let (train, test) = self.tables(None, look)?;
        let dataset = match self.content {
            Content::Targets => Dataset::with_targets(self.name(), train, test),
            _ => Dataset::assemble(self.name(), train, test),
        };
        dataset.map_err(|source| self.unfit(source))
    }

    /// Reads a member's own rows, with the columns, classes and scales of its run.
    ///
    /// # Errors
    /// See [`DataError`]; each names the file.
    pub fn load_own(&self, schema: &Schema, look: Look<'_>) -> Result<Dataset, DataError> {
        let (train, test) = self.tables_like(&schema.outline, Some(schema), look)?;
        schema.dataset(self.name(), train, test).map_err(|source| self.unfit(source))
    }

    /// Summarizes the rows of a run's creator. Its columns become those of the run.
    ///
    /// # Errors
    /// See [`DataError`]; each names the file.
    pub fn outline(&self, look: Look<'_>) -> Result<(Outline, Summary), DataError> {
        let tables = self.summarized().tables(None, look)?;
        let mut outline = Outline::new(&tables.0, self.content, &self.columns);
        let mut summary = self.summary(&tables, &outline)?;
        if self.columns.label.is_none()
            && let Some(label) = &outline.head.label
            && withheld::names_private_labels(label, summary.classes.len())
        {
            return Err(self.refusal(format!(
                "the labels would be those of column {:?}, which seems to hold identifiers or \
                 free text, and all members get the labels; name their column with --label-column",
                super::excerpt(label)
            )));
        }
        outline.narrow_to(&mut summary);
        if outline.features == 0 {
            return Err(self.refusal(
                "all its columns hold identifiers or free text, which stay on this machine; if \
                 one holds categories or measurements, name it with --trust-columns"
                    .into(),
            ));
        }
        outline.leave_open(&summary);
        Ok((outline, summary))
    }

    /// Summarizes the rows of another founder. Also returns what people should know of them.
    ///
    /// # Errors
    /// See [`DataError`]; each names the file.
    pub fn summarize(
        &self,
        outline: &Outline,
        look: Look<'_>,
    ) -> Result<(Summary, Vec<String>), DataError> {
        let tables = self.summarized().tables_like(outline, None, look)?;
        let summary = self.summary(&tables, outline)?;
        let notes = tables.0.notes;
        if let Some(problem) = self.lost_column(outline, &summary, look) {
            return Err(DataError::LostColumn { path: self.data.clone().into(), problem });
        }
        Ok((summary, notes))
    }

    /// The cause and the remedy, if the file has a column of the `run` that its summary lacks.
    fn lost_column(&self, run: &Outline, summary: &Summary, look: Look<'_>) -> Option<String> {
        let unfilled = mismatch::unfilled(run, summary);
        if unfilled.is_empty() {
            return None;
        }
        // Read by itself, the file shows which of its other columns could be features.
        let label = self.columns.label.clone().or_else(|| run.head.label.clone());
        let columns = Columns { label, ..self.columns.clone() };
        let alone = DataSource { content: run.content, test: None, columns, ..self.clone() };
        let (file, _) = alone.outline(look).ok()?;
        let accepted = [&self.columns.hints.trusted[..], &self.columns.ignored].concat();
        mismatch::lost_column(&file, run, &unfilled, &accepted)
    }

    /// A founder that could not train is refused here, before a run is made with it.
    fn summary(&self, (rows, test): &Tables, outline: &Outline) -> Result<Summary, DataError> {
        match rows.labels.len() {
            few @ ..2 if test.is_none() => Err(AssembleError::Holdout(few)),
            _ => Summary::new(rows, outline, &self.columns.hints.trusted),
        }
        .map_err(|source| self.unfit(source))
    }

    /// Reads the rows of a file as they are, before some are held out. For a `model`, they have its columns.
    ///
    /// # Errors
    /// See [`DataError`]; each names the file.
    pub fn read(&self, file: &DataFile, model: Option<ModelInput<'_>>) -> Result<Raw, DataError> {
        self.parse(Path::new(&self.data), file, model)
    }

    fn summarized(&self) -> DataSource {
        let columns = Columns { is_summarized: true, ..self.columns.clone() };
        DataSource { columns, ..self.clone() }
    }

    fn name(&self) -> String {
        Path::new(&self.data).file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    pub(super) fn refusal(&self, problem: String) -> DataError {
        FileError::Parse { path: self.data.clone().into(), problem }.into()
    }

    fn unfit(&self, source: AssembleError) -> DataError {
        let is_about_test =
            matches!(source, AssembleError::UnknownLabel { .. } | AssembleError::Unlabeled);
        let path =
            self.test.clone().filter(|_| is_about_test).unwrap_or_else(|| self.data.clone().into());
        let source = match source {
            AssembleError::Numbers if self.content.is_text() => AssembleError::Scores,
            source => source,
        };
        DataError::Assemble { path, source }
    }

    fn refuse_test(&self, data: &str) -> Result<(), DataError> {
        self.test.clone().map_or(Ok(()), |test| Err(DataError::Test { data: data.into(), test }))
    }

    /// The tables of a member. Texts are in the columns that the run's creator has named, if the file has such.
    /// Until the run has a `schema`, words that the outline lacks become features, too.
    fn tables_like(
        &self,
        outline: &Outline,
        schema: Option<&Schema>,
        look: Look<'_>,
    ) -> Result<Tables, DataError> {
        let classes = schema.iter().flat_map(|schema| &schema.classes);
        let classes: Vec<String> = classes.map(|(name, _)| name.clone()).collect();
        let model = ModelInput {
            head: &outline.head,
            features: outline.features,
            purpose: Purpose::Member { learns_words: schema.is_none() },
            classes: &classes,
            scales: schema.map_or(&[], |schema| &schema.scales),
        };
        let own = DataSource { content: outline.content, ..self.clone() };
        let Columns { text, label, .. } = self.columns.clone();
        let [text, label] =
            [text.or(outline.text_column.clone()), label.or(outline.label_column.clone())];
        let named =
            DataSource { columns: Columns { text, label, ..self.columns.clone() }, ..own.clone() };
        named.tables(Some(model), look).or_else(|error| match named.columns == own.columns {
            true => Err(error),
            false => own.tables(Some(model), look).map_err(|_| error),
        })
    }

    pub(super) fn tables(
        &self,
        model: Option<ModelInput<'_>>,
        look: Look<'_>,
    ) -> Result<Tables, DataError> {
        let path = Path::new(&self.data);
        if self.data == DIGITS {
            let problem = match self.content.is_text() {
                true => {
                    "the built-in digits are no texts; name a .tsv, .csv, .jsonl or .txt file with --data"
                }
                false => "each member of this run has rows of its own; name your file with --data",
            };
            return Err(FileError::Parse { path: path.into(), problem: problem.into() }.into());
        }
        if !self.content.is_text() && is_idx_folder(path, look) {
            self.refuse_test(&self.data)?;
            return Ok((idx_pair(path, "train", look)?, Some(idx_pair(path, "t10k", look)?)));
        }
        let mut file = DataFile::open(path, look)?;
        let held_out = self.held_out_split(&mut file);
        // A member's rows may lie far from those of the others. The run's schema judges that.
        let of_member = model.map(|model| ModelInput { scales: &[], ..model });
        let mut train = self.parse(path, &file, of_member)?;
        let is_running_text = file.format == Some(FileFormat::Plain);
        drop(file);
        let (classes, scales) = if model.is_none() && (self.test.is_some() || held_out.is_some()) {
            (different_labels(&train), scales(&train))
        } else {
            Default::default()
        };
        let like = model.or(Some(ModelInput {
            head: &train.head,
            features: train.values.columns(),
            purpose: Purpose::HeldOut,
            classes: &classes,
            scales: &scales,
        }));
        let test = match (&self.test, held_out) {
            (Some(test), _) => Some(self.test_rows(test, like, look)?),
            (None, Some(split)) => {
                let rows = self.parse(path, &split, like).ok();
                let rows = rows.filter(|rows| self.can_evaluate(&train, rows));
                train.notes.push(match (&rows, split.first_part()) {
                    (Some(_), name) => format!("the held-out rows are the split of {name}"),
                    (None, name) => format!(
                        "warning: the split of {name} lacks columns or labels of the training rows, so some of those are held out instead"
                    ),
                });
                rows
            }
            (None, None) if self.content == Content::Texts && is_running_text => {
                return Ok(holdout::end(train));
            }
            (None, None) => None,
        };
        Ok((train, test))
    }

    fn held_out_split(&self, file: &mut DataFile) -> Option<DataFile> {
        (!self.columns.is_one_table).then(|| file.split_off_held_out())?
    }

    /// Whether held-out rows have only labels of the training rows. Competitions hide those of their test split.
    fn can_evaluate(&self, train: &Raw, held_out: &Raw) -> bool {
        let labels =
            |rows: &Raw| BTreeSet::from_iter(rows.labels.iter().map(|label| canonical(label)));
        match self.content {
            Content::Targets => held_out.labels.iter().any(|label| !label.is_empty()),
            _ => labels(held_out).is_subset(&labels(train)),
        }
    }

    /// The rows of `--test`. Of a folder with splits, they are the held-out ones.
    fn test_rows(
        &self,
        path: &Path,
        like: Option<ModelInput<'_>>,
        look: Look<'_>,
    ) -> Result<Raw, DataError> {
        let mut file = DataFile::open(path, look)?;
        let file = self.held_out_split(&mut file).unwrap_or(file);
        let sheet =
            self.columns.sheet.clone().filter(|_| file.format == Some(FileFormat::Workbook));
        let mut columns = Columns { sheet, ..self.columns.clone() };
        if let Some(hints) = self.columns.of_new_test.clone() {
            columns.hints.trusted.extend(hints.trusted);
            columns.hints.missing_values.extend(hints.missing_values);
        }
        DataSource { columns, ..self.clone() }.parse(path, &file, like)
    }

    fn parse(
        &self,
        path: &Path,
        file: &DataFile,
        model: Option<ModelInput<'_>>,
    ) -> Result<Raw, DataError> {
        if extract::is_extract(file) {
            let raw = extract::read(file, self.content, model);
            return raw.map_err(|problem| FileError::Parse { path: path.into(), problem }.into());
        }
        let columns = Columns {
            has_targets: self.content == Content::Targets,
            is_literal: model.map_or(self.columns.is_literal, |model| !model.head.is_mended),
            ..self.columns.clone()
        };
        let is_libsvm = match (self.format, file.format) {
            (Some(format), _) => format == DataFormat::Libsvm,
            (None, None | Some(FileFormat::Plain)) => looks_like_libsvm(&file.bytes),
            (None, format) => format == Some(FileFormat::Libsvm),
        };
        let released = if columns.is_literal { file.as_released() } else { None };
        let file = released.as_ref().unwrap_or(file);
        // Beside its numbers, a table may have a column that is called as in conversations.
        let has_chosen = model.is_some() || columns.label.is_some() || !columns.ignored.is_empty();
        let raw = match self.content {
            Content::Conversations { needs_answer } => {
                text::conversations(file, &columns, needs_answer).map_err(|error| error.to_string())
            }
            Content::Texts => text::read(file, &columns).map_err(|error| error.to_string()),
            _ if self.format == Some(DataFormat::Idx) => {
                Err("idx data is a folder of images and labels; name the folder, not a file".into())
            }
            _ if is_libsvm && columns.is_summarized && !columns.ignored.is_empty() => Err(
                "--ignore-columns cannot leave features of a LIBSVM file out; take them out of the file".into(),
            ),
            _ if is_libsvm => {
                let from_zero = model.is_some_and(|model| model.head.from_zero);
                libsvm::parse_like(&file.bytes, from_zero).map_err(|error| error.to_string())
            }
            _ if !has_chosen && text::has_conversations(file) => {
                Err("these are texts; name a language model with --weights".into())
            }
            _ => tabular::read(file, &columns, model).map_err(|error| error.to_string()),
        };
        let mended = raw.and_then(|mut raw| {
            raw.head.is_mended = !columns.is_literal;
            raw.notes.extend(renaming::rename(&mut raw.labels, &columns.renamed_labels)?);
            // Each row gets a prediction, whatever its label is.
            let predicts = model.is_some_and(|model| model.purpose == Purpose::Prediction);
            if columns.is_literal || columns.has_targets || predicts {
                return Ok(raw);
            }
            let classes = model.map_or(&[][..], |model| model.classes);
            labels::mend(raw, &columns, classes).map_err(|error| error.to_string())
        });
        mended.map_err(|problem| FileError::Parse { path: path.into(), problem }.into())
    }
}

fn different_labels(rows: &Raw) -> Vec<String> {
    let different: BTreeSet<&String> = rows.labels.iter().collect();
    different.into_iter().cloned().collect()
}

/// The mean and the standard deviation of each feature, if the rows are numbers.
fn scales(rows: &Raw) -> Vec<(f64, f64)> {
    let Values::Numbers(values) = &rows.values else { return Vec::new() };
    let columns = values.columns().into_iter();
    let affine = columns.map(|column| standardization(column.iter().copied()));
    affine.map(|(scale, offset)| (-offset / scale, 1.0 / scale)).collect()
}

/// Whether a file holds conversations. False if it cannot be read; then loading it says why.
pub fn holds_conversations(path: &Path, look: Look<'_>) -> bool {
    // A pipe has no such name, and could be read only once.
    let may_be = matches!(format_of(path), Some(FileFormat::Jsonl | FileFormat::Parquet))
        || path.extension().is_some_and(|suffix| suffix == "zip")
        || !parquet_files(path, look).is_empty();
    may_be && DataFile::open(path, look).is_ok_and(|file| text::has_conversations(&file))
}

/// Whether there is a folder at a path, and no Parquet dataset.
pub fn is_idx_folder(path: &Path, look: Look<'_>) -> bool {
    matches!(look(path), Ok(Found::Folder(_))) && parquet_files(path, look).is_empty()
}

/// Images and labels of one part of an MNIST-style folder.
fn idx_pair(folder: &Path, part: &str, look: Look<'_>) -> Result<Raw, DataError> {
    let (images, pixels) = find(folder, &format!("{part}-images-idx3-ubyte"), look)?;
    let (labels, classes) = find(folder, &format!("{part}-labels-idx1-ubyte"), look)?;
    let parse = |path: &Path, problem: String| {
        DataError::File(FileError::Parse { path: path.into(), problem })
    };
    let pixels = idx::parse_images(&pixels).map_err(|error| parse(&images, error.to_string()))?;
    let classes = idx::parse_labels(&classes).map_err(|error| parse(&labels, error.to_string()))?;
    if pixels.nrows() != classes.len() {
        let problem = format!("{} labels for {} images", classes.len(), pixels.nrows());
        return Err(parse(&labels, problem));
    }
    Ok(idx::table(pixels, &classes))
}

/// Finds and unpacks the file of that name, with or without `.gz`, and with `-idx` or `.idx` in its name.
fn find(folder: &Path, stem: &str, look: Look<'_>) -> Result<(PathBuf, Vec<u8>), DataError> {
    let dotted = stem.replace("-idx", ".idx");
    for name in [stem.to_owned(), format!("{stem}.gz"), dotted.clone(), format!("{dotted}.gz")] {
        let path = folder.join(name);
        match DataFile::open(&path, look) {
            Ok(file) => return Ok((path, file.bytes)),
            Err(FileError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            // Some downloads unpack each file into a folder of its name.
            Err(_) if matches!(look(&path), Ok(Found::Folder(_))) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(DataError::Missing { folder: folder.into(), stem: stem.into() })
}

/// Whether the first line of a file is `label index:value …`.
fn looks_like_libsvm(bytes: &[u8]) -> bool {
    let line = bytes.split(|byte| *byte == b'\n').find(|line| !line.trim_ascii().is_empty());
    let line = String::from_utf8_lossy(line.map_or(&[], |line| &line[..line.len().min(1 << 12)]));
    let is_entry = |word: &str| {
        word.split_once(':').is_some_and(|(index, value)| {
            index.parse::<u32>().is_ok() && value.parse::<f64>().is_ok()
        })
    };
    line.split_whitespace().nth(1).is_some_and(is_entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::io::Write;

    fn load(data: &str, files: &[(&str, &[u8])]) -> Result<Dataset, DataError> {
        let files: BTreeMap<&Path, &[u8]> =
            files.iter().map(|(name, bytes)| (Path::new(*name), *bytes)).collect();
        let source = DataSource {
            data: data.into(),
            test: None,
            format: None,
            content: Content::Classes,
            columns: Columns::default(),
        };
        source.load(&|path| match files.get(path) {
            Some(bytes) => Ok(Found::bytes(bytes.to_vec())),
            None if files.keys().any(|file| file.starts_with(path)) => {
                Ok(Found::Folder(Vec::new()))
            }
            None => Err(io::ErrorKind::NotFound.into()),
        })
    }

    #[test]
    fn gzip_is_looked_through_and_the_suffix_below_it_counts() {
        let text: String = (0..40).map(|i| format!("{i},{},{}\n", i * 7 % 5, i % 2)).collect();
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        let packed = encoder.finish().unwrap();
        let files: [(&str, &[u8]); 2] = [("a.csv", text.as_bytes()), ("b.csv.gz", &packed)];
        let (a, b) = (load("a.csv", &files).unwrap(), load("b.csv.gz", &files).unwrap());
        assert_eq!(a.hash(), b.hash());
        let cut = &packed[..packed.len() / 2];
        let error = load("b.csv.gz", &[("b.csv.gz", cut)]).unwrap_err().to_string();
        assert!(error.contains("b.csv.gz"), "{error}");
    }

    #[test]
    fn a_file_without_a_known_suffix_tells_its_format() {
        let rows = |row: &str| {
            (0..40).map(|index| row.replace('x', &index.to_string())).collect::<String>()
        };
        for text in [rows("1 1:x 2:1\n0 1:x\n"), rows("x 2 a\nx 3 b\n"), rows("x;2,5;a\nx;3,5;b\n")]
        {
            let dataset = load("iris.data", &[("iris.data", text.as_bytes())]).unwrap();
            assert_eq!((dataset.features, dataset.classes), (2, 2), "{text}");
        }
    }

    #[test]
    fn missing_unnamed_and_truncated_files_are_named() {
        let error = |data: &str, files: &[(&str, &[u8])]| {
            load(data, files).map(|_| ()).unwrap_err().to_string()
        };
        let absent = error("absent.csv", &[]);
        assert!(absent.contains("absent.csv"), "{absent}");
        let strange = error("data.bin", &[("data.bin", b"\x01\xff")]);
        assert!(strange.contains("data.bin: line 1 is no text"), "{strange}");
        let empty = error("folder", &[("folder/other", b"")]);
        assert!(empty.contains("train-images-idx3-ubyte"), "{empty}");
    }
}
