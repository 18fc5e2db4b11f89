//! Fuzzes the line in which a program describes its model. The target includes the source files, as `stream` does.
#![no_main]
#![allow(dead_code, reason = "only the parser of these files is called")]

#[path = "../../../node/src/program"]
mod program {
    pub(crate) mod message;
    mod process;
}

libfuzzer_sys::fuzz_target!(|line: &str| {
    if let Ok(description) = program::message::Description::parse(line) {
        assert!(description.tensors().iter().all(|tensor| tensor.len() > 0));
    }
});
