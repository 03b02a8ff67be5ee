//! The records of a run: their keys, their contents, and how many there are.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rand::rngs::SmallRng;

use crate::keys::{KEY_LEN, key};
use crate::load::Values;

/// The number of fields in a record.
pub(crate) const FIELDS: usize = 10;
/// The size of a field in bytes.
pub(crate) const FIELD_BYTES: usize = 100;

/// The records that clients choose from. Inserts add to them.
#[derive(Debug)]
pub(crate) struct Records {
    values: Values,
    /// All records below this number have been written.
    present: AtomicU64,
    inserts: Mutex<Inserts>,
}

#[derive(Debug)]
struct Inserts {
    next: u64,
    /// Records whose insert finished while an earlier insert is still in flight.
    ahead: BTreeSet<u64>,
}

impl Records {
    /// Starts with `count` existing records.
    pub(crate) fn new(count: u64) -> Self {
        let inserts = Inserts { next: count, ahead: BTreeSet::new() };
        let values = Values::new(FIELDS * FIELD_BYTES);
        Self { values, present: AtomicU64::new(count), inserts: Mutex::new(inserts) }
    }

    /// The number of records that can be read.
    pub(crate) fn count(&self) -> u64 {
        self.present.load(Ordering::Relaxed)
    }

    /// The number of the next record to insert.
    pub(crate) fn begin_insert(&self) -> u64 {
        let mut inserts = self.inserts.lock().expect("the lock is not poisoned");
        inserts.next += 1;
        inserts.next - 1
    }

    /// Makes an inserted record available to readers once all earlier inserts have finished. As in YCSB, a
    /// failed insert counts as finished; otherwise no later record would ever be read.
    pub(crate) fn end_insert(&self, record: u64) {
        let mut inserts = self.inserts.lock().expect("the lock is not poisoned");
        inserts.ahead.insert(record);
        let mut present = self.count();
        while inserts.ahead.remove(&present) {
            present += 1;
        }
        self.present.store(present, Ordering::Relaxed);
    }

    /// Random contents for all fields.
    pub(crate) fn contents(&self, rng: &mut SmallRng) -> Bytes {
        self.values.next(rng)
    }
}

/// The key of a record. Neighbouring numbers have distant keys, as with YCSB's hashed insert order.
pub(crate) fn key_of(record: u64) -> [u8; KEY_LEN] {
    key(record)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_record_can_be_read_once_all_before_it_are_written() {
        let records = Records::new(5);
        let inserted: Vec<u64> = (0..3).map(|_| records.begin_insert()).collect();
        assert_eq!(inserted, [5, 6, 7]);
        let counts = [6, 5, 7].map(|record| {
            records.end_insert(record);
            records.count()
        });
        assert_eq!(counts, [5, 7, 8]);
    }
}
