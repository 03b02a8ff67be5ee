//! A range's own rows, in keyspace 0 of the column `Base`. They are part of its replicated state.

use latitude_types::{ClientId, KeyspaceId, OperationId, OperationKind, RangeId, Timestamp};

use super::{Span, done, take};

const META: u8 = 1;
const APPLIED: u8 = 2;
const ID_WINDOW: u8 = 3;
const RECORD: u8 = 4;
const SWEEP_TIMES: u8 = 5;
const KEEPING: u8 = 6;

/// The range's metadata: span, epoch, origins.
pub fn meta(range: RangeId) -> Vec<u8> {
    key(range, META, 0)
}

/// The applied position of the range's log.
pub fn applied(range: RangeId) -> Vec<u8> {
    key(range, APPLIED, 0)
}

/// The replies that are kept for a client's log writes.
pub fn id_window(range: RangeId, client: ClientId) -> Vec<u8> {
    let mut out = key(range, ID_WINDOW, 16);
    out.extend_from_slice(&client.0);
    out
}

/// The replies that are kept for all clients.
pub fn id_windows(range: RangeId) -> Span {
    Span { start: key(range, ID_WINDOW, 0), end: key(range, ID_WINDOW + 1, 0) }
}

/// The record of a transaction. Its id is that of a log write.
pub fn record(range: RangeId, id: &OperationId) -> Vec<u8> {
    let mut out = key(range, RECORD, 8 + 16 + 8);
    out.extend_from_slice(&id.birth.0.to_be_bytes());
    out.extend_from_slice(&id.client.0);
    out.extend_from_slice(&id.sequence.to_be_bytes());
    out
}

/// The records of all transactions.
pub fn records(range: RangeId) -> Span {
    Span { start: key(range, RECORD, 0), end: key(range, RECORD + 1, 0) }
}

/// The latest dropped tombstone in each part of a merged range.
pub fn sweep_times(range: RangeId) -> Vec<u8> {
    key(range, SWEEP_TIMES, 0)
}

/// The range's setting for kept changes, and their sources.
pub fn keeping(range: RangeId) -> Vec<u8> {
    key(range, KEEPING, 0)
}

/// All of the range's own rows.
pub fn span_of(range: RangeId) -> Span {
    Span::of_kinds(prefix(range, 0))
}

/// The own rows of all ranges in the store.
pub fn all() -> Span {
    let next = KeyspaceId(KeyspaceId::LOCAL.0 + 1);
    Span { start: KeyspaceId::LOCAL.0.to_be_bytes().to_vec(), end: next.0.to_be_bytes().to_vec() }
}

/// Decodes the key of an [`id_window`] row. `None` for any other row.
pub fn decode_id_window(mut row: &[u8]) -> Option<(RangeId, ClientId)> {
    let range = take_prefix(&mut row, ID_WINDOW)?;
    let client = ClientId(take(&mut row)?);
    done(row, (range, client))
}

/// Decodes the key of a [`record`] row. `None` for any other row.
pub fn decode_record(mut row: &[u8]) -> Option<(RangeId, OperationId)> {
    let range = take_prefix(&mut row, RECORD)?;
    let id = OperationId {
        birth: Timestamp(u64::from_be_bytes(take(&mut row)?)),
        client: ClientId(take(&mut row)?),
        sequence: u64::from_be_bytes(take(&mut row)?),
        kind: OperationKind::Log,
    };
    done(row, (range, id))
}

fn prefix(range: RangeId, suffix: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + 8 + suffix);
    out.extend_from_slice(&KeyspaceId::LOCAL.0.to_be_bytes());
    out.extend_from_slice(&range.0.to_be_bytes());
    out
}

fn key(range: RangeId, kind: u8, suffix: usize) -> Vec<u8> {
    let mut out = prefix(range, 1 + suffix);
    out.push(kind);
    out
}

fn take_prefix(row: &mut &[u8], kind: u8) -> Option<RangeId> {
    if take(row)? != KeyspaceId::LOCAL.0.to_be_bytes() {
        return None;
    }
    let range = RangeId(u64::from_be_bytes(take(row)?));
    (take(row)? == [kind]).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGE: RangeId = RangeId(7);
    const CLIENT: ClientId = ClientId([9; 16]);

    #[test]
    fn the_span_of_a_range_holds_its_rows_and_no_neighbour_s() {
        for range in [RangeId(0), RangeId(6), RANGE, RangeId(8), RangeId(u64::MAX)] {
            for row in [meta(range), applied(range), id_window(range, ClientId([0xff; 16]))] {
                assert_eq!(span_of(RANGE).contains(&row), range == RANGE, "{row:?}");
                assert!(span_of(range).contains(&row) && all().contains(&row));
            }
        }
    }

    #[test]
    fn only_an_id_window_row_decodes_to_a_client() {
        let row = id_window(RANGE, CLIENT);
        assert_eq!(decode_id_window(&row), Some((RANGE, CLIENT)));
        assert_eq!(decode_id_window(&meta(RANGE)), None);
        assert_eq!(decode_id_window(&row[..row.len() - 1]), None);
        assert!(id_windows(RANGE).contains(&row) && !id_windows(RANGE).contains(&applied(RANGE)));
    }
}
