//! Divides the keys and spans of a transaction among ranges.

use std::collections::BTreeMap;

use latitude_directory::Directory;
use latitude_range::{Attempt, SpanSet, first_key, pieces};
use latitude_types::{Key, KeySpan, KeyspaceId};

/// The keys and spans of a transaction in one range.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    pub(super) keyspace: KeyspaceId,
    /// Sorted and distinct. They include the first key of each span, so the lowest one finds the range.
    pub(super) keys: Vec<Key>,
    pub(super) spans: SpanSet,
}

impl Part {
    pub(super) fn new(keyspace: KeyspaceId, mut keys: Vec<Key>, spans: SpanSet) -> Self {
        keys.extend(spans.iter().map(first_key));
        keys.sort_unstable();
        keys.dedup();
        assert!(!keys.is_empty(), "a part has a key or a span");
        Self { keyspace, keys, spans }
    }

    /// The parts of a transaction in the ranges of a directory.
    pub(super) fn all(attempt: &Attempt, directory: &Directory) -> Vec<Self> {
        let owner = |keyspace, key: &[u8]| {
            (keyspace, directory.range_at(keyspace, key).map(|range| range.id))
        };
        let mut by_range: BTreeMap<_, (Vec<Key>, Vec<KeySpan>)> = BTreeMap::new();
        for (keyspace, key) in &attempt.keys {
            by_range.entry(owner(*keyspace, key.as_bytes())).or_default().0.push(key.clone());
        }
        for (keyspace, span) in &attempt.reads.spans {
            for piece in pieces(span.clone(), |key| Some(&directory.range_at(*keyspace, key)?.span))
            {
                by_range.entry(owner(*keyspace, piece.start())).or_default().1.push(piece);
            }
        }
        by_range
            .into_iter()
            .map(|((keyspace, _), (keys, spans))| Self::new(keyspace, keys, spans.into()))
            .collect()
    }

    /// Whether a key or a span of this part is in a range.
    pub(super) fn overlaps(&self, keyspace: KeyspaceId, range: &KeySpan) -> bool {
        self.keyspace == keyspace
            && (self.keys.iter().any(|key| range.contains(key.as_bytes()))
                || !self.spans.within(range).is_empty())
    }

    /// One part with the keys and spans of several.
    pub(super) fn join(keyspace: KeyspaceId, parts: Vec<Self>) -> Self {
        let spans: Vec<_> = parts.iter().flat_map(|part| part.spans.iter().cloned()).collect();
        Self::new(keyspace, parts.into_iter().flat_map(|part| part.keys).collect(), spans.into())
    }

    /// The keys from `bound` on, and those below it, after a split that the directory lacks.
    pub(super) fn split_at(&self, bound: &Key) -> [Self; 2] {
        [KeySpan::new(bound.as_bytes(), None), KeySpan::new(&[], Some(bound.as_bytes()))].map(
            |side| {
                let side = side.expect("a key is not empty");
                let keys = self.keys.iter().filter(|key| side.contains(key.as_bytes()));
                Self::new(self.keyspace, keys.cloned().collect(), self.spans.within(&side))
            },
        )
    }
}
