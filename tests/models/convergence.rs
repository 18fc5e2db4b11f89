//! What training must be able to reach.

use rumormill::base::id::{Round, RunId, Slot};
use rumormill::model::direction::Direction;
use rumormill::model::params::{State, TensorSpec, Update, coefficient};

/// Softmax, logistic regression and all biases start at zero, and their weights on ordinary tables end beyond 4. With
/// an LSB of 2⁻³⁰ they would overflow at 2.
#[test]
fn a_weight_that_starts_at_zero_can_grow_past_two() {
    let mut state = State::from_base(vec![TensorSpec::new("weight", &[3])], vec![0.0; 3]).unwrap();
    let mut expected = [0.0; 3];
    for slot in 0..40 {
        let direction = Direction::new(&RunId([1; 32]), Round(0), Slot(slot));
        // Every step follows the first parameter's sign, as if its loss kept falling.
        let step = 0.25 * f64::from(direction.sign(0));
        let mut to = vec![0; slot as usize + 1];
        to[slot as usize] = coefficient(step);
        state.apply(&[Update { page: *direction.page(), from: [].into(), to: to.into() }]);
        for (p, weight) in expected.iter_mut().enumerate() {
            *weight += step as f32 * f32::from(direction.sign(p as u64));
        }
    }
    let mut view = [0.0; 3];
    state.write(None, &mut view);
    assert_eq!(view, expected);
    assert_eq!(view[0], 10.0);
}
