//! The pins of this node, and their lifetimes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use latitude_range::{History, RangeMeta};
use latitude_storage::key::Span;
use latitude_storage::{Column, Engine, View};
use latitude_types::{Error, KeySpan, KeyspaceId, Level, Reason, Timestamp};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::kv::Kv;

/// The most pins of a node.
const PINS_MAX: usize = 64;
/// A pin lasts at least this long after its last page.
const LIFETIME: Duration = Duration::from_secs(60);
/// A page renews the pins of all nodes if their last renewal is this old.
const RENEW_AFTER: Duration = Duration::from_secs(10);
/// A released pin stays this long for a retry of its last page, unless a new pin needs its place.
const RELEASED_LIFETIME: Duration = Duration::from_secs(10);
/// A pin keeps deleted replicas on the disk only while the free space is this many times their size.
const FREE_SPACE_FACTOR: u64 = 10;
const RETRY_AFTER: Duration = Duration::from_millis(100);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type BoxedView<'a> = Box<dyn View + 'a>;

self_cell::self_cell!(
    /// A snapshot of the store that outlives its request.
    pub(super) struct Snapshot {
        owner: Arc<dyn Engine>,
        #[covariant]
        dependent: BoxedView,
    }
);

/// The rows of some ranges at one moment.
pub(super) struct Pinned {
    pub(super) keyspace: KeyspaceId,
    /// The keys of the read. Other keys of its ranges may have been locked.
    pub(super) span: KeySpan,
    pub(super) level: Level,
    pub(super) time: Timestamp,
    /// A strict read omits the keys that were due at this time.
    pub(super) due_by: Timestamp,
    pub(super) snapshot: Snapshot,
    /// In key order. There may be gaps.
    pub(super) ranges: Vec<PinnedRange>,
}

pub(super) struct PinnedRange {
    /// The metadata in the snapshot.
    pub(super) meta: Arc<RangeMeta>,
    /// The rows that were replaced between the moment and the snapshot.
    pub(super) replaced: History,
}

struct Entry {
    /// `None` while the pin is being taken.
    pinned: Option<Arc<Pinned>>,
    renewed: Instant,
    is_released: bool,
    /// The size of the replicas that this node has deleted since the pin began.
    deleted_bytes: u64,
}

/// The pins of this node, by id.
#[derive(Default)]
pub(crate) struct Pins(Mutex<BTreeMap<u64, Entry>>);

impl Pins {
    /// Reserves the place of a pin. This precedes all waits, so that a release finds a pin that is still being taken.
    pub(super) fn reserve(kv: &Kv, id: u64) -> Result<(), Error> {
        let mut entries = kv.pins.0.lock();
        if entries.len() >= PINS_MAX {
            let released = entries.iter().filter(|(_, entry)| entry.is_released);
            let oldest = released.min_by_key(|(_, entry)| entry.renewed).map(|(id, _)| *id);
            let oldest = oldest.ok_or_else(|| {
                let message = format!(
                    "a node already serves {PINS_MAX} long counts, aggregates or exports: retry when one has ended"
                );
                Error::new(Reason::TooManyRequests, message).retry_after(RETRY_AFTER)
            })?;
            entries.remove(&oldest);
        }
        let entry =
            Entry { pinned: None, renewed: Instant::now(), is_released: false, deleted_bytes: 0 };
        if entries.insert(id, entry).is_none() {
            kv.host.tasks.spawn("pin", drop_when_due(kv.clone(), id));
        }
        Ok(())
    }

    /// Fills a reserved place. Returns `false` if the pin has ended meanwhile.
    pub(super) fn fill(&self, id: u64, pinned: Pinned) -> bool {
        let mut entries = self.0.lock();
        let Some(entry) = entries.get_mut(&id) else { return false };
        entry.pinned = Some(Arc::new(pinned));
        true
    }

    /// Returns a pin for a page, and whether that page must renew the pins of all nodes.
    pub(super) fn for_page(&self, id: u64) -> Option<(Arc<Pinned>, bool)> {
        let mut entries = self.0.lock();
        let entry = entries.get_mut(&id)?;
        let pinned = entry.pinned.clone()?;
        let must_renew = entry.renewed.elapsed() >= RENEW_AFTER;
        if must_renew {
            entry.renewed = Instant::now();
        }
        Some((pinned, must_renew))
    }

    /// Restarts the lifetime of a pin. A release also shortens it.
    pub(super) fn renew(&self, id: u64, is_release: bool) {
        if let Some(entry) = self.0.lock().get_mut(&id) {
            entry.renewed = Instant::now();
            entry.is_released |= is_release;
        }
    }

    /// Drops all pins. The store deletes no table file while any older snapshot exists, whichever keys that has pinned.
    pub(crate) fn drop_all(&self) {
        self.0.lock().clear();
    }

    /// Frees the space of a deleted replica, whose rows had `bytes`. Pins delay that while the disk has room.
    ///
    /// Nothing may write to the spans during the call.
    pub(crate) fn reclaim(kv: &Kv, spans: Vec<(Column, Span)>, bytes: u64) {
        let free = kv.host.engine.free_space().ok().filter(|_| !kv.host.is_disk_full());
        let mut entries = kv.pins.0.lock();
        entries.retain(|_, entry| {
            entry.deleted_bytes += bytes;
            !entry.is_released && entry.deleted_bytes * FREE_SPACE_FACTOR < free.unwrap_or(0)
        });
        let older: Vec<u64> = entries.keys().copied().collect();
        drop(entries);
        if older.is_empty() {
            return spans
                .into_iter()
                .for_each(|(column, span)| kv.host.engine.reclaim(column, span));
        }
        // The store would wait for the pins with a thread for each span.
        let later = kv.clone();
        kv.host.tasks.spawn("reclaim", async move {
            while older.iter().any(|id| later.pins.0.lock().contains_key(id)) {
                sleep(CHECK_INTERVAL).await;
            }
            // Another replica may have the keys by now, so no whole file can be deleted.
            spans.into_iter().for_each(|(column, span)| later.host.engine.compact(column, span));
        });
    }
}

/// Drops a pin at the end of its lifetime, or when the disk becomes nearly full: the store cannot free the rows that a
/// pin shows. A pin that begins on such a disk stays, because an export may be the way to make room.
async fn drop_when_due(kv: Kv, id: u64) {
    let mut has_had_room = !kv.host.is_disk_full();
    loop {
        sleep(CHECK_INTERVAL).await;
        let has_room = !kv.host.is_disk_full();
        let mut entries = kv.pins.0.lock();
        let Some(entry) = entries.get(&id) else { return };
        let lifetime = if entry.is_released { RELEASED_LIFETIME } else { LIFETIME + RENEW_AFTER };
        if entry.renewed.elapsed() >= lifetime || has_had_room && !has_room {
            entries.remove(&id);
            return;
        }
        has_had_room = has_room;
    }
}
