//! The table of traits for the operations of a wire command.
//!
//! These traits are known before a command is parsed. `latitude_crdt::Op::traits` describes a parsed write.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use crate::ITEMS_MAX;
use crate::pb::v1::command::Operation;
use crate::pb::v1::compare_and_set::Expected;
use crate::pb::v1::{CompareAndSet, Put, transact_write};

/// The properties of a wire operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WireTraits {
    /// The operation's field name in `Command`, which is also its label in metrics.
    pub name: &'static str,
    /// Whether it reads one key, reads a span or writes.
    pub class: OperationClass,
    /// The total length of its keys, values, elements, fields and contexts, in bytes.
    pub data_len: usize,
}

/// The class of a wire operation. It determines how large the reply can be.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum OperationClass {
    /// Reads one key. The reply holds its value.
    Get,
    /// Reads a span or a list of keys. The reply holds many rows.
    Scan,
    /// Writes. The reply is short.
    Write,
}

impl Operation {
    /// Returns the operation's row of the table.
    #[inline]
    pub fn traits(&self) -> WireTraits {
        use OperationClass::{Get, Scan, Write};
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let put_len = |op: &Put| op.key.len() + op.value.len() + op.context.len();
        let swap_len = |op: &CompareAndSet| {
            let expected = match &op.expected {
                Some(Expected::Value(value)) => value.len(),
                Some(Expected::Absent(_) | Expected::Version(_)) | None => 0,
            };
            op.key.len() + expected + len(&op.new_value)
        };
        let (name, class, data_len) = match self {
            Self::Get(op) => ("get", Get, op.key.len()),
            Self::Scan(op) => ("scan", Scan, op.start.len() + len(&op.end)),
            Self::Put(op) => ("put", Write, put_len(op)),
            Self::PutKeepingExpiry(op) => ("put_keeping_expiry", Write, put_len(op)),
            Self::Delete(op) => ("delete", Write, op.key.len() + op.context.len()),
            Self::CompareAndSet(op) => ("compare_and_set", Write, swap_len(op)),
            Self::CompareAndSetKeepingExpiry(op) => {
                ("compare_and_set_keeping_expiry", Write, swap_len(op))
            }
            Self::CounterAdd(op) => ("counter_add", Write, op.key.len()),
            Self::CounterReset(op) => ("counter_reset", Write, op.key.len()),
            Self::SetAdd(op) => ("set_add", Write, op.key.len() + op.element.len()),
            Self::SetRemove(op) => ("set_remove", Write, op.key.len() + op.element.len()),
            Self::MapPut(op) => ("map_put", Write, op.key.len() + op.field.len() + op.value.len()),
            Self::MapRemove(op) => ("map_remove", Write, op.key.len() + op.field.len()),
            Self::FlagEnable(op) => ("flag_enable", Write, op.key.len()),
            Self::FlagDisable(op) => ("flag_disable", Write, op.key.len()),
            Self::GetMany(op) => ("get_many", Scan, op.keys.iter().map(Bytes::len).sum()),
            Self::Transact(op) => ("transact", Write, op.encoded_len()),
            Self::Commit(op) => ("commit", Write, op.encoded_len()),
            Self::DeletePrefix(op) => {
                ("delete_prefix", if op.page.is_empty() { Scan } else { Write }, op.encoded_len())
            }
            Self::Lock(op) => ("lock", Write, op.key.len() + op.value.len()),
            Self::RenewLock(op) => ("renew_lock", Write, op.key.len()),
            Self::Unlock(op) => ("unlock", Write, op.key.len()),
            Self::Touch(op) => ("touch", Write, op.key.len()),
            Self::Persist(op) => ("persist", Write, op.key.len()),
            Self::Edit(op) => ("edit", Write, op.encoded_len()),
            Self::GetPart(op) => ("get_part", Get, op.encoded_len()),
            Self::Query(op) => ("query", Scan, op.encoded_len()),
            Self::Join(op) => ("join", Get, op.tokens.iter().map(Bytes::len).sum()),
        };
        WireTraits { name, class, data_len }
    }

    /// Turns a put or a compare-and-set into its form that keeps the key's expiry. Returns any other operation unchanged.
    #[must_use]
    pub fn keeping_expiry(self) -> Self {
        match self {
            Self::Put(put) => Self::PutKeepingExpiry(put),
            Self::CompareAndSet(swap) if swap.new_value.is_some() => {
                Self::CompareAndSetKeepingExpiry(swap)
            }
            other => other,
        }
    }

    /// The first key that the operation names, or the start of its span.
    pub fn first_key(&self) -> Option<&Bytes> {
        Some(match self {
            Self::Get(op) => &op.key,
            Self::Put(op) | Self::PutKeepingExpiry(op) => &op.key,
            Self::Delete(op) => &op.key,
            Self::CompareAndSet(op) | Self::CompareAndSetKeepingExpiry(op) => &op.key,
            Self::CounterAdd(op) => &op.key,
            Self::CounterReset(op) => &op.key,
            Self::SetAdd(op) => &op.key,
            Self::SetRemove(op) => &op.key,
            Self::MapPut(op) => &op.key,
            Self::MapRemove(op) => &op.key,
            Self::FlagEnable(op) => &op.key,
            Self::FlagDisable(op) => &op.key,
            Self::Lock(op) => &op.key,
            Self::RenewLock(op) => &op.key,
            Self::Unlock(op) => &op.key,
            Self::Touch(op) => &op.key,
            Self::Persist(op) => &op.key,
            Self::Edit(op) => &op.key,
            Self::GetPart(op) => &op.key,
            Self::Scan(op) => &op.start,
            Self::DeletePrefix(op) => &op.prefix,
            Self::Query(op) => &op.scan.as_ref()?.start,
            Self::GetMany(op) => op.keys.first()?,
            Self::Transact(op) => match op.conditions.first() {
                Some(condition) => &condition.key,
                None => written_key(op.writes.first()?.operation.as_ref()?),
            },
            Self::Commit(op) => op.keys().next()?.1,
            Self::Join(_) => return None,
        })
    }

    /// The number of keys that the operation names, from 1 to 1,024. A scan or a span counts as one.
    pub fn key_count(&self) -> usize {
        let count = match self {
            Self::GetMany(op) => op.keys.len(),
            Self::Transact(op) => {
                let written = op.writes.iter().filter_map(|write| write.operation.as_ref());
                let checked = op.conditions.iter().map(|condition| &condition.key);
                written.map(written_key).chain(checked).collect::<BTreeSet<_>>().len()
            }
            Self::Commit(op) => op.keys().collect::<BTreeSet<_>>().len(),
            _ => 1,
        };
        count.clamp(1, ITEMS_MAX)
    }
}

pub(crate) fn written_key(write: &transact_write::Operation) -> &Bytes {
    use transact_write::Operation as Write;
    match write {
        Write::Put(op) | Write::PutKeepingExpiry(op) => &op.key,
        Write::Delete(op) => &op.key,
        Write::CounterAdd(op) => &op.key,
        Write::CounterReset(op) => &op.key,
        Write::SetAdd(op) => &op.key,
        Write::SetRemove(op) => &op.key,
        Write::MapPut(op) => &op.key,
        Write::MapRemove(op) => &op.key,
        Write::FlagEnable(op) => &op.key,
        Write::FlagDisable(op) => &op.key,
        Write::Edit(op) => &op.key,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost::encoding::{WireType, encode_key};
    use prost_types::FileDescriptorSet;

    use super::*;
    use crate::FILE_DESCRIPTOR_SET;
    use crate::pb::v1;

    #[test]
    fn every_operation_is_named_after_its_field_in_the_proto() {
        let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
        let api = files.iter().filter(|file| file.package() == "latitude.v1");
        let mut messages = api.flat_map(|file| &file.message_type);
        let command = messages.find(|message| message.name() == "Command").unwrap();
        let oneof =
            command.oneof_decl.iter().position(|oneof| oneof.name() == "operation").unwrap();
        let fields = command.field.iter().filter(|field| field.oneof_index == Some(oneof as i32));
        let mut reads = Vec::new();
        for field in fields {
            // A command with an empty message in this field.
            let mut bytes = Vec::new();
            encode_key(field.number() as u32, WireType::LengthDelimited, &mut bytes);
            bytes.push(0);
            let traits = v1::Command::decode(&bytes[..]).unwrap().operation.unwrap().traits();
            assert_eq!(traits.name, field.name());
            if traits.class != OperationClass::Write {
                reads.push((traits.name, traits.class));
            }
        }
        let (get, scan) = (OperationClass::Get, OperationClass::Scan);
        assert_eq!(
            reads,
            [
                ("get", get),
                ("scan", scan),
                ("get_many", scan),
                ("join", get),
                ("query", scan),
                ("get_part", get),
                ("delete_prefix", scan)
            ]
        );
    }

    #[test]
    fn the_data_length_counts_the_key_and_both_values_of_a_comparison() {
        let compare = Operation::CompareAndSet(CompareAndSet {
            key: "k".into(),
            expected: Some(Expected::Value("old".into())),
            new_value: Some("newer".into()),
        });
        assert_eq!(compare.traits().data_len, 9);
    }
}
