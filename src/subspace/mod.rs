//! The subspace method: members send one-byte projected gradients along directions from shared seeds (*Just One Byte*).

pub mod audit;
pub mod black_box;
pub mod calibrate;
pub mod job;
pub mod learning_rate;
pub mod outcome;
pub mod outer_momentum;
pub mod pace;
pub mod projected_gradient;
pub mod projection;
pub mod round;
pub mod second_moment;
