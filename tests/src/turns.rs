//! Limits how many tests run nodes at the same time: one for each core.

use std::sync::LazyLock;
use std::thread;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// Tests whose names begin like this run alone. They keep all cores busy, or compare latencies.
const ALONE: &[&str] = &[
    "bad_input::",
    "bench::",
    "commands::recovery::an_old_parent",
    "commands::recovery::load::",
    "console::",
    "groups::",
    "levels::",
    "load::",
    "memory::",
    "rolling::",
    "scans_under_faults::",
    "snapshots::",
    "watchers::",
];

static CORES: LazyLock<u32> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, |cores| cores.get() as u32));
static FREE_CORES: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*CORES as usize));

/// Waits until the calling test may start nodes. Hold the permit while they run.
pub async fn turn() -> SemaphorePermit<'static> {
    // A test's thread has the name of the test.
    let test = thread::current().name().unwrap_or_default().to_owned();
    let cores = if ALONE.iter().any(|prefix| test.starts_with(prefix)) { *CORES } else { 1 };
    let start = Instant::now();
    let permit = FREE_CORES.acquire_many(cores).await.expect("the semaphore is never closed");
    crate::notices::queued(start.elapsed());
    permit
}
