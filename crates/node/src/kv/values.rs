//! Converts value types, values and sibling contexts to and from their wire form.
//!
//! A context lists the ids of the siblings that a client has read. It is opaque to clients, which send it
//! back unchanged. This module limits its size.

use bytes::Bytes;
use latitude_range::{Cause, Change, ChangeDetail, Content, Sibling, Value, ValueType, saturated};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, OperationId, OperationKind, Reason, Timestamp, WriteTime};

const CONTEXT_VERSION: u8 = 1;
/// The most siblings that one write can replace. Each may cost a row of its own.
const CONTEXT_IDS_MAX: usize = 1000;
/// An id takes at most: 10 bytes of birth, 16 of client, 10 of sequence and 1 of kind.
const CONTEXT_LEN_MAX: usize = 1 + 3 + CONTEXT_IDS_MAX * (10 + 16 + 10 + 1);

pub(crate) fn value_type_from_wire(wire: i32) -> Result<ValueType, Error> {
    Ok(match v1::ValueType::try_from(wire) {
        Ok(v1::ValueType::Unspecified | v1::ValueType::Register) => ValueType::Register,
        Ok(v1::ValueType::Siblings) => ValueType::Siblings,
        Ok(v1::ValueType::Counter) => ValueType::Counter,
        Ok(v1::ValueType::Set) => ValueType::Set,
        Ok(v1::ValueType::Map) => ValueType::Map,
        Ok(v1::ValueType::Flag) => ValueType::Flag,
        Err(_) => {
            let message = format!(
                "unknown value type {wire}: use 1 (register), 2 (siblings), 3 (counter), 4 \
                 (set), 5 (map) or 6 (flag)"
            );
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
    })
}

pub(crate) fn value_type_to_wire(value_type: ValueType) -> i32 {
    (match value_type {
        ValueType::Register => v1::ValueType::Register,
        ValueType::Siblings => v1::ValueType::Siblings,
        ValueType::Counter => v1::ValueType::Counter,
        ValueType::Set => v1::ValueType::Set,
        ValueType::Map => v1::ValueType::Map,
        ValueType::Flag => v1::ValueType::Flag,
    }) as i32
}

/// Builds the result of a get. `version` is the row's version, if there is a row.
pub(crate) fn get_result(value: Value, version: Option<WriteTime>) -> v1::GetResult {
    let exists = exists(&value);
    let (value, typed) = to_wire(value);
    let version = version.filter(|_| exists).as_ref().map(ToWire::to_wire);
    v1::GetResult { value, version, typed, ..Default::default() }
}

/// Builds the result of a read of these sorted and distinct names of a set or a map.
pub(crate) fn part_result(
    content: &Content,
    version: Option<WriteTime>,
    value_type: ValueType,
    names: &[Bytes],
    size: u64,
) -> v1::GetPartResult {
    let (_, found) = to_wire(content.part(value_type, names));
    let version = version.filter(|_| size > 0).as_ref().map(ToWire::to_wire);
    v1::GetPartResult { found, size, version, expiry: None }
}

/// A row of a scan; without a value if only keys were wanted.
pub(crate) fn row(key: Bytes, value: Option<Value>, version: WriteTime) -> v1::Row {
    let (value, typed) = value.map_or((None, None), to_wire);
    let version = Some(version.to_wire());
    v1::Row { key, value: value.unwrap_or_default(), version, typed, expiry: None }
}

/// An expiry as seen at `now`. Its remaining time is zero only if it is due.
pub(crate) fn expiry(expires: Timestamp, now: Timestamp) -> v1::Expiry {
    let remaining_ms = if expires <= now { 0 } else { (expires.ms() - now.ms()).max(1) };
    v1::Expiry { at_unix_ms: expires.unix_ms(), remaining_ms }
}

/// The result for one key of a read at one moment, from its last change if it exists.
pub(crate) fn result_of_change(
    change: Option<&Change>,
    value_type: ValueType,
    now: Timestamp,
) -> v1::GetResult {
    let Some(change) = change else { return get_result(Content::Deleted.value(value_type), None) };
    v1::GetResult {
        expiry: change.expires.map(|expires| expiry(expires, now)),
        changed: change.changed.0,
        ..get_result(change.content.value(value_type), Some(change.version))
    }
}

/// The event of a watch for a change.
pub(crate) fn event(change: &Change, value_type: ValueType, now: Timestamp) -> v1::Event {
    let mut event = v1::Event {
        key: Bytes::copy_from_slice(change.key.as_bytes()),
        version: Some(change.version.to_wire()),
        changed: change.changed.0,
        merged: change.cause == Cause::Merged,
        ..v1::Event::default()
    };
    if change.exists() {
        let (value, typed) = to_wire(change.content.value(value_type));
        (event.value, event.typed) = (value.unwrap_or_default(), typed);
        event.expiry = change.expires.map(|expires| expiry(expires, now));
    }
    event.set_kind(match change.cause {
        _ if change.exists() => v1::EventKind::Put,
        Cause::Expired => v1::EventKind::Expire,
        Cause::Written | Cause::Folded(..) | Cause::Merged => v1::EventKind::Delete,
    });
    event
}

/// The old value of a kept change, and its place.
pub(crate) fn change_detail(
    detail: &ChangeDetail,
    value_type: ValueType,
    now: Timestamp,
) -> v1::ChangeDetail {
    let old = detail.old.as_ref().map(|old| {
        let (value, typed) = to_wire(old.content.value(value_type));
        v1::OldValue {
            value: value.unwrap_or_default(),
            typed,
            version: Some(old.version.to_wire()),
            expiry: old.expires.map(|expires| expiry(expires, now)),
        }
    });
    v1::ChangeDetail { old, partial: detail.is_partial, index: detail.index }
}

/// The event that makes a watcher forget keys.
pub(crate) fn reset(span: &KeySpan) -> v1::Event {
    v1::Event {
        kind: v1::EventKind::Reset.into(),
        key: Bytes::copy_from_slice(span.start()),
        end: span.end().map(Bytes::copy_from_slice),
        merged: true,
        ..v1::Event::default()
    }
}

fn exists(value: &Value) -> bool {
    match value {
        Value::Register(value) => value.is_some(),
        Value::Siblings(siblings) => !siblings.is_empty(),
        Value::Counter(sum) => sum.is_some(),
        Value::Set(elements) => !elements.is_empty(),
        Value::Map(fields) => !fields.is_empty(),
        Value::Flag(on) => *on,
    }
}

/// A register's bytes, or a value of any other type.
fn to_wire(value: Value) -> (Option<Bytes>, Option<v1::TypedValue>) {
    use v1::typed_value::Value as Wire;
    let mut exact_counter = String::new();
    let typed = match value {
        Value::Register(value) => return (value, None),
        Value::Counter(sum) => {
            let sum = sum.unwrap_or_default();
            if i64::try_from(sum).is_err() {
                exact_counter = sum.to_string();
            }
            Wire::Counter(saturated(sum))
        }
        Value::Set(elements) => Wire::Set(v1::Elements { elements }),
        Value::Map(fields) => {
            let field = |(field, value)| v1::Field { field, value };
            Wire::Map(v1::Fields { fields: fields.into_iter().map(field).collect() })
        }
        Value::Flag(on) => Wire::Flag(on),
        Value::Siblings(siblings) => Wire::Siblings(v1::Siblings {
            context: context_to_wire(&siblings),
            siblings: siblings
                .into_iter()
                .map(|sibling| v1::Sibling {
                    value: sibling.value,
                    version: Some(sibling.time.to_wire()),
                })
                .collect(),
        }),
    };
    (None, Some(v1::TypedValue { value: Some(typed), exact_counter }))
}

/// Encodes the ids of the first [`CONTEXT_IDS_MAX`] siblings. The next read returns the rest.
fn context_to_wire(siblings: &[Sibling]) -> Bytes {
    let ids: Vec<_> = siblings.iter().map(|sibling| sibling.id).take(CONTEXT_IDS_MAX).collect();
    if ids.is_empty() {
        return Bytes::new();
    }
    postcard::serialize_with_flavor(&ids, vec![CONTEXT_VERSION])
        .expect("operation ids always serialize")
        .into()
}

/// Decodes the ids in a context. An empty context has none.
pub(crate) fn context_from_wire(wire: &Bytes) -> Result<Vec<OperationId>, Error> {
    let damaged = || {
        let message =
            "invalid context: send the context that a read of the siblings returned, unchanged";
        Error::new(Reason::ArgumentInvalid, message)
    };
    let ids: Vec<OperationId> = match &wire[..] {
        [] => return Ok(Vec::new()),
        _ if wire.len() > CONTEXT_LEN_MAX => return Err(damaged()),
        [CONTEXT_VERSION, ids @ ..] => match postcard::take_from_bytes(ids) {
            Ok((ids, [])) => ids,
            _ => return Err(damaged()),
        },
        _ => return Err(damaged()),
    };
    // No sibling is part of an edit, and an older replica would stop at such an id.
    let has_part = ids.iter().any(|id| matches!(id.kind, OperationKind::Part(_)));
    if ids.len() > CONTEXT_IDS_MAX || has_part {
        return Err(damaged());
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClientId, Timestamp};

    use super::*;

    fn siblings(count: u64) -> Vec<Sibling> {
        let sibling = |sequence| {
            let birth = Timestamp(u64::MAX);
            let client = ClientId([7; 16]);
            let id = OperationId { birth, client, sequence, kind: OperationKind::Local };
            Sibling { id, time: WriteTime::of_local_write(&id), value: Bytes::new() }
        };
        (0..count).map(|count| sibling(u64::MAX - count)).collect()
    }

    #[test]
    fn value_types_round_trip_and_unknown_ones_are_rejected() {
        for value_type in ValueType::ALL {
            assert_eq!(value_type_from_wire(value_type_to_wire(value_type)), Ok(value_type));
        }
        assert_eq!(value_type_from_wire(0), Ok(ValueType::Register));
        let refused = value_type_from_wire(7).map_err(|error| error.reason);
        assert_eq!(refused, Err(Reason::ArgumentInvalid));
    }

    #[test]
    fn a_context_lists_the_siblings_read_up_to_the_limit() {
        for (read, named) in [(0, 0), (1, 1), (1000, 1000), (1001, 1000)] {
            let siblings = siblings(read);
            let ids: Vec<_> = siblings[..named].iter().map(|sibling| sibling.id).collect();
            assert_eq!(context_from_wire(&context_to_wire(&siblings)), Ok(ids));
        }
    }

    #[test]
    fn an_invalid_context_is_rejected() {
        let ids: Vec<_> = siblings(1001).iter().map(|sibling| sibling.id).collect();
        let too_many = postcard::serialize_with_flavor(&ids, vec![CONTEXT_VERSION]).unwrap();
        let part =
            postcard::serialize_with_flavor(&vec![ids[0].part(0)], vec![CONTEXT_VERSION]).unwrap();
        let whole = context_to_wire(&siblings(2));
        let longer = [&whole[..], &[0]].concat();
        for wire in [&b"\x02"[..], b"\x01", &too_many, &whole[..whole.len() - 1], &longer, &part] {
            let refused = context_from_wire(&Bytes::copy_from_slice(wire));
            assert_eq!(refused.map_err(|error| error.reason), Err(Reason::ArgumentInvalid));
        }
    }

    #[test]
    fn an_absent_key_has_no_version_and_an_empty_value() {
        let version = siblings(1)[0].time;
        for value in [
            Value::Register(None),
            Value::Counter(None),
            Value::Set(vec![]),
            Value::Map(vec![]),
            Value::Flag(false),
            Value::Siblings(vec![]),
        ] {
            let is_register = matches!(value, Value::Register(_));
            let result = get_result(value, Some(version));
            assert_eq!((result.version, result.value), (None, None));
            assert_eq!(result.typed.is_none(), is_register);
        }
    }
}
