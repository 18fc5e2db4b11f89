//! The softmax regression of `experiments/results/worth/costly.py`, as a loss in Rust.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};
use flate2::read::GzDecoder;
use ndarray::{Array1, Array2, ArrayView1, ArrayView2, Axis};
use rumormill_node::Loss;

const SIDE: usize = 14;
const PIXELS: usize = SIDE * SIDE + 1;
const CLASSES: usize = 10;

/// Images of 14 by 14 pixels, centered, with a constant after them.
struct Images {
    pixels: Array2<f32>,
    labels: Vec<u8>,
}

pub(crate) struct Softmax {
    train: Images,
    test: Images,
}

fn unpacked(path: &Path, header: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| GzDecoder::new(file).read_to_end(&mut bytes))
        .with_context(|| path.display().to_string())?;
    Ok(bytes.split_off(header))
}

impl Images {
    fn read(folder: &Path, name: &str, count: usize) -> Result<Images> {
        let bytes = unpacked(&folder.join(format!("{name}-images-idx3-ubyte.gz")), 16)?;
        let mut labels = unpacked(&folder.join(format!("{name}-labels-idx1-ubyte.gz")), 8)?;
        labels.truncate(count);
        let mut pixels = Array2::zeros((count, PIXELS));
        for (mut row, image) in pixels.outer_iter_mut().zip(bytes.chunks(4 * SIDE * SIDE)) {
            for (place, byte) in image.iter().enumerate() {
                let pixel = place / (4 * SIDE) * SIDE + place % (2 * SIDE) / 2;
                row[pixel] += f32::from(*byte) / (4.0 * 255.0);
            }
        }
        pixels -= &pixels.mean_axis(Axis(0)).context("there are no images")?;
        pixels.column_mut(PIXELS - 1).fill(0.3);
        Ok(Images { pixels, labels })
    }
}

fn logits(weights: &[f32], image: ArrayView1<'_, f32>) -> Array1<f32> {
    ArrayView2::from_shape((CLASSES, PIXELS), weights).expect("a row for each class").dot(&image)
}

impl Softmax {
    pub(crate) fn read(folder: &Path) -> Result<Softmax> {
        let train = Images::read(folder, "train", 10_000)?;
        Ok(Softmax { train, test: Images::read(folder, "t10k", 4000)? })
    }

    pub(crate) fn accuracy(&self, weights: &[f32]) -> f64 {
        let is_right = |(image, label): &(ArrayView1<'_, f32>, &u8)| {
            let logits = logits(weights, image.view());
            logits.iter().filter(|logit| **logit >= logits[usize::from(**label)]).count() == 1
        };
        let right = self.test.pixels.outer_iter().zip(&self.test.labels).filter(is_right).count();
        right as f64 / self.test.labels.len() as f64
    }
}

impl Loss for Softmax {
    fn initial_weights(&self) -> Vec<f32> {
        vec![0.0; CLASSES * PIXELS]
    }

    fn rows(&self) -> usize {
        self.train.labels.len()
    }

    fn loss(&self, weights: &[f32], rows: &[usize]) -> f64 {
        let of_row = |row: &usize| {
            let logits = logits(weights, self.train.pixels.row(*row)).mapv(f64::from);
            logits.mapv(f64::exp).sum().ln() - logits[usize::from(self.train.labels[*row])]
        };
        rows.iter().map(of_row).sum::<f64>() / rows.len() as f64
    }
}
