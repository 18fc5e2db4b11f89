//! Many probes of a [`TableModel`] for the price of a few.
//!
//! Each result is the loss at its probe's own perturbed weights, and no derivative is taken. The
//! probes share the first layer (`first_layer`), and the later layers run once for each (`forward`).
//! Behind convolutions, little could be shared, so those probes are plain passes in several threads.

mod aligned;
mod first_layer;
mod forward;
mod lanes;
#[cfg(test)]
mod tests;
mod tile;

use pulp::Arch;
use rumormill_data::Dataset;

use self::aligned::Aligned;
use self::first_layer::Spans;
use self::forward::Forward;
use super::TableModel;
use super::layer::Layer;
use crate::objective::{BatchedProbes, PageProbes, Scratch};
use crate::params::{End, State};

/// A thread is worth its start from this number of operations on.
const THREAD_OPERATIONS_MIN: u64 = 1 << 24;

/// The operations of a probe and a row for each unit of the first layer, and for each output's loss.
const UNIT_OPERATIONS: usize = 6;
const OUTPUT_OPERATIONS: usize = 16;

impl BatchedProbes for TableModel {
    fn loss_changes(&self, state: &State, probes: PageProbes<'_>, threads: usize) -> Vec<f64> {
        assert!(!probes.batch.is_empty(), "a mean needs rows");
        let operations = self.operations() * (probes.slots.len() * probes.batch.len()) as u64;
        let threads = threads.min((operations / THREAD_OPERATIONS_MIN) as usize).max(1);
        if self.convolutions.is_some() {
            return self.plain_changes(state, probes, threads);
        }
        self.shared_changes(Arch::new(), state, probes, threads)
    }

    fn operations(&self) -> u64 {
        let first = match &self.convolutions {
            Some(convolutions) => convolutions.multiplications() + self.layers[0].len(),
            None => UNIT_OPERATIONS * self.layers[0].outputs,
        };
        let upper: usize = self.layers[1..].iter().map(Layer::len).sum();
        (first + upper + OUTPUT_OPERATIONS * self.last().outputs) as u64
    }
}

impl TableModel {
    fn shared_changes(
        &self,
        arch: Arch,
        state: &State,
        probes: PageProbes<'_>,
        threads: usize,
    ) -> Vec<f64> {
        let PageProbes { page, slots, batch, epsilon_log2 } = probes;
        let mut weights = Aligned::new(0.0, self.last().end().next_multiple_of(lanes::WIDEST));
        let mut steps = Aligned::new(0.0, weights.len());
        state.write(None, &mut weights[..self.dim()]);
        let first = End { direction: &page.direction(0), epsilon_log2, plus: true };
        state.write_perturbation(first, &mut steps[..self.dim()]);
        let last_bias = self.last().end() - self.last().outputs;
        Dataset::offset_logits(self.logit_offsets(), &mut weights[last_bias..]);
        let spans = Spans::cheapest(&self.layers[0], slots);
        let mut changes = in_threads(slots, threads, |slots| {
            arch.dispatch(Forward {
                model: self,
                weights: &weights,
                steps: &steps,
                spans,
                slots,
                batch,
            })
        });
        for change in &mut changes {
            *change /= batch.len() as f64;
        }
        if self.l2 > 0.0 {
            self.add_penalty_changes(&weights, &steps, probes, &mut changes);
        }
        changes
    }

    /// `|w + s|² − |w|² = 2 w·s + |s|²` for the perturbation `s`. One transform has `w·s` of all slots.
    fn add_penalty_changes(
        &self,
        weights: &[f32],
        steps: &[f32],
        probes: PageProbes<'_>,
        changes: &mut [f64],
    ) {
        let mut scaled = vec![0.0; self.dim()];
        for layer in &self.layers {
            let pairs = layer.weights(weights).iter().zip(layer.weights(steps));
            for (scaled, (weight, step)) in scaled[layer.offset..].iter_mut().zip(pairs) {
                *scaled = weight * step.abs();
            }
        }
        let products = probes.page.grads(&scaled);
        let of_steps = self.penalty(steps);
        for (change, &slot) in changes.iter_mut().zip(probes.slots) {
            *change += self.l2 * f64::from(products[slot]) + of_steps;
        }
    }

    fn plain_changes(&self, state: &State, probes: PageProbes<'_>, threads: usize) -> Vec<f64> {
        let PageProbes { page, slots, batch, epsilon_log2 } = probes;
        let mut directions = vec![None];
        directions.extend(slots.iter().map(|&slot| Some(page.direction(slot as u32))));
        let losses = in_threads(&directions, threads, |directions| {
            let mut scratch = Scratch::default();
            let mut weights = vec![0.0; self.dim()];
            let mut losses = Vec::new();
            for direction in directions {
                let end =
                    direction.as_ref().map(|direction| End { direction, epsilon_log2, plus: true });
                state.write(end, &mut weights);
                losses.push(self.loss_in_blocks(&weights, batch, &mut scratch));
            }
            losses
        });
        losses[1..].iter().map(|loss| loss - losses[0]).collect()
    }
}

/// Gives each thread an equal part of the items, and joins the results in their order.
fn in_threads<T: Sync>(
    items: &[T],
    threads: usize,
    work: impl Fn(&[T]) -> Vec<f64> + Sync,
) -> Vec<f64> {
    let mut parts = items.chunks(items.len().div_ceil(threads).max(1));
    let first = parts.next().unwrap_or_default();
    std::thread::scope(|scope| {
        let others = Vec::from_iter(parts.map(|part| scope.spawn(|| work(part))));
        let mut results = work(first);
        for thread in others {
            results.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        results
    })
}
