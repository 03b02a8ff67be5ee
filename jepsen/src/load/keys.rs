//! The keys of a load, spread evenly over letters and digits like the ranges.

use std::sync::atomic::{AtomicUsize, Ordering};

/// First characters that spread the keys over the ranges.
pub(super) const LETTERS: &[u8] = b"059BGLQVaeimrw";

/// The keys of a load. When a key is full, a new key replaces it in the same slot.
pub(super) struct Keys(Vec<Slot>);

struct Slot {
    name: String,
    /// The number of keys that this slot has already filled.
    full: AtomicUsize,
}

impl Keys {
    pub(super) fn new(count: usize) -> Self {
        let name = |at: usize| format!("{}{at}", LETTERS[at % LETTERS.len()] as char);
        let slot = |at| Slot { name: name(at), full: AtomicUsize::new(0) };
        Self((0..count).map(slot).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the current key of a slot.
    pub(super) fn at(&self, at: usize) -> String {
        self.0[at].key(self.0[at].full.load(Ordering::SeqCst))
    }

    /// Replaces a full key, unless another process already has.
    pub(super) fn replace(&self, at: usize, key: &str) {
        let slot = &self.0[at];
        let full = slot.full.load(Ordering::SeqCst);
        if slot.key(full) == key {
            // If this fails, another process has replaced it.
            _ = slot.full.compare_exchange(full, full + 1, Ordering::SeqCst, Ordering::SeqCst);
        }
    }

    /// Returns all keys, including replaced ones.
    pub(super) fn all(&self) -> Vec<String> {
        let keys = |slot: &Slot| {
            let full = slot.full.load(Ordering::SeqCst);
            (0..=full).map(|full| slot.key(full)).collect::<Vec<_>>()
        };
        self.0.iter().flat_map(keys).collect()
    }
}

impl Slot {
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
