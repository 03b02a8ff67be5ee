//! The rows that a replica has replaced recently. They let a reader show an earlier moment than its snapshot.
//!
//! A replaced row was the key's row from its own [last change](ValueRow::changed) to that of its successor. That is a fact
//! about the log. So a history with gaps may lack a row, but never returns a wrong one.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use latitude_types::{Key, Timestamp};

use crate::finishes::Finishes;
use crate::meta::RangeMeta;
use crate::result::ApplyError;
use crate::row::{FINISHED, ValueRow};

/// The memory of a replaced row in addition to its key and its bytes. It allows for spare capacity.
const REPLACED_LEN: usize = 256;

/// The row of a key before a change.
#[derive(Clone, Debug)]
pub struct Replaced {
    key: Key,
    /// The encoded row. `None` if the key had none.
    row: Option<Bytes>,
    /// The time at which the change took effect.
    until: Timestamp,
    is_by_finish: bool,
}

impl Replaced {
    pub(crate) fn new(key: &Key, row: Option<Bytes>, successor: &ValueRow) -> Self {
        let (until, is_by_finish) = (successor.changed(), successor.ordinal == FINISHED);
        Self { key: key.clone(), row, until, is_by_finish }
    }

    pub(crate) fn size(&self) -> usize {
        REPLACED_LEN + self.key.as_bytes().len() + self.row.as_ref().map_or(0, Bytes::len)
    }
}

/// The replaced rows of a range. They are numbered in log order.
#[derive(Debug, Default)]
pub struct History {
    /// The transactions that have replaced rows.
    pub finishes: Finishes,
    /// Each row, with the number of its key's previous one.
    rows: VecDeque<(Replaced, Option<u64>)>,
    /// The number of the first row.
    first: u64,
    /// The number of each key's last row. It is never iterated, so its order does not matter.
    last_by_key: HashMap<Key, u64>,
    bytes: usize,
    /// The latest change whose replaced row was dropped.
    trimmed_to: Timestamp,
}

impl History {
    /// The approximate memory of the rows, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes + self.finishes.bytes()
    }

    /// Appends the rows that the next entries replace.
    pub fn append(&mut self, rows: Vec<Replaced>) {
        for replaced in rows {
            let number = self.first + self.rows.len() as u64;
            let previous = match self.last_by_key.entry(replaced.key.clone()) {
                Entry::Occupied(mut last) => {
                    // No moment lies between two writes of one entry. A reopened replica may also repeat entries.
                    if replaced.until <= self.rows[(*last.get() - self.first) as usize].0.until {
                        continue;
                    }
                    Some(last.insert(number))
                }
                Entry::Vacant(vacant) => {
                    vacant.insert(number);
                    None
                }
            };
            self.bytes += replaced.size();
            self.rows.push_back((replaced, previous));
        }
    }

    /// Drops the first rows while there are more than `bytes_max` bytes, or they were replaced before `oldest`.
    pub fn trim(&mut self, bytes_max: usize, oldest: Timestamp) {
        while let Some((replaced, _)) = self.rows.front()
            && (self.bytes > bytes_max || replaced.until < oldest)
        {
            if let Entry::Occupied(last) = self.last_by_key.entry(replaced.key.clone())
                && *last.get() == self.first
            {
                last.remove();
            }
            self.bytes -= replaced.size();
            self.trimmed_to = self.trimmed_to.max(replaced.until);
            self.rows.pop_front();
            self.first += 1;
        }
    }

    /// A copy of the rows that were replaced after `time`. `None` if one of them was dropped.
    pub fn after(&self, time: Timestamp) -> Option<Self> {
        if self.trimmed_to > time {
            return None;
        }
        let rows = self.rows.iter().map(|(replaced, _)| replaced);
        let mut copy = Self::default();
        copy.append(rows.filter(|replaced| replaced.until > time).cloned().collect());
        Some(copy)
    }

    /// The first known row of a key that was replaced after `time`.
    pub fn replaced_after(&self, key: &Key, time: Timestamp) -> Option<Replaced> {
        let numbered = |number: u64| self.rows.get(number.checked_sub(self.first)? as usize);
        let last = numbered(*self.last_by_key.get(key)?);
        let newest_first = std::iter::successors(last, |(_, previous)| numbered((*previous)?));
        let (first, _) = newest_first.take_while(|(replaced, _)| replaced.until > time).last()?;
        Some(first.clone())
    }
}

type Lookup<'a> = &'a (dyn Fn(&Key) -> Option<Replaced> + Sync);

/// Makes a [reader](crate::Reader::rewinding) show its rows at an earlier time, and records whether it could.
pub struct Rewind<'a> {
    time: Timestamp,
    lookup: Lookup<'a>,
    lacks_row: AtomicBool,
    has_met_finish: AtomicBool,
}

impl<'a> Rewind<'a> {
    /// Rewinds a snapshot with this metadata. `lookup` returns [`History::replaced_after`] for `time`, or nothing.
    pub fn new(meta: &RangeMeta, time: Timestamp, lookup: Lookup<'a>) -> Self {
        // A reader finds a deleted key by its tombstone.
        let lacks_row = (meta.gc_commit_ts.time > time).into();
        Self { time, lookup, lacks_row, has_met_finish: AtomicBool::new(false) }
    }

    /// Whether a row may be missing or wrong, so that the results must be discarded.
    pub fn lacks_row(&self) -> bool {
        self.lacks_row.load(Ordering::Relaxed)
    }

    /// Whether a later Finish has written or replaced a row that was read. Its transaction may have been visible in
    /// another range before, so the results need not belong to one log position.
    pub fn has_met_finish(&self) -> bool {
        self.has_met_finish.load(Ordering::Relaxed)
    }

    /// The earlier row of a key that has `current` in the snapshot.
    pub(crate) fn row(
        &self,
        key: &Key,
        current: ValueRow,
        decode: impl Fn(&[u8]) -> Result<ValueRow, ApplyError>,
    ) -> Result<Option<ValueRow>, ApplyError> {
        // By commit timestamp, a transaction would be visible only in the ranges that finished it early.
        let is_visible = |row: &ValueRow| row.changed() <= self.time;
        let (row, is_replaced_by_finish) = if is_visible(&current) {
            (Some(current), false)
        } else {
            // The history may be ahead of the snapshot, and past a sweep that the snapshot's metadata lacks.
            match (self.lookup)(key).filter(|replaced| replaced.until <= current.changed()) {
                Some(Replaced { row, is_by_finish, .. }) => {
                    (row.as_deref().map(decode).transpose()?, is_by_finish)
                }
                None => (Some(current), false),
            }
        };
        if !row.as_ref().is_none_or(is_visible) {
            self.lacks_row.store(true, Ordering::Relaxed);
        }
        if is_replaced_by_finish || row.as_ref().is_some_and(|row| row.commit_ts.time > self.time) {
            self.has_met_finish.store(true, Ordering::Relaxed);
        }
        Ok(row)
    }
}
