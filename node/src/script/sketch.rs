//! Compares the tensors that scripts do not train. Computed ones differ between machines in their last bits, so no hash can.

use rumormill::data::excerpt;
use serde::Deserialize;

/// Tensors are the same if they differ by less than about this part of their size. That is less than one rounding to 8 bits.
const TOLERANCE: f32 = 2e-3;

/// A manifest has no room for more sketches.
const SKETCHES_MAX: usize = 8192;

/// The bytes of a sketch in a manifest: two for its form, and four for each number.
const LEN: usize = 10;

/// A tensor's name, its type and shape, the root mean square of its values, and their projection on fixed signs in units of that.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Sketch(String, String, f32, f32);

impl Sketch {
    fn form(&self) -> [u8; 2] {
        let hash = blake3::hash(self.1.as_bytes());
        [hash.as_bytes()[0], hash.as_bytes()[1]]
    }
}

/// Their text in a manifest. It is empty if there are too many.
pub(crate) fn text(all: &[Sketch]) -> String {
    let bytes =
        |own: &Sketch| [&own.form()[..], &own.2.to_le_bytes(), &own.3.to_le_bytes()].concat();
    let all = all.iter().filter(|_| all.len() <= SKETCHES_MAX);
    hex::encode(Vec::from_iter(all.flat_map(bytes)))
}

/// How a script's tensors differ from those with this [`text`]. `None` if they are the same.
pub(crate) fn difference(own: &[Sketch], text: &str) -> Option<String> {
    let bytes = hex::decode(text).unwrap_or_default();
    let (theirs, _) = bytes.as_chunks::<LEN>();
    if own.len() != theirs.len() {
        return Some(format!("it has {} frozen tensors, and the run {}", own.len(), theirs.len()));
    }
    let mut differing = own.iter().zip(theirs).filter_map(|(own, theirs)| {
        let [a, b, numbers @ ..] = *theirs;
        let [size, projection] = [0, 1].map(|at| f32::from_le_bytes(numbers.as_chunks().0[at]));
        let is_near =
            (own.2 - size).abs() <= TOLERANCE * size && (own.3 - projection).abs() <= TOLERANCE;
        match (own.form() == [a, b], is_near) {
            (true, true) => None,
            (true, false) => Some((own, "other numbers".into())),
            (false, _) => Some((own, format!("another type or shape, {}", excerpt(&own.1)))),
        }
    });
    let (first, what): (&Sketch, String) = differing.next()?;
    let more = match differing.count() {
        0 => String::new(),
        count => format!(", and {count} more differ"),
    };
    Some(format!("its frozen tensor {:?} has {what}{more}", excerpt(&first.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sketch(name: &str, form: &str, size: f32, projection: f32) -> Sketch {
        Sketch(name.into(), form.into(), size, projection)
    }

    #[test]
    fn last_bits_may_differ_and_a_true_difference_is_named() {
        let zeros = sketch("mask", "f32[9]", 0.0, 0.0);
        let run = text(&[zeros.clone(), sketch("table", "f32[4]", 0.7, -1.2)]);
        let told = |own| difference(&[zeros.clone(), own], &run);
        assert_eq!(told(sketch("table", "f32[4]", 0.700_01, -1.200_3)), None);
        for (own, what) in [
            (sketch("table", "f32[4]", 0.71, -1.2), "\"table\" has other numbers"),
            (sketch("table", "f32[4]", 0.7, -1.21), "\"table\" has other numbers"),
            (sketch("table", "f32[4]", f32::NAN, -1.2), "\"table\" has other numbers"),
            (sketch("table", "bf16[4]", 0.7, -1.2), "another type or shape, bf16[4]"),
        ] {
            assert!(told(own).unwrap().contains(what), "{what}");
        }
    }

    #[test]
    fn a_damaged_text_fits_no_tensors() {
        let own = [sketch("table", "f32[4]", 0.7, -1.2)];
        let whole = text(&own);
        assert!((0..whole.len()).all(|len| difference(&own, &whole[..len]).is_some()));
        assert!(difference(&own, "é").is_some());
    }
}
