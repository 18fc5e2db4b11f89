//! Trained classifiers in use: the classes of new texts.

use serde::{Deserialize, Serialize};

use super::folder::Folder;
use super::load::LanguageError;
use super::objective::LanguageModel;
use crate::spec::LanguageSpec;
use rumormill_data::{Dataset, Features, Table, TableHead};
use rumormill_model::objective::device::Device;

/// How the classifier of an exported folder was trained. It is the content of [`Trained::FILE`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Trained {
    /// The settings, as [`LanguageSpec`] writes them.
    pub model: String,
    /// The name of every class.
    pub labels: Vec<String>,
    /// The columns of the texts, by name or by number from 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub text_columns: Vec<String>,
    /// The token whose logit stands for each class, if a decoder has a new head.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answer_tokens: Vec<u32>,
}

impl Trained {
    /// The name of the file in an exported folder.
    pub const FILE: &str = "rumormill.json";

    /// The probability of each class for each text.
    ///
    /// # Errors
    /// If the folder does not have this classifier, or if a text is empty.
    pub fn probabilities(
        &self,
        folder: &Folder,
        texts: Vec<String>,
    ) -> Result<Vec<Vec<f32>>, LanguageError> {
        let spec: Result<LanguageSpec, _> = self.model.parse();
        let spec = spec.map_err(|problem| {
            LanguageError::Task(format!("{} has unknown settings: {problem}", Trained::FILE))
        })?;
        if !folder.config.is_decoder() && folder.labels.as_ref() != Some(&self.labels) {
            return Err(LanguageError::Task(format!(
                "{} has no classifier for the labels {}",
                folder.path.display(),
                self.labels.join(", ")
            )));
        }
        let table = |texts: Vec<String>| Table {
            labels: vec![0; texts.len()],
            features: Features::Text(texts),
            targets: Vec::new(),
        };
        let dataset = Dataset {
            name: "texts".into(),
            features: 1,
            classes: self.labels.len(),
            class_names: self.labels.clone(),
            columns: Vec::new(),
            target: None,
            logit_offsets: Vec::new(),
            head: TableHead::default(),
            notes: Vec::new(),
            train: table(texts.iter().take(1).cloned().collect()),
            test: table(texts),
        };
        let (model, state) = LanguageModel::frozen(Device::Cpu, folder, &spec, &dataset)?;
        Ok(model.probabilities(&state))
    }
}
