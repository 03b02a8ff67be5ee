//! The keys of a load, spread evenly over letters and digits like the ranges.

use std::sync::atomic::{AtomicUsize, Ordering};

/// First letters in different ranges.
pub(super) const LETTERS: &[u8] = b"059BGLQVaeimrw";

/// The keys. A key that is full is replaced by a new one at the same place.
pub(super) struct Keys(Vec<Place>);

struct Place {
    name: String,
    /// The number of keys that were full before this one.
    full: AtomicUsize,
}

impl Keys {
    pub(super) fn new(count: usize) -> Self {
        let name = |at: usize| format!("{}{at}", LETTERS[at % LETTERS.len()] as char);
        let place = |at| Place { name: name(at), full: AtomicUsize::new(0) };
        Self((0..count).map(place).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The present key at a place.
    pub(super) fn at(&self, at: usize) -> String {
        self.0[at].key(self.0[at].full.load(Ordering::SeqCst))
    }

    /// Replaces a key that is full, unless that has been done.
    pub(super) fn replace(&self, at: usize, key: &str) {
        let place = &self.0[at];
        let full = place.full.load(Ordering::SeqCst);
        if place.key(full) == key {
            // If this fails, another process has replaced it.
            _ = place.full.compare_exchange(full, full + 1, Ordering::SeqCst, Ordering::SeqCst);
        }
    }

    /// All keys, also those that were replaced.
    pub(super) fn all(&self) -> Vec<String> {
        let keys = |place: &Place| {
            let full = place.full.load(Ordering::SeqCst);
            (0..=full).map(|full| place.key(full)).collect::<Vec<_>>()
        };
        self.0.iter().flat_map(keys).collect()
    }
}

impl Place {
    fn key(&self, full: usize) -> String {
        match full {
            0 => self.name.clone(),
            _ => format!("{}-{full}", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_key_is_replaced_once() {
        let keys = Keys::new(2);
        keys.replace(1, "51");
        keys.replace(1, "51");
        assert_eq!(keys.all(), ["00", "51", "51-1"]);
        assert_eq!(keys.at(1), "51-1");
    }
}
