//! Fuzzes the lines of programs and scripts. The target includes the source files, as `stream` does.
#![no_main]
#![allow(dead_code, reason = "only the parser of these files is called")]

#[path = "../../../node/src/program"]
mod program {
    pub(crate) mod message;
}

#[path = "../../../node/src/script/message.rs"]
mod script;

libfuzzer_sys::fuzz_target!(|line: &str| {
    if let Ok(description) = program::message::Description::parse(line) {
        assert!(description.tensors().iter().all(|tensor| tensor.len() > 0));
    }
    if let Ok(script::Said::Model(model)) = script::Said::parse(line) {
        let tensors = [model.tensors(), model.buffers()].concat();
        assert_eq!(tensors.iter().map(|tensor| tensor.len()).sum::<usize>(), model.dim());
    }
});
