//! The purges of a cluster, in one row. See `docs/internals/purge.md`.
//!
//! ```text
//!   call ─▶ queued ─▶ running: Settle ─▶ Bounds ─▶ Sweep ─▶ Drain ─▶ Erase ─▶ finished
//! ```

use latitude_types::{KeySpan, KeyspaceId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{Directory, RangeRecord, key};

const VERSION: u8 = 1;

/// The order of all fields and variants in this module is part of the stored format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Purges {
    /// The calls since the running purge began, as one.
    pub queued: Option<PurgeCall>,
    /// The purge in progress.
    pub running: Option<Purge>,
    /// The last purge that has ended.
    pub finished: Option<Purge>,
}

/// An operator's request for a purge.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PurgeCall {
    /// Counts the purges, from 1.
    pub number: u64,
    /// The time of the call.
    pub time: Timestamp,
    /// `None`: all keyspaces.
    pub keyspace: Option<KeyspaceId>,
}

/// A purge that has begun.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Purge {
    /// Its request.
    pub call: PurgeCall,
    /// Its current step.
    pub step: PurgeStep,
    /// No node's clock was above this time when that step began.
    pub time: Timestamp,
    /// The number of nodes at that time.
    pub stores: u32,
    /// The places that only the operator can clear, each as a sentence without keys.
    pub remains: Vec<String>,
}

/// The steps of a purge, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum PurgeStep {
    /// Every earlier write and expiry reaches the log.
    Settle,
    /// Merges remove the bounds that begin no existing key.
    Bounds,
    /// Log entries drop the rows with deleted data.
    Sweep,
    /// Every node applies those entries, and drops its other copies.
    Drain,
    /// Every node rewrites its files.
    Erase,
}

impl PurgeStep {
    /// The step after this one.
    pub fn next(self) -> Option<Self> {
        [Self::Bounds, Self::Sweep, Self::Drain, Self::Erase].into_iter().find(|step| *step > self)
    }
}

impl Purges {
    /// The number of the purge that covers the latest call. 0 if there was none.
    pub fn last_number(&self) -> u64 {
        let begun = self.running.as_ref().or(self.finished.as_ref()).map(|purge| purge.call);
        self.queued.or(begun).map_or(0, |call| call.number)
    }

    /// Adds a call. It joins a queued one, but no running purge, which may have passed its deletions.
    pub fn queue(&mut self, time: Timestamp, keyspace: Option<KeyspaceId>) {
        self.queued = Some(match self.queued {
            Some(queued) => PurgeCall {
                time: time.max(queued.time),
                keyspace: keyspace.filter(|_| keyspace == queued.keyspace),
                ..queued
            },
            None => PurgeCall { number: self.last_number() + 1, time, keyspace },
        });
    }

    /// Begins the queued purge or the next step, or finishes the running purge. `time` is above the clocks of all `stores`.
    pub fn advance(&mut self, time: Timestamp, stores: u32, remains: Vec<String>) {
        let Some(mut purge) = self.running.take() else {
            let begin = |call| Purge { call, step: PurgeStep::Settle, time, stores, remains };
            self.running = self.queued.take().map(begin);
            return;
        };
        purge.remains.extend(remains);
        match purge.step.next() {
            Some(step) => self.running = Some(Purge { step, time, stores, ..purge }),
            None => self.finished = Some(Purge { stores, ..purge }),
        }
    }

    /// Encodes the record as a value of the meta range.
    pub fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, vec![VERSION]).expect("our records serialize")
    }

    /// A missing row, or one of a later version, has no purges.
    pub fn decode(row: Option<&[u8]>) -> Self {
        let body = row.and_then(|row| row.strip_prefix(&[VERSION]));
        body.and_then(|body| postcard::from_bytes(body).ok()).unwrap_or_default()
    }
}

impl Directory {
    /// The state of the cluster's purges.
    pub fn purges(&self) -> Purges {
        Purges::decode(self.other_row(&key::purges()))
    }

    /// The row of a range that has split ends where the range did at its creation. If a merge has removed that bound, this
    /// returns a row that ends at the next one. The directory stays the same with it, once the merged ranges are retired.
    pub fn row_without_former_end(&self, range: &RangeRecord) -> Option<Vec<u8>> {
        let (span, epoch) = self.created.get(&range.id)?;
        let end = span.end()?;
        let around = self.range_at(range.keyspace, end).filter(|it| it.span.start() != end)?;
        let span = KeySpan::new(span.start(), around.span.end())?;
        Some(RangeRecord { span, epoch: *epoch, ..range.clone() }.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_during_a_purge_share_the_next_one_and_the_stored_form_is_fixed() {
        let mut purges = Purges::default();
        purges.queue(Timestamp(1), Some(KeyspaceId(16)));
        purges.advance(Timestamp(2), 3, Vec::new());
        purges.queue(Timestamp(4), Some(KeyspaceId(16)));
        purges.queue(Timestamp(3), Some(KeyspaceId(17)));
        assert_eq!(
            purges.queued,
            Some(PurgeCall { number: 2, time: Timestamp(4), keyspace: None })
        );
        purges.advance(Timestamp(5), 3, vec!["x".into()]);
        assert_eq!(key::purges().as_bytes(), b"next/purges");
        assert_eq!(hex::encode(purges.encode()), "0101020400010101011001050301017800");
        assert_eq!(Purges::decode(Some(&purges.encode())), purges);
        (0..4).for_each(|_| purges.advance(Timestamp(6), 3, Vec::new()));
        assert_eq!((purges.running.is_none(), purges.last_number()), (true, 2));
        assert_eq!(purges.finished.unwrap().remains, ["x"]);
    }
}
