//! Derives independent seeds from the seed of a run.

use std::future;

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The seed of one named generator. Adding a generator changes no existing seed.
pub(crate) fn derive(seed: u64, name: &str) -> u64 {
    xxh3_64_with_seed(name.as_bytes(), seed)
}

/// Tokio shards a runtime's tasks by id into at most this many lists, and drops them list by list.
const TASK_LISTS_MAX: u64 = 64;

/// Makes the order in which a crash drops a host's tasks depend only on the run. Tokio's task ids are global
/// to the process.
///
/// HAZARD: a runtime that concurrently spawns tasks on another thread undoes this. A run is reproducible only
/// if it is alone in its process.
pub(crate) fn align_task_ids() {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.expect("a runtime without I/O needs no system resources");
    loop {
        let task = runtime.spawn(future::ready(()));
        let id = task.id().to_string().parse::<u64>();
        if id.expect("a task id is a number").is_multiple_of(TASK_LISTS_MAX) {
            break;
        }
    }
}
