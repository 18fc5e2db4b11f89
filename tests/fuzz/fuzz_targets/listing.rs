//! Fuzzes the list of a shared project's files. The target includes the source file, as `stream` does.
#![no_main]
#![allow(dead_code, reason = "only the parser of this file is called")]

use std::path::{Component, Path};

#[path = "../../../node/src/project/listing.rs"]
mod listing;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let Ok(listing) = listing::Listing::parse(bytes) else { return };
    assert!(listing.packed_len() <= listing.total_len());
    for file in listing.files {
        assert!(Path::new(&file.path).components().all(|part| matches!(part, Component::Normal(_))));
    }
});
