//! The store's failure state and synced sequence number, and the thread that writes that number to the
//! marker.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use latitude_storage::{Error, Kind, OnFailure, Result};
use parking_lot::Mutex;

use crate::marker::Marker;
use crate::ticker::Ticker;

/// The longest time until the marker's slots record a sync.
const MARKER_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the store since it was opened. The marker thread shares it.
#[derive(Default)]
pub(crate) struct Status {
    /// The sequence number up to which all writes are durable; 0 before the first sync.
    pub(crate) synced: AtomicU64,
    /// The failure after which no more writes or syncs are allowed.
    failure: OnceLock<Error>,
    /// Callbacks that wait for that failure.
    watchers: Mutex<Vec<OnFailure>>,
}

impl Status {
    pub(crate) fn check(&self) -> Result<()> {
        match self.failure.get() {
            None => Ok(()),
            Some(first) => {
                let message = format!("the store has failed and must be opened again ({first})");
                Err(Error::new(Kind::Fatal, message))
            }
        }
    }

    /// Stops the store because of `error`. Returns the first failure, since later ones are its consequences.
    pub(crate) fn fail(&self, error: Error) -> Error {
        let first = self.failure.get_or_init(|| error).clone();
        self.report();
        first
    }

    /// See [`Engine::on_failure`](latitude_storage::Engine::on_failure).
    pub(crate) fn on_failure(&self, report: OnFailure) {
        self.watchers.lock().push(report);
        self.report();
    }

    fn report(&self) {
        if let Some(first) = self.failure.get() {
            let watchers = std::mem::take(&mut *self.watchers.lock());
            watchers.into_iter().for_each(|report| report(first.clone()));
        }
    }
}

/// Starts a thread that writes the synced sequence number to the marker once a second. A timer also covers
/// the last sync before an idle period, which no later sync would record.
pub(crate) fn start_marker_thread(marker: Marker, status: Arc<Status>) -> Result<Ticker> {
    // One more tick at the end.
    Ticker::start("storage-marker", MARKER_INTERVAL, move |ticks| {
        record_at(ticks.chain([()]), &status, marker)
    })
}

/// Writes the marker at each tick, if the synced sequence number has advanced.
fn record_at(ticks: impl Iterator<Item = ()>, status: &Status, mut marker: Marker) {
    let mut recorded = 0;
    for () in ticks {
        let synced = status.synced.load(Ordering::Acquire);
        if synced <= recorded || status.check().is_err() {
            continue;
        }
        recorded = synced;
        if let Err(error) = marker.record(synced) {
            status.fail(Error::new(Kind::Io, format!("the marker cannot be written: {error}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tick_records_the_last_synced_sequence() {
        let directory = tempfile::tempdir().unwrap();
        Marker::create(directory.path()).unwrap();
        let recorded = || Marker::open(directory.path()).unwrap().1;
        let status = Status::default();
        let mut tick = 0;
        let ticks = std::iter::from_fn(|| {
            assert_eq!(recorded(), Some([0, 0, 5, 5][tick]));
            status.synced.store([0, 5, 5, 9][tick], Ordering::Release);
            tick += 1;
            (tick <= 3).then_some(())
        });
        record_at(ticks, &status, Marker::open(directory.path()).unwrap().0);
        assert_eq!(recorded(), Some(5), "synced after the last tick");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
    fn a_marker_that_cannot_be_written_stops_the_store() {
        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/dev/full", directory.path().join(Marker::NAME)).unwrap();
        let (marker, synced) = Marker::open(directory.path()).unwrap();
        assert_eq!(synced, None);
        let status = Status::default();
        status.synced.store(5, Ordering::Release);
        record_at([()].into_iter(), &status, marker);
        assert_eq!(status.check().unwrap_err().kind, Kind::Fatal);
    }
}
