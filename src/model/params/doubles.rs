//! States that hold each parameter as an `f64`, bit for bit. A black box needs them to close in on a point.
//!
//! The tensors have the high 32 bits of their parameters, and one more tensor has the low bits of all. A change is the
//! difference of these words, so changes are still wrapping additions in any order.

use super::{Layout, State, StateError, Tensor, TensorSpec, buffer};

/// The name of the last tensor.
pub const LOW_WORDS: &str = "__low_words__";

fn words(numbers: &[f64]) -> impl Iterator<Item = i32> + '_ {
    let high = numbers.iter().map(|number| (number.to_bits() >> 32) as i32);
    high.chain(numbers.iter().map(|number| number.to_bits() as i32))
}

/// What [`State::add_words`] must add to a state with the parameters `from`, so that it has the parameters `to`.
pub fn difference(from: &[f64], to: &[f64]) -> Vec<i64> {
    words(to).zip(words(from)).map(|(to, from)| to.wrapping_sub(from).into()).collect()
}

impl Layout {
    /// Whether its states hold doubles.
    pub fn has_doubles(&self) -> bool {
        self.tensors.last().is_some_and(|last| last.is_buffer() && last.name == LOW_WORDS)
    }

    /// The tensors that the user has named.
    pub fn named_tensors(&self) -> &[Tensor] {
        &self.tensors[..self.tensors.len() - usize::from(self.has_doubles())]
    }

    /// The number of values in these tensors.
    pub fn named_len(&self) -> usize {
        self.named_tensors().iter().map(|tensor| tensor.len).sum()
    }
}

impl State {
    /// A state that holds these numbers exactly.
    ///
    /// # Errors
    /// If their number is not that of the tensors' parameters.
    pub fn of_doubles(mut specs: Vec<TensorSpec>, numbers: &[f64]) -> Result<State, StateError> {
        specs.push(TensorSpec::new(LOW_WORDS, &[numbers.len()]));
        let mut layout = Layout::new(specs);
        for tensor in &mut layout.tensors {
            tensor.lsb_log2 = buffer::MARK;
        }
        State::from_values(layout, words(numbers).collect())
    }

    /// Its parameters, if it holds doubles.
    pub fn doubles(&self) -> Option<Vec<f64>> {
        if !self.layout.has_doubles() {
            return None;
        }
        let (high, low) = self.values.split_at(self.layout.named_len());
        let join = |(high, low): (&i32, &i32)| {
            f64::from_bits(u64::from(high.cast_unsigned()) << 32 | u64::from(low.cast_unsigned()))
        };
        Some(high.iter().zip(low).map(join).collect())
    }

    /// Replaces one [`difference`] by another. An empty one changes nothing.
    pub fn add_words(&mut self, from: &[i64], to: &[i64]) {
        for (value, word) in self.values_mut().iter_mut().zip(from) {
            *value = value.wrapping_sub(*word as i32);
        }
        for (value, word) in self.values_mut().iter_mut().zip(to) {
            *value = value.wrapping_add(*word as i32);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_in_any_order_lead_to_the_exact_numbers() {
        let points = [[0.1, -1e300], [-3e-20, 0.0], [1.0 + f64::EPSILON, 7.0]];
        let mut state = State::of_doubles(vec![TensorSpec::new("x", &[2])], &points[0]).unwrap();
        state.add_words(&[], &difference(&points[1], &points[2]));
        state.add_words(&[], &difference(&points[0], &points[1]));
        assert_eq!(state.doubles().unwrap(), points[2]);
        state.add_words(&difference(&points[1], &points[2]), &[]);
        assert_eq!(state.doubles().unwrap(), points[1]);
        assert!(!state.is_out_of_range() && state.layout().named_len() == 2);
    }
}
