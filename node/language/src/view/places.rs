//! Where tensors lie in a block of memory.

/// Every tensor in a room starts at a multiple of this number of values, so that whole cache lines are written and
/// read.
pub(super) const ALIGNMENT: usize = 64;

/// The start and length of tensors with these lengths in a room, and the length of the room.
pub(crate) fn places_in_view(lengths: impl Iterator<Item = usize>) -> (Vec<(usize, usize)>, usize) {
    let mut end = 0usize;
    let place = |len: usize| {
        let start = end.next_multiple_of(ALIGNMENT);
        end = start + len;
        (start, len)
    };
    let places = lengths.map(place).collect();
    (places, end)
}
