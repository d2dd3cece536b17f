//! Starts tasks without compiling tokio's task machinery again for each one.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Starts a task like `tokio::spawn`, at the cost of one more allocation.
///
/// Tokio is generic over the future, so each call of its `spawn` adds some hundred functions to the
/// program. Boxed futures with the same output share these functions.
#[track_caller]
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(work))
}

/// Boxes a future for a `JoinSet` or a runtime's handle, for the same reason as [`spawn`].
pub fn boxed<T>(
    work: impl Future<Output = T> + Send + 'static,
) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(work)
}
