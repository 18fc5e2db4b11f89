//! How far long work has come, for a caller that wants to show it. No result depends on this.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};

thread_local! {
    static METER: RefCell<Option<Meter>> = const { RefCell::new(None) };
}

/// A part of the work, and how much of it is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PercentDone {
    /// What is being worked through, such as "the rows".
    pub part: &'static str,
    /// From 0 to 100.
    pub percent: usize,
}

/// The progress of one thread, which other threads can read.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Mutex<Option<PercentDone>>>);

impl Meter {
    /// Does the work, and takes what it [reports](report).
    pub fn observe<T>(&self, work: impl FnOnce() -> T) -> T {
        let outer = METER.replace(Some(self.clone()));
        let result = work();
        METER.set(outer);
        result
    }

    /// The last report.
    pub fn last(&self) -> Option<PercentDone> {
        *self.0.lock().ok()?
    }
}

/// Says how much of a part is done.
pub fn report(part: &'static str, done: usize, total: usize) {
    METER.with_borrow(|meter| {
        if let Some(mut last) = meter.as_ref().and_then(|meter| meter.0.lock().ok()) {
            *last = Some(PercentDone {
                part,
                percent: (done.saturating_mul(100) / total.max(1)).min(100),
            });
        }
    });
}

/// Wraps an iterator, so that taking its items reports the progress.
pub fn through<I: ExactSizeIterator>(
    part: &'static str,
    items: I,
) -> impl Iterator<Item = I::Item> {
    let total = items.len();
    items.enumerate().map(move |(done, item)| {
        report(part, done, total);
        item
    })
}

/// The lines of a text. Taking them reports the progress.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().inspect(move |line| {
        report("the lines", line.as_ptr().addr() - text.as_ptr().addr(), text.len())
    })
}
