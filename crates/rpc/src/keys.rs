//! The operations with a list of keys, tokens or comparisons, and a limit on its length.
//!
//! Like [commands](crate::Commands), keys and conditions take two bytes on the wire and far more in memory. So
//! they are counted while they are decoded.

use prost::bytes::Bytes;

use crate::bounded::bounded_message;
use crate::names::{Edit, NAMES_MAX};
use crate::operation::written_key;
use crate::pb::v1::{Condition, Reduction, Scan, TransactWrite, transact_write};

/// The maximum number of keys in a [`GetMany`].
pub const KEYS_MAX: usize = 128;
/// The maximum number of conditions and writes together in a transaction.
pub const ITEMS_MAX: usize = 1024;

/// Defines a message whose only field, number 1, is a list of bytes.
macro_rules! list_of_bytes {
    ($name:ident, $field:ident) => {
        #[doc = concat!("The message `", stringify!($name), "`.")]
        #[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
        pub struct $name {
            /// Decoding stops after 129 of them, and the receiver then rejects the command.
            pub $field: Vec<Bytes>,
        }

        bounded_message!($name as list {
            1: repeated bytes $field if list.$field.len() <= KEYS_MAX,
        });
    };
}

list_of_bytes!(GetMany, keys);
list_of_bytes!(Join, tokens);

/// The message `Query`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Query {
    /// The keys to read.
    pub scan: Option<Scan>,
    /// The comparisons. Decoding stops after 129 of them, and the receiver then rejects the command.
    pub filter: Vec<String>,
    /// The fields to aggregate.
    pub reduce: Option<Reduction>,
}

bounded_message!(Query as query {
    1: optional message scan,
    2: repeated string filter if query.filter.len() <= KEYS_MAX,
    3: optional message reduce,
});

/// The message `Transact`. Decoding stops after at most 1,025 conditions and writes, and the receiver then
/// rejects the command.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Transact {
    /// The conditions, which must all hold.
    pub conditions: Vec<Condition>,
    /// The writes, at most one for each key.
    pub writes: Vec<TransactWrite>,
}

impl Transact {
    /// The edits among its writes.
    pub fn edits(&self) -> impl Iterator<Item = &Edit> {
        self.writes.iter().filter_map(|write| match &write.operation {
            Some(transact_write::Operation::Edit(edit)) => Some(edit),
            _ => None,
        })
    }

    /// The number of changes in all its edits. Decoding stops after the write that exceeds 1,024.
    pub fn edit_changes(&self) -> usize {
        self.edits().map(Edit::changes).sum()
    }

    fn has_room(&self) -> bool {
        let count = self.conditions.len() + self.writes.len();
        let ends_well = self.conditions.last().is_none_or(|condition| condition.expected.is_some())
            && self.writes.last().is_none_or(has_key);
        has_room_for_item(count, ends_well)
    }

    fn has_room_for_changes(&self) -> bool {
        !self.writes.last().is_some_and(is_edit) || self.edit_changes() <= NAMES_MAX
    }
}

/// Whether to decode another item of a transaction. Empty items take the most memory for their bytes, and the receiver
/// rejects a transaction with one. So a long list ends after such an item.
pub(crate) fn has_room_for_item(count: usize, ends_well: bool) -> bool {
    count <= if ends_well { ITEMS_MAX } else { KEYS_MAX }
}

pub(crate) fn has_key(write: &TransactWrite) -> bool {
    write.operation.as_ref().is_some_and(|operation| !written_key(operation).is_empty())
}

pub(crate) fn is_edit(write: &TransactWrite) -> bool {
    matches!(write.operation, Some(transact_write::Operation::Edit(_)))
}

bounded_message!(Transact as transact {
    1: repeated message conditions if transact.has_room(),
    2: repeated message writes if transact.has_room() && transact.has_room_for_changes(),
});

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// The same messages with derived code.
    #[derive(Clone, PartialEq, Message)]
    struct DerivedGetMany {
        #[prost(bytes = "bytes", repeated, tag = "1")]
        keys: Vec<Bytes>,
    }

    #[derive(Clone, PartialEq, Message)]
    struct DerivedTransact {
        #[prost(message, repeated, tag = "1")]
        conditions: Vec<Condition>,
        #[prost(message, repeated, tag = "2")]
        writes: Vec<TransactWrite>,
    }

    fn assert_same<M: Message + Default + PartialEq + std::fmt::Debug>(ours: M, derived: &[u8]) {
        assert_eq!(ours.encode_to_vec(), derived);
        assert_eq!(ours.encoded_len(), derived.len());
        assert_eq!(M::decode(derived), Ok(ours));
    }

    #[test]
    fn they_are_the_messages_of_the_proto() {
        let keys: Vec<Bytes> = (0..KEYS_MAX).map(|key| key.to_string().into()).collect();
        let derived = DerivedGetMany { keys: keys.clone() }.encode_to_vec();
        assert_same(GetMany { keys }, &derived);

        let conditions = vec![Condition { key: "k".into(), expected: None }; 100];
        let writes = vec![TransactWrite { ttl_ms: Some(7), operation: None }; 28];
        let derived = DerivedTransact { conditions: conditions.clone(), writes: writes.clone() };
        assert_same(Transact { conditions, writes }, &derived.encode_to_vec());
    }

    #[test]
    fn decoding_stops_one_key_above_the_limit() {
        // Empty values of the fields 1 and 2, in turn.
        let bytes = [0x0a, 0x00, 0x12, 0x00].repeat(1 << 16);
        assert_eq!(GetMany::decode(&bytes[..]).unwrap().keys.len(), KEYS_MAX + 1);
        assert_eq!(Query::decode(&bytes[..]).unwrap().filter.len(), KEYS_MAX + 1);
        let Transact { conditions, writes } = Transact::decode(&bytes[..]).unwrap();
        assert_eq!(conditions.len() + writes.len(), KEYS_MAX + 1);
    }
}
