//! Spreads runs over the machine's cores.

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;

/// Applies `work` to all items, in their order, on this number of threads.
///
/// # Errors
/// The first error. No further item is begun after it.
pub fn parallel<T: Sync, R: Send>(
    threads: usize,
    items: &[T],
    work: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let results = parking_lot::Mutex::new(std::collections::BTreeMap::new());
    let worker = || loop {
        let index = next.fetch_add(1, Ordering::Relaxed);
        let Some(item) = items.get(index) else { return };
        let result = work(item);
        if result.is_err() {
            next.store(items.len(), Ordering::Relaxed);
        }
        results.lock().insert(index, result);
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.min(items.len()) {
            scope.spawn(worker);
        }
    });
    results.into_inner().into_values().collect()
}
