//! Runs one operation with the SDK, and converts the reply for the history.

use anyhow::{Result, bail};
use bytes::Bytes;
use latitude_checker::history::{MicroOp, Value};
use latitude_client::{AddOutcome, Added, Answer, CasOutcome, Expected, Keyspace, WriteTime, wire};

use super::transport::{Completion, Seen, read, version};
use super::values::{bytes_of, bytes_of_list, list_of, value_of};
use super::workload::Workload;

/// Runs an operation on a key of this workload.
pub(super) async fn execute(
    workload: Workload,
    keyspace: &Keyspace,
    micro_op: &MicroOp,
    seen: &Seen,
) -> Result<Completion> {
    let written = |answer: Answer<WriteTime>| Completion::Ok {
        done: micro_op.clone(),
        version: version(&answer.value),
        context: Bytes::new(),
        receipt: answer.receipt.map(Box::new),
    };
    let compared = |answer: Answer<CasOutcome>| match answer.value {
        CasOutcome::Applied { version } => written(answer.map(|_| version)),
        CasOutcome::Mismatch { found } => {
            Completion::Mismatch { version: found.as_ref().and_then(version) }
        }
    };
    let is_map = workload == Workload::Map;
    let ended = match micro_op {
        MicroOp::Read { key, .. } => return found(workload, keyspace, key).await,
        MicroOp::Add { key, amount } if workload == Workload::Counter => {
            keyspace.add(key, *amount).await.map(|answer| written(answer.map(|of| of.version)))
        }
        MicroOp::BoundedAdd { key, amount, low, high } => {
            let answer = keyspace.add_within(key, *amount, Some(*low), Some(*high)).await;
            answer.map(|answer| match answer.value {
                AddOutcome::Applied(Added { version, .. }) => written(answer.map(|_| version)),
                AddOutcome::OutOfBounds { .. } => Completion::Mismatch { version: None },
            })
        }
        MicroOp::Add { key, amount } if is_map => {
            keyspace.map_put(key, bytes_of(*amount), bytes_of(*amount)).await.map(written)
        }
        MicroOp::Remove { key, element } if is_map => {
            keyspace.map_remove(key, bytes_of(*element)).await.map(written)
        }
        MicroOp::Add { key, amount } if workload == Workload::Siblings => {
            keyspace.put(key, bytes_of(*amount)).await.map(written)
        }
        MicroOp::Replace { key, value, .. } => {
            let context = seen.context.clone();
            keyspace.put_sibling(key, bytes_of(*value), context).await.map(written)
        }
        MicroOp::Enable { key } => keyspace.enable(key).await.map(written),
        MicroOp::Disable { key } => keyspace.disable(key).await.map(written),
        MicroOp::Add { key, amount } => keyspace.set_add(key, bytes_of(*amount)).await.map(written),
        MicroOp::Remove { key, element } => {
            keyspace.set_remove(key, bytes_of(*element)).await.map(written)
        }
        MicroOp::Write { key, value } => keyspace.put(key, bytes_of(*value)).await.map(written),
        MicroOp::Delete { key } => keyspace.delete(key).await.map(written),
        MicroOp::PutIfAbsent { key, value } => {
            keyspace.put_if_absent(key, bytes_of(*value)).await.map(compared)
        }
        MicroOp::CompareAndSet { key, from, to } => {
            let expected = from.map_or(Expected::Absent, |from| Expected::Value(bytes_of(from)));
            keyspace.compare_and_set(key, expected, Some(bytes_of(*to))).await.map(compared)
        }
        MicroOp::Append { key, value } => {
            let (expected, list) = appended(&seen.value, *value);
            let expected = expected.map_or(Expected::Absent, Expected::Value);
            keyspace.compare_and_set(key, expected, Some(list)).await.map(compared)
        }
        other => bail!("the load does not support {other}"),
    };
    Ok(ended.unwrap_or_else(Completion::Failed))
}

/// Returns the encoding of the list that was seen, if any, and of that list with `value` appended.
pub(super) fn appended(seen: &Value, value: i64) -> (Option<Bytes>, Bytes) {
    match seen {
        Value::List(list) => {
            let longer: Vec<i64> = list.iter().copied().chain([value]).collect();
            (Some(bytes_of_list(list)), bytes_of_list(&longer))
        }
        _ => (None, bytes_of(value)),
    }
}

async fn found(workload: Workload, keyspace: &Keyspace, key: &str) -> Result<Completion> {
    let ok = |value, version, receipt: Option<_>| Completion::Ok {
        done: read(key, value),
        version,
        context: Bytes::new(),
        receipt: receipt.map(Box::new),
    };
    let ended = match workload.value_type() {
        wire::ValueType::Counter => keyspace
            .counter(key)
            .await
            .map(|answer| ok(Value::Integer(answer.value), None, answer.receipt)),
        wire::ValueType::Set => match keyspace.members(key).await {
            Ok(answer) => {
                let members = answer.value.iter().map(|member| value_of(member));
                let members = members.collect::<Result<_>>()?;
                Ok(ok(Value::List(members), None, answer.receipt))
            }
            Err(error) => Err(error),
        },
        wire::ValueType::Map => match keyspace.fields(key).await {
            Ok(answer) => {
                let fields = answer.value.iter().map(|(field, value)| field_of(field, value));
                let fields = fields.collect::<Result<_>>()?;
                Ok(ok(Value::List(fields), None, answer.receipt))
            }
            Err(error) => Err(error),
        },
        wire::ValueType::Flag => {
            keyspace.flag(key).await.map(|answer| ok(flag_of(answer.value), None, answer.receipt))
        }
        wire::ValueType::Siblings => match keyspace.siblings(key).await {
            Ok(answer) => {
                let values = answer.value.values.iter().map(|one| value_of(&one.value));
                let done = read(key, Value::List(values.collect::<Result<_>>()?));
                let (context, receipt) = (answer.value.context, answer.receipt.map(Box::new));
                Ok(Completion::Ok { done, version: None, context, receipt })
            }
            Err(error) => Err(error),
        },
        _ => match keyspace.get(key).await {
            Ok(Answer { value: Some(found), receipt, .. }) => {
                let version = version(&found.version);
                Ok(ok(register_of(workload, &found.bytes)?, version, receipt))
            }
            Ok(Answer { value: None, receipt, .. }) => Ok(ok(Value::Absent, None, receipt)),
            Err(error) => Err(error),
        },
    };
    Ok(ended.unwrap_or_else(Completion::Failed))
}

/// The history records a disabled flag as absent.
pub(super) fn flag_of(is_on: bool) -> Value {
    if is_on { Value::Integer(1) } else { Value::Absent }
}

/// The value of a register, which holds a number or a list.
pub(super) fn register_of(workload: Workload, bytes: &[u8]) -> Result<Value> {
    Ok(match workload {
        Workload::Append => Value::List(list_of(bytes)?),
        _ => Value::Integer(value_of(bytes)?),
    })
}

/// Decodes a map field. The load writes each field with its own name as its value.
pub(super) fn field_of(field: &[u8], value: &[u8]) -> Result<i64> {
    if field != value {
        bail!("the field {field:?} holds {value:?}, which was never written to it");
    }
    value_of(field)
}
