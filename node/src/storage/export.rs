//! Trained models as files that PyTorch reads.
//!
//! The tensors have the names and the layout of a `torch.nn.Sequential`: an output's weights are a row, and only layers
//! with parameters have names. A perceptron `mlp:32` is `Sequential(Linear, ReLU, Linear)`, so its tensors are
//! `0.weight`, `0.bias`, `2.weight` and `2.bias`. The metadata say how to scale a row, and what the outputs mean.
//!
//! A model with `:clip` has one more `Linear` and `ReLU` in front, which clip its features. So all exports are used alike.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use ndarray::{ArrayD, IxDyn};
use rumormill::data::{Dataset, Features};
use rumormill::model::objective::ModelSpec;
use rumormill::model::params::{State, Tensor};
use rumormill::model::safetensors::{Announced, Dtype, header};
use rumormill::run::manifest::BlackBox;
use serde_json::{Value, json};

use crate::storage::file::write_atomically;
use crate::storage::training::{self, Training};
use crate::storage::{clip, onnx};

/// Where a model comes from.
#[derive(Clone, Debug, Default)]
pub struct Provenance {
    /// The run.
    pub run: String,
    /// Rounds that are in the model.
    pub round: u64,
    /// What kind of model it is, as `--model` names it.
    pub model: String,
    /// For a script: the file of the tensors that are not trained.
    pub fixed: Option<PathBuf>,
    /// What each member has given, as JSON, if that is known.
    pub members: Option<String>,
    /// For a black box: the settings that say what its model means.
    pub black_box: Option<BlackBox>,
    /// Its training, if `--from` can go on with that.
    pub training: Option<Training>,
}

impl Provenance {
    /// What the file of any model says about it.
    pub(super) fn metadata(&self, state: &State) -> BTreeMap<String, String> {
        let entries = [
            ("model", self.model.clone()),
            ("rumormill_run", self.run.clone()),
            ("rumormill_round", self.round.to_string()),
            ("rumormill_state_hash", hex::encode(state.hash())),
        ];
        let members = self.members.clone().map(|members| ("rumormill_members", members));
        let training =
            self.training.as_ref().map(|known| (training::KEY, json!(known).to_string()));
        let all = entries.into_iter().chain(members).chain(training);
        all.map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// Whether only a program of the user knows the model's layers.
    fn is_program(&self) -> bool {
        self.model.parse().is_ok_and(|spec: ModelSpec| spec.is_users())
    }
}

/// What the files say about a model.
fn metadata(
    origin: &Provenance,
    dataset: &Dataset,
    state: &State,
) -> Result<BTreeMap<String, String>> {
    let (scale, offset) = scaling(dataset);
    let metadata = [
        ("classes", json!(dataset.class_names).to_string()),
        ("scale", scale.to_string()),
        ("offset", offset.to_string()),
        ("columns", serde_json::to_string(&dataset.head)?),
        ("target", serde_json::to_string(&dataset.target)?),
    ];
    let mut metadata: BTreeMap<String, String> =
        metadata.map(|(key, value)| (key.to_owned(), value)).into();
    metadata.extend(origin.metadata(state));
    if let Some(codes) = dataset.head.missing_values(dataset.features) {
        metadata.insert("missing_values".into(), serde_json::to_string(&codes)?);
    }
    // Otherwise each column is a feature.
    if !dataset.head.kinds.is_empty() {
        metadata.insert("features".into(), serde_json::to_string(&dataset.head.features())?);
    }
    Ok(metadata)
}

/// Writes a model as an ONNX file (`super::onnx`).
///
/// # Errors
/// The system refused.
pub fn write_onnx(
    path: &Path,
    origin: &Provenance,
    dataset: &Dataset,
    state: &State,
) -> Result<()> {
    let has_probabilities = !matches!(origin.model.parse(), Ok(ModelSpec::Linear { .. }));
    let metadata = metadata(origin, dataset, state)?.into_iter();
    write_atomically(
        path,
        onnx::encode(dataset, &layers(origin, state)?, has_probabilities, metadata),
    )
}

/// Writes a model with everything that is needed to use it.
///
/// # Errors
/// The system refused.
pub fn write(path: &Path, origin: &Provenance, dataset: &Dataset, state: &State) -> Result<()> {
    if origin.is_program() {
        return super::weights::write(path, origin, state);
    }
    write_atomically(path, encode(origin, dataset, state)?)
}

/// The bytes of this file.
pub(super) fn encode(origin: &Provenance, dataset: &Dataset, state: &State) -> Result<Vec<u8>> {
    let tensors = layers(origin, state)?;
    let mut metadata = metadata(origin, dataset, state)?;
    // The Python libraries look for this.
    metadata.insert("format".into(), "pt".into());
    let announced: Vec<Announced> = tensors
        .iter()
        .map(|(name, values)| Announced {
            name: name.clone(),
            dtype: Dtype::F32,
            shape: values.shape().to_vec(),
        })
        .collect();
    let mut bytes = header(&announced, &metadata);
    for (_, values) in &tensors {
        bytes.extend(values.iter().flat_map(|value| value.to_le_bytes()));
    }
    Ok(bytes)
}

/// Writes a model into a new folder, as files for PyTorch and for ONNX.
///
/// # Errors
/// The folder exists, or the system refused.
pub fn write_folder(
    folder: &Path,
    origin: &Provenance,
    dataset: &Dataset,
    state: &State,
) -> Result<()> {
    if folder.exists() {
        bail!("{} exists; name a new folder for the model", folder.display());
    }
    std::fs::create_dir_all(folder).with_context(|| folder.display().to_string())?;
    write(&folder.join("model.safetensors"), origin, dataset, state)?;
    if origin.is_program() {
        return Ok(());
    }
    write_onnx(&folder.join("model.onnx"), origin, dataset, state)
}

/// The numbers by which the model's input follows from a row: `scale · value + offset`. Either one pair for all columns,
/// or one per column.
fn scaling(dataset: &Dataset) -> (Value, Value) {
    match &dataset.train.features {
        Features::U8 { scale, offset, .. } => (json!(scale), json!(offset)),
        _ => {
            let (scales, offsets): (Vec<f64>, Vec<f64>) = dataset.columns.iter().copied().unzip();
            (json!(scales), json!(offsets))
        }
    }
}

/// The tensors of a model's files.
fn layers(origin: &Provenance, state: &State) -> Result<Vec<(String, ArrayD<f32>)>> {
    let tensors = laid_out(state)?;
    if !origin.model.parse().is_ok_and(|spec: ModelSpec| spec.clips()) {
        return Ok(tensors);
    }
    let mut values = tensors.into_iter().map(|(_, values)| values);
    let (weight, bias) = values.next().zip(values.next()).context("the model has no layer")?;
    let front = clip::unfolded((weight, bias.into_dimensionality()?))?;
    let all = front.into_iter().flat_map(|(weight, bias)| [weight, bias.into_dyn()]).chain(values);
    Ok(all
        .enumerate()
        .map(|(index, values)| {
            (format!("{}.{}", index / 2 * 2, ["weight", "bias"][index % 2]), values)
        })
        .collect())
}

fn laid_out(state: &State) -> Result<Vec<(String, ArrayD<f32>)>> {
    as_in_pytorch(state.layout().tensors(), &state.to_vec())
}

/// One value per parameter, with PyTorch's names and in its order.
pub(super) fn as_in_pytorch<T: Clone>(
    tensors: &[Tensor],
    all: &[T],
) -> Result<Vec<(String, ArrayD<T>)>> {
    let channels = tensors.iter().find(|tensor| tensor.name == "conv1.bias").map(|bias| bias.len);
    let laid_out = |tensor: &Tensor| {
        let values = all[tensor.offset..][..tensor.len].to_vec();
        let values = ArrayD::from_shape_vec(IxDyn(&tensor.shape), values)?;
        let (layer, kind) = tensor.name.rsplit_once('.').unwrap_or(("layer0", &tensor.name));
        let number: usize = layer.trim_start_matches(char::is_alphabetic).parse().unwrap_or(0);
        // Between convolutions there are a pool and a rectifier, and behind them the values are put in a row.
        let place = match (layer.starts_with("conv"), channels) {
            (true, _) => 3 * number,
            (false, Some(_)) => 7 + 2 * number,
            (false, None) => 2 * number,
        };
        let values = match (kind, tensor.shape.len(), channels) {
            ("weight", 4, _) => values.permuted_axes(IxDyn(&[3, 2, 0, 1])),
            // The first layer behind the convolutions. PyTorch puts the channels first.
            ("weight", 2, Some(channels)) if number == 0 => {
                let (inputs, outputs) = (tensor.shape[0], tensor.shape[1]);
                let side = (inputs / channels).isqrt();
                let split =
                    values.into_shape_with_order(IxDyn(&[side, side, channels, outputs]))?;
                let first = split.permuted_axes(IxDyn(&[3, 2, 0, 1]));
                let first = first.as_standard_layout().into_owned();
                first.into_shape_with_order(IxDyn(&[outputs, inputs]))?
            }
            ("weight", 2, _) => values.reversed_axes(),
            // Logistic regression has one output.
            ("weight", 1, _) => values.into_shape_with_order(IxDyn(&[1, tensor.len]))?,
            _ => values,
        };
        Ok((format!("{place}.{kind}"), values.as_standard_layout().into_owned()))
    };
    tensors.iter().map(laid_out).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rumormill::data::digits;
    use rumormill::model::objective::{Objective, TableModel};

    use super::*;

    #[test]
    fn every_model_has_the_names_and_shapes_of_a_sequential() {
        let dataset = Arc::new(digits::dataset(1));
        let shapes = |model: &str| {
            let objective = TableModel::new(&model.parse().unwrap(), dataset.clone()).unwrap();
            let state = State::from_base(objective.tensors(), objective.base(1)).unwrap();
            let tensors = laid_out(&state).unwrap();
            let shape =
                |(name, values): &(String, ArrayD<f32>)| (name.clone(), values.shape().to_vec());
            tensors.iter().map(shape).collect::<Vec<_>>()
        };
        let expected = |shapes: &[(&str, &[usize])]| -> Vec<(String, Vec<usize>)> {
            shapes.iter().map(|(name, shape)| ((*name).to_owned(), shape.to_vec())).collect()
        };
        let layer = [("0.weight", &[10, 256][..]), ("0.bias", &[10])];
        assert_eq!(shapes("softmax"), expected(&layer));
        assert_eq!(shapes("linear"), expected(&layer));
        let two = [
            ("0.weight", &[32, 256][..]),
            ("0.bias", &[32]),
            ("2.weight", &[10, 32]),
            ("2.bias", &[10]),
        ];
        assert_eq!(shapes("mlp:32"), expected(&two));
    }
}
