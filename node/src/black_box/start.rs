//! The parameters with which a black box starts, and the table in which it ends.

use std::io::{BufRead, BufReader, Read};

use anyhow::{Context, Result, anyhow, ensure};
use rumormill::data::excerpt;
use rumormill::data::start::parameters;
use rumormill::model::params::{State, TensorSpec};
use rumormill::run::manifest::BLACK_BOX_PARAMETERS_MAX;
use rumormill::subspace::black_box::{self, START_MAX};
use serde::Deserialize;

use crate::system::{self, Stream};

/// The file of a kept or exported model that has its parameters as a table.
pub const PARAMETERS_NAME: &str = "parameters.csv";

/// Maximum length of a table, or of Python's line. The most parameters fit, each with a name and a sigma.
const LINE_LEN_MAX: u64 = 256 << 20;

/// The first parameters.
#[derive(Clone, Debug, Deserialize)]
pub struct Start {
    tensors: Vec<(String, Vec<usize>)>,
    /// Their values, tensor by tensor.
    pub values: Vec<f64>,
    /// The width of each one's probes, where the user has given it.
    pub sigmas: Vec<Option<f64>>,
}

impl Start {
    /// Reads the table of `--minimize`.
    pub fn of_table(path: &str) -> Result<Start> {
        let mut bytes = Vec::new();
        let file = std::fs::File::open(path)
            .and_then(|own| own.take(LINE_LEN_MAX).read_to_end(&mut bytes));
        file.context("cannot read this table of parameters")?;
        let rows = parameters(&bytes).map_err(|problem| anyhow!(problem))?;
        let (values, sigmas) = rows.iter().map(|row| (row.value, row.sigma)).unzip();
        let tensors = rows.into_iter().map(|row| (row.name, Vec::new())).collect();
        Start { tensors, values, sigmas }.checked()
    }

    /// Reads the line of the program that has started this one, and returns the way back. This one stops when that program ends.
    pub(crate) fn of_parent() -> Result<(Start, Stream)> {
        let socket = system::parent()
            .with_context(|| format!("--minimize - needs {}", system::PARENT_NEEDS))?;
        let (mut from, mut line) = (BufReader::new(socket.try_clone()?), String::new());
        from.by_ref().take(LINE_LEN_MAX).read_line(&mut line)?;
        let start: Start = serde_json::from_str(&line)?;
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut from, &mut std::io::sink());
            system::end_self();
        });
        Ok((start.checked()?, socket))
    }

    fn checked(self) -> Result<Start> {
        let len =
            |shape: &[usize]| shape.iter().fold(1_usize, |len, side| len.saturating_mul(*side));
        let mut lens = self.tensors.iter().map(|(_, shape)| len(shape));
        let all = lens.try_fold(0_usize, |sum, len| sum.checked_add(len).filter(|_| len > 0));
        let count = self.values.len();
        ensure!(
            all == Some(count) && self.sigmas.len() == count,
            "an array is empty, or has another shape"
        );
        ensure!(
            (1..=BLACK_BOX_PARAMETERS_MAX).contains(&count),
            "has {count} parameters, but 1 to {BLACK_BOX_PARAMETERS_MAX} are possible"
        );
        Ok(self)
    }

    /// The names and shapes of the parameters.
    pub fn tensors(&self) -> Vec<TensorSpec> {
        self.tensors.iter().map(|(name, shape)| TensorSpec::new(name, shape)).collect()
    }

    /// The name of the tensor that has a parameter, for a message.
    pub fn name_of(&self, index: usize) -> String {
        let mut end = 0;
        let tensor = self.tensors().into_iter().find(|tensor| {
            end += tensor.len();
            index < end
        });
        format!("{:?}", excerpt(&tensor.map(|tensor| tensor.name).unwrap_or_default()))
    }

    /// The base model, and the sigma of each parameter. `usual` is that of parameters without their own.
    pub fn base(&self, usual: Option<f64>) -> Result<(State, Vec<f64>)> {
        if let Some(usual) = usual {
            ensure!(usual > 0.0 && usual.is_finite(), "--sigma is {usual}, must be above 0");
        }
        let sigma = |(index, (own, value)): (usize, (&Option<f64>, &f64))| {
            let name = || self.name_of(index);
            let sigma = own.or(usual).with_context(|| {
                format!("{} has no sigma, the change that makes a clear difference; give one with --sigma", name())
            })?;
            ensure!(
                sigma > 0.0 && sigma.is_finite(),
                "the sigma of {} is {sigma}, must be above 0",
                name()
            );
            ensure!(
                (value / sigma).abs() <= START_MAX,
                "{} starts at {value}, which is over {START_MAX} times its sigma; take a larger sigma, or let the function add an offset",
                name()
            );
            Ok(sigma)
        };
        let sigmas = self.sigmas.iter().zip(&self.values).enumerate().map(sigma);
        let sigmas = sigmas.collect::<Result<Vec<f64>>>()?;
        let base = black_box::state(self.tensors(), &self.values, &sigmas);
        Ok((base.context("the parameters do not fit their shapes")?, sigmas))
    }
}

/// A model as a table that `--minimize` reads. `None` if it has arrays.
pub fn table(state: &State, sigmas: &[f64]) -> Option<Vec<u8>> {
    let (tensors, point) = (state.layout().tensors(), black_box::point(state, None, sigmas));
    let mut table = csv::Writer::from_writer(Vec::new());
    table.write_record(["name", "value", "sigma"]).ok()?;
    for ((tensor, value), sigma) in tensors.iter().zip(point).zip(sigmas) {
        // A spreadsheet would take such a name for a formula.
        let mark = if tensor.name.starts_with(['=', '+', '-', '@']) { "'" } else { "" };
        let row = [mark.to_owned() + &tensor.name, value.to_string(), sigma.to_string()];
        table.write_record(tensor.shape.is_empty().then_some(row)?).ok()?;
    }
    table.into_inner().ok()
}
