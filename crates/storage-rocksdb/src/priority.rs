//! Lowers the CPU priority of compactions, so that requests run first on a busy machine.
//!
//! RocksDB's own option sets the lowest priority, at which a thread gets a seventieth of another thread's time.
//! Compactions would then starve, and so would requests that wait for a RocksDB mutex that a compaction holds.
//! Flushes keep the normal priority, because writes wait for them.

use std::fs;
use std::path::Path;

use rustix::process::{Pid, getpid, getpriority_process, setpriority_process};

/// Added to the nice value of the process. A compaction then gets a third of another busy thread's time.
const NICE_INCREMENT: i32 = 5;

/// Call it after RocksDB has opened, which starts the threads. Subcompactions inherit their priority. Only Linux
/// has a nice value for each thread: elsewhere, and after an error, the priority stays as it is.
pub(crate) fn lower_for_compactions() {
    let Ok(nice) = getpriority_process(Some(getpid())) else { return };
    for thread in threads_named("rocksdb:low") {
        let _ = setpriority_process(Some(thread), nice + NICE_INCREMENT);
    }
}

fn threads_named(name: &str) -> Vec<Pid> {
    let id = |path: &Path| Pid::from_raw(path.file_name()?.to_str()?.parse().ok()?);
    // The ids in the `/proc` of another namespace would name other processes.
    if fs::read_link("/proc/self").ok().and_then(|path| id(&path)) != Some(getpid()) {
        return Vec::new();
    }
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    threads
        .map(|thread| thread.path())
        .filter(|path| fs::read_to_string(path.join("comm")).is_ok_and(|text| text.trim() == name))
        .filter_map(|path| id(&path))
        .collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use latitude_types::StoreId;

    use super::*;
    use crate::{Options, RocksEngine};

    #[test]
    fn compactions_have_a_lower_priority_than_flushes_and_requests() {
        let directory = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            RocksEngine::open_or_create(directory.path(), StoreId([1; 16]), &Options::default())
                .unwrap();
        }
        let nice = |thread| getpriority_process(Some(thread)).unwrap();
        let normal = nice(getpid());
        assert_eq!(nice(threads_named("rocksdb:low")[0]), (normal + NICE_INCREMENT).min(19));
        assert_eq!(nice(threads_named("rocksdb:high")[0]), normal);
    }
}
