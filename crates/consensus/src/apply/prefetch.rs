//! Reads the rows that a batch of entries needs, before the batch is applied.
//!
//! ```text
//!   row keys ─▶ in memory? ─ yes ────────────────────────────────────▶ rows ─▶ apply
//!                   └─ no ─▶ short parallel jobs on the engine's threads ─┘
//! ```
//!
//! The rows stay valid, because only the waiting state machine writes the rows of its range. A row that cannot be read
//! is left out. Apply then reads it again, and reports the error.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use latitude_range::Prefetched;
use latitude_storage::{Column, Engine, Lane, offload};

/// The most jobs of one range in flight. Client reads share their threads.
const JOBS_MAX: usize = 8;
/// The most rows of one job. A client's read may queue behind it.
const JOB_ROWS_MAX: usize = 16;
/// Once the cache has missed this many more rows than it had, the remaining rows go straight to the jobs.
const EXCESS_MISSES_MAX: usize = 8;
/// Prefetching stops at this size. A small entry may delete many large values.
const BYTES_MAX: usize = 8 << 20;

/// The size of the rows read so far. Clones share it.
#[derive(Clone, Default)]
struct Size(Arc<AtomicUsize>);

impl Size {
    fn add(&self, row: Option<&Bytes>) {
        self.0.fetch_add(row.map_or(0, Bytes::len), Ordering::Relaxed);
    }

    fn has_room(&self) -> bool {
        self.0.load(Ordering::Relaxed) < BYTES_MAX
    }
}

/// Reads rows of the base. Does not yield if all of them are in memory.
pub(super) async fn prefetch(engine: &Arc<dyn Engine>, row_keys: Vec<Vec<u8>>) -> Prefetched {
    if row_keys.is_empty() {
        return Prefetched::new();
    }
    let size = Size::default();
    let (mut rows, mut cold) = read_cached(&**engine, row_keys, &size);
    let job_rows = cold.len().div_ceil(JOBS_MAX).min(JOB_ROWS_MAX);
    let mut jobs = FuturesUnordered::new();
    loop {
        while jobs.len() < JOBS_MAX && !cold.is_empty() && size.has_room() {
            let row_keys = cold.split_off(cold.len().saturating_sub(job_rows));
            let (store, size) = (Arc::clone(engine), size.clone());
            let job = move || read_cold(&*store, row_keys, &size);
            jobs.push(offload(&**engine, Lane::Foreground, job));
        }
        let Some(read) = jobs.next().await else { return rows };
        rows.extend(read);
    }
}

/// Returns the rows that it finds in memory, and the keys of the others.
fn read_cached(
    engine: &dyn Engine,
    row_keys: Vec<Vec<u8>>,
    size: &Size,
) -> (Prefetched, Vec<Vec<u8>>) {
    let (mut rows, mut cold) = (Prefetched::new(), Vec::new());
    for row_key in row_keys.into_iter().take_while(|_| size.has_room()) {
        if cold.len() < rows.len() + EXCESS_MISSES_MAX
            && let Ok(row) = engine.get_cached(Column::Base, &row_key)
        {
            size.add(row.as_ref());
            rows.insert(row_key, row);
        } else {
            cold.push(row_key);
        }
    }
    (rows, cold)
}

fn read_cold(engine: &dyn Engine, row_keys: Vec<Vec<u8>>, size: &Size) -> Prefetched {
    let read = |row_key: Vec<u8>| {
        let row = engine.get(Column::Base, &row_key).ok()?;
        size.add(row.as_ref());
        Some((row_key, row))
    };
    row_keys.into_iter().take_while(|_| size.has_room()).filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use latitude_storage::Batch;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};

    use super::*;

    #[test]
    fn prefetching_records_missing_rows_and_stops_at_its_size_limit() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(&MemoryDisk::new()).unwrap());
        let (row, mut batch) = (Bytes::from(vec![7; BYTES_MAX / 2]), Batch::new());
        (1..4_u8).for_each(|key| batch.put(Column::Base, vec![key], row.clone()));
        engine.write(batch).unwrap();
        let row_keys: Vec<_> = (0..4_u8).map(|key| vec![key]).collect();

        let cached = prefetch(&engine, row_keys.clone()).now_or_never().unwrap();
        for rows in [cached, read_cold(&*engine, row_keys, &Size::default())] {
            assert_eq!(rows.values().map(Option::is_some).collect::<Vec<_>>(), [false, true, true]);
        }
    }
}
