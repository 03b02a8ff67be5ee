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
//!
//! In version 2, each mark also lists the local writes that were reported before their fold. Version 3 is
//! [compact], for positions that must fit in a header.

mod compact;

use std::collections::BTreeMap;
use std::ops::Bound;

use latitude_types::{
    ClusterIdentity, Error, KeySpan, KeyspaceId, OriginTimestamps, Reason, Timestamp,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec;

const VERSION: u8 = 1;
const VERSION_WITH_UNFOLDED: u8 = 2;
const VERSION_COMPACT: u8 = 3;
/// A bit of the version byte: the watch reports every change.
const EVERY_CHANGE: u8 = 0x80;
const CHECKSUM_LEN: usize = 4;
/// The limits of a position that a client sends.
const LEN_MAX: usize = 4 << 20;
const MARKS_MAX: usize = 1 << 16;
const ORIGINS_MAX: usize = 64;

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
    /// The changes after this time, or after the last entry of the replica that first serves the keys, if that is earlier.
    Past(Timestamp),
}

impl Since {
    /// The mark, if a replica has served the keys.
    pub fn mark(self) -> Option<Timestamp> {
        match self {
            Self::Now | Self::Start | Self::Past(_) => None,
            Self::After(mark) => Some(mark),
        }
    }
}

/// The progress of a watch for some keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Mark {
    since: Since,
    /// All deltas up to these origin timestamps were reported.
    seen: OriginTimestamps,
    /// The last reported delta of each origin, until it is known to be folded.
    unfolded: OriginTimestamps,
}

/// A mark in version 1.
type ShortMark = (Since, OriginTimestamps);

impl From<ShortMark> for Mark {
    fn from((since, seen): ShortMark) -> Self {
        Self { since, seen, unfolded: OriginTimestamps::default() }
    }
}

/// A mark as one of the versions encodes it.
#[derive(Serialize)]
#[serde(untagged)]
enum Encoded<'a> {
    Short(Since, &'a OriginTimestamps),
    Whole(&'a Mark),
}

/// The progress of a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Position {
    /// The cluster whose timestamps the marks are.
    pub cluster: ClusterIdentity,
    /// The watched keyspace.
    pub keyspace: KeyspaceId,
    /// Whether the encoding includes the unfolded deltas.
    pub encodes_unfolded: bool,
    /// Whether the watch reports every change.
    pub every_change: bool,
    span: KeySpan,
    /// Each entry holds up to the next one. The first is at the start of the span, and neighbours differ.
    marks: BTreeMap<Vec<u8>, Mark>,
}

type Head<M> = (ClusterIdentity, KeyspaceId, KeySpan, Vec<(Vec<u8>, M)>);

type CompactHead<M> = (ClusterIdentity, KeyspaceId, KeySpan, bool, M);

impl Position {
    /// The position of a watch that has sent nothing.
    pub fn new(
        cluster: ClusterIdentity,
        keyspace: KeyspaceId,
        span: KeySpan,
        since: Since,
    ) -> Self {
        let marks =
            BTreeMap::from([(span.start().to_vec(), (since, OriginTimestamps::default()).into())]);
        Self { cluster, keyspace, encodes_unfolded: false, every_change: false, span, marks }
    }

    /// The watched keys.
    pub fn span(&self) -> &KeySpan {
        &self.span
    }

    /// The number of spans with different marks.
    pub fn mark_count(&self) -> usize {
        self.marks.len()
    }

    fn at(&self, key: &[u8]) -> Option<&Mark> {
        let mut below = self.marks.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        below.next_back().map(|(_, mark)| mark).filter(|_| self.span.contains(key))
    }

    fn marks_within(&self, span: &KeySpan) -> Vec<(KeySpan, &Mark)> {
        let Some(span) = span.intersection(&self.span) else { return Vec::new() };
        let first = self.at(span.start()).map(|mark| (span.start(), mark));
        let later = self.marks.range::<[u8], _>(inside(&span));
        let starts: Vec<_> = first.into_iter().chain(later.map(|(at, of)| (&at[..], of))).collect();
        let ends = starts.iter().skip(1).map(|(start, _)| Some(*start)).chain([span.end()]);
        let pieces = starts.iter().zip(ends);
        pieces.filter_map(|((start, mark), end)| Some((KeySpan::new(start, end)?, *mark))).collect()
    }

    /// The marks of the watched keys in a span, in key order.
    pub fn within(&self, span: &KeySpan) -> Vec<(KeySpan, Since)> {
        self.marks_within(span).into_iter().map(|(span, mark)| (span, mark.since)).collect()
    }

    /// The origin timestamps up to which the deltas of all keys in a span were reported. Keys without a mark do not
    /// count, because their first event includes their deltas.
    pub fn seen_within(&self, span: &KeySpan) -> OriginTimestamps {
        let marks = self.marks_within(span);
        let all = || {
            marks.iter().filter(|(_, mark)| mark.since.mark().is_some()).map(|(_, mark)| &mark.seen)
        };
        let mut least = OriginTimestamps::default();
        for (origin, _) in all().next().iter().flat_map(|first| first.by_node.iter()) {
            least.advance(*origin, all().map(|seen| seen.of(*origin)).min().unwrap_or_default());
        }
        least
    }

    /// The last reported delta of each origin in a span, unless it is known to be folded.
    pub fn unfolded_within(&self, span: &KeySpan) -> OriginTimestamps {
        let mut unfolded = OriginTimestamps::default();
        self.marks_within(span).iter().for_each(|(_, mark)| unfolded.join(&mark.unfolded));
        unfolded
    }

    /// Sets the mark of the watched keys in a span, and the origin timestamps up to which their deltas were reported.
    pub fn set(&mut self, span: &KeySpan, since: Since, seen: OriginTimestamps) {
        self.replace(span, (since, seen).into());
    }

    /// Like [`Self::set`], for keys whose events include deltas that may not be folded.
    pub fn set_with_unfolded(
        &mut self,
        span: &KeySpan,
        since: Since,
        seen: OriginTimestamps,
        unfolded: OriginTimestamps,
    ) {
        self.replace(span, Mark { since, seen, unfolded });
    }

    /// Whether the mark of a key covers the log entry at this time.
    pub fn has_sent(&self, key: &[u8], entry: Timestamp) -> bool {
        self.at(key).is_some_and(|mark| mark.since >= Since::After(entry))
    }

    /// Whether no key has an earlier mark than in another position of the same keys.
    pub fn has_reached(&self, other: &Self) -> bool {
        let since = |position: &Self, key: &[u8]| position.at(key).map(|mark| mark.since);
        self.marks.keys().chain(other.marks.keys()).all(|key| since(self, key) >= since(other, key))
    }

    /// Sets the mark of the watched keys in a span, except where it is later.
    pub fn raise(&mut self, span: &KeySpan, time: Timestamp) {
        let since = Since::After(time);
        if self.marks.len() == 1 && *span == self.span {
            // The usual case needs no allocation.
            self.marks.values_mut().for_each(|mark| mark.since = mark.since.max(since));
            return;
        }
        let earlier = self.marks_within(span).into_iter().filter(|(_, mark)| mark.since < since);
        let raised: Vec<_> =
            earlier.map(|(span, mark)| (span, Mark { since, ..mark.clone() })).collect();
        raised.into_iter().for_each(|(span, mark)| self.replace(&span, mark));
    }

    fn replace(&mut self, span: &KeySpan, mark: Mark) {
        let Some(span) = span.intersection(&self.span) else { return };
        let after = span.end().and_then(|end| Some((end, self.at(end)?.clone())));
        let replaced = self.marks.range::<[u8], _>(inside(&span)).map(|(at, _)| at.clone());
        replaced.collect::<Vec<_>>().iter().for_each(|at| _ = self.marks.remove(at));
        match after {
            Some((end, after)) if after == mark => _ = self.marks.remove(end),
            Some((end, after)) => _ = self.marks.insert(end.to_vec(), after),
            None => {}
        }
        self.marks.remove(span.start());
        if self.at(span.start()) != Some(&mark) {
            self.marks.insert(span.start().to_vec(), mark);
        }
    }

    /// Encodes the whole position.
    pub fn encode(&self) -> Vec<u8> {
        let version = if self.encodes_unfolded { VERSION_WITH_UNFOLDED } else { VERSION };
        let marks: Vec<_> =
            self.marks.iter().map(|(start, mark)| (start, self.encoded(mark))).collect();
        seal(&[self.first_byte(version)], &(self.cluster, self.keyspace, &self.span, marks))
    }

    /// Encodes the whole position in fewer bytes if it has many marks. That form takes no continuation.
    pub fn encode_compact(&self) -> Vec<u8> {
        let marks = compact::encode(&self.marks);
        seal(
            &[self.first_byte(VERSION_COMPACT)],
            &(self.cluster, self.keyspace, &self.span, self.encodes_unfolded, marks),
        )
    }

    /// Encodes the marks of some spans, as bytes that a client appends to an earlier position.
    pub fn encode_continuation<'a>(&self, spans: impl IntoIterator<Item = &'a KeySpan>) -> Vec<u8> {
        let marks = spans.into_iter().flat_map(|span| self.marks_within(span));
        let marks: BTreeMap<_, _> = marks.map(|(span, mark)| (span, self.encoded(mark))).collect();
        seal(&[], &marks)
    }

    fn first_byte(&self, version: u8) -> u8 {
        if self.every_change { version | EVERY_CHANGE } else { version }
    }

    fn encoded<'a>(&self, mark: &'a Mark) -> Encoded<'a> {
        match self.encodes_unfolded {
            true => Encoded::Whole(mark),
            false => Encoded::Short(mark.since, &mark.seen),
        }
    }

    /// Decodes a position with its continuations.
    ///
    /// # Errors
    /// [`Reason::PositionInvalid`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let position =
            bytes.split_first().filter(|_| bytes.len() <= LEN_MAX).and_then(|(first, rest)| {
                let position = match first & !EVERY_CHANGE {
                    VERSION => Self::parse::<ShortMark>(rest, false),
                    VERSION_WITH_UNFOLDED => Self::parse::<Mark>(rest, true),
                    VERSION_COMPACT => Self::parse_compact(rest),
                    _ => None,
                };
                Some(Self { every_change: first & EVERY_CHANGE != 0, ..position? })
            });
        position.ok_or_else(|| {
            let message = "the position is corrupt or truncated: pass it exactly as the watch returned \
                 it, or start a new watch with the initial content";
            Error::new(Reason::PositionInvalid, message)
        })
    }

    fn parse<M: DeserializeOwned + Into<Mark>>(
        mut rest: &[u8],
        encodes_unfolded: bool,
    ) -> Option<Self> {
        let (cluster, keyspace, span, marks): Head<M> = unseal(&mut rest)?;
        let marks: BTreeMap<_, Mark> =
            marks.into_iter().map(|(start, mark)| (start, mark.into())).collect();
        let mut position =
            Self { cluster, keyspace, encodes_unfolded, every_change: false, span, marks }
                .checked()?;
        while !rest.is_empty() {
            for (span, mark) in unseal::<Vec<(KeySpan, M)>>(&mut rest)? {
                let mark: Mark = mark.into();
                if has_too_many(&mark) {
                    return None;
                }
                position.replace(&span, mark);
            }
        }
        (position.marks.len() <= MARKS_MAX).then_some(position)
    }

    fn parse_compact(mut rest: &[u8]) -> Option<Self> {
        // A mark takes far more memory than bytes, so check their number first.
        let ((.., count), _) = postcard::take_from_bytes::<CompactHead<usize>>(rest).ok()?;
        if count > MARKS_MAX {
            return None;
        }
        let (cluster, keyspace, span, encodes_unfolded, marks): CompactHead<_> = unseal(&mut rest)?;
        let marks = compact::decode(marks).filter(|_| rest.is_empty())?;
        Self { cluster, keyspace, encodes_unfolded, every_change: false, span, marks }.checked()
    }

    fn checked(self) -> Option<Self> {
        let is_valid = self.marks.contains_key(self.span.start())
            && self.marks.keys().all(|at| self.span.contains(at))
            && !self.marks.values().any(has_too_many);
        is_valid.then_some(self)
    }
}

fn has_too_many(mark: &Mark) -> bool {
    mark.seen.by_node.len().max(mark.unfolded.by_node.len()) > ORIGINS_MAX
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
    use latitude_types::{ClusterId, NodeId};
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
                position.set(&span, since, OriginTimestamps::default());
                model[usize::from(start)..usize::from(start + len)].fill(since);
                appended.extend(position.encode_continuation([&span]));
            }
            let pieces = position.within(&KeySpan::all());
            prop_assert_eq!(pieces.len(), model[2..9].chunk_by(|a, b| a == b).count());
            for key in 2..9u8 {
                let of_key: Vec<_> = pieces.iter().filter(|(span, _)| span.contains(&[key])).collect();
                prop_assert_eq!(of_key.len(), 1);
                prop_assert_eq!(of_key[0].1, model[usize::from(key)]);
            }
            prop_assert_eq!(Position::decode(&appended), Ok(position.clone()));
            prop_assert_eq!(Position::decode(&position.encode_compact()), Ok(position.clone()));
            prop_assert_eq!(Position::decode(&position.encode()), Ok(position));
        }

        #[test]
        fn a_raised_position_has_the_highest_mark_of_each_key(
            marks in prop::collection::vec((2..6u8, 7..10u8, 0..4u64), 0..8),
        ) {
            let (mut position, mut model) = (position(), [None; 9]);
            for (start, end, time) in marks {
                let before = position.clone();
                position.raise(&KeySpan::new(&[start], Some(&[end])).unwrap(), Timestamp(time));
                for mark in &mut model[usize::from(start)..usize::from(end)] {
                    *mark = Some(time).max(*mark);
                }
                prop_assert!(position.has_reached(&before));
                prop_assert_eq!(before.has_reached(&position), before == position);
            }
            for (key, mark) in (0u8..).zip(model) {
                prop_assert_eq!(position.has_sent(&[key], Timestamp(2)), mark >= Some(2));
            }
        }
    }

    #[test]
    fn a_span_has_seen_only_the_deltas_that_all_its_marked_keys_have_seen() {
        let seen = |times: &[(u32, u64)]| {
            let mut seen = OriginTimestamps::default();
            times.iter().for_each(|(node, time)| seen.advance(NodeId(*node), Timestamp(*time)));
            seen
        };
        let span = |start, end| KeySpan::new(&[start], Some(&[end])).unwrap();
        let (mut position, since) = (position(), Since::After(Timestamp(1)));
        position.set(&span(3, 5), since, seen(&[(1, 7), (2, 4), (3, 1)]));
        position.set(&span(5, 7), since, seen(&[(1, 5), (2, 9)]));
        let position = Position::decode(&position.encode()).unwrap();
        assert_eq!(position.seen_within(&span(2, 9)), seen(&[(1, 5), (2, 4)]));
        assert_eq!(position.seen_within(&span(6, 9)), seen(&[(1, 5), (2, 9)]));
    }

    #[test]
    fn a_changed_or_truncated_position_is_invalid() {
        for bytes in [position().encode(), position().encode_compact()] {
            for at in 0..bytes.len() {
                let mut changed = bytes.clone();
                changed[at] ^= 4;
                for damaged in [&changed[..], &bytes[..at]] {
                    assert_eq!(
                        Position::decode(damaged).unwrap_err().reason,
                        Reason::PositionInvalid
                    );
                }
            }
        }
    }
}
