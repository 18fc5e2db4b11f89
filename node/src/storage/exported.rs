//! Uses a model that [`export`](super::export) wrote. Everything needed is in its file.

use std::collections::HashMap;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use ndarray::{Array1, Array2, Array3, ArrayD, ArrayView1, ArrayView4, Axis, Ix1, Ix2};
use rumormill::data::{Features, TableHead};
use rumormill::model::objective::{BLACK_BOX, SCRIPT};
use safetensors::SafeTensors;
use serde::de::DeserializeOwned;

/// The weights of a layer, and its biases.
pub(super) type Layer = (ArrayD<f32>, Array1<f32>);

/// A trained model in PyTorch's layout.
#[derive(Debug)]
pub struct Exported {
    /// What kind of model it is.
    pub model: String,
    /// The names of the classes. Empty if the model predicts a number.
    pub classes: Vec<String>,
    /// The names of the columns.
    pub head: TableHead,
    /// Number of features of a row.
    pub features: usize,
    pub(super) scale: Vec<f64>,
    pub(super) offset: Vec<f64>,
    pub(super) target: Option<(f64, f64)>,
    pub(super) layers: Vec<Layer>,
}

/// What a model says about a row.
#[derive(Clone, Debug, PartialEq)]
pub enum Prediction {
    /// The most likely class, and its probability if the model has one.
    Class(usize, Option<f64>),
    /// A number.
    Number(f64),
}

impl Exported {
    /// Reads a model from its file, or from the folder of the file.
    ///
    /// # Errors
    /// There is no such file, or rumormill did not write it.
    pub fn read(path: &Path) -> Result<Exported> {
        let path = &if path.is_dir() { path.join("model.safetensors") } else { path.to_owned() };
        ensure!(
            path.extension().is_none_or(|end| end != "onnx"),
            "{} is for ONNX Runtime; name the folder of the export, or its model.safetensors",
            path.display()
        );
        let bytes =
            std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        Exported::parse(&bytes).with_context(|| path.display().to_string())
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Exported> {
        let (_, header) = SafeTensors::read_metadata(bytes).context(
            "is incomplete or not a model file; name a folder of --export, or one of `rumormill models`",
        )?;
        let tensors = SafeTensors::deserialize(bytes)?;
        let about = header.metadata().clone().unwrap_or_default();
        let Some(model) = about.get("model").cloned() else {
            bail!(
                "is no table or image model of rumormill; a language model is used with `transformers`"
            );
        };
        ensure!(
            !model.starts_with("program") && model != SCRIPT,
            "is the model of a script or a program; load it there, in PyTorch with load_state_dict. `rumormill models` lists the others"
        );
        ensure!(
            model != BLACK_BOX,
            "has the parameters of a black box, which only your function can use. `rumormill models` lists the others"
        );
        let mut layers: Vec<(usize, Layer)> = Vec::new();
        for name in tensors.names() {
            let Some(number) = name.strip_suffix(".weight") else { continue };
            let bias = tensors.tensor(&format!("{number}.bias"));
            let weight = numbers(&tensors.tensor(name)?)?;
            let bias = match bias {
                Ok(bias) => numbers(&bias)?.into_dimensionality::<Ix1>()?,
                // Logistic regression may have none.
                Err(_) => Array1::zeros(weight.shape().first().copied().unwrap_or(0)),
            };
            ensure!(!weight.is_empty(), "layer {number} is empty");
            ensure!(
                weight.shape().first() == Some(&bias.len()),
                "layer {number} does not fit its bias"
            );
            layers.push((number.parse().context("a layer without a number")?, (weight, bias)));
        }
        layers.sort_by_key(|(number, _)| *number);
        let layers: Vec<_> = layers.into_iter().map(|(_, layer)| layer).collect();
        let list = |key: &str| -> Result<Vec<f64>> {
            let text = about.get(key).ok_or_else(|| anyhow!("it has no {key}"))?;
            let one = || serde_json::from_str(text).map(|number: f64| vec![number]);
            Ok(serde_json::from_str(text).or_else(|_| one())?)
        };
        let (scale, offset) = (list("scale")?, list("offset")?);
        let features = match layers.first().map(|(weight, _)| weight.shape()) {
            Some([_, inputs]) => *inputs,
            Some([_, _, side, _]) => image_side(&layers, *side)?.pow(2),
            _ => bail!("it has no layers"),
        };
        let fits = |numbers: &[f64]| numbers.len() == 1 || numbers.len() == features;
        ensure!(
            fits(&scale) && fits(&offset),
            "it has {} scales for {features} features",
            scale.len()
        );
        let target: Option<(f64, f64)> = known(&about, "target")?.flatten();
        let classes: Vec<String> = known(&about, "classes")?.unwrap_or_default();
        let outputs = match layers.last() {
            Some((weight, bias)) if weight.ndim() == 2 => bias.len(),
            _ => bail!("its last layer is no matrix"),
        };
        let expected = match (&target, outputs, classes.len()) {
            (Some(_), ..) => 1,
            // Logistic regression has one output for two classes.
            (None, 1, 2) => 1,
            (None, _, classes) => classes,
        };
        ensure!(outputs == expected, "it has {outputs} outputs for {} classes", classes.len());
        let head = known(&about, "columns")?.unwrap_or_default();
        let classes = if target.is_some() { Vec::new() } else { classes };
        Ok(Exported { model, classes, head, features, scale, offset, target, layers })
    }

    /// The mean and the standard deviation of each feature in the training rows, or of all together.
    pub fn scales(&self) -> Vec<(f64, f64)> {
        let pairs = self.scale.iter().zip(&self.offset);
        pairs.map(|(scale, offset)| (-offset / scale, 1.0 / scale)).collect()
    }

    /// What the model says about each row.
    ///
    /// # Errors
    /// The rows have another number of features, or are texts.
    pub fn predict(&self, rows: &Features) -> Result<Vec<Prediction>> {
        ensure!(
            rows.columns() == self.features,
            "the rows have {} features, but the model has {}",
            rows.columns(),
            self.features
        );
        let row = |row: usize| -> Result<Prediction> {
            let numbers: Vec<f64> = match rows {
                Features::U8 { values, .. } => values.row(row).iter().map(|&b| b.into()).collect(),
                Features::F32(values) => values.row(row).iter().map(|&v| v.into()).collect(),
                Features::Text(_) => bail!("the rows are texts, but the model needs numbers"),
            };
            self.predict_row(&numbers)
        };
        (0..rows.rows()).map(row).collect()
    }

    /// What the model says about a row of numbers, as they are in the file.
    ///
    /// # Errors
    /// The layers do not fit together.
    pub fn predict_row(&self, row: &[f64]) -> Result<Prediction> {
        let entry = |list: &[f64], column: usize| list[if list.len() == 1 { 0 } else { column }];
        let scaled = row.iter().enumerate().map(|(index, &value)| match value {
            // A missing number is the mean of its column.
            value if value.is_nan() => 0.0,
            value => (value * entry(&self.scale, index) + entry(&self.offset, index)) as f32,
        });
        let mut values: Array1<f32> = scaled.collect();
        let mut image: Option<Array3<f32>> = None;
        let last = self.layers.len() - 1;
        for (index, (weight, bias)) in self.layers.iter().enumerate() {
            if weight.ndim() == 4 {
                let side = values.len().isqrt();
                let input = match image.take() {
                    Some(image) => image,
                    None => values.clone().into_shape_with_order((1, side, side))?,
                };
                image = Some(convolve(&input, weight.view().into_dimensionality()?, bias)?);
                continue;
            }
            if let Some(image) = image.take() {
                values = image.into_iter().collect();
            }
            let weight = weight.view().into_dimensionality::<Ix2>()?;
            ensure!(weight.ncols() == values.len(), "the layers do not fit together");
            values = weight.dot(&values) + bias;
            if index < last {
                values.mapv_inplace(|value| value.max(0.0));
            }
        }
        Ok(self.read_outputs(values.view()))
    }

    fn read_outputs(&self, outputs: ArrayView1<'_, f32>) -> Prediction {
        if let Some((scale, offset)) = self.target {
            let scale = if scale == 0.0 { 1.0 } else { scale };
            return Prediction::Number((f64::from(outputs[0]) - offset) / scale);
        }
        let outputs: Vec<f64> = match outputs.len() {
            // Logistic regression has one output, for the second class.
            1 => vec![0.0, outputs[0].into()],
            _ => outputs.iter().map(|&output| output.into()).collect(),
        };
        let largest = outputs.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        let class = outputs.iter().position(|&output| output == largest).unwrap_or(0);
        let sum: f64 = outputs.iter().map(|output| (output - largest).exp()).sum();
        // The outputs of least squares are no logits.
        Prediction::Class(class, (!self.model.starts_with("linear")).then_some(1.0 / sum))
    }
}

fn known<T: DeserializeOwned>(about: &HashMap<String, String>, key: &str) -> Result<Option<T>> {
    about
        .get(key)
        .map(|text| serde_json::from_str(text))
        .transpose()
        .with_context(|| key.to_owned())
}

fn numbers(tensor: &safetensors::tensor::TensorView<'_>) -> Result<ArrayD<f32>> {
    ensure!(tensor.dtype() == safetensors::Dtype::F32, "its numbers are no F32");
    let values = tensor.data().as_chunks().0.iter().copied().map(f32::from_le_bytes);
    Ok(ArrayD::from_shape_vec(tensor.shape(), values.collect())?)
}

/// The side of the images that a convolutional model reads.
fn image_side(layers: &[Layer], kernel: usize) -> Result<usize> {
    let convolutions = layers.iter().take_while(|(weight, _)| weight.ndim() == 4);
    let channels = convolutions.clone().last().map_or(1, |(_, bias)| bias.len());
    let flat = layers.iter().find(|(weight, _)| weight.ndim() == 2);
    let inputs = flat.map(|(weight, _)| weight.shape()[1]).context("it has no last layer")?;
    let mut side = (inputs / channels.max(1)).isqrt();
    for _ in convolutions {
        side = 2 * side + kernel - 1;
    }
    Ok(side)
}

/// A convolution without padding, the maximum of each 2 × 2 values, and a rectifier.
fn convolve(
    input: &Array3<f32>,
    weight: ArrayView4<'_, f32>,
    bias: &Array1<f32>,
) -> Result<Array3<f32>> {
    let (channels, height, width) = input.dim();
    let (outputs, inputs, kernel, _) = weight.dim();
    ensure!(
        channels == inputs && kernel <= height && height == width,
        "the layers do not fit together"
    );
    let side = height - kernel + 1;
    let patches =
        Array2::from_shape_fn((side * side, inputs * kernel * kernel), |(place, cell)| {
            let (y, x) = (place / side, place % side);
            let (channel, pixel) = (cell / (kernel * kernel), cell % (kernel * kernel));
            input[[channel, y + pixel / kernel, x + pixel % kernel]]
        });
    let weight = weight.to_shape((outputs, inputs * kernel * kernel))?;
    let values = weight.dot(&patches.t()) + bias.view().insert_axis(Axis(1));
    let values = values.into_shape_with_order((outputs, side, side))?;
    let pooled = Array3::from_shape_fn((outputs, side / 2, side / 2), |(channel, y, x)| {
        let four = [(0, 0), (0, 1), (1, 0), (1, 1)];
        let four = four.map(|(down, right)| values[[channel, 2 * y + down, 2 * x + right]]);
        four.into_iter().fold(0.0, f32::max)
    });
    Ok(pooled)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rumormill::data::digits;
    use rumormill::model::objective::{Evaluation, Objective, Scratch, Split, TableModel};
    use rumormill::model::params::State;

    use super::*;
    use crate::storage::export;

    /// The file gives the same classes as the objective that trained the model.
    #[test]
    #[ignore = "sweeps: takes long"]
    fn an_exported_model_has_the_accuracy_of_the_trained_one() {
        let dataset = Arc::new(digits::dataset(1));
        for (model, step) in [("softmax", 0.05), ("linear", 0.002), ("mlp:16", 0.05), ("cnn", 0.05)]
        {
            let objective = TableModel::new(&model.parse().unwrap(), dataset.clone()).unwrap();
            let mut state = State::from_base(objective.tensors(), objective.base(1)).unwrap();
            let mut grads = vec![0.0; state.layout().dim()];
            let mut scratch = Scratch::default();
            for batch in 0..60 {
                let rows: Vec<u32> = (batch * 64..(batch + 1) * 64).collect();
                objective.grads(&state, &rows, &mut grads, &mut scratch);
                let mut params = state.to_vec();
                params.iter_mut().zip(&grads).for_each(|(param, grad)| *param -= step * grad);
                state = State::from_base(objective.tensors(), params).unwrap();
            }
            let Evaluation { accuracy, count, .. } =
                objective.quality(&state, Split::Test, &mut scratch);
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("model.safetensors");
            let origin = export::Provenance { model: model.into(), ..Default::default() };
            export::write(&path, &origin, &dataset, &state).unwrap();
            let exported = Exported::read(folder.path()).unwrap();
            let predictions = exported.predict(&dataset.test.features).unwrap();
            let right = predictions.iter().zip(&dataset.test.labels).filter(|(found, class)| {
                matches!(found, Prediction::Class(found, _) if *found == usize::from(**class))
            });
            let found = right.count() as f64 / count as f64;
            assert!((found - accuracy).abs() < 0.002, "{model}: {found} {accuracy}");
            assert!(accuracy > 0.2, "{model} has learned: {accuracy}");
        }
    }

    #[test]
    fn other_files_are_refused_with_a_reason() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("model.safetensors");
        assert!(Exported::read(folder.path()).is_err());
        std::fs::write(&path, b"no model").unwrap();
        let error = format!("{:#}", Exported::read(folder.path()).unwrap_err());
        assert!(error.contains("model.safetensors"), "{error}");
        // A last layer that is a convolution, no classes, an empty layer: none may lead to a panic.
        for (shape, classes) in
            [([2, 1, 1, 1].as_slice(), "[\"a\",\"b\"]"), (&[1, 1], "[]"), (&[0, 1], "[]")]
        {
            let len: usize = shape.iter().product();
            let weight = vec![0; 4 * len];
            let bias = vec![0; 4 * shape[0]];
            let view = |shape: &[usize], data| {
                safetensors::tensor::TensorView::new(safetensors::Dtype::F32, shape.to_vec(), data)
            };
            let tensors = [
                ("0.weight", view(shape, &weight).unwrap()),
                ("0.bias", view(&shape[..1], &bias).unwrap()),
            ];
            let about = [("model", "mlp:1"), ("classes", classes), ("scale", "1"), ("offset", "0")];
            let about = about.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let bytes = safetensors::serialize(tensors, Some(about.into())).unwrap();
            assert!(Exported::parse(&bytes).is_err(), "{shape:?}");
        }
    }
}
