//! Work that must not hold up the caller's runtime, and its errors.

use crate::console::{Unreachable, message};
use crate::daemon::error::DaemonError;
use crate::error::Error;

/// Does the work on a thread that may block.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Aborted(error.to_string()))?
}

/// The library's error for one of the daemon. `otherwise` takes the text of those without a type.
pub(super) fn typed(error: anyhow::Error, otherwise: fn(String) -> Error) -> Error {
    let text = message(&error);
    if let Some(error) = error.downcast_ref::<Error>() {
        return error.clone();
    }
    match error.downcast_ref() {
        Some(DaemonError::Network(_)) => Error::Network(text),
        Some(DaemonError::Compute(_)) => Error::Aborted(text),
        _ if error.is::<Unreachable>() => Error::Unreachable(text),
        _ => otherwise(text),
    }
}
