//! Fragments: the parts of a model that take turns on the link, as in Streaming DiLoCo (Douillard et al. 2025, arXiv 2501.18512).
//!
//! The parameters, in the order of their tensors, are cut into [`SLICES`] equal *slices*. A fragment is a run of slices. What a run
//! remembers about a part of the model belongs to its slices, so the plan can change the number of fragments at any time.
//!
//! A script's model can begin with *frozen* parameters, which are in no slice until a script unfreezes them.

use std::ops::Range;

use bincode::{Decode, Encode};

/// The number of slices, and so the largest number of fragments.
pub const SLICES: u8 = 8;

/// Some neighboring slices. Buffers travel with the last slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Fragment {
    first: u8,
    end: u8,
    /// The number of parameters before the first slice.
    pub frozen: u32,
}

impl Default for Fragment {
    fn default() -> Fragment {
        Fragment::WHOLE
    }
}

impl Fragment {
    /// All of the model.
    pub const WHOLE: Fragment = Fragment { first: 0, end: SLICES, frozen: 0 };

    /// The same slices of a model with this number of frozen parameters.
    pub fn without(self, frozen: u32) -> Fragment {
        Fragment { frozen, ..self }
    }

    /// All parameters that are not frozen.
    pub fn whole(self) -> Fragment {
        Fragment::WHOLE.without(self.frozen)
    }

    /// The next fragment, of `count`, which is a power of two. Fragments follow each other from the output layer to the input. Their
    /// number changes only between two passes over the model.
    pub fn next(self, count: u8) -> Fragment {
        match self.first {
            0 => Fragment { first: SLICES - SLICES / count, end: SLICES, ..self },
            end => Fragment { first: end.saturating_sub(self.end - self.first), end, ..self },
        }
    }

    /// The number of such fragments in a model.
    pub fn count(self) -> u8 {
        SLICES / (self.end - self.first)
    }

    /// The numbers of its slices.
    pub fn slices(self) -> Range<usize> {
        self.first.into()..self.end.into()
    }

    /// Each of its slices alone.
    pub fn split(self) -> impl Iterator<Item = Fragment> {
        (self.first..self.end).map(move |first| Fragment { first, end: first + 1, ..self })
    }

    /// Whether it has the model's last parameters, and the buffers.
    pub fn is_last(self) -> bool {
        self.end == SLICES
    }

    /// Its part of this number of parameters.
    pub fn range(self, parameters: usize) -> Range<usize> {
        let frozen = u64::from(self.frozen).min(parameters as u64);
        let trained = parameters as u64 - frozen;
        let at = |slice: u8| (frozen + trained * u64::from(slice) / u64::from(SLICES)) as usize;
        at(self.first)..at(self.end)
    }

    /// How many parameters it has of each of these tensors.
    pub fn sizes(self, tensors: &[u64]) -> Vec<u64> {
        let range = self.range(tensors.iter().sum::<u64>() as usize);
        let within = |at: u64| at.clamp(range.start as u64, range.end as u64);
        let size = |offset: &mut u64, len: &u64| {
            *offset += len;
            Some(within(*offset) - within(*offset - len))
        };
        tensors.iter().scan(0, size).collect()
    }

    /// Whether it has slices, and they exist.
    pub fn is_plausible(self) -> bool {
        self.first < self.end && self.end <= SLICES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pass_has_every_parameter_once_however_the_number_of_fragments_changes() {
        let (tensors, mut fragment) = ([1001, 7, 300], Fragment::WHOLE);
        for count in [2, 8, 1, 4] {
            let mut sent = [0; 3];
            for turn in 0..count {
                fragment = fragment.next(if turn == 0 { count } else { 1 });
                assert_eq!((fragment.count(), fragment.is_last()), (count, turn == 0));
                let sizes = fragment.sizes(&tensors);
                assert_eq!(sizes.iter().sum::<u64>(), fragment.range(1308).len() as u64);
                sent.iter_mut().zip(sizes).for_each(|(sent, size)| *sent += size);
            }
            assert_eq!(sent, tensors);
        }
    }
}
