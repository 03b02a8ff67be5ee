//! Runs one operation at one node over plain gRPC, and converts the reply for the history.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use latitude_checker::history::{MicroOp, Value, Version};
use latitude_client::{Level, Session, WriteTime};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::pb::v1::compare_and_set::Expected;
use latitude_rpc::pb::v1::reply::Result as Answer;
use latitude_rpc::pb::v1::typed_value::Value as Typed;
use latitude_rpc::{FromWire, ToWire};

use super::sdk::{appended, field_of, flag_of, register_of};
use super::transport::{Completion, Seen, read, version};
use super::values::{bytes_of, value_of};
use super::workload::Workload;
use crate::raw::{self, Raw};

/// Builds the request for an operation in a session.
pub(super) fn command(
    workload: Workload,
    level: Level,
    session: &Session,
    within: Duration,
    micro_op: &MicroOp,
    seen: &Seen,
) -> Result<v1::Command> {
    Ok(v1::Command {
        level: level.to_wire(),
        token: BASE64.decode(session.token().unwrap_or_default())?.into(),
        timeout_ms: within.as_millis() as u32,
        ..raw::command(workload.name(), operation(workload, micro_op, seen)?)
    })
}

/// Sends a request, and copies the session token from the reply, as a client without the SDK must.
pub(super) async fn execute(
    workload: Workload,
    node: &Raw,
    command: v1::Command,
    session: &mut Session,
    micro_op: &MicroOp,
) -> Result<Completion> {
    let reply = match node.execute(command).await {
        Ok(reply) => reply,
        Err(error) => return Ok(Completion::Failed(error)),
    };
    ensure!(!reply.token.is_empty(), "the reply to {micro_op} has no token");
    *session = Session::from_token(&BASE64.encode(&reply.token))?;
    ended(workload, micro_op, reply.result.context("the reply has no result")?)
}

fn operation(workload: Workload, micro_op: &MicroOp, seen: &Seen) -> Result<Operation> {
    let key = Bytes::copy_from_slice(micro_op.key().as_bytes());
    let swap = |expected: Option<Bytes>, new_value| {
        let expected = Some(expected.map_or(Expected::Absent(true), Expected::Value));
        let key = key.clone();
        Operation::CompareAndSet(v1::CompareAndSet { key, expected, new_value: Some(new_value) })
    };
    let is_map = workload == Workload::Map;
    Ok(match micro_op {
        MicroOp::Read { .. } => Operation::Get(v1::Get { key }),
        MicroOp::Write { value, .. } => {
            Operation::Put(v1::Put { key, value: bytes_of(*value), ..v1::Put::default() })
        }
        MicroOp::Delete { .. } => Operation::Delete(v1::Delete { key, ..v1::Delete::default() }),
        MicroOp::PutIfAbsent { value, .. } => swap(None, bytes_of(*value)),
        MicroOp::CompareAndSet { from, to, .. } => swap(from.map(bytes_of), bytes_of(*to)),
        MicroOp::Append { value, .. } => {
            let (expected, list) = appended(&seen.value, *value);
            swap(expected, list)
        }
        MicroOp::Add { amount, .. } if workload.value_type() == v1::ValueType::Counter => {
            Operation::CounterAdd(v1::CounterAdd { key, amount: *amount, ..Default::default() })
        }
        MicroOp::BoundedAdd { amount, low, high, .. } => Operation::CounterAdd(v1::CounterAdd {
            key,
            amount: *amount,
            least: Some(*low),
            most: Some(*high),
            must_exist: false,
        }),
        MicroOp::Add { amount, .. } if is_map => Operation::MapPut(v1::MapPut {
            key,
            field: bytes_of(*amount),
            value: bytes_of(*amount),
        }),
        MicroOp::Remove { element, .. } if is_map => {
            Operation::MapRemove(v1::MapRemove { key, field: bytes_of(*element) })
        }
        MicroOp::Add { amount, .. } if workload == Workload::Siblings => {
            Operation::Put(v1::Put { key, value: bytes_of(*amount), ..v1::Put::default() })
        }
        MicroOp::Replace { value, .. } => {
            let context = seen.context.clone();
            Operation::Put(v1::Put { key, value: bytes_of(*value), context })
        }
        MicroOp::Enable { .. } => Operation::FlagEnable(v1::FlagEnable { key }),
        MicroOp::Disable { .. } => Operation::FlagDisable(v1::FlagDisable { key }),
        MicroOp::Add { amount, .. } => {
            Operation::SetAdd(v1::SetAdd { key, element: bytes_of(*amount) })
        }
        MicroOp::Remove { element, .. } => {
            Operation::SetRemove(v1::SetRemove { key, element: bytes_of(*element) })
        }
        other => bail!("the load does not support {other}"),
    })
}

fn ended(workload: Workload, micro_op: &MicroOp, answer: Answer) -> Result<Completion> {
    let is_applied = match &answer {
        Answer::CompareAndSet(swapped) => swapped.applied,
        Answer::CounterAdd(added) => added.applied,
        _ => true,
    };
    let context = match &answer {
        Answer::Get(v1::GetResult { typed: Some(typed), .. }) => match &typed.value {
            Some(Typed::Siblings(siblings)) => siblings.context.clone(),
            _ => Bytes::new(),
        },
        _ => Bytes::new(),
    };
    let (done, found) = match answer {
        Answer::Get(got) => {
            let has_value = got.value.is_some() || got.typed.is_some();
            let found = got.version.clone().filter(|_| has_value);
            (read(micro_op.key(), value(workload, got)?), found)
        }
        Answer::Write(written) => (micro_op.clone(), written.version),
        Answer::CompareAndSet(swapped) => (micro_op.clone(), swapped.version),
        Answer::CounterAdd(added) => (micro_op.clone(), added.version),
        other => bail!("unexpected reply to {micro_op}: {other:?}"),
    };
    let version = version_of(found)?;
    Ok(match is_applied {
        true => Completion::Ok { done, version, context, receipt: None },
        false => Completion::Mismatch { version },
    })
}

fn value(workload: Workload, got: v1::GetResult) -> Result<Value> {
    let Some(typed) = got.typed.and_then(|typed| typed.value) else {
        return got.value.map_or(Ok(Value::Absent), |bytes| register_of(workload, &bytes));
    };
    Ok(match typed {
        Typed::Counter(sum) => Value::Integer(sum),
        Typed::Set(set) => {
            let elements = set.elements.iter().map(|element| value_of(element));
            Value::List(elements.collect::<Result<_>>()?)
        }
        Typed::Map(map) => {
            let fields = map.fields.iter().map(|field| field_of(&field.field, &field.value));
            Value::List(fields.collect::<Result<_>>()?)
        }
        Typed::Flag(is_on) => flag_of(is_on),
        Typed::Siblings(of) => {
            let values = of.siblings.iter().map(|sibling| value_of(&sibling.value));
            Value::List(values.collect::<Result<_>>()?)
        }
    })
}

fn version_of(wire: Option<v1::Version>) -> Result<Option<Version>> {
    Ok(match wire {
        Some(wire) => version(&WriteTime::from_wire(&wire)?),
        None => None,
    })
}
