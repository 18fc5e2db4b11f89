//! Memory settings of programs that train language models.
//!
//! A step reads and writes the whole state, the weights and the activations. With pages of 4 KiB, address translation
//! takes a twentieth of the time (`experiments/results/language`). So the allocator aligns large blocks to
//! cache lines and asks for huge pages. A small model would waste most of a huge page. So programs switch huge pages on
//! only when they load a language model.

use std::sync::{Mutex, PoisonError};

/// The allocator of programs that train language models.
pub use mimalloc::MiMalloc as Allocator;

/// Whether this process wants huge pages.
static WANTED: Mutex<bool> = Mutex::new(true);

/// Switches huge pages on or off for this process, from now on. Does nothing on systems without them.
pub fn huge_pages(wanted: bool) {
    let mut own = WANTED.lock().unwrap_or_else(PoisonError::into_inner);
    *own = wanted;
    switch(wanted);
}

/// Starts another program with huge pages. It would otherwise inherit that this one does without them.
pub fn with_huge_pages<T>(start: impl FnOnce() -> T) -> T {
    let own = WANTED.lock().unwrap_or_else(PoisonError::into_inner);
    switch(true);
    let started = start();
    switch(*own);
    started
}

fn switch(wanted: bool) {
    #[cfg(target_os = "linux")]
    {
        // If the system refuses, the program still works, but more slowly or with somewhat more memory.
        let _ = rustix::thread::disable_transparent_huge_pages(!wanted);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = wanted;
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_switched_off_and_on() {
        for wanted in [false, true] {
            huge_pages(wanted);
            // A system without huge pages returns an error here.
            let are_disabled = rustix::thread::transparent_huge_pages_are_disabled;
            if let Ok(for_a_child) = with_huge_pages(are_disabled) {
                assert!(!for_a_child);
                assert_eq!(are_disabled(), Ok(!wanted));
            }
        }
    }
}
