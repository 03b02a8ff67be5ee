//! The transactions over several ranges that a replica has committed recently.
//!
//! A read at a cut needs those that had locked its keys then, and a record is deleted soon after its Finish. Unlike the
//! replaced rows of a [history](crate::History), the list is useless with a gap, so it knows the entries that it covers.

use std::collections::VecDeque;
use std::sync::Arc;

use latitude_types::{Key, KeySpan, KeyspaceId, Timestamp};

use crate::record::Record;

/// The size limit of the list.
const BYTES_MAX: usize = 8 << 20;
/// The list drops the transactions that are this much older than its last entry.
const AGE_MAX_MS: u64 = 60_000;
/// The memory of a key or a span in addition to its bytes.
const ITEM_LEN: usize = 64;

/// A transaction that has written keys of this range.
#[derive(Debug)]
pub struct Finish {
    /// The times of the entries that have locked and unlocked the keys.
    voted: Timestamp,
    finished: Timestamp,
    written: Vec<Key>,
    /// Its keys in all ranges.
    pub keys: Vec<(KeyspaceId, Key)>,
    /// The spans of its conditions in all ranges.
    pub spans: Vec<(KeyspaceId, KeySpan)>,
}

impl Finish {
    pub(crate) fn new(record: &Record, finished: Timestamp) -> Self {
        Self {
            voted: record.voted.time,
            finished,
            written: record.writes.iter().map(|write| write.key.clone()).collect(),
            keys: record.attempt.keys.clone(),
            spans: record.attempt.reads.spans.clone(),
        }
    }

    /// Whether it has written a key of the span.
    pub fn has_written(&self, span: &KeySpan) -> bool {
        self.written.iter().any(|key| span.contains(key.as_bytes()))
    }

    fn size(&self) -> usize {
        let keys = self.written.iter().chain(self.keys.iter().map(|(_, key)| key));
        let bounds = |span: &KeySpan| span.start().len() + span.end().map_or(0, <[u8]>::len);
        let spans = self.spans.iter().map(|(_, span)| bounds(span));
        keys.map(|key| key.as_bytes().len()).chain(spans).map(|len| ITEM_LEN + len).sum()
    }
}

/// All transactions that the entries after `from` and up to `to` have committed, in log order.
#[derive(Debug, Default)]
pub struct Finishes {
    list: VecDeque<Arc<Finish>>,
    from: Timestamp,
    to: Timestamp,
    bytes: usize,
}

impl Finishes {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the transactions of the entries after `from` and up to `to`. After a gap, the list begins again.
    pub fn append(&mut self, from: Timestamp, finishes: Vec<Finish>, to: Timestamp) {
        if from != self.to {
            *self = Self { from, ..Self::default() };
        }
        self.to = to;
        self.bytes += finishes.iter().map(Finish::size).sum::<usize>();
        self.list.extend(finishes.into_iter().map(Arc::new));
        while let Some(first) = self.list.front()
            && (self.bytes > BYTES_MAX || first.finished.plus_ms(AGE_MAX_MS) < to)
        {
            (self.from, self.bytes) = (first.finished, self.bytes - first.size());
            self.list.pop_front();
        }
    }

    /// The transactions that held locks at `time`, and have committed since. `None` unless the list has all that the
    /// entries up to `applied` have committed.
    pub fn open_at(&self, time: Timestamp, applied: Timestamp) -> Option<Vec<Arc<Finish>>> {
        let is_complete = applied <= time || self.from <= time && applied <= self.to;
        let later = self.list.iter().rev().take_while(|finish| finish.finished > time);
        is_complete.then(|| later.filter(|finish| finish.voted <= time).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finish(voted: u64, finished: u64) -> Finish {
        let (voted, finished) = (Timestamp::from_ms(voted), Timestamp::from_ms(finished));
        let written = vec![Key::new(b"k").unwrap()];
        Finish { voted, finished, written, keys: Vec::new(), spans: Vec::new() }
    }

    #[test]
    fn the_open_transactions_are_known_only_without_a_gap() {
        let (mut finishes, at) = (Finishes::default(), Timestamp::from_ms);
        let open = |finishes: &Finishes, time, applied| {
            finishes.open_at(at(time), at(applied)).map(|open| open.len())
        };
        finishes.append(at(10), vec![finish(5, 12)], at(12));
        finishes.append(at(12), vec![finish(11, 14), finish(13, 15)], at(15));
        let counts = [9, 10, 11, 12, 15].map(|time| open(&finishes, time, 15));
        assert_eq!(counts, [None, Some(1), Some(2), Some(1), Some(0)]);
        assert_eq!(open(&finishes, 12, 16), None);

        finishes.append(at(16), vec![finish(13, 17)], at(17));
        assert_eq!([15, 16].map(|time| open(&finishes, time, 17)), [None, Some(1)]);
        finishes.append(at(17), Vec::new(), at(18 + AGE_MAX_MS));
        assert_eq!([16, 17].map(|time| open(&finishes, time, 18)), [None, Some(0)]);
        assert_eq!(finishes.bytes(), 0);
    }
}
