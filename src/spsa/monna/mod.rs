//! MoNNA: each member has a momentum, which must stay near the average of its neighbors.
//!
//! Where the momenta fit, every node rebuilds them from the certified bytes, for the [`bound`]. That
//! sees little if records have few probes, since these are nearly all noise. But a member's bytes
//! publish its direction, and one probe along that tells more than hundreds along random ones. So in
//! such a run, each member is also a *judge*, once per height:
//!
//! | step | file |
//! |---|---|
//! | It gets its subjects, and their newest records. | [`circle`], [`job`] |
//! | It adds the records to their momenta, and subtracts the weighted mean. | [`momenta`] |
//! | It probes the loss along each difference, on new rows of its own. | `learner/judging.rs` |
//! | Its report has a fading mean of each subject's slope. | [`opinion`] |
//! | The medians over all judges set the weights. | [`score`] |
//! | The judges vote on whether a very low weight also applies to earlier records. | [`reach`] |
//! | With public data, another member repeats the job. | [`audit`] |
//!
//! Only the reports are certified. A judge's momenta stay with it, so a late node needs none of them.

pub mod audit;
pub mod bound;
pub mod circle;
pub mod job;
pub mod momenta;
pub mod opinion;
pub mod reach;
pub mod score;
mod vector;

/// Fewer members than these show their noise poorly.
const FEW_MEMBERS: f64 = 7.0;

/// How many times further one of this number of `members` may be below the others, because they are few.
fn widening(members: usize) -> f64 {
    (FEW_MEMBERS / members as f64).sqrt().max(1.0)
}
