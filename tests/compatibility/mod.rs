//! Bytes, files and interfaces that released programs and other tools rely on.

pub(crate) mod decoders;
pub(crate) mod formats;
pub(crate) mod golden;
pub(crate) mod interface;
#[expect(dead_code, reason = "it only has to compile")]
#[path = "../fixtures/released/0.8.0/library.rs"]
mod library;
pub(crate) mod manifests;
pub(crate) mod released;
mod stored;
mod upgrade;
