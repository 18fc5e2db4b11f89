//! SPSA: training from forward passes only, with one byte per probe.
//!
//! | step of a round | file | paper |
//! |---|---|---|
//! | A member's Poisson clock fires. | [`clock`] | *DADAO* |
//! | It takes its share of the round's directions. | [`deal`], [`worker`] | |
//! | It probes the loss along each of them. | [`probe`] | Spall 1992 |
//! | Each result becomes a byte, and is gossiped. | [`lb8`] | *Just One Byte* |
//! | Members that most others oppose are left out. | [`aggregation`] | |
//! | The mean of the others moves the model. | [`update`] | |
//! | Once a height is decided, the members' momenta set their weights. | [`monna`] | *MoNNA* |
//!
//! [`size`] fits the rounds to the members' speed and links, and [`keeping_up`] lets a member sit out
//! that is too slow even so. A [`costly`] loss gets short records, and a learning rate from its [`curvature`].
//! With a linear head, members draw from [`row_parts`]. In a large run with a cheap loss, only a [`committee`] sends.
//! `protocol/training/projected/estimator/spsa/`
//! connects these parts to gossip and consensus.

pub mod aggregation;
pub mod clock;
pub mod committee;
pub mod costly;
pub mod curvature;
pub mod deal;
pub mod keeping_up;
pub mod lb8;
pub mod monna;
pub mod outcome;
pub mod probe;
pub mod row_parts;
pub mod size;
pub mod update;
pub mod width;
pub mod worker;

/// The median of at least one value.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}
