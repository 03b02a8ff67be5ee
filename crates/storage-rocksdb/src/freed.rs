//! The bytes that deleted rows still take in table files, by key.
//!
//! The map is an estimate of bounded size. The file `FREED` keeps it across restarts. It is never synced: if
//! it is lost, the space returns with RocksDB's own compactions.

use std::collections::BTreeMap;
use std::ops::Bound::Included;
use std::path::Path;
use std::{fs, io};

use bytes::{Buf, BufMut};

/// The maximum number of keys in the map.
const KEYS_MAX: usize = 4096;
pub(crate) const NAME: &str = "FREED";

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Freed(BTreeMap<Vec<u8>, u64>);

impl Freed {
    pub(crate) fn add(&mut self, key: Vec<u8>, bytes: u64) {
        *self.0.entry(key).or_default() += bytes;
        if self.0.len() > KEYS_MAX {
            self.coarsen();
        }
    }

    /// Merges light neighbours. Any two neighbours then exceed `limit`, so about half of the keys remain at most.
    fn coarsen(&mut self) {
        let limit = self.0.values().sum::<u64>().div_ceil(KEYS_MAX as u64 / 4);
        for (key, bytes) in std::mem::take(&mut self.0) {
            match self.0.last_entry() {
                Some(mut last) if last.get() + bytes <= limit => *last.get_mut() += bytes,
                _ => drop(self.0.insert(key, bytes)),
            }
        }
    }

    /// The bytes from `first` to `last`, both included.
    pub(crate) fn between(&self, first: &[u8], last: &[u8]) -> u64 {
        self.0.range::<[u8], _>((Included(first), Included(last))).map(|(_, bytes)| bytes).sum()
    }

    /// Forgets the bytes from `first` to `last`, both included.
    pub(crate) fn clear(&mut self, first: &[u8], last: &[u8]) {
        self.0.retain(|key, _| !(first..=last).contains(&&key[..]));
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        self.0.retain(|key, _| keeps(key));
    }

    /// Reads the map of a store. A missing or damaged file counts as empty.
    pub(crate) fn load(store: &Path) -> Self {
        fs::read(store.join(NAME)).ok().and_then(|file| Self::decode(&file)).unwrap_or_default()
    }

    pub(crate) fn save(&self, store: &Path) -> io::Result<()> {
        let mut file = Vec::new();
        for (key, bytes) in &self.0 {
            file.put_u64(*bytes);
            file.put_u32(key.len() as u32);
            file.put_slice(key);
        }
        file.put_u32(crc32c::crc32c(&file));
        fs::write(store.join(NAME), file)
    }

    fn decode(file: &[u8]) -> Option<Self> {
        let (mut rest, checksum) = file.split_last_chunk()?;
        if crc32c::crc32c(rest) != u32::from_be_bytes(*checksum) {
            return None;
        }
        let mut freed = Self::default();
        while !rest.is_empty() {
            let (bytes, len) = (rest.try_get_u64().ok()?, rest.try_get_u32().ok()?);
            freed.add(rest.split_off(..len as usize)?.to_vec(), bytes);
        }
        Some(freed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_map_stays_bounded_and_keeps_the_distribution_of_bytes() {
        let mut freed = Freed::default();
        (0..50_000u32).for_each(|key| freed.add(key.to_be_bytes().into(), 10));
        assert!(freed.0.len() <= KEYS_MAX);
        assert_eq!(freed.between(&[], &[1]), 500_000);
        let fifth = freed.between(&10_000u32.to_be_bytes(), &20_000u32.to_be_bytes());
        assert!(fifth.abs_diff(100_000) < 1_000, "{fifth}");
    }

    #[test]
    fn a_truncated_file_counts_as_empty() {
        let (store, mut freed) = (tempfile::tempdir().unwrap(), Freed::default());
        freed.add(b"key".into(), 7);
        freed.save(store.path()).unwrap();
        assert_eq!(Freed::load(store.path()), freed);
        let file = fs::read(store.path().join(NAME)).unwrap();
        for len in 0..file.len() {
            fs::write(store.path().join(NAME), &file[..len]).unwrap();
            assert_eq!(Freed::load(store.path()), Freed::default());
        }
    }
}
