//! Memory that begins with a cache line. A vector across two lines takes twice as long to load.

use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use pulp::bytemuck::{Pod, cast_slice, cast_slice_mut};

const LINE: usize = 64;

/// A slice of `f32`, or of vectors of them.
pub(super) struct Aligned<T> {
    memory: Vec<f32>,
    start: usize,
    item: PhantomData<T>,
}

impl<T: Pod> Aligned<T> {
    /// `len` items, in which every number is `value`.
    pub(super) fn new(value: f32, len: usize) -> Aligned<T> {
        let numbers = len * size_of::<T>() / size_of::<f32>();
        let spare = LINE / size_of::<f32>();
        let mut memory = vec![value; numbers + spare];
        let start = memory.as_ptr().align_offset(LINE).min(spare);
        memory.truncate(start + numbers);
        Aligned { memory, start, item: PhantomData }
    }
}

impl<T: Pod> Deref for Aligned<T> {
    type Target = [T];

    #[inline(always)]
    fn deref(&self) -> &[T] {
        cast_slice(&self.memory[self.start..])
    }
}

impl<T: Pod> DerefMut for Aligned<T> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [T] {
        cast_slice_mut(&mut self.memory[self.start..])
    }
}
