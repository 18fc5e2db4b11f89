//! The judges of protocols 20 and 21, for the runs that releases 0.3.0 and 0.4.0 have begun.

mod bounds;
mod direction;
mod judging;
mod monna;
mod tally;

pub(in crate::protocol) use tally::ReleasedJudge;
