//! Parses a transaction, and checks that its keys are in one group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use latitude_directory::KeyspaceRecord;
use latitude_range::{Condition, Op, Precondition, Transaction, TransactionWrite, ValueType};
use latitude_rpc::pb::v1;
use latitude_rpc::{FromWire, ITEMS_MAX};
use latitude_types::{Error, Key, Reason, Timestamp, WriteTime};
use prost::Message;

use super::collections::check_count;
use super::write::{parse_op, ttl_of_write};
use super::{Operation, ttl_of};

/// The largest encoded transaction.
const BYTES_MAX: usize = 1 << 20;

/// Parses a transaction. `ttl` applies to the writes that have none of their own.
pub(super) fn parse(
    wire: &v1::Transact,
    ttl: Option<Duration>,
    keyspace: &KeyspaceRecord,
) -> Result<Operation, Error> {
    check_size(wire.conditions.len() + wire.writes.len(), wire.encoded_len(), wire.edit_changes())?;
    let conditions = wire.conditions.iter().map(|wire| condition(wire, keyspace.value_type));
    let writes = wire.writes.iter().map(|wire| write(wire, ttl, keyspace));
    let transaction = Transaction {
        conditions: conditions.collect::<Result<_, _>>()?,
        writes: writes.collect::<Result<_, _>>()?,
    };
    if !transaction.writes.iter().all(|write| TransactionWrite::allows(&write.op)) {
        let message = "an add in `transact` cannot have bounds: use `commit`";
        return Err(Error::new(Reason::ArgumentInvalid, message));
    }
    let key = transaction.keys().next().cloned().ok_or_else(empty)?;
    let mut written = BTreeSet::new();
    if let Some(again) = transaction.writes.iter().find(|write| !written.insert(&write.key)) {
        return Err(written_twice(&again.key));
    }
    transaction.keys().try_for_each(|other| check_group(&key, other, keyspace))?;
    let transaction = Some(Arc::new(transaction));
    Ok(Operation::Write { key, op: Op::Transact, context: Vec::new(), ttl: None, transaction })
}

/// Checks the numbers of conditions and writes, of bytes, and of changes in edits.
pub(crate) fn check_size(count: usize, bytes: usize, edit_changes: usize) -> Result<(), Error> {
    // Decoding may have stopped before the last item.
    check_limit(count, ITEMS_MAX, "or more conditions and writes")?;
    check_limit(bytes, BYTES_MAX, "bytes")?;
    check_count("transaction", edit_changes)
}

pub(crate) fn check_limit(count: usize, limit: usize, unit: &str) -> Result<(), Error> {
    if count > limit {
        let message =
            format!("the transaction has {count} {unit}, but the limit is {limit}: split it");
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(())
}

pub(crate) fn empty() -> Error {
    Error::new(Reason::ArgumentInvalid, "the transaction is empty: give it a condition or a write")
}

pub(crate) fn written_twice(key: &Key) -> Error {
    let message = format!("the transaction writes {key:?} twice: keep one write for each key");
    Error::new(Reason::ArgumentInvalid, message)
}

/// Rejects keys of two groups even if they are in one range today, because the next split may separate them.
fn check_group(first: &Key, other: &Key, keyspace: &KeyspaceRecord) -> Result<(), Error> {
    let options = &keyspace.options;
    // The meta range never splits.
    if keyspace.id == latitude_types::KeyspaceId::META
        || options.group_of(first.as_bytes()) == options.group_of(other.as_bytes())
    {
        return Ok(());
    }
    let advice = match options.group_separator.escape_ascii().to_string().as_str() {
        "" => format!(
            "the keyspace {:?} has no groups. Create a keyspace with `latitude admin keyspace create NAME \
             --group /`, and give the keys the same prefix up to their first `/`",
            keyspace.name
        ),
        separator => format!(
            "give them the same prefix up to their first `{separator}`, as in `7{separator}a` and `7{separator}b`"
        ),
    };
    let short =
        |key: &Key| key.as_bytes()[..key.as_bytes().len().min(64)].escape_ascii().to_string();
    let message = format!(
        "unlike `commit`, `transact` can use only the keys of one group, and \"{}\" and \"{}\" are in different ones: {advice}",
        short(first),
        short(other)
    );
    Err(Error::new(Reason::NotOneGroup, message))
}

pub(crate) fn condition(wire: &v1::Condition, value_type: ValueType) -> Result<Condition, Error> {
    use v1::condition::Expected;
    let expected = match &wire.expected {
        Some(Expected::Exists(exists)) => Precondition::Exists(*exists),
        Some(Expected::Changed(0)) => Precondition::Exists(false),
        Some(Expected::Changed(time)) => Precondition::Changed(Timestamp(*time)),
        Some(Expected::Span(_)) => {
            let message = "`transact` cannot have a condition on a span: use `commit`";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        // A late write can change such a value and leave its version.
        Some(_) if value_type != ValueType::Register => {
            let message = format!(
                "a condition cannot compare the value or version of a {value_type}: compare its last change"
            );
            return Err(Error::new(Reason::TypeMismatch, message));
        }
        Some(Expected::Value(value)) => Precondition::Value(Bytes::clone(value)),
        Some(Expected::Version(version)) => Precondition::Version(WriteTime::from_wire(version)?),
        None => {
            let message =
                "a condition has no expected state: set exists, value, version or changed";
            return Err(Error::new(Reason::Malformed, message));
        }
    };
    Ok(Condition { key: Key::from_wire(&wire.key)?, expected })
}

pub(crate) fn write(
    wire: &v1::TransactWrite,
    ttl: Option<Duration>,
    keyspace: &KeyspaceRecord,
) -> Result<TransactionWrite, Error> {
    use v1::command::Operation as Command;
    use v1::transact_write::Operation as Write;
    let command = match wire.operation.clone() {
        Some(Write::Put(write)) => Command::Put(write),
        Some(Write::PutKeepingExpiry(write)) => Command::PutKeepingExpiry(write),
        Some(Write::Delete(write)) => Command::Delete(write),
        Some(Write::CounterAdd(write)) => Command::CounterAdd(write),
        Some(Write::CounterReset(write)) => Command::CounterReset(write),
        Some(Write::SetAdd(write)) => Command::SetAdd(write),
        Some(Write::SetRemove(write)) => Command::SetRemove(write),
        Some(Write::MapPut(write)) => Command::MapPut(write),
        Some(Write::MapRemove(write)) => Command::MapRemove(write),
        Some(Write::FlagEnable(write)) => Command::FlagEnable(write),
        Some(Write::FlagDisable(write)) => Command::FlagDisable(write),
        Some(Write::Edit(write)) => Command::Edit(write),
        None => {
            let message =
                "a write of the transaction has no operation: set one, such as put or delete";
            return Err(Error::new(Reason::Malformed, message));
        }
    };
    let ttl = wire.ttl_ms.map(ttl_of).transpose()?.or(ttl);
    let (key, op, removed_ids) = parse_op(&command, ttl.is_some(), keyspace)?;
    if matches!(op, Op::Load(_)) {
        return Err(Error::new(Reason::ArgumentInvalid, "a transaction cannot contain a load"));
    }
    let ttl = ttl_of_write(&op, ttl, keyspace);
    Ok(TransactionWrite { key, op, removed_ids, ttl_ms: ttl.map(|ttl| ttl.as_millis() as u64) })
}
