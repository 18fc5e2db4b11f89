//! Trained models as ONNX files, which programs of other languages run.
//!
//! The input `rows` has the numbers of the data file, one row per example. The graph scales them itself. The output
//! `scores` has one number per class, and the highest is the answer. They are probabilities, except for the model
//! `linear`. A regression has the output `prediction` instead.
//!
//! The input has 32 bits per number, or 64 if a column needs them, as seconds since 1970 do. A column of words is several
//! numbers; the metadata `features` name them.
//!
//! If the training rows had codes for missing values, such as -999, the graph takes these and NaN
//! for the mean of their column.
//!
//! The messages are the part of `onnx.proto` (ONNX 1.8, operators of version 13) that these models need.

use ndarray::{ArrayD, Axis, IxDyn, concatenate};
use prost::Message;
use rumormill::data::{Dataset, Features};

#[derive(Clone, PartialEq, Message)]
struct ModelProto {
    #[prost(int64, tag = "1")]
    ir_version: i64,
    #[prost(string, tag = "2")]
    producer: String,
    #[prost(message, optional, tag = "7")]
    graph: Option<GraphProto>,
    #[prost(message, repeated, tag = "8")]
    operators: Vec<Operators>,
    #[prost(message, repeated, tag = "14")]
    metadata: Vec<Property>,
}

/// A version of the set of operators.
#[derive(Clone, PartialEq, Message)]
struct Operators {
    #[prost(int64, tag = "2")]
    version: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Property {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(Clone, PartialEq, Message)]
struct GraphProto {
    #[prost(message, repeated, tag = "1")]
    nodes: Vec<NodeProto>,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(message, repeated, tag = "5")]
    constants: Vec<Constant>,
    #[prost(message, repeated, tag = "11")]
    inputs: Vec<ValueInfo>,
    #[prost(message, repeated, tag = "12")]
    outputs: Vec<ValueInfo>,
}

#[derive(Clone, PartialEq, Message)]
struct NodeProto {
    #[prost(string, repeated, tag = "1")]
    inputs: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    outputs: Vec<String>,
    #[prost(string, tag = "4")]
    operator: String,
    #[prost(message, repeated, tag = "5")]
    attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
struct Attribute {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int64, optional, tag = "3")]
    number: Option<i64>,
    #[prost(int64, repeated, tag = "8")]
    numbers: Vec<i64>,
    /// 2 for one number and 7 for several.
    #[prost(int32, tag = "20")]
    kind: i32,
}

#[derive(Clone, PartialEq, Message)]
struct Constant {
    #[prost(int64, repeated, tag = "1")]
    shape: Vec<i64>,
    /// [`FLOAT`], [`DOUBLE`] or [`INT64`].
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(string, tag = "8")]
    name: String,
    #[prost(bytes = "vec", tag = "9")]
    bytes: Vec<u8>,
}

const FLOAT: i32 = 1;
const DOUBLE: i32 = 11;
const INT64: i32 = 7;

#[derive(Clone, PartialEq, Message)]
struct ValueInfo {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    kind: Option<TypeProto>,
}

#[derive(Clone, PartialEq, Message)]
struct TypeProto {
    #[prost(message, optional, tag = "1")]
    tensor: Option<TensorKind>,
}

#[derive(Clone, PartialEq, Message)]
struct TensorKind {
    #[prost(int32, tag = "1")]
    element: i32,
    #[prost(message, optional, tag = "2")]
    shape: Option<ShapeProto>,
}

#[derive(Clone, PartialEq, Message)]
struct ShapeProto {
    #[prost(message, repeated, tag = "1")]
    sides: Vec<Side>,
}

/// A size, or a name if the size may be any.
#[derive(Clone, PartialEq, Message)]
struct Side {
    #[prost(int64, optional, tag = "1")]
    size: Option<i64>,
    #[prost(string, optional, tag = "2")]
    name: Option<String>,
}

/// A matrix with any number of rows.
fn matrix(name: &str, columns: usize, element: i32) -> ValueInfo {
    let rows = Side { size: None, name: Some("N".into()) };
    let columns = Side { size: Some(columns as i64), name: None };
    let shape = Some(ShapeProto { sides: vec![rows, columns] });
    let tensor = Some(TensorKind { element, shape });
    ValueInfo { name: name.into(), kind: Some(TypeProto { tensor }) }
}

impl GraphProto {
    /// Adds a node that works on the output of the one before it, and on constants.
    fn push(&mut self, operator: &str, constants: &[&str], attributes: Vec<Attribute>) {
        let before = match self.nodes.last() {
            Some(node) => node.outputs[0].clone(),
            None => "rows".into(),
        };
        self.add(operator, &[&[before.as_str()], constants].concat(), attributes);
    }

    /// Adds a node with these inputs. Returns the name of its output.
    fn add(&mut self, operator: &str, inputs: &[&str], attributes: Vec<Attribute>) -> String {
        let output = format!("value{}", self.nodes.len());
        self.nodes.push(NodeProto {
            inputs: inputs.iter().map(|&name| name.into()).collect(),
            outputs: vec![output.clone()],
            operator: operator.into(),
            attributes,
        });
        output
    }

    fn keep(&mut self, name: &str, values: &ArrayD<f32>) {
        let shape = values.shape().iter().map(|&side| side as i64).collect();
        let bytes = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        self.constants.push(Constant { shape, kind: FLOAT, name: name.into(), bytes });
    }

    /// Keeps one number, or one per column.
    fn keep_row(&mut self, name: &str, values: impl Iterator<Item = f64>) {
        let values: Vec<f32> = values.map(|value| value as f32).collect();
        self.keep(name, &ArrayD::from_shape_vec(IxDyn(&[values.len()]), values).expect("a row"));
    }

    fn scale_rows(&mut self, dataset: &Dataset) {
        match &dataset.train.features {
            Features::U8 { scale, offset, .. } => {
                self.keep_row("scale", [f64::from(*scale)].into_iter());
                self.keep_row("offset", [f64::from(*offset)].into_iter());
            }
            _ if is_wide(dataset) => {
                self.keep_wide("scale", dataset.columns.iter().map(|column| column.0));
                self.keep_wide("offset", dataset.columns.iter().map(|column| column.1));
            }
            _ => {
                self.keep_row("scale", dataset.columns.iter().map(|column| column.0));
                self.keep_row("offset", dataset.columns.iter().map(|column| column.1));
            }
        }
        self.push("Mul", &["scale"], Vec::new());
        self.push("Add", &["offset"], Vec::new());
        if is_wide(dataset) {
            self.push("Cast", &[], vec![number("to", FLOAT.into())]);
        }
    }

    /// Sets the scaled features to 0, their mean, where the input is NaN or one of their `codes`.
    fn fill_missing(&mut self, codes: &[Vec<f64>], is_wide: bool) {
        let scaled = self.nodes.last().expect("rows are scaled").outputs[0].clone();
        let mut is_missing = self.add("IsNaN", &[&scaled], Vec::new());
        for index in 0..codes.iter().map(Vec::len).max().unwrap_or(0) {
            let name = format!("codes{index}");
            // A feature with fewer codes gets NaN, which equals nothing.
            let row = codes.iter().map(|codes| codes.get(index).copied().unwrap_or(f64::NAN));
            if is_wide {
                self.keep_wide(&name, row);
            } else {
                self.keep_row(&name, row);
            }
            let is_code = self.add("Equal", &["rows", &name], Vec::new());
            is_missing = self.add("Or", &[&is_missing, &is_code], Vec::new());
        }
        self.keep_row("scaled_mean", [0.0].into_iter());
        self.add("Where", &[&is_missing, "scaled_mean", &scaled], Vec::new());
    }

    /// Keeps a number of 64 bits per column.
    fn keep_wide(&mut self, name: &str, values: impl Iterator<Item = f64>) {
        let bytes: Vec<u8> = values.flat_map(f64::to_le_bytes).collect();
        let shape = vec![(bytes.len() / 8) as i64];
        self.constants.push(Constant { shape, kind: DOUBLE, name: name.into(), bytes });
    }
}

/// Whether 32 bits are too few for the numbers of a column, compared with how much they differ.
fn is_wide(dataset: &Dataset) -> bool {
    /// With this ratio of mean and deviation, 32 bits are wrong by a thousandth of the deviation.
    const RATIO: f64 = 1e4;
    dataset.columns.iter().any(|(_, offset)| offset.abs() > RATIO)
}

fn number(name: &str, number: i64) -> Attribute {
    Attribute { name: name.into(), number: Some(number), numbers: Vec::new(), kind: 2 }
}

fn numbers(name: &str, numbers: &[i64]) -> Attribute {
    Attribute { name: name.into(), number: None, numbers: numbers.to_vec(), kind: 7 }
}

/// A model as the bytes of an ONNX file. The tensors have the names and the layout of a `torch.nn.Sequential`.
pub(super) fn encode(
    dataset: &Dataset,
    tensors: &[(String, ArrayD<f32>)],
    has_probabilities: bool,
    metadata: impl Iterator<Item = (String, String)>,
) -> Vec<u8> {
    let mut graph = GraphProto { name: "rumormill".into(), ..GraphProto::default() };
    let element = if is_wide(dataset) { DOUBLE } else { FLOAT };
    graph.inputs.push(matrix("rows", dataset.features, element));
    graph.scale_rows(dataset);
    if let Some(codes) = dataset.head.missing_values(dataset.features) {
        graph.fill_missing(&codes, is_wide(dataset));
    }
    let weights: Vec<_> = tensors.iter().filter(|(name, _)| name.ends_with(".weight")).collect();
    // Logistic regression has one output, for the second class. With a first output of zero, it is a softmax.
    let is_logistic =
        dataset.target.is_none() && weights.last().is_some_and(|last| last.1.shape()[0] == 1);
    for (index, (name, values)) in weights.iter().enumerate() {
        let bias = name.replace("weight", "bias");
        let after_zero = |values: &ArrayD<f32>| {
            let zeros = ArrayD::zeros(values.raw_dim());
            concatenate(Axis(0), &[zeros.view(), values.view()]).expect("the same shape")
        };
        let kept =
            |values: &ArrayD<f32>| if is_logistic { after_zero(values) } else { values.clone() };
        let mut constants = vec![name.as_str()];
        graph.keep(name, &kept(values));
        if let Some((name, values)) = tensors.iter().find(|(other, _)| *other == bias) {
            graph.keep(name, &kept(values));
            constants.push(name);
        }
        if values.ndim() == 4 {
            if index == 0 {
                let side = dataset.features.isqrt() as i64;
                let bytes = [-1, 1, side, side].map(i64::to_le_bytes).concat();
                let name = "image".into();
                graph.constants.push(Constant { shape: vec![4], kind: INT64, name, bytes });
                graph.push("Reshape", &["image"], Vec::new());
            }
            graph.push("Conv", &constants, Vec::new());
            let halves = [numbers("kernel_shape", &[2, 2]), numbers("strides", &[2, 2])];
            graph.push("MaxPool", &[], halves.to_vec());
        } else {
            if index > 0 && weights[index - 1].1.ndim() == 4 {
                graph.push("Flatten", &[], Vec::new());
            }
            graph.push("Gemm", &constants, vec![number("transB", 1)]);
        }
        if index + 1 < weights.len() {
            graph.push("Relu", &[], Vec::new());
        }
    }
    let output = match dataset.target {
        Some((scale, offset)) => {
            graph.keep_row("target_offset", [offset].into_iter());
            graph.keep_row("target_scale", [scale].into_iter());
            graph.push("Sub", &["target_offset"], Vec::new());
            graph.push("Div", &["target_scale"], Vec::new());
            matrix("prediction", 1, FLOAT)
        }
        None => {
            if has_probabilities {
                graph.push("Softmax", &[], vec![number("axis", 1)]);
            }
            matrix("scores", dataset.classes, FLOAT)
        }
    };
    let last = graph.nodes.last_mut().expect("rows are scaled");
    last.outputs = vec![output.name.clone()];
    graph.outputs.push(output);
    let model = ModelProto {
        ir_version: 7,
        producer: "rumormill".into(),
        graph: Some(graph),
        operators: vec![Operators { version: 13 }],
        metadata: metadata.map(|(key, value)| Property { key, value }).collect(),
    };
    model.encode_to_vec()
}
