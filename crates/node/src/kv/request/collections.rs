//! Parses the operations on several elements or fields of a set or a map.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use latitude_range::{Edit, Load, Op, OpError, ValueType};
use latitude_rpc::NAMES_MAX;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason};
use prost::Message;

pub(super) fn parse_edit(wire: &v1::Edit, value_type: ValueType) -> Result<Op, Error> {
    if !wire.load.is_empty() {
        return parse_load(wire, value_type);
    }
    if wire.set_only && value_type != ValueType::Set {
        return Err(OpError::Type { op: "edit elements", value_type }.into());
    }
    if wire.map_only && value_type != ValueType::Map {
        return Err(OpError::Type { op: "edit fields", value_type }.into());
    }
    check_count("edit", wire.changes())?;
    let put = wire.put.iter().map(|put| (put.field.clone(), put.value.clone())).collect();
    let edit =
        Edit { add: wire.add.clone(), put, remove: wire.remove.clone(), report: wire.report };
    let distinct = edit.names().map(|name| &name[..]).collect::<BTreeSet<_>>().len();
    if distinct == 0 {
        let message = "the edit is empty: give it an element or a field";
        return Err(Error::new(Reason::ArgumentInvalid, message));
    }
    if distinct < wire.changes() {
        let message = "the edit names an element or a field twice: keep one change for each";
        return Err(Error::new(Reason::ArgumentInvalid, message));
    }
    let op = Op::Edit(Box::new(edit));
    if distinct > 1 && op.traits().data_len > v1::Edit::BYTES_MAX {
        let message = format!("the edit has more than {} bytes: split it", v1::Edit::BYTES_MAX);
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(op)
}

fn parse_load(wire: &v1::Edit, value_type: ValueType) -> Result<Op, Error> {
    let invalid = |why: &str| Error::new(Reason::ArgumentInvalid, format!("the load {why}"));
    if wire.changes() > 0 || wire.report {
        return Err(invalid("cannot be combined with other changes or a report"));
    }
    let (mut rest, mut parts, mut bytes) = (wire.load.clone(), Vec::new(), 0);
    while !rest.is_empty() {
        let v1::Field { field, value } =
            v1::Field::decode_length_delimited(&mut rest).map_err(|_| invalid("is malformed"))?;
        if field.is_empty() != (value_type == ValueType::Siblings)
            || (value_type == ValueType::Set && !value.is_empty())
        {
            return Err(invalid("has a part that does not fit the keyspace's type"));
        }
        bytes += field.len() + value.len();
        parts.push((field, value));
        if parts.len() > v1::Edit::LOAD_PARTS_MAX
            || (parts.len() > 1 && bytes > v1::Edit::LOAD_BYTES_MAX)
        {
            return Err(Error::new(Reason::BatchTooLarge, "the load is too large: split it"));
        }
    }
    Ok(Op::Load(Box::new(Load { parts, appends: wire.load_appends })))
}

/// The sorted and distinct names that a command reads, if it is a partial read.
pub(super) fn parse_part(
    command: &v1::Command,
    value_type: ValueType,
) -> Result<Option<Arc<[Bytes]>>, Error> {
    let Some(v1::command::Operation::GetPart(part)) = &command.operation else { return Ok(None) };
    if !matches!(value_type, ValueType::Set | ValueType::Map) {
        return Err(OpError::Type { op: "get part", value_type }.into());
    }
    check_count("read", part.names.len())?;
    let mut names = part.names.clone();
    names.sort_unstable();
    names.dedup();
    Ok(Some(names.into()))
}

pub(super) fn check_count(request: &str, names: usize) -> Result<(), Error> {
    if names > NAMES_MAX {
        let message =
            format!("the {request} has more than {NAMES_MAX} elements or fields: split it");
        return Err(Error::new(Reason::BatchTooLarge, message));
    }
    Ok(())
}
