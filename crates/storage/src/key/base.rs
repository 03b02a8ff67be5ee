//! The rows of a user key, in the column `Base`.

use std::ops::RangeInclusive;

use latitude_types::{
    ClientId, Key, KeySpan, KeyspaceId, OperationId, OperationKind, RangeId, Timestamp,
};

use super::{Span, done, escape, take};

const VALUE: u8 = 1;
const ID: u8 = 2;
const CHANGE: u8 = 6;

const KIND_LOG: u8 = 1;
const KIND_LOCAL: u8 = 2;
/// Followed by the index, in two bytes.
const KIND_PART: u8 = 3;

/// The decoded key of a row that belongs to a user key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    /// The keyspace of the key.
    pub keyspace: KeyspaceId,
    /// The user's key.
    pub key: Key,
    /// The kind of the row.
    pub kind: RowKind,
}

/// The kinds of rows that a user key has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RowKind {
    /// Its value.
    Value,
    /// The outcome of the operation with this id.
    Id(OperationId),
    /// A kept change.
    Change(ChangeId),
}

/// The place of a kept change in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeId {
    /// The time of its entry.
    pub time: Timestamp,
    /// Its place among the changes of that entry.
    pub index: u32,
    /// The range that has applied the entry.
    pub range: RangeId,
}

/// The row with the value of a key.
pub fn value_key(keyspace: KeyspaceId, key: &Key) -> Vec<u8> {
    let mut out = escape::prefix(keyspace, key.as_bytes(), 1);
    out.push(VALUE);
    out
}

/// The row with the outcome of the operation `id` on a key.
pub fn id_key(keyspace: KeyspaceId, key: &Key, id: &OperationId) -> Vec<u8> {
    let mut out = escape::prefix(keyspace, key.as_bytes(), 1 + 8 + 16 + 8 + 1);
    out.push(ID);
    out.extend_from_slice(&id.birth.0.to_be_bytes());
    out.extend_from_slice(&id.client.0);
    out.extend_from_slice(&id.sequence.to_be_bytes());
    out.push(match id.kind {
        OperationKind::Log => KIND_LOG,
        OperationKind::Local => KIND_LOCAL,
        OperationKind::Part(_) => KIND_PART,
    });
    if let OperationKind::Part(index) = id.kind {
        out.extend_from_slice(&index.to_be_bytes());
    }
    out
}

/// The rows of the operation ids that are kept for a key, oldest birth first.
pub fn id_span(keyspace: KeyspaceId, key: &Key) -> Span {
    let mut start = escape::prefix(keyspace, key.as_bytes(), 1);
    let mut end = start.clone();
    start.push(ID);
    end.push(ID + 1);
    Span { start, end }
}

/// The rows of a key's operation ids with a birth at or after `birth`.
pub fn id_span_from(keyspace: KeyspaceId, key: &Key, birth: Timestamp) -> Span {
    let mut span = id_span(keyspace, key);
    span.start.extend_from_slice(&birth.0.to_be_bytes());
    span
}

/// The row with a kept change of a key.
pub fn change_key(keyspace: KeyspaceId, key: &Key, id: ChangeId) -> Vec<u8> {
    let mut out = changes_from(keyspace, key, id.time);
    out.extend_from_slice(&id.index.to_be_bytes());
    out.extend_from_slice(&id.range.0.to_be_bytes());
    out
}

/// The changes of a key with these times, in log order.
pub fn change_span(keyspace: KeyspaceId, key: &Key, times: RangeInclusive<Timestamp>) -> Span {
    let last = ChangeId { time: *times.end(), index: u32::MAX, range: RangeId(u64::MAX) };
    Span {
        start: changes_from(keyspace, key, *times.start()),
        end: change_key(keyspace, key, last),
    }
}

fn changes_from(keyspace: KeyspaceId, key: &Key, time: Timestamp) -> Vec<u8> {
    let mut out = escape::prefix(keyspace, key.as_bytes(), 1 + 8 + 4 + 8);
    out.push(CHANGE);
    out.extend_from_slice(&time.0.to_be_bytes());
    out
}

/// All rows of a key that follow its value: ids and changes.
pub fn beside_value(keyspace: KeyspaceId, key: &Key) -> Span {
    let mut rows = Span::of_kinds(escape::prefix(keyspace, key.as_bytes(), 1));
    rows.start.push(ID);
    rows
}

/// Every row of every key in `keys`: values, ids and changes.
pub fn value_span(keyspace: KeyspaceId, keys: &KeySpan) -> Span {
    escape::span(keyspace, keys)
}

/// Decodes a row key. `None` for the rows of keyspace 0 (see [`super::local`]) and for invalid bytes.
pub fn decode(mut row: &[u8]) -> Option<Row> {
    let (keyspace, key) = escape::take_prefix(&mut row)?;
    if keyspace == KeyspaceId::LOCAL {
        return None;
    }
    let kind = match take::<1>(&mut row)? {
        [VALUE] => RowKind::Value,
        [ID] => RowKind::Id(OperationId {
            birth: Timestamp(u64::from_be_bytes(take(&mut row)?)),
            client: ClientId(take(&mut row)?),
            sequence: u64::from_be_bytes(take(&mut row)?),
            kind: match take::<1>(&mut row)? {
                [KIND_LOG] => OperationKind::Log,
                [KIND_LOCAL] => OperationKind::Local,
                [KIND_PART] => OperationKind::Part(u16::from_be_bytes(take(&mut row)?)),
                _ => return None,
            },
        }),
        [CHANGE] => RowKind::Change(ChangeId {
            time: Timestamp(u64::from_be_bytes(take(&mut row)?)),
            index: u32::from_be_bytes(take(&mut row)?),
            range: RangeId(u64::from_be_bytes(take(&mut row)?)),
        }),
        _ => return None,
    };
    done(row, Row { keyspace, key, kind })
}

/// Decodes the user key of a value row. `None` for any other row.
pub fn key_of_value(row: &[u8]) -> Option<(KeyspaceId, Key)> {
    let row = decode(row)?;
    (row.kind == RowKind::Value).then_some((row.keyspace, row.key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id() -> OperationId {
        OperationId {
            birth: Timestamp::from_ms(5),
            client: ClientId([7; 16]),
            sequence: 3,
            kind: OperationKind::Local,
        }
    }

    #[test]
    fn row_keys_round_trip() {
        let (keyspace, key) = (KeyspaceId::DEFAULT, Key::new(b"a\0b").unwrap());
        let value = value_key(keyspace, &key);
        assert_eq!(key_of_value(&value), Some((keyspace, key.clone())));
        let row = id_key(keyspace, &key, &id());
        assert_eq!(key_of_value(&row), None);
        assert_eq!(decode(&row), Some(Row { keyspace, key, kind: RowKind::Id(id()) }));
        assert_eq!(decode(&row[..row.len() - 1]), None, "a truncated key is invalid");
    }

    #[test]
    fn a_value_comes_before_its_ids_and_both_before_the_next_key() {
        let keyspace = KeyspaceId::DEFAULT;
        let (a, b) = (Key::new(b"a").unwrap(), Key::new(b"a\0").unwrap());
        let id = id_key(keyspace, &a, &id());
        assert!(value_key(keyspace, &a) < id && id < value_key(keyspace, &b));
        assert!(id_span(keyspace, &a).contains(&id));
        assert!(!id_span(keyspace, &a).contains(&value_key(keyspace, &a)));
    }

    #[test]
    fn an_id_span_from_a_birth_excludes_older_ids_and_the_value() {
        let (keyspace, key) = (KeyspaceId::DEFAULT, Key::new(b"a").unwrap());
        let row = id_key(keyspace, &key, &id());
        let from = |birth| id_span_from(keyspace, &key, birth);
        assert!(from(Timestamp::ZERO).contains(&row) && from(id().birth).contains(&row));
        assert!(!from(id().birth.next()).contains(&row));
        assert!(!from(Timestamp::ZERO).contains(&value_key(keyspace, &key)));
    }

    #[test]
    fn a_metadata_row_does_not_decode_as_a_user_key() {
        assert_eq!(decode(&super::super::local::meta(RangeId(0x61_00_01))), None);
    }
}
