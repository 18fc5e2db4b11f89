//! What a user can do on one machine, and the answers to mistakes.

mod advice;
pub(crate) mod background;
pub(crate) mod baselines;
pub(crate) mod claims;
mod cycles;
pub(crate) mod defaults;
mod from_model;
pub(crate) mod layers;
pub(crate) mod local;
pub(crate) mod manual;
mod outputs;
pub(crate) mod page;
mod secrets;
#[cfg(target_os = "linux")]
pub(crate) mod service;
pub(crate) mod shown;
pub(crate) mod study;
pub(crate) mod systems;
mod tables;
pub(crate) mod verdict;
pub(crate) mod which_run;
pub(crate) mod wrong_input;
