//! Tracks the keys of a range that may have garbage: tombstones, ids and dependencies that a sweep can drop.
//!
//! ```text
//!   an entry writes garbage ─▶ the span grows ─▶ the leader sweeps that span ─▶ a pass finds none
//!                                                                                     │
//!   every replica empties its span, unless it has newer garbage ◀── closing entry ◀───┘
//! ```
//!
//! Each replica keeps its own record, outside of the base. A wrong record can only delay a sweep or cause a
//! needless pass.

use latitude_types::{CommitTimestamp, Generation, Key, KeySpan, OriginTimestamps, Timestamp};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::command::Sweep;
use crate::entry::{Body, Entry};

const VERSION: u8 = 1;
/// A stored record covers the entries of this many milliseconds, so that few batches need to write it.
const COVERS_MS: u64 = 5_000;

/// The garbage that a range's base may have.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Garbage {
    /// Contains every key with garbage. `None`: there is none.
    pub span: Option<KeySpan>,
    /// No entry after this time has written garbage.
    pub written: Timestamp,
    /// The rows written with garbage since the base was loaded. Sweeps do not lower it, and it is not stored.
    pub count: u64,
}

impl Garbage {
    /// The garbage of a base whose history is unknown.
    pub fn unknown(last_commit_ts: CommitTimestamp) -> Self {
        let span = (last_commit_ts > CommitTimestamp::ZERO).then(KeySpan::all);
        Self { span, written: last_commit_ts.time, count: 0 }
    }

    /// The garbage of a merged range.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        let span = match (self.span, other.span) {
            (Some(one), Some(other)) => {
                let end = one.end().zip(other.end()).map(|(one, other)| one.max(other));
                KeySpan::new(one.start().min(other.start()), end)
            }
            (one, other) => one.or(other),
        };
        Self { span, written: self.written.max(other.written), count: self.count + other.count }
    }

    /// Records an applied entry, and the keys at which it [wrote garbage](crate::Staged::take_littered).
    pub fn applied(&mut self, entry: &Entry, littered: Option<(Key, Key)>) {
        if let Body::Sweep(sweep) = &entry.body
            && sweep.clean_up_to().is_some_and(|clean| self.written <= clean)
        {
            self.span = None;
        }
        if matches!(entry.body, Body::Purge(_)) && self.span.is_some() {
            // The bounds are deleted keys.
            self.span = Some(KeySpan::all());
        }
        let Some((first, last)) = littered else { return };
        self.written = entry.commit_ts.time;
        let covers =
            |span: &KeySpan| span.contains(first.as_bytes()) && span.contains(last.as_bytes());
        if self.span.as_ref().is_some_and(covers) {
            return;
        }
        let last = KeySpan::of_key(&last);
        let (mut start, mut end) = (first.as_bytes(), last.end());
        if let Some(span) = &self.span {
            start = start.min(span.start());
            end = end.zip(span.end()).map(|(one, other)| one.max(other));
        }
        self.span = Some(KeySpan::new(start, end).unwrap_or_else(KeySpan::all));
    }
}

impl Sweep {
    /// The entry that ends a series of passes: no garbage of entries up to `time` is left. For the base it is
    /// an ordinary sweep of one row, because `ids_from` has no effect without a first key.
    pub(crate) fn closing(time: Timestamp, stable: &OriginTimestamps) -> Self {
        Self {
            span: KeySpan::all(),
            ids_from: Some(time),
            work_max: 0,
            stable: stable.clone(),
            keep_deletes_ms: 0,
        }
    }

    fn clean_up_to(&self) -> Option<Timestamp> {
        self.ids_from.filter(|_| self.work_max == 0 && self.span.start().is_empty())
    }
}

/// The stored form of a replica's [`Garbage`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GarbageRow {
    generation: Generation,
    span: Option<KeySpan>,
    /// A base with a later entry was written by a version that does not update this row.
    covers_to: Timestamp,
}

impl GarbageRow {
    /// The row for a base whose last entry has this time.
    pub fn new(generation: Generation, garbage: &Garbage, last: Timestamp) -> Self {
        Self { generation, span: garbage.span.clone(), covers_to: last.plus_ms(COVERS_MS) }
    }

    /// Whether the row still describes a base with this garbage, whose last entry has this time.
    pub fn describes(&self, garbage: &Garbage, last: Timestamp) -> bool {
        self.span == garbage.span && last <= self.covers_to
    }

    /// Encodes the row.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(VERSION, self)
    }

    /// The garbage of a replica that has stored `row`. It is unknown if the row is missing, unreadable or outdated.
    pub fn restore(row: Option<&[u8]>, generation: Generation, last: CommitTimestamp) -> Garbage {
        match row.and_then(|row| codec::decode::<Self>("garbage row", VERSION, row).ok()) {
            Some(row) if row.generation == generation && last.time <= row.covers_to => {
                Garbage { span: row.span, written: last.time, count: 0 }
            }
            _ => Garbage::unknown(last),
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::{Epoch, KeyspaceId, NodeId, RangeId};

    use super::*;

    fn at(seconds: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp::from_ms(seconds * 1000), node: NodeId(1) }
    }

    fn entry(seconds: u64, body: Body) -> Entry {
        let (range, keyspace) = (RangeId(4), KeyspaceId::FIRST_USER);
        let entry = Entry { commit_ts: at(seconds), range, epoch: Epoch(1), keyspace, body };
        Entry::decode(&entry.encode()).unwrap()
    }

    fn litter(garbage: &mut Garbage, seconds: u64, key: &[u8]) {
        let key = Key::new(key).unwrap();
        garbage.applied(&entry(seconds, Body::Admit(NodeId(1))), Some((key.clone(), key)));
    }

    #[test]
    fn the_span_grows_until_a_closing_entry_covers_the_newest_garbage() {
        let mut garbage = Garbage::default();
        for (seconds, key) in [(1, b"m"), (2, b"c"), (3, b"f")] {
            litter(&mut garbage, seconds, key);
        }
        let closing = |seconds| Sweep::closing(at(seconds).time, &OriginTimestamps::default());
        for sweep in [closing(2), Sweep { work_max: 2048, ..closing(3) }] {
            garbage.applied(&entry(9, Body::Sweep(sweep)), None);
            assert_eq!(garbage.span, KeySpan::new(b"c", Some(b"m\0")));
        }
        garbage.applied(&entry(10, Body::Sweep(closing(3))), None);
        assert_eq!(garbage.span, None);
    }

    #[test]
    fn a_base_that_an_older_version_wrote_has_garbage_anywhere() {
        let row = GarbageRow::new(Generation(1), &Garbage::default(), at(10).time).encode();
        let span =
            |row, generation, last| GarbageRow::restore(row, Generation(generation), last).span;
        assert_eq!(span(Some(&row), 1, at(15)), None);
        assert_eq!(span(None, 1, CommitTimestamp::ZERO), None);
        for unknown in [
            span(None, 1, at(10)),
            span(Some(&row), 1, at(16)),
            span(Some(&row), 2, at(10)),
            span(Some(&row[..2]), 1, at(10)),
        ] {
            assert_eq!(unknown, Some(KeySpan::all()));
        }
    }
}
