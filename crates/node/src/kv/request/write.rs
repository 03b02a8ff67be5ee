//! Parses a write into an operation, and validates it against the keyspace.

use std::time::Duration;

use bytes::Bytes;
use latitude_directory::KeyspaceRecord;
use latitude_range::{Expected, INTEGER_LEN_MAX, LockOp, NewValue, Op, Update, ValueType};
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Error, Key, OperationId, OperationKind, Reason, Timestamp, WriteTime};

use super::collections::parse_edit;
use super::{Operation, ttl_of};
use crate::kv::values;

/// The longest set element or map field: as long as a key may be.
const NAME_LEN_MAX: usize = 4096;

/// The shortest TTL of a lock. A holder loses twice the maximum clock offset of it, and must renew in the rest.
const LOCK_TTL_MIN: Duration = Duration::from_secs(3);

/// Parses a command's write with its TTL.
pub(super) fn parse_write(
    wire: &Wire,
    ttl_ms: Option<u64>,
    keyspace: &KeyspaceRecord,
) -> Result<Operation, Error> {
    let (key, op, context) = parse_op(wire, ttl_ms.is_some(), keyspace)?;
    if matches!(op, Op::Lock(_)) && !keyspace.log_only {
        let message = format!(
            "the keyspace {:?} cannot have locks, because a causal write could overwrite them: use the \
             keyspace \"locks\", or one that was created with --log-only",
            keyspace.name
        );
        return Err(Error::new(Reason::TypeMismatch, message).with_remedy());
    }
    let ttl = match wire {
        Wire::Lock(v1::Lock { ttl_ms, .. }) | Wire::RenewLock(v1::RenewLock { ttl_ms, .. }) => {
            if Duration::from_millis(*ttl_ms) < LOCK_TTL_MIN {
                let message = format!(
                    "the TTL of a lock must be at least {LOCK_TTL_MIN:?}, but is {ttl_ms} ms"
                );
                return Err(Error::new(Reason::ArgumentInvalid, message));
            }
            Some(ttl_of(*ttl_ms)?)
        }
        Wire::Touch(touch) => Some(ttl_of(touch.ttl_ms)?),
        Wire::Persist(_) => None,
        _ => ttl_of_write(&op, ttl_ms.map(ttl_of).transpose()?, keyspace),
    };
    Ok(Operation::Write { key, op, context, ttl, transaction: None })
}

/// The TTL of a write: the requested one or the keyspace's default, unless the write deletes its key.
pub(super) fn ttl_of_write(
    op: &Op,
    requested: Option<Duration>,
    keyspace: &KeyspaceRecord,
) -> Option<Duration> {
    let deletes = matches!(
        op,
        Op::Delete | Op::CompareAndSet { new_value: None, .. } | Op::Lock(LockOp::Release { .. })
    );
    requested.or(keyspace.options.default_ttl).filter(|_| !deletes)
}

/// Parses the key, operation and context of a write, and checks them against the keyspace's type and size limits.
/// `has_ttl` is false if the write has at most the keyspace's default TTL.
pub(super) fn parse_op(
    wire: &Wire,
    has_ttl: bool,
    keyspace: &KeyspaceRecord,
) -> Result<(Key, Op, Vec<OperationId>), Error> {
    let none = Bytes::new();
    let (key, op, context) = match wire {
        Wire::Put(put) => (&put.key, Op::Put { value: put.value.clone() }, &put.context),
        Wire::Delete(delete) => (&delete.key, Op::Delete, &delete.context),
        Wire::CompareAndSet(cas) => (&cas.key, compare_and_set(cas)?, &none),
        Wire::PutKeepingExpiry(put) => {
            (&put.key, update(NewValue::Given(put.value.clone()), true), &put.context)
        }
        Wire::CompareAndSetKeepingExpiry(cas) => {
            let op = match compare_and_set(cas)? {
                Op::CompareAndSet { expected, new_value: Some(value) } => {
                    update(NewValue::GivenIf(expected, value), true)
                }
                _ => {
                    let message = "a compare-and-set that deletes its key cannot keep the expiry";
                    return Err(Error::new(Reason::ArgumentInvalid, message));
                }
            };
            (&cas.key, op, &none)
        }
        Wire::CounterAdd(add) => (&add.key, parse_add(add, has_ttl, keyspace.value_type)?, &none),
        Wire::CounterReset(reset) => (&reset.key, Op::Reset, &none),
        Wire::SetAdd(add) => (&add.key, Op::SetAdd { element: add.element.clone() }, &none),
        Wire::SetRemove(remove) => {
            (&remove.key, Op::SetRemove { element: remove.element.clone() }, &none)
        }
        Wire::MapPut(put) => {
            let (field, value) = (put.field.clone(), put.value.clone());
            (&put.key, Op::MapPut { field, value }, &none)
        }
        Wire::MapRemove(remove) => {
            (&remove.key, Op::MapRemove { field: remove.field.clone() }, &none)
        }
        Wire::FlagEnable(enable) => (&enable.key, Op::Enable, &none),
        Wire::FlagDisable(disable) => (&disable.key, Op::Disable, &none),
        Wire::Lock(lock) => {
            (&lock.key, Op::Lock(LockOp::Take { value: lock.value.clone() }), &none)
        }
        Wire::RenewLock(renew) => {
            (&renew.key, Op::Lock(LockOp::Renew { fence: Timestamp(renew.fence) }), &none)
        }
        Wire::Unlock(unlock) => {
            (&unlock.key, Op::Lock(LockOp::Release { fence: Timestamp(unlock.fence) }), &none)
        }
        Wire::Touch(touch) => (&touch.key, Op::Touch(None), &none),
        Wire::Persist(persist) => (&persist.key, Op::Touch(None), &none),
        Wire::Edit(edit) => (&edit.key, parse_edit(edit, keyspace.value_type)?, &none),
        Wire::Get(_)
        | Wire::GetPart(_)
        | Wire::GetMany(_)
        | Wire::Scan(_)
        | Wire::Query(_)
        | Wire::Transact(_)
        | Wire::Commit(_)
        | Wire::DeletePrefix(_)
        | Wire::Join(_) => {
            return Err(Error::new(Reason::Internal, "the operation is not a write of one key"));
        }
    };
    let key = Key::from_wire(key)?;
    // The log supports every operation. Planning checks later whether the level does.
    op.check(keyspace.value_type, OperationKind::Log)?;
    if !context.is_empty() && keyspace.value_type != ValueType::Siblings {
        let message = format!("a {} has no context: leave it empty", keyspace.value_type);
        return Err(Error::new(Reason::TypeMismatch, message));
    }
    check_sizes(&op, keyspace)?;
    let context = values::context_from_wire(context)?;
    Ok((key, op, context))
}

fn compare_and_set(cas: &v1::CompareAndSet) -> Result<Op, Error> {
    use v1::compare_and_set::Expected as WireExpected;
    let expected = match &cas.expected {
        Some(WireExpected::Absent(true)) => Expected::Absent,
        Some(WireExpected::Absent(false)) | None => {
            let message = "the compare-and-set has no condition: set absent, value or version";
            return Err(Error::new(Reason::Malformed, message));
        }
        Some(WireExpected::Value(value)) => Expected::Value(value.clone()),
        Some(WireExpected::Version(version)) => Expected::Version(WriteTime::from_wire(version)?),
    };
    Ok(Op::CompareAndSet { expected, new_value: cas.new_value.clone() })
}

fn update(value: NewValue, keeps_expiry: bool) -> Op {
    Op::Update(Box::new(Update { value, keeps_expiry }))
}

fn parse_add(add: &v1::CounterAdd, has_ttl: bool, value_type: ValueType) -> Result<Op, Error> {
    let v1::CounterAdd { amount, least, most, must_exist, .. } = *add;
    if least.zip(most).is_some_and(|(least, most)| least > most) {
        let message = "invalid bounds: `least` is greater than `most`";
        return Err(Error::new(Reason::ArgumentInvalid, message));
    }
    if value_type == ValueType::Register {
        return Ok(update(NewValue::Sum { amount, least, most, must_exist }, !has_ttl));
    }
    if must_exist {
        let message =
            format!("`must_exist` is only for an add to a register, not to a {value_type}");
        return Err(Error::new(Reason::TypeMismatch, message).with_remedy());
    }
    Ok(match (least, most) {
        (None, None) => Op::Add { amount },
        (least, most) => Op::AddWithin { amount, least, most },
    })
}

fn check_sizes(op: &Op, keyspace: &KeyspaceRecord) -> Result<(), Error> {
    let fits = |what: &str, bytes: &Bytes| {
        let most = keyspace.value_len_max as usize;
        if bytes.len() <= most {
            return Ok(());
        }
        let message = format!(
            "the {what} has {} bytes, but the keyspace {:?} allows at most {most}",
            bytes.len(),
            keyspace.name
        );
        Err(Error::new(Reason::ValueTooLarge, message))
    };
    let is_name = |what: &str, name: &Bytes| {
        if (1..=NAME_LEN_MAX).contains(&name.len()) {
            return fits(what, name);
        }
        let message =
            format!("the {what} has {} bytes, but must have 1 to {NAME_LEN_MAX}", name.len());
        Err(Error::new(Reason::ArgumentInvalid, message))
    };
    match op {
        Op::Put { value } | Op::Lock(LockOp::Take { value }) => fits("value", value),
        Op::CompareAndSet { expected, new_value } => {
            // No stored value can be longer.
            if let Expected::Value(value) = expected {
                fits("expected value", value)?;
            }
            new_value.as_ref().map_or(Ok(()), |value| fits("value", value))
        }
        Op::Update(update) => match &update.value {
            NewValue::GivenIf(Expected::Value(expected), value) => {
                fits("expected value", expected).and_then(|()| fits("value", value))
            }
            NewValue::Given(value) | NewValue::GivenIf(_, value) => fits("value", value),
            NewValue::Sum { .. } => fits("longest sum", &Bytes::from_static(&[0; INTEGER_LEN_MAX])),
        },
        Op::SetAdd { element } | Op::SetRemove { element } => is_name("element", element),
        Op::MapPut { field, value } => {
            is_name("field", field)?;
            fits("value", value)
        }
        Op::MapRemove { field } => is_name("field", field),
        Op::Load(load) => load.parts.iter().try_for_each(|(name, value)| {
            if keyspace.value_type != ValueType::Siblings {
                is_name("name", name)?;
            }
            fits("value", value)
        }),
        Op::Edit(edit) => {
            let what = if keyspace.value_type == ValueType::Set { "element" } else { "field" };
            edit.names().try_for_each(|name| is_name(what, name))?;
            edit.put.iter().try_for_each(|(_, value)| fits("value", value))
        }
        Op::Delete
        | Op::Add { .. }
        | Op::AddWithin { .. }
        | Op::Reset
        | Op::Enable
        | Op::Disable
        | Op::Lock(_)
        | Op::Transact
        | Op::Touch(_) => Ok(()),
    }
}
