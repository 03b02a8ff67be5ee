//! A thin entry refers to deltas instead of carrying them, for a follower that has them from their origins'
//! streams.
//!
//! ```text
//!   entry:  header, segment n1 (16, 20]  δ17 δ18 δ19   δ20, operations
//!   thin:   header, segment n1 (16, 20]  "n1 (16, 19]"  δ20, operations      + length and hash of the entry
//! ```
//!
//! This form exists only in messages. The follower restores the entry, byte for byte, before Raft sees it. So every log
//! has whole entries, and the base stays a function of the log alone (INV-9).

use std::sync::Arc;

use bytes::Bytes;
use latitude_types::{KeySpan, NodeId, Timestamp};
use postcard::take_from_bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::{Delta, Entry, SegmentDelta};

/// A longer entry is sent whole. This bounds the memory that a message can make its receiver allocate.
const LEN_MAX: usize = 4 << 20;

/// An encoded entry without some of its deltas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ThinEntry {
    pieces: Vec<Piece>,
    len: usize,
    hash: u128,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Piece {
    Bytes(Bytes),
    /// The range's deltas of this origin in (`from`, `to`].
    Deltas {
        origin: NodeId,
        from: Timestamp,
        to: Timestamp,
    },
}

/// The fields of a [`Segment`](crate::Segment) before its deltas, and their number.
type SegmentHead = (NodeId, Timestamp, Timestamp, KeySpan, usize);

/// [`SegmentDelta::Whole`] without a copy.
#[derive(Deserialize)]
enum Borrowed<'a> {
    Whole(&'a [u8]),
}

impl ThinEntry {
    /// Omits the deltas of each origin up to the origin timestamp that `held` returns. Returns `None` if
    /// there are no such deltas.
    pub fn of(entry: &Bytes, held: impl Fn(NodeId) -> Timestamp) -> Option<Self> {
        let body = Entry::body_of_write(entry).filter(|_| entry.len() <= LEN_MAX)?;
        let (segments, mut rest) = take_from_bytes::<usize>(body).ok()?;
        let offset = |rest: &[u8]| entry.len() - rest.len();
        let (mut pieces, mut done) = (Vec::new(), 0);
        for _ in 0..segments {
            let ((origin, from, _, _, deltas), first) =
                take_from_bytes::<SegmentHead>(rest).ok()?;
            let (held, mut last) = (held(origin), None);
            rest = first;
            for _ in 0..deltas {
                let (Borrowed::Whole(delta), next) = take_from_bytes(rest).ok()?;
                let origin_ts = Delta::origin_ts_of(delta)?;
                if origin_ts <= held {
                    last = Some((origin_ts, offset(next)));
                }
                rest = next;
            }
            if let Some((to, end)) = last {
                pieces.extend([
                    Piece::Bytes(entry.slice(done..offset(first))),
                    Piece::Deltas { origin, from, to },
                ]);
                done = end;
            }
        }
        (done > 0).then(|| {
            pieces.push(Piece::Bytes(entry.slice(done..)));
            Self { pieces, len: entry.len(), hash: xxh3_128(entry) }
        })
    }

    /// Restores the whole entry. `held` returns the range's deltas of an origin in (`from`, `to`]. Returns
    /// `None` if these differ from the omitted deltas.
    pub fn restore(
        &self,
        held: impl Fn(NodeId, Timestamp, Timestamp) -> Vec<Arc<Delta>>,
    ) -> Option<Bytes> {
        let len = Some(self.len).filter(|len| *len <= LEN_MAX)?;
        let mut entry = Vec::with_capacity(len);
        for piece in &self.pieces {
            match piece {
                Piece::Bytes(bytes) => entry.extend_from_slice(bytes),
                Piece::Deltas { origin, from, to } => {
                    for delta in held(*origin, *from, *to) {
                        let carried = SegmentDelta::Whole(delta.encode());
                        entry = postcard::serialize_with_flavor(&carried, entry)
                            .ok()
                            .filter(|entry| entry.len() <= len)?;
                    }
                }
            }
        }
        (xxh3_128(&entry) == self.hash).then(|| entry.into())
    }

    /// The number of omitted bytes.
    pub fn saved(&self) -> usize {
        self.pieces.iter().fold(self.len, |saved, piece| match piece {
            Piece::Bytes(bytes) => saved.saturating_sub(bytes.len()),
            Piece::Deltas { .. } => saved,
        })
    }
}

#[cfg(test)]
mod tests {
    use latitude_crdt::Op;
    use latitude_kit::fuzz::fuzz;

    use super::*;
    use crate::fuzz::{delta, entry, operation};
    use crate::{Body, Segment, Write};

    /// Origins 1 and 2 each have deltas at 21, 22 and 23 ms.
    fn deltas() -> Vec<Delta> {
        let of = |origin, at| Delta {
            origin: NodeId(origin),
            ..delta(at, Op::Put { value: vec![at as u8; 200].into() })
        };
        (1..=2).flat_map(|origin| (1..=3).map(move |at| of(origin, at))).collect()
    }

    fn whole() -> Bytes {
        let segment = |deltas: &[Delta]| Segment {
            origin: deltas[0].origin,
            from: Timestamp::from_ms(20),
            to: Timestamp::from_ms(30),
            span: KeySpan::all(),
            deltas: deltas.iter().map(|delta| SegmentDelta::Whole(delta.encode())).collect(),
        };
        let segments = deltas().chunks(3).map(segment).collect();
        entry(40, Body::Write(Write { segments, operations: vec![operation(1, Op::Delete)] }))
            .encode()
    }

    fn thin_entry(held: [u64; 2]) -> Option<ThinEntry> {
        ThinEntry::of(&whole(), |origin| Timestamp::from_ms(20 + held[origin.0 as usize - 1]))
    }

    fn restore(thin: &ThinEntry, held: &[Delta]) -> Option<Bytes> {
        thin.restore(|origin, from, to| {
            let is_requested = |delta: &&Delta| {
                delta.origin == origin && from < delta.origin_ts && delta.origin_ts <= to
            };
            held.iter().filter(is_requested).cloned().map(Arc::new).collect()
        })
    }

    #[test]
    fn any_prefixes_of_the_segments_are_left_out_and_restored() {
        assert_eq!(thin_entry([0, 0]), None);
        for held in (1..16).map(|both| [both / 4, both % 4]) {
            let thin = thin_entry(held).unwrap();
            assert_eq!(thin.saved() / deltas()[0].encode().len(), (held[0] + held[1]) as usize);
            assert_eq!(restore(&thin, &deltas()), Some(whole()));
        }
    }

    #[test]
    fn a_missing_or_different_delta_is_detected() {
        let thin = thin_entry([3, 3]).unwrap();
        for at in 0..deltas().len() {
            let mut held = deltas();
            held[at].op = Op::Put { value: vec![9; 200].into() };
            assert_eq!(restore(&thin, &held), None);
            held.remove(at);
            assert_eq!(restore(&thin, &held), None);
        }
    }

    #[test]
    fn the_layout_never_changes() {
        let deltas = Piece::Deltas { origin: NodeId(3), from: Timestamp(4), to: Timestamp(5) };
        let thin = ThinEntry { pieces: vec![Piece::Bytes("a".into()), deltas], len: 6, hash: 7 };
        assert_eq!(postcard::to_vec(&thin).unwrap(), [2, 0, 1, b'a', 1, 3, 4, 5, 6, 7]);
    }

    #[test]
    fn a_damaged_message_restores_the_entry_or_nothing() {
        let (whole, deltas) = (whole(), deltas());
        fuzz([postcard::to_vec(&thin_entry([2, 3]).unwrap()).unwrap()], |bytes| {
            let Ok(thin) = postcard::from_bytes(bytes) else { return false };
            assert!(restore(&thin, &deltas).is_none_or(|restored| restored == whole));
            true
        });
    }
}
