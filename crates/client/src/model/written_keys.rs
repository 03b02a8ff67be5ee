//! The keys that a session writes during one run of a transaction's function. The run's moment may lack these writes.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use latitude_types::KeySpan;
use parking_lot::Mutex;

/// The memory of one run's record. Each entry counts with its length and `ENTRY_BYTES`.
const RECORD_BYTES_MAX: usize = 1 << 20;
const ENTRY_BYTES: usize = 64;

/// A set of keys in bounded memory. It never misses a key.
///
/// A full record keeps only prefixes. It then also reports the unwritten keys with those prefixes, which costs the
/// transaction a check.
#[derive(Debug)]
pub(crate) struct WrittenKeys {
    /// The addresses of the keys, cut to `len_max`.
    prefixes: BTreeSet<Vec<u8>>,
    len_max: usize,
    bytes: usize,
}

impl WrittenKeys {
    fn new() -> Self {
        Self { prefixes: BTreeSet::new(), len_max: usize::MAX, bytes: 0 }
    }

    pub(crate) fn add(&mut self, keyspace: &str, key: &[u8]) {
        self.insert(&address(keyspace, key));
        while self.bytes > RECORD_BYTES_MAX {
            // Cutting a quarter off the longest entries merges neighbours.
            self.shorten(self.prefixes.iter().map(Vec::len).max().unwrap_or(0) * 3 / 4);
        }
    }

    /// Adds all keys with a prefix.
    pub(crate) fn add_prefix(&mut self, keyspace: &str, prefix: &[u8]) {
        self.shorten(self.len_max.min(address(keyspace, prefix).len()));
        self.add(keyspace, prefix);
    }

    pub(crate) fn has_key(&self, keyspace: &str, key: &[u8]) -> bool {
        self.prefixes.contains(self.cut(&address(keyspace, key)))
    }

    pub(crate) fn has_key_in(&self, keyspace: &str, keys: &KeySpan) -> bool {
        // A cut keeps the order of addresses and raises none. So the prefix of a key in the span is in these bounds.
        let start = self.cut(&address(keyspace, keys.start())).to_vec();
        let end = match keys.end() {
            Some(end) => address(keyspace, end),
            None => [keyspace.as_bytes(), b"\x01"].concat(),
        };
        self.prefixes.range(start..).next().is_some_and(|first| *first < end)
    }

    fn cut<'a>(&self, address: &'a [u8]) -> &'a [u8] {
        &address[..address.len().min(self.len_max)]
    }

    fn insert(&mut self, address: &[u8]) {
        let prefix = self.cut(address);
        if self.prefixes.insert(prefix.to_vec()) {
            self.bytes += prefix.len() + ENTRY_BYTES;
        }
    }

    fn shorten(&mut self, len_max: usize) {
        let longer = std::mem::take(&mut self.prefixes);
        self.len_max = len_max;
        self.bytes = 0;
        for prefix in &longer {
            self.insert(prefix);
        }
    }
}

/// Addresses sort by keyspace and then by key, because no keyspace has a zero byte in its name.
fn address(keyspace: &str, key: &[u8]) -> Vec<u8> {
    [keyspace.as_bytes(), b"\0", key].concat()
}

/// The records of one session's runs. A record ends when its run drops it.
#[derive(Debug, Default)]
pub(crate) struct Records(Vec<Weak<Mutex<WrittenKeys>>>);

impl Records {
    pub(crate) fn begin(&mut self) -> Arc<Mutex<WrittenKeys>> {
        let record = Arc::new(Mutex::new(WrittenKeys::new()));
        self.forget_ended();
        self.0.push(Arc::downgrade(&record));
        record
    }

    pub(crate) fn open(&mut self) -> Vec<Arc<Mutex<WrittenKeys>>> {
        self.forget_ended();
        self.0.iter().filter_map(Weak::upgrade).collect()
    }

    fn forget_ended(&mut self) {
        self.0.retain(|record| record.strong_count() > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: &str, end: Option<&str>) -> KeySpan {
        KeySpan::new(start.as_bytes(), end.map(str::as_bytes)).unwrap()
    }

    #[test]
    fn a_record_with_room_is_exact() {
        let mut written = WrittenKeys::new();
        written.add("b", b"k");
        assert!(written.has_key("b", b"k"));
        assert!(!written.has_key("b", b"kk") && !written.has_key("a", b"k"));
        assert!(written.has_key_in("b", &span("k", Some("k\0"))));
        assert!(written.has_key_in("b", &KeySpan::all()));
        assert!(!written.has_key_in("b", &span("", Some("k"))));
        assert!(!written.has_key_in("b", &span("k\0", None)));
        assert!(!written.has_key_in("a", &KeySpan::all()));
    }

    #[test]
    fn a_prefix_stands_for_all_its_keys() {
        let mut written = WrittenKeys::new();
        written.add("b", b"earlier");
        written.add_prefix("b", b"k/");
        assert!(written.has_key("b", b"k/1") && written.has_key("b", b"earlier"));
        assert!(written.has_key_in("b", &span("k/5", Some("k/6"))));
        assert!(!written.has_key("b", b"l/1") && !written.has_key("a", b"k/1"));
    }

    #[test]
    fn a_full_record_misses_no_key_and_still_excludes_distant_ones() {
        for padding in [0, 4000] {
            let count = 2 * RECORD_BYTES_MAX / (ENTRY_BYTES + padding);
            let key = |n: usize| format!("{}/{n:06}{}", ["a", "z"][n % 2], "x".repeat(padding));
            let mut written = WrittenKeys::new();
            for n in 0..count {
                written.add("rows", key(n).as_bytes());
                assert!(written.bytes <= RECORD_BYTES_MAX);
            }
            for key in (0..count).map(key) {
                assert!(written.has_key("rows", key.as_bytes()));
                assert!(written.has_key_in("rows", &span(&key, Some(&format!("{key}\0")))));
            }
            assert!(!written.has_key("rows", b"day"));
            assert!(!written.has_key_in("rows", &span("b", Some("z"))));
        }
    }

    #[test]
    fn a_session_keeps_no_record_of_an_ended_run() {
        let mut records = Records::default();
        let running = records.begin();
        for _ in 0..10 {
            drop(records.begin());
        }
        assert_eq!((records.0.len(), records.open().len()), (2, 1));
        drop(running);
        assert!(records.open().is_empty() && records.0.is_empty());
    }
}
