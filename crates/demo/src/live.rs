//! Keys that one client keeps overwriting with rising numbers while others read them. The number that a read
//! returns shows how stale it is.
//!
//! ```text
//!   writer in one region    1 ─ 2 ─ 3 ─ 4 ─ 5 ─▶        one key in each range, one write after another
//!                                   │   ▲ acknowledged
//!   a read elsewhere finds 3 ───────┘   "at most 200 ms old": 4 was acknowledged in the last 200 ms
//! ```
//!
//! All times come from the monotonic clock of one process, so they can be compared with the staleness bound
//! in a receipt.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_client::Level;
use tokio::time::{Instant, sleep};

use crate::ledger::{Write, put};
use crate::world::{Range, World};

/// The writer's pause between two writes of the same key.
const PAUSE: Duration = Duration::from_millis(100);

/// The site of the writer.
const WRITER: usize = 0;

/// One continuously written key in each range.
pub(crate) struct LiveKeys {
    keys: Vec<Key>,
    stop: AtomicBool,
}

struct Key {
    name: String,
    /// The newest number sent.
    sent: AtomicU64,
    /// The times at which numbers were acknowledged, in order.
    acknowledged: Mutex<Vec<(Instant, u64)>>,
}

impl LiveKeys {
    /// Creates a key in each range.
    pub(crate) fn new(ranges: &[Range]) -> Self {
        let key = |range: &Range| Key {
            name: format!("{}#live", range.zones[0].name),
            sent: AtomicU64::new(0),
            acknowledged: Mutex::default(),
        };
        Self { keys: ranges.iter().map(key).collect(), stop: AtomicBool::new(false) }
    }

    /// The number of keys. Keys are indexed from 0, in the order of the ranges.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// A key's name.
    pub(crate) fn name(&self, key: usize) -> &str {
        &self.keys[key].name
    }

    /// Writes all keys concurrently until [`LiveKeys::stop`] is called. Returns the last write of each key,
    /// which has its final value.
    ///
    /// # Errors
    /// If a write fails. No fault is injected in this step, so every write must succeed.
    pub(crate) async fn write(&self, world: &World) -> Result<Vec<Write>> {
        try_join_all(self.keys.iter().map(|key| self.write_key(world, key))).await
    }

    /// Stops the writers after the writes in flight.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    async fn write_key(&self, world: &World, key: &Key) -> Result<Write> {
        let keyspace = world.sites[WRITER].keyspace(Level::Strict);
        for number in 1.. {
            key.sent.store(number, Ordering::Relaxed);
            let (name, value) = (key.name.clone(), number.to_string());
            let (write, result) = put(&keyspace, Level::Strict, WRITER, name, value).await;
            result.with_context(|| format!("cannot write {}", key.name))?;
            key.acknowledged.lock().expect("no reader panics").push((Instant::now(), number));
            if self.stop.load(Ordering::Relaxed) {
                return Ok(write);
            }
            sleep(PAUSE).await;
        }
        unreachable!("no client writes 2^64 numbers")
    }

    /// Waits until every key has been written.
    pub(crate) async fn all_written(&self) {
        let none = |key: &Key| key.acknowledged.lock().expect("no reader panics").is_empty();
        while self.keys.iter().any(none) {
            sleep(PAUSE / 4).await;
        }
    }

    /// Checks the value of a read that started at `started` against the staleness bound in its receipt.
    /// Returns the number that was read, or 0 if the key was missing.
    ///
    /// # Errors
    /// If the number was never written, or is older than the bound allows.
    pub(crate) fn check(
        &self,
        key: usize,
        found: Option<&[u8]>,
        started: Instant,
        staleness: Option<Duration>,
    ) -> Result<u64> {
        let key = &self.keys[key];
        let number: u64 = match found {
            Some(bytes) => {
                std::str::from_utf8(bytes).ok().and_then(|text| text.parse().ok()).with_context(
                    || format!("{} has a value that no client wrote: {bytes:?}", key.name),
                )?
            }
            None => 0,
        };
        let sent = key.sent.load(Ordering::Relaxed);
        ensure!(
            number <= sent,
            "{} has the value {number}, but the newest write is {sent}",
            key.name
        );
        let Some(staleness) = staleness else { return Ok(number) };
        let acknowledged = key.acknowledged.lock().expect("no reader panics");
        let before = acknowledged.iter().filter(|(at, _)| *at + staleness < started);
        let expected_min = before.map(|(_, number)| *number).max().unwrap_or(0);
        ensure!(
            number >= expected_min,
            "a read of {} returned {number} with a staleness bound of {staleness:?}, but {expected_min} had \
             been acknowledged before that",
            key.name
        );
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A key with 1 acknowledged at 100 ms, 2 at 200 ms, and 3 in flight.
    fn live(zero: Instant) -> LiveKeys {
        let acknowledged = Mutex::new(vec![(zero + 100 * MS, 1), (zero + 200 * MS, 2)]);
        let key = Key { name: "k".to_string(), sent: AtomicU64::new(3), acknowledged };
        LiveKeys { keys: vec![key], stop: AtomicBool::new(false) }
    }

    #[test]
    fn a_read_older_than_its_staleness_bound_fails() {
        let zero = Instant::now();
        let live = live(zero);
        let check = |found: Option<&str>, staleness: u32| {
            let found = found.map(str::as_bytes);
            live.check(0, found, zero + 250 * MS, Some(staleness * MS)).ok()
        };
        assert_eq!([check(Some("2"), 0), check(Some("3"), 0)], [Some(2), Some(3)]);
        assert_eq!([check(Some("1"), 49), check(Some("1"), 50)], [None, Some(1)]);
        assert_eq!([check(None, 149), check(None, 150)], [None, Some(0)]);
    }

    #[test]
    fn a_read_of_an_unwritten_value_fails_even_without_a_bound() {
        let zero = Instant::now();
        let live = live(zero);
        for found in ["4", "-1", "x", ""] {
            assert!(live.check(0, Some(found.as_bytes()), zero, None).is_err(), "{found}");
        }
        assert_eq!(live.check(0, Some(b"1"), zero + 999 * MS, None).unwrap(), 1);
    }
}
