//! Weights as a forward pass reads them.

use std::collections::BTreeMap;
use std::ops::{Deref, Range};
use std::sync::Arc;

use candle_core::{Result, Tensor};

use crate::kernel::Activation;
use crate::op;
use crate::packed::Packed;
use rumormill_model::params::{End, State};

/// Factor for the output of an adapter.
pub(crate) const ADAPTER_SCALE: f64 = 2.0;

/// The values of a state's tensor, at one end of a probe or (`None`) as they are.
pub(crate) fn values_of(state: &State, tensor: usize, end: Option<End<'_>>) -> Vec<f32> {
    let mut values = vec![0.0; state.layout().tensors()[tensor].len];
    state.write_part(tensor, 0, end, &mut values);
    values
}

/// A weight.
#[derive(Clone)]
pub(crate) struct Weight {
    values: Tensor,
    /// Index among the trained tensors, if the weight is trained.
    pub(crate) trained: Option<usize>,
}

impl Weight {
    /// A value that is never trained.
    pub(crate) fn fixed(values: Tensor) -> Weight {
        Weight { values, trained: None }
    }
}

impl Deref for Weight {
    type Target = Tensor;
    fn deref(&self) -> &Tensor {
        &self.values
    }
}

/// Weights by their names without the folder's prefix.
pub(crate) struct Weights<'a> {
    /// Tensors that are frozen, or that are written whole.
    pub(crate) tensors: &'a BTreeMap<String, Tensor>,
    /// The names of the trained tensors, in the order of the flat parameters.
    pub(crate) trained: &'a [String],
    /// Tables of which only some rows are written for each batch: index among the trained tensors, and width.
    pub(crate) tables: &'a BTreeMap<String, (usize, usize)>,
    /// Frozen matrices that are packed. Those outside the layers are tables.
    pub(crate) packed: &'a BTreeMap<String, Arc<Packed>>,
}

impl Weights<'_> {
    /// The weight with this name. The loader has checked that it exists.
    pub(crate) fn get(&self, name: &str) -> Weight {
        self.find(name).unwrap_or_else(|| panic!("the loader knows tensor {name}"))
    }

    /// The weight with this name, if the model has it.
    pub(crate) fn find(&self, name: &str) -> Option<Weight> {
        let trained = || self.trained.iter().position(|trained| trained == name);
        self.tensors.get(name).map(|values| Weight { values: values.clone(), trained: trained() })
    }

    /// The matrix with this name, of which only some rows are read.
    pub(crate) fn table(&self, name: &str) -> Table {
        match (self.tables.get(name), self.packed.get(name)) {
            (Some(&(tensor, width)), _) => Table::Rows { tensor, width },
            (None, Some(matrix)) => Table::Packed(Arc::clone(matrix)),
            (None, None) => Table::Whole(self.get(name)),
        }
    }

    /// The matrix with this name, if the model has it: inputs × outputs.
    pub(crate) fn matrix(&self, name: &str) -> Option<Weight> {
        self.find(name).map(|weight| Weight { values: weight.t().expect("a matrix"), ..weight })
    }

    /// A linear layer, with its adapter if there is one. `matrix` finds their matrices by name.
    pub(crate) fn linear<M>(&self, name: &str, matrix: impl Fn(&str) -> Option<M>) -> Linear<M> {
        let part = |part: &str| matrix(&format!("{name}.{part}"));
        Linear {
            weight: part("weight").expect("the loader knows all tensors"),
            bias: self.find(&format!("{name}.bias")),
            adapter: part("lora_A.weight").zip(part("lora_B.weight")),
        }
    }
}

/// A matrix of which a pass reads only some rows.
pub(crate) enum Table {
    /// The whole matrix is in memory.
    Whole(Weight),
    /// The rows are written for each batch. In a small encoder, half of all weights are word embeddings, and a batch
    /// reads only a few of their rows.
    Rows {
        /// Index of the matrix among the trained tensors.
        tensor: usize,
        /// The length of a row.
        width: usize,
    },
    /// The matrix is frozen. Its rows are widened when they are read.
    Packed(Arc<Packed>),
}

impl Table {
    /// The whole matrix. `None` if it is packed.
    ///
    /// # Panics
    /// If only rows of it are written.
    pub(crate) fn whole(&self) -> Option<&Tensor> {
        match self {
            Table::Whole(matrix) => Some(matrix),
            Table::Packed(_) => None,
            Table::Rows { .. } => panic!("a matrix that stands nowhere"),
        }
    }

    /// Some neighboring rows. The table must not be one of which only rows are written.
    pub(crate) fn part(&self, rows: Range<usize>) -> Result<Tensor> {
        match self {
            Table::Packed(matrix) => matrix.rows(&rows.map(|row| row as u32).collect::<Vec<u32>>()),
            _ => self.whole().expect("it is not packed").narrow(0, rows.start, rows.len()),
        }
    }

    /// Index of the matrix among the trained tensors, if it is trained.
    pub(crate) fn trained(&self) -> Option<usize> {
        match self {
            Table::Whole(matrix) => matrix.trained,
            Table::Rows { tensor, .. } => Some(*tensor),
            Table::Packed(_) => None,
        }
    }
}

/// Rows of a table at one end of a probe.
pub(crate) struct TableRows {
    /// Numbers of the rows in ascending order. `None` if the whole matrix is here.
    pub(crate) numbers: Option<Arc<[u32]>>,
    /// The rows, one below the other.
    pub(crate) matrix: Tensor,
}

impl TableRows {
    /// The rows with these numbers, one below the other. Numbers may repeat.
    ///
    /// # Panics
    /// If a row is not here.
    pub(crate) fn read(&self, numbers: &[u32]) -> Result<Tensor> {
        let place = |number: &u32| match &self.numbers {
            Some(all) => all.binary_search(number).expect("a row that was written") as u32,
            None => *number,
        };
        let places: Vec<u32> = numbers.iter().map(place).collect();
        let count = places.len();
        self.matrix.index_select(&Tensor::from_vec(places, count, self.matrix.device())?, 0)
    }
}

/// The matrix of a linear layer. Training multiplies many rows with it, and generation a few, so each stores it in its own way.
pub(crate) trait Multiply {
    /// The outputs for each row of inputs.
    fn multiply(&self, x: &Tensor) -> Result<Tensor>;
}

impl Multiply for Weight {
    fn multiply(&self, x: &Tensor) -> Result<Tensor> {
        x.matmul(self)
    }
}

/// A linear layer. Its tensors share memory with the weights.
pub(crate) struct Linear<M = Weight> {
    /// Inputs × outputs.
    pub(super) weight: M,
    pub(super) bias: Option<Weight>,
    /// Inputs × rank, and rank × outputs.
    pub(super) adapter: Option<(M, M)>,
}

impl<M: Multiply> Linear<M> {
    pub(super) fn product(&self, x: &Tensor) -> Result<Tensor> {
        let y = self.weight.multiply(x)?;
        let Some((down, up)) = &self.adapter else { return Ok(y) };
        let low = (down.multiply(x)? * ADAPTER_SCALE)?;
        op::add(y, &up.multiply(&low)?)
    }

    /// `x Wᵀ + b`.
    pub(crate) fn apply(&self, x: &Tensor) -> Result<Tensor> {
        let y = self.product(x)?;
        match &self.bias {
            Some(bias) => op::add_bias(y, bias),
            None => Ok(y),
        }
    }

    /// `x Wᵀ + b + other`.
    pub(crate) fn apply_and_add(&self, x: &Tensor, other: &Tensor) -> Result<Tensor> {
        let y = self.product(x)?;
        match &self.bias {
            Some(bias) => op::add_bias_and(y, bias, other),
            None => op::add(y, other),
        }
    }

    /// `activation(x Wᵀ + b)`.
    pub(crate) fn apply_bent(&self, x: &Tensor, activation: Activation) -> Result<Tensor> {
        let y = self.product(x)?;
        let bias = self.bias.as_ref().expect("an encoder's layers have biases");
        op::bias_activation(y, bias, activation)
    }
}
