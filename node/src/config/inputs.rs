//! What a node learns from, and how it reads that.

use std::path::Path;
use std::sync::Arc;

use rumormill::data::cells::{Columns, Hints, Missing};
use rumormill::data::kind::DecimalMark;
use rumormill::data::labels::Spellings;
use rumormill::data::source::{Content, DIGITS, DataFormat, DataSource};
use rumormill::model::objective::ModelSpec;
use rumormill::model::objective::device::Device;
use rumormill::model::objective::language::{LanguageSpec, LanguageTask};
use rumormill::run::manifest::Manifest;
use serde::{Deserialize, Serialize};
use smart_default::SmartDefault;

use crate::black_box::Shared;
use crate::config::settings::settings;
use crate::config::text;
use crate::program::Program;
use crate::script::Session;

/// An answer to a question about a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum YesOrNo {
    /// It is so.
    Yes,
    /// It is not so.
    No,
}

rumormill::base::named!(YesOrNo, "answer");

settings! {
    /// What a node learns from, and how it reads that: flags of all commands that train, and keys of `[node]` in `run.toml`.
    #[derive(Clone, Debug, SmartDefault, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Inputs {
        /// Dataset: `digits` (built in), a table (.csv, .tsv, .xlsx, .jsonl, .parquet, or a folder of Parquet files), a .libsvm file, or a folder of MNIST-style idx files
        #[default(DIGITS.into())]
        pub data: String,
        /// File of held-out rows (otherwise 20 % of the rows are held out, and at most about 2000 texts)
        #[serde(with = "text")]
        pub test: Option<String>,
        /// Format of the data file, overriding its suffix: csv, libsvm, idx
        #[serde(with = "text")]
        pub format: Option<DataFormat>,
        /// A pretrained transformer: a folder with config.json, safetensors and tokenizer.json, hub:OWNER/NAME[@REVISION],
        /// a .gguf file, or a llama2.c .bin; --data must then be a table of texts, conversations, or a .txt file
        #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are for the help")]
        #[serde(with = "text")]
        pub weights: Option<String>,
        /// File of the base model, if the run continues another one
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub base: Option<String>,
        /// Device that runs the model: cpu, or in a build with the feature `cuda` an NVIDIA GPU, cuda or cuda:N
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub device: Option<Device>,
        /// Learn from rewards instead of answers: exact or f1 (compared with the row's answer), regex:EXPRESSION, length:WORDS,
        /// or a command that reads answers as lines of JSON and writes a number for each
        // It comes from the command line alone. Otherwise a run file from someone else could start programs here.
        #[serde(skip)]
        pub reward: Option<String>,
        /// A command that has the model and the data, and computes losses and gradients. `-` is the program that has started this
        /// one, as the Python package does
        // It comes from the command line alone, as `reward` does.
        #[serde(skip)]
        pub program: Option<Program>,
        /// Seconds that this program may take for an answer [default: 300]
        #[serde(skip)]
        pub program_timeout: Option<u32>,
        /// Minimize the number that the program after -- prints for a line with a seed and the
        /// parameters. The table has a row for each parameter, with the columns name and value, and
        /// perhaps sigma, min, max, type, log, grid and choices. It can also be a list of Fishtest or OpenBench. `-` is the
        /// program that has started this one
        #[serde(skip)]
        pub minimize: Option<String>,
        /// Like --minimize, for a number that should be high. Friends need neither flag
        #[serde(skip)]
        pub maximize: Option<String>,
        /// Calls of that program that a node makes at once [default: one per core; in `local`, the nodes share the cores]
        #[serde(skip)]
        pub workers: Option<u16>,
        /// Seconds that a call of that program may take. One that takes ten times longer than usual is dropped sooner [default: 300]
        #[serde(skip)]
        pub call_timeout: Option<u32>,
        /// That program, once it runs.
        #[serde(skip)]
        pub function: Shared,
        /// A training script with its own loop, optimizer and data, such as `python train.py`. {member} stands for its number on this
        /// machine. `-` is the script that has started this program, as `rumormill.together` does
        // It comes from the command line alone, as `reward` does.
        #[serde(skip)]
        pub script: Vec<String>,
        /// This machine's script orthogonalizes its steps even if its rows are not fresh. In a new run
        /// of the sparse method, a built-in model does so even on a table
        #[serde(skip)]
        pub orthogonalize: bool,
        /// The connection to this script, once it has taken its first step.
        #[serde(skip)]
        pub session: Option<Arc<Session>>,
        /// Whether folders are read as release 0.4.0 did it ([`Columns::is_one_table`]).
        #[serde(skip)]
        pub is_one_table: bool,
        /// Sheet of a workbook, by name or by number from 1 (default: the first visible one that has a table)
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub sheet: Option<String>,
        /// Column of the texts, by name or by number from 1. Several ones, separated by commas, are joined
        #[serde(with = "text")]
        pub text_column: Option<String>,
        /// Column of the labels, by name or by number from 1 (default: the last one; for texts, the header decides)
        #[serde(with = "text")]
        pub label_column: Option<String>,
        /// Whether the first line of the data file names the columns: yes or no (default: the file decides)
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub header: Option<YesOrNo>,
        /// What becomes of empty cells: mean (default: the column's mean, and a row without a label is left out), drop (leaves out the row), error
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub missing: Option<Missing>,
        /// What separates the decimals of numbers: point (1,234.5) or comma (1.234,5) (default: the file decides)
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub decimal: Option<DecimalMark>,
        /// Columns to leave out, by name or by number from 1, separated by commas
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub ignore_columns: Vec<String>,
        /// Columns that are right as they are, although they look like row numbers, have a number
        /// such as -999, or seem to have another unit; by name or by number from 1, separated by
        /// commas
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub trust_columns: Option<String>,
        /// Cells that stand for a missing value, separated by commas: VALUE in all columns, or
        /// COLUMN=VALUE
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub missing_values: Option<String>,
        /// Labels that differ only in case or whitespace: merge (one class), or keep (each label is
        /// a class, even NA) (default: merge, but labels as short as `a` and `A` are refused)
        #[serde(with = "text", skip_serializing_if = "Option::is_none")]
        pub spellings: Option<Spellings>,
        /// With --shards own: labels to read as others, such as 1=0,2=1. A file that has the new
        /// labels already stays as it is
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub rename_labels: Vec<String>,
    }
}

impl Inputs {
    /// The same inputs with paths that are right in any folder.
    pub(crate) fn with_whole_paths(&self) -> Inputs {
        let whole = |path: &String| match dunce::canonicalize(path) {
            Ok(found) if path != DIGITS => found.to_string_lossy().into_owned(),
            _ => path.clone(),
        };
        let is_hub = |weights: &String| crate::config::hub::is_named(Path::new(weights));
        Inputs {
            data: whole(&self.data),
            test: self.test.as_ref().map(whole),
            weights: self
                .weights
                .clone()
                .map(|weights| if is_hub(&weights) { weights } else { whole(&weights) }),
            ..self.clone()
        }
    }

    /// Whether the rows or the held-out rows are in a folder.
    pub(crate) fn has_folder(&self) -> bool {
        std::iter::once(&self.data).chain(&self.test).any(|path| Path::new(path).is_dir())
    }

    /// Takes the settings that no file holds.
    pub fn take_commands(&mut self, from: &Inputs) {
        self.reward.clone_from(&from.reward);
        self.program.clone_from(&from.program);
        self.program_timeout = from.program_timeout;
        self.session.clone_from(&from.session);
        self.script.clone_from(&from.script);
        self.orthogonalize = from.orthogonalize;
        self.minimize.clone_from(&from.minimize);
        self.maximize.clone_from(&from.maximize);
        (self.workers, self.call_timeout) = (from.workers, from.call_timeout);
        self.function.clone_from(&from.function);
    }

    /// The table of a black box's parameters, if one is named.
    pub(crate) fn table(&self) -> Option<&str> {
        self.minimize.as_deref().or(self.maximize.as_deref())
    }

    /// Whether `rumormill.minimize` has started this program.
    pub(crate) fn is_from_python(&self) -> bool {
        self.table() == Some("-")
    }

    /// The command after `--`, unless it is the black box of `--minimize` or of this run.
    pub(crate) fn training_script(&self, run: Option<&Manifest>) -> &[String] {
        let is_function = self.table().is_some() || run.is_some_and(Manifest::is_black_box);
        if is_function { &[] } else { &self.script }
    }

    /// Looks for missing files in this folder. They may have moved there with their run file.
    pub fn look_in(&mut self, folder: &Path) {
        let paths = [&mut self.test, &mut self.weights, &mut self.base].into_iter().flatten();
        for path in paths.chain([&mut self.data]).filter(|path| {
            *path != DIGITS && !path.starts_with("hub:") && !Path::new(path).exists()
        }) {
            let Some(name) = Path::new(path).file_name() else { continue };
            if let Some(found) = [folder.join(name), folder.join("data").join(name)]
                .iter()
                .find(|found| found.exists())
            {
                *path = found.to_string_lossy().into_owned();
            }
        }
    }

    /// Where the data of a model are, and how they are read.
    pub fn source(&self, spec: &ModelSpec) -> DataSource {
        DataSource {
            data: self.data.clone(),
            test: self.test.as_ref().map(Into::into),
            format: self.format,
            content: match spec {
                ModelSpec::Language(LanguageSpec { task: LanguageTask::Chat, reward, .. }) => {
                    Content::Conversations { needs_answer: reward.is_none() }
                }
                ModelSpec::Language(_) => Content::Texts,
                ModelSpec::Regression { .. } => Content::Targets,
                _ => Content::Classes,
            },
            columns: Columns {
                sheet: self.sheet.clone(),
                text: self.text_column.clone(),
                label: self.label_column.clone(),
                header: self.header.map(|answer| answer == YesOrNo::Yes),
                missing: self.missing.unwrap_or_default(),
                ignored: self.ignore_columns.clone(),
                decimal: self.decimal,
                hints: Hints::new(self.trust_columns.as_deref(), self.missing_values.as_deref()),
                spellings: self.spellings,
                renamed_labels: self.rename_labels.clone(),
                is_one_table: self.is_one_table,
                ..Columns::default()
            },
        }
    }
}
