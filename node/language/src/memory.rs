//! Memory settings of programs that train language models.
//!
//! A step reads and writes the whole state, the weights and the activations. With pages of 4 KiB, address translation
//! takes a twentieth of the time (`experiments/results/language`). So the allocator aligns large blocks to
//! cache lines and asks for huge pages. A small model would waste most of a huge page. So programs switch huge pages on
//! only when they load a language model.

/// The allocator of programs that train language models.
pub use mimalloc::MiMalloc as Allocator;

/// Switches huge pages on or off for this process, from now on. Does nothing on systems without them.
pub fn huge_pages(wanted: bool) {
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
            if let Ok(disabled) = rustix::thread::transparent_huge_pages_are_disabled() {
                assert_eq!(disabled, !wanted);
            }
        }
    }
}
