//! The position of a watch: for each of its keys, the time up to which all changes were sent.
//!
//! ```text
//!   ┌─────────┬──────────────────────────────────────────┬───────────────────┬─────
//!   │ version │ cluster, keyspace, span, marks, checksum │ marks, checksum   │ ...
//!   └─────────┴──────────────────────────────────────────┴───────────────────┴─────
//! ```
//!
//! A position names no range, so it stays valid through splits and moves. Later marks replace earlier ones. So a
//! watch of many ranges sends only the marks that have changed, and the client appends them.

use std::collections::BTreeMap;
use std::ops::Bound;

use latitude_types::{ClusterIdentity, Error, KeySpan, KeyspaceId, Reason, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec;

const VERSION: u8 = 1;
const CHECKSUM_LEN: usize = 4;
/// The limits of a position that a client sends.
const LEN_MAX: usize = 4 << 20;
const MARKS_MAX: usize = 1 << 16;

/// The changes of some keys that a watch has yet to send.
///
/// The order of the variants is part of the format: add new ones at the end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Since {
    /// The changes after the moment at which a replica first serves the keys.
    Now,
    /// The existing keys, and then their changes.
    Start,
    /// The changes with a commit timestamp above this mark.
    After(Timestamp),
}

impl Since {
    /// The mark, if a replica has served the keys.
    pub fn mark(self) -> Option<Timestamp> {
        match self {
            Self::Now | Self::Start => None,
            Self::After(mark) => Some(mark),
        }
    }
}

/// The progress of a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Position {
    /// The cluster whose timestamps the marks are.
    pub cluster: ClusterIdentity,
    /// The watched keyspace.
    pub keyspace: KeyspaceId,
    span: KeySpan,
    /// Each entry holds up to the next one. The first is at the start of the span, and neighbours differ.
    marks: BTreeMap<Vec<u8>, Since>,
}

type Head = (ClusterIdentity, KeyspaceId, KeySpan, Vec<(Vec<u8>, Since)>);

impl Position {
    /// The position of a watch that has sent nothing.
    pub fn new(
        cluster: ClusterIdentity,
        keyspace: KeyspaceId,
        span: KeySpan,
        since: Since,
    ) -> Self {
        let marks = BTreeMap::from([(span.start().to_vec(), since)]);
        Self { cluster, keyspace, span, marks }
    }

    /// The watched keys.
    pub fn span(&self) -> &KeySpan {
        &self.span
    }

    /// The number of spans with different marks.
    pub fn mark_count(&self) -> usize {
        self.marks.len()
    }

    /// The mark of a watched key.
    pub fn at(&self, key: &[u8]) -> Option<Since> {
        let mut below = self.marks.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        below.next_back().map(|(_, since)| *since).filter(|_| self.span.contains(key))
    }

    /// The marks of the watched keys in a span, in key order.
    pub fn within(&self, span: &KeySpan) -> Vec<(KeySpan, Since)> {
        let Some(span) = span.intersection(&self.span) else { return Vec::new() };
        let first = self.at(span.start()).map(|since| (span.start(), since));
        let later = self.marks.range::<[u8], _>(inside(&span));
        let starts: Vec<_> =
            first.into_iter().chain(later.map(|(at, of)| (&at[..], *of))).collect();
        let ends = starts.iter().skip(1).map(|(start, _)| Some(*start)).chain([span.end()]);
        let piece =
            |((start, since), end): (&(&[u8], Since), _)| Some((KeySpan::new(start, end)?, *since));
        starts.iter().zip(ends).filter_map(piece).collect()
    }

    /// Sets the mark of the watched keys in a span.
    pub fn set(&mut self, span: &KeySpan, since: Since) {
        let Some(span) = span.intersection(&self.span) else { return };
        let after = span.end().and_then(|end| Some((end, self.at(end)?)));
        let replaced = self.marks.range::<[u8], _>(inside(&span)).map(|(at, _)| at.clone());
        replaced.collect::<Vec<_>>().iter().for_each(|at| _ = self.marks.remove(at));
        match after {
            Some((end, after)) if after == since => _ = self.marks.remove(end),
            Some((end, after)) => _ = self.marks.insert(end.to_vec(), after),
            None => {}
        }
        self.marks.remove(span.start());
        if self.at(span.start()) != Some(since) {
            self.marks.insert(span.start().to_vec(), since);
        }
    }

    /// Encodes the whole position.
    pub fn encode(&self) -> Vec<u8> {
        seal(&[VERSION], &(self.cluster, self.keyspace, &self.span, &self.marks))
    }

    /// Encodes marks as bytes that a client appends to an encoded position.
    pub fn encode_continuation(marks: &[(KeySpan, Since)]) -> Vec<u8> {
        seal(&[], &marks)
    }

    /// Decodes a position with its continuations.
    ///
    /// # Errors
    /// [`Reason::PositionInvalid`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        Self::parse(bytes).ok_or_else(|| {
            let message = "the position is corrupt or truncated: pass it exactly as the watch returned \
                 it, or start a new watch with the initial content";
            Error::new(Reason::PositionInvalid, message)
        })
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.strip_prefix(&[VERSION]).filter(|_| bytes.len() <= LEN_MAX)?;
        let (cluster, keyspace, span, marks): Head = unseal(&mut rest)?;
        let marks: BTreeMap<_, _> = marks.into_iter().collect();
        if !marks.contains_key(span.start()) || !marks.keys().all(|at| span.contains(at)) {
            return None;
        }
        let mut position = Self { cluster, keyspace, span, marks };
        while !rest.is_empty() {
            let marks: Vec<(KeySpan, Since)> = unseal(&mut rest)?;
            marks.iter().for_each(|(span, since)| position.set(span, *since));
        }
        (position.marks.len() <= MARKS_MAX).then_some(position)
    }
}

/// The bounds of a span without its start.
fn inside(span: &KeySpan) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Excluded(span.start()), span.end().map_or(Bound::Unbounded, Bound::Excluded))
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_LEN] {
    (xxh3_64(bytes) as u32).to_le_bytes()
}

/// Encodes a value after a prefix, and appends the value's checksum.
fn seal(prefix: &[u8], value: &impl Serialize) -> Vec<u8> {
    let mut bytes = codec::encode_between(prefix, value, CHECKSUM_LEN);
    let sum = checksum(&bytes[prefix.len()..]);
    bytes.extend(sum);
    bytes
}

/// Takes a value and its checksum from the front.
fn unseal<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    *bytes = rest.strip_prefix(&checksum(&bytes[..bytes.len() - rest.len()]))?;
    Some(value)
}

#[cfg(test)]
mod tests {
    use latitude_types::ClusterId;
    use proptest::prelude::*;

    use super::*;

    fn position() -> Position {
        let cluster = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };
        Position::new(
            cluster,
            KeyspaceId(16),
            KeySpan::new(&[2], Some(&[9])).unwrap(),
            Since::Start,
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_position_has_the_last_mark_of_each_key(
            marks in prop::collection::vec((0..10u8, 1..5u8, 0..3u64), 0..12),
        ) {
            let (mut position, mut model) = (position(), [Since::Start; 16]);
            let mut appended = position.encode();
            for (start, len, time) in marks {
                let span = KeySpan::new(&[start], Some(&[start + len])).unwrap();
                let since = Since::After(Timestamp(time));
                position.set(&span, since);
                model[usize::from(start)..usize::from(start + len)].fill(since);
                appended.extend(Position::encode_continuation(&[(span, since)]));
            }
            let pieces = position.within(&KeySpan::all());
            prop_assert_eq!(pieces.len(), model[2..9].chunk_by(|a, b| a == b).count());
            for key in 2..9u8 {
                let of_key: Vec<_> = pieces.iter().filter(|(span, _)| span.contains(&[key])).collect();
                prop_assert_eq!(of_key.len(), 1);
                prop_assert_eq!(of_key[0].1, model[usize::from(key)]);
            }
            prop_assert_eq!(Position::decode(&appended), Ok(position.clone()));
            prop_assert_eq!(Position::decode(&position.encode()), Ok(position));
        }
    }

    #[test]
    fn a_changed_or_truncated_position_is_invalid() {
        let bytes = position().encode();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 4;
            for damaged in [&changed[..], &bytes[..at]] {
                assert_eq!(Position::decode(damaged).unwrap_err().reason, Reason::PositionInvalid);
            }
        }
    }
}
