//! Begins a run with an earlier model, on the same or on other rows.
//!
//! A model reads scaled features, and each dataset has scales of its own. So the first layer is changed, and for numbers the last
//! one. On the same row, the new model says the same as the earlier one. New words and classes begin without weight.

use anyhow::{Result, bail, ensure};
use ndarray::{Array1, Array2, ArrayView2, Ix2};
use rumormill::data::kind::Kind;
use rumormill::data::{Dataset, Features, TableHead};
use rumormill::model::objective::ModelSpec;
use rumormill::model::params::Layout;

use super::export::as_in_pytorch;
use super::exported::{Exported, Layer};

/// The parameters of this layout, so that the model says what `earlier` says.
///
/// # Errors
/// The dataset has other columns than the model, or the model is of another kind.
pub fn parameters(earlier: &Exported, dataset: &Dataset, layout: &Layout) -> Result<Vec<f32>> {
    let mut layers = earlier.layers.clone();
    if earlier.model.parse().is_ok_and(|spec: ModelSpec| spec.clips()) && layers.len() > 2 {
        let first = super::clip::folded(&layers[1])?;
        layers.splice(..2, [first]);
    }
    let last = layers.len() - 1;
    let inputs = inputs(earlier, dataset)?;
    // Images of the same kind have nearly the same scale, so a convolution stays as it is.
    if let Ok(weight) = layers[0].0.view().into_dimensionality::<Ix2>() {
        layers[0] = first_layer(earlier, dataset, &inputs, weight, &layers[0].1);
    }
    layers[last] = last_layer(
        earlier,
        dataset,
        layers[last].0.view().into_dimensionality()?,
        &layers[last].1,
    )?;
    let places = as_in_pytorch(layout.tensors(), &(0..layout.dim()).collect::<Vec<usize>>())?;
    let tensors = layers.iter().flat_map(|(weight, bias)| [weight.view(), bias.view().into_dyn()]);
    let mut parameters = vec![0.0; layout.dim()];
    for ((_, places), values) in places.iter().zip(tensors) {
        // Logistic regression may have no bias.
        let fits =
            layout.tensors().len().div_ceil(2) == layers.len() && places.shape() == values.shape();
        ensure!(fits, "the model is {}; leave --model out, or name the same one", earlier.model);
        places.iter().zip(values).for_each(|(place, value)| parameters[*place] = *value);
    }
    Ok(parameters)
}

/// A warning, if the new rows lack classes or words of the earlier model.
pub fn forgotten(earlier: &Exported, dataset: &Dataset) -> Option<String> {
    let classes = earlier.classes.iter().filter(|class| !dataset.class_names.contains(class));
    let mut lost: Vec<String> = classes.map(|class| format!("the class {class:?}")).collect();
    for (column, name) in earlier.head.names.iter().enumerate() {
        let Some(ours) = dataset.head.names.iter().position(|other| other == name) else {
            continue;
        };
        if let [Kind::Words(known), Kind::Words(words)] =
            [kind(&earlier.head, column), kind(&dataset.head, ours)]
        {
            lost.extend(
                known
                    .iter()
                    .filter(|word| !words.contains(word))
                    .map(|word| format!("{word:?} in column {name:?}")),
            );
        }
    }
    let more = if lost.len() > 5 { ", …" } else { "" };
    lost.truncate(5);
    (!lost.is_empty()).then(|| {
        format!(
            "the new model forgets what its rows lack: {}{more}; add such rows to keep it",
            lost.join(", ")
        )
    })
}

fn kind(head: &TableHead, column: usize) -> &Kind {
    head.kinds.get(column).unwrap_or(&Kind::Number)
}

/// How a feature of the earlier model follows from those of the dataset, both before they are scaled.
#[derive(Clone, Copy)]
enum InputColumn {
    Same(usize),
    /// One minus this feature: the first of two words.
    Opposite(usize),
    Constant(f64),
}

fn inputs(earlier: &Exported, dataset: &Dataset) -> Result<Vec<InputColumn>> {
    let (ours, theirs) = (&dataset.head, &earlier.head);
    if (&ours.names, &ours.kinds, dataset.features)
        == (&theirs.names, &theirs.kinds, earlier.features)
    {
        return Ok((0..dataset.features).map(InputColumn::Same).collect());
    }
    ensure!(
        !theirs.names.is_empty(),
        "the model was trained on other columns: {} features",
        earlier.features
    );
    let mut inputs = Vec::new();
    for (column, name) in
        theirs.names.iter().enumerate().filter(|(column, _)| kind(theirs, *column).features() > 0)
    {
        let Some(place) = ours.names.iter().position(|other| other == name) else {
            bail!(
                "the model was trained on other columns: {}; if {name:?} is left out as row \
                 numbers, --trust-columns keeps it",
                theirs.names.join(", ")
            );
        };
        let first: usize = (0..place).map(|before| kind(ours, before).features()).sum();
        match (kind(theirs, column), kind(ours, place)) {
            (was @ Kind::Words(known), is @ Kind::Words(words)) => {
                let skipped = words.len() - is.features();
                let input = |word: &String| match words.iter().position(|other| other == word) {
                    None => InputColumn::Constant(0.0),
                    Some(_) if words.len() == 1 => InputColumn::Constant(1.0),
                    Some(index) if index < skipped => InputColumn::Opposite(first),
                    Some(index) => InputColumn::Same(first + index - skipped),
                };
                inputs.extend(known[known.len() - was.features()..].iter().map(input));
            }
            (was, is) if was == is => inputs.push(InputColumn::Same(first)),
            _ => bail!(
                "column {name:?} holds another kind of values than for the earlier model; `rumormill look` shows it"
            ),
        }
    }
    ensure!(inputs.len() == earlier.features, "its columns do not fit its weights");
    Ok(inputs)
}

/// The first layer for the features of this dataset.
fn first_layer(
    earlier: &Exported,
    dataset: &Dataset,
    inputs: &[InputColumn],
    weight: ArrayView2<'_, f32>,
    bias: &Array1<f32>,
) -> Layer {
    let (mut new_weight, mut new_bias) =
        (Array2::zeros((bias.len(), dataset.features)), bias.clone());
    for (feature, (column, input)) in weight.columns().into_iter().zip(inputs).enumerate() {
        let [scale, offset] =
            [&earlier.scale, &earlier.offset].map(|list| list[feature.min(list.len() - 1)]);
        let (place, scale, offset) = match *input {
            InputColumn::Same(place) => (place, scale, offset),
            InputColumn::Opposite(place) => (place, -scale, offset + scale),
            InputColumn::Constant(value) => {
                new_bias.scaled_add((scale * value + offset) as f32, &column);
                continue;
            }
        };
        let (to_scale, to_offset) = match dataset.train.features {
            Features::U8 { scale, offset, .. } => (scale.into(), offset.into()),
            _ => dataset.columns.get(place).copied().unwrap_or((1.0, 0.0)),
        };
        // If all rows have the same value, the dataset reads it as 0, the mean of the earlier rows.
        if to_scale != 0.0 {
            let ratio = scale / to_scale;
            new_bias.scaled_add((offset - ratio * to_offset) as f32, &column);
            new_weight.column_mut(place).scaled_add(ratio as f32, &column);
        }
    }
    (new_weight.into_dyn(), new_bias)
}

/// The last layer for the targets or classes of this dataset.
fn last_layer(
    earlier: &Exported,
    dataset: &Dataset,
    weight: ArrayView2<'_, f32>,
    bias: &Array1<f32>,
) -> Result<Layer> {
    match (earlier.target, dataset.target) {
        (Some((scale, offset)), Some((to_scale, to_offset))) if scale != 0.0 => {
            let ratio = to_scale / scale;
            let bias = bias.mapv(|value| ((f64::from(value) - offset) * ratio + to_offset) as f32);
            Ok((weight.mapv(|value| (f64::from(value) * ratio) as f32).into_dyn(), bias))
        }
        (None, None) if dataset.class_names == earlier.classes => {
            Ok((weight.to_owned().into_dyn(), bias.clone()))
        }
        (None, None) => {
            let place = |class: &String| earlier.classes.iter().position(|known| known == class);
            let places: Vec<Option<usize>> = dataset.class_names.iter().map(place).collect();
            let fits = bias.len() == earlier.classes.len() && places.iter().any(Option::is_some);
            ensure!(fits, "the model knows other classes: {}", earlier.classes.join(", "));
            let value = |(class, input): (usize, usize)| {
                places[class].map_or(0.0, |place| weight[[place, input]])
            };
            let bias = places.iter().map(|place| place.map_or(0.0, |place| bias[place])).collect();
            Ok((Array2::from_shape_fn((places.len(), weight.ncols()), value).into_dyn(), bias))
        }
        (Some(_), _) => bail!("the model predicts numbers"),
        (None, _) => bail!("the model predicts classes"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rumormill::data::cells::Columns;
    use rumormill::data::file::Found;
    use rumormill::data::source::{Content, DataSource};
    use rumormill::model::objective::{Objective, Scratch, Split, TableModel};
    use rumormill::model::params::State;

    use super::*;
    use crate::storage::export::{self, Provenance};

    fn dataset(rows: std::ops::Range<u32>, content: Content) -> Arc<Dataset> {
        let row = |row: u32| {
            let y = if content == Content::Targets {
                format!("{}", row * row % 90)
            } else {
                ["b", "a"][row as usize % 2].into()
            };
            format!("{},{},{y}\n", row * 7 % 31, row)
        };
        table(format!("x,t,y\n{}", rows.map(row).collect::<String>()), content)
    }

    fn objective(model: &str, dataset: &Arc<Dataset>) -> TableModel {
        TableModel::new(&model.parse().unwrap(), Arc::clone(dataset)).unwrap()
    }

    fn base_model(model: &str, dataset: &Arc<Dataset>) -> State {
        let objective = objective(model, dataset);
        State::from_base(objective.tensors(), objective.base(3)).unwrap()
    }

    /// The model of a state, as its file has it.
    fn exported(model: &str, dataset: &Dataset, state: &State) -> Exported {
        let origin = Provenance { model: model.into(), ..Provenance::default() };
        Exported::parse(&export::encode(&origin, dataset, state).unwrap()).unwrap()
    }

    /// The base model on the first rows, and the model with which a run on the second ones begins.
    fn continued(model: &str, first: &Arc<Dataset>, second: &Arc<Dataset>) -> [Exported; 2] {
        let earlier = exported(model, first, &base_model(model, first));
        let base = parameters(&earlier, second, base_model(model, second).layout()).unwrap();
        let tensors = objective(model, second).tensors();
        let again = exported(model, second, &State::from_base(tensors, base).unwrap());
        [earlier, again]
    }

    fn said(model: &Exported, row: &[f64]) -> String {
        format!("{:.3?}", model.predict_row(row).unwrap())
    }

    fn table(text: String, content: Content) -> Arc<Dataset> {
        let source = DataSource {
            data: "t.csv".into(),
            test: None,
            format: None,
            content,
            columns: Columns::default(),
        };
        Arc::new(source.load(&|_| Ok(Found::bytes(text.clone().into_bytes()))).unwrap())
    }

    #[test]
    fn on_other_rows_the_model_says_the_same() {
        for (model, content) in [("mlp:5", Content::Classes), ("regression:4", Content::Targets)] {
            let (first, second) = (dataset(0..60, content), dataset(20..90, content));
            let [earlier, again] = continued(model, &first, &second);
            for row in [[1.0, 25.0], [30.0, 80.0]] {
                assert_eq!(said(&earlier, &row), said(&again, &row), "{model}");
            }
            let (objective, state) = (objective(model, &second), base_model(model, &first));
            assert!(
                objective.quality(&state, Split::Test, &mut Scratch::default()).loss.is_finite()
            );
            let wider = base_model(&format!("{model}0"), &second);
            let wrong = parameters(&earlier, &second, wider.layout()).unwrap_err();
            assert!(wrong.to_string().contains(model), "{wrong}");
        }
    }

    #[test]
    fn an_export_clips_its_features_and_can_be_continued() {
        let rows = dataset(0..60, Content::Targets);
        let [earlier, again] = continued("regression:4:clip", &rows, &rows);
        let plain = exported("regression:4", &rows, &base_model("regression:4", &rows));
        for model in [&earlier, &again] {
            assert_eq!(said(model, &[1.0, 25.0]), said(&plain, &[1.0, 25.0]));
            let bound = (3.0 - plain.offset[1]) / plain.scale[1];
            assert_eq!(said(model, &[1.0, 300.0]), said(&plain, &[1.0, bound]));
        }
    }

    #[test]
    fn with_other_words_the_model_says_the_same_of_those_that_stay() {
        let trees = |words: &[&str]| {
            let row =
                |row: usize| format!("{},{},{}\n", words[row % words.len()], row * 7 % 31, row % 5);
            table(format!("tree,x,y\n{}", (0..60).map(row).collect::<String>()), Content::Classes)
        };
        let (first, second) = (trees(&["ash", "elm", "fir"]), trees(&["elm", "oak"]));
        let [earlier, again] = continued("mlp:5", &first, &second);
        assert_eq!(said(&earlier, &[0.0, 1.0, 0.0, 9.0]), said(&again, &[0.0, 9.0]));
        assert!(forgotten(&earlier, &second).unwrap().contains("\"ash\" in column \"tree\""));
    }
}
