//! Large records travel beside consensus: in pieces, from several holders at once, and passed on before they are whole.
//!
//! A node says which pieces it has, and its neighbors ask for those that they lack. It asks each neighbor for only as many as the
//! link carries in about two round trips (`holder`). So votes wait behind few pieces, and fast neighbors send most of them.
//!
//! A request for a small blob would take as long as the blob, and would wait behind this node's own
//! pieces. So its author *pushes* it to the neighbors that hear every member directly.
//!
//! [`Deciding`] says which blobs are wanted, and keeps the whole ones. Those of older heights are on the caller's disk (`lending`).

mod download;
mod fetching;
mod holder;
mod lending;
mod sizes;

pub(super) use fetching::Blobs;
pub(super) use sizes::is_small;
