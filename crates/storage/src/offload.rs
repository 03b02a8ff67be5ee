//! Runs work that waits for the disk on the engine's threads, so that the caller's thread stays free.

use futures::channel::oneshot;

use crate::{Engine, Lane};

/// Starts `work` on a thread of the engine. The future resolves to its result.
///
/// The work starts without a poll, and runs to its end even if the future is dropped. An engine without
/// threads runs it before this function returns.
pub fn offload<T, F>(
    engine: &dyn Engine,
    lane: Lane,
    work: F,
) -> impl Future<Output = T> + use<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let (sender, result) = oneshot::channel();
    engine.spawn(lane, Box::new(move || drop(sender.send(work()))));
    async { result.await.expect("an engine runs every job, and a panic aborts the node") }
}
