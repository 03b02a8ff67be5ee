//! The recent results of [shared polls](super::shared), which each watch reads at its own pace.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use latitude_consistency::Token;
use latitude_range::Position;
use latitude_types::{KeySpan, Timestamp};
use tokio::time::Instant;

use super::cursor::{FRAME_BYTES, GLANCE_BYTES};
use super::frame::SharedEvent;

/// A new batch drops those that are older than this. Their events state a remaining TTL.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The results of the polls for one frame.
pub(super) struct Batch {
    pub(super) events: Vec<Arc<SharedEvent>>,
    pub(super) marks: Vec<(KeySpan, Timestamp)>,
    /// A session that has seen only these events.
    pub(super) seen: Token,
}

impl Batch {
    pub(super) fn encoded_len(&self) -> usize {
        self.events.iter().map(|event| event.encoded.len()).sum()
    }
}

struct Kept {
    batch: Batch,
    at: Instant,
    bytes: usize,
    encoded_len: usize,
    is_read: AtomicBool,
}

pub(super) struct Recent {
    /// The batches have every change between this position and their marks.
    start: Position,
    /// The number of the first batch.
    first: usize,
    batches: VecDeque<Kept>,
    bytes: usize,
    /// The keys that were stalled at the last batch.
    pub(super) stalled: BTreeSet<KeySpan>,
}

impl Recent {
    pub(super) fn new(start: Position) -> Self {
        Self { start, first: 0, batches: VecDeque::new(), bytes: 0, stalled: BTreeSet::new() }
    }

    /// The number of the batch with which a watch at this position begins. `None` if it would miss a change.
    pub(super) fn first_for(&self, position: &Position) -> Option<usize> {
        position.has_reached(&self.start).then_some(self.first)
    }

    /// The batches from this number on. `None` if one of them was dropped.
    pub(super) fn read_from(&self, number: usize) -> Option<impl Iterator<Item = &Batch>> {
        Some(self.batches.iter().skip(number.checked_sub(self.first)?).map(|kept| {
            kept.is_read.store(true, Ordering::Relaxed);
            &kept.batch
        }))
    }

    /// The encoded length of the events in the batches from this number on. `None` if one of them was dropped.
    pub(super) fn encoded_len_from(&self, number: usize) -> Option<usize> {
        let batches = self.batches.iter().skip(number.checked_sub(self.first)?);
        Some(batches.map(|kept| kept.encoded_len).sum())
    }

    /// Adds a batch, and drops old ones. Each reader adds the memory that a poll of its own could take. Returns `false`
    /// if no reader has kept up.
    pub(super) fn push(&mut self, batch: Batch, readers: usize, now: Instant) -> bool {
        let (encoded_len, is_read) = (batch.encoded_len(), AtomicBool::new(false));
        let bytes = size_of::<Kept>()
            + size_of_val(&batch.marks[..])
            + size_of::<SharedEvent>() * batch.events.len()
            + encoded_len;
        self.bytes += bytes;
        self.batches.push_back(Kept { batch, at: now, bytes, encoded_len, is_read });
        let bytes_max = FRAME_BYTES.min(readers * GLANCE_BYTES);
        let mut has_reader = true;
        while self
            .batches
            .front()
            .is_some_and(|kept| self.bytes > bytes_max || kept.at + AGE_MAX < now)
        {
            has_reader &= self.drop_first();
        }
        has_reader
    }

    /// Frees the batches, because a client that never reads would keep them.
    pub(super) fn clear(&mut self) {
        while !self.batches.is_empty() {
            self.drop_first();
        }
    }

    /// Returns whether a watch has read the batch.
    fn drop_first(&mut self) -> bool {
        let Kept { batch, bytes, is_read, .. } =
            self.batches.pop_front().expect("there is a batch");
        self.first += 1;
        self.bytes -= bytes;
        // The marks of unchanged keys advance at different times in each watch, and must not keep one from joining.
        for (span, _) in &batch.marks {
            let inside = batch.events.iter().filter(|shared| span.contains(&shared.event.key));
            if let Some(last) = inside.map(|shared| shared.entry).max() {
                self.start.raise(span, last);
            }
        }
        is_read.into_inner()
    }
}

#[cfg(test)]
mod tests {
    use latitude_range::Since;
    use latitude_rpc::pb::v1;
    use latitude_types::{ClusterId, ClusterIdentity, KeyspaceId};

    use super::*;

    const CLUSTER: ClusterIdentity = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };

    fn position(mark: u64) -> Position {
        Position::new(CLUSTER, KeyspaceId(16), KeySpan::all(), Since::After(Timestamp(mark)))
    }

    /// One event at `entry`, and a later mark.
    fn batch(entry: u64, len: usize) -> Batch {
        let event = v1::Event { key: "k".into(), value: vec![0; len].into(), ..Default::default() };
        Batch {
            events: vec![SharedEvent::new(event, Timestamp(entry))],
            marks: vec![(KeySpan::all(), Timestamp(entry + 5))],
            seen: Token::new(CLUSTER),
        }
    }

    #[test]
    fn a_watch_that_lacks_a_dropped_event_can_neither_join_nor_continue() {
        let (mut recent, now) = (Recent::new(position(10)), Instant::now());
        assert!(recent.push(batch(20, 1), 2, now));
        assert_eq!([9, 10].map(|mark| recent.first_for(&position(mark))), [None, Some(0)]);
        assert_eq!(recent.read_from(0).unwrap().count(), 1);

        assert!(recent.push(batch(30, 1), 2, now + 2 * AGE_MAX));
        assert_eq!([19, 20].map(|mark| recent.first_for(&position(mark))), [None, Some(1)]);
        assert!(recent.read_from(0).is_none());
        assert!(!recent.push(batch(40, 1), 2, now + 4 * AGE_MAX), "no watch has read the second");
    }

    #[test]
    fn the_memory_grows_with_the_readers_up_to_one_frame() {
        let fits =
            |len, readers| Recent::new(position(0)).push(batch(1, len), readers, Instant::now());
        assert!(!fits(0, 0) && !fits(GLANCE_BYTES, 1) && fits(GLANCE_BYTES, 2));
        assert!(fits(FRAME_BYTES / 2, 1_000) && !fits(FRAME_BYTES, 1_000));
    }
}
