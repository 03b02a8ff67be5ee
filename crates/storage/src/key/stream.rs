//! Deltas by origin and origin timestamp, in the column `Stream`, to be sent to other nodes.

use std::ops::{Bound, RangeBounds};

use latitude_types::{NodeId, Timestamp};

use super::{Span, done, take};

/// The delta of an origin at an origin timestamp.
pub fn delta(origin: NodeId, origin_ts: Timestamp) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + 8);
    out.extend_from_slice(&origin.0.to_be_bytes());
    out.extend_from_slice(&origin_ts.0.to_be_bytes());
    out
}

/// The deltas of an origin at these origin timestamps.
pub fn span(origin: NodeId, timestamps: impl RangeBounds<Timestamp>) -> Span {
    // A key ends with the origin timestamp, so appending 00 gives the next possible key.
    let after = |origin_ts| {
        let mut key = delta(origin, origin_ts);
        key.push(0);
        key
    };
    let start = match timestamps.start_bound() {
        Bound::Included(start) => delta(origin, *start),
        Bound::Excluded(start) => after(*start),
        Bound::Unbounded => delta(origin, Timestamp::ZERO),
    };
    let end = match timestamps.end_bound() {
        Bound::Included(end) => after(*end),
        Bound::Excluded(end) => delta(origin, *end),
        Bound::Unbounded => after(Timestamp::MAX),
    };
    Span { start, end }
}

/// All deltas.
pub fn everything() -> Span {
    Span { start: delta(NodeId(0), Timestamp::ZERO), end: vec![0xff; 4 + 8 + 1] }
}

/// Decodes the key of a [`delta`] row. `None` for any other row.
pub fn decode(mut row: &[u8]) -> Option<(NodeId, Timestamp)> {
    let origin = NodeId(u32::from_be_bytes(take(&mut row)?));
    let origin_ts = Timestamp(u64::from_be_bytes(take(&mut row)?));
    done(row, (origin, origin_ts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_holds_the_origin_timestamps_within_its_bounds() {
        let origin = NodeId(3);
        let at = Timestamp;
        let held = |span: Span| -> Vec<u64> {
            (0..6).filter(|t| span.contains(&delta(origin, at(*t)))).collect()
        };
        assert_eq!(held(span(origin, at(2)..at(4))), [2, 3]);
        assert_eq!(held(span(origin, at(2)..=at(4))), [2, 3, 4]);
        assert_eq!(held(span(origin, (Bound::Excluded(at(2)), Bound::Unbounded))), [3, 4, 5]);
        assert!(span(origin, ..).contains(&delta(origin, Timestamp::MAX)));
        assert!(!span(origin, ..).contains(&delta(NodeId(4), Timestamp::ZERO)));
        assert!(!span(origin, ..).contains(&delta(NodeId(2), Timestamp::MAX)));
    }

    #[test]
    fn a_row_decodes_to_its_delta() {
        let row = delta(NodeId(3), Timestamp(9));
        assert_eq!(decode(&row), Some((NodeId(3), Timestamp(9))));
        assert_eq!(decode(&row[1..]), None);
    }
}
