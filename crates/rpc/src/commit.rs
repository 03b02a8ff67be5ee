//! The message of a transaction on any keys. Like a [`Transact`](crate::pb::v1::Transact), it is counted while it is
//! decoded.

use prost::bytes::Bytes;

use crate::bounded::bounded_message;
use crate::keys::{has_key, has_room_for_item, is_edit};
use crate::names::{Edit, NAMES_MAX};
use crate::operation::written_key;
use crate::pb::v1::{CommitCondition, CommitWrite, condition, transact_write};

/// The message `Commit`. Decoding stops after at most 1,025 conditions and writes, and the
/// receiver then rejects the command.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Commit {
    /// The conditions, which must all hold.
    pub conditions: Vec<CommitCondition>,
    /// The writes, at most one for each key of a keyspace.
    pub writes: Vec<CommitWrite>,
}

impl Commit {
    /// The keyspace and the key of each condition, and then of each write. An empty name stands for the keyspace of
    /// the command. A span has its start as its key.
    pub fn keys(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        let checked = self.conditions.iter().filter_map(|item| {
            let condition = item.condition.as_ref()?;
            let key = match &condition.expected {
                Some(condition::Expected::Span(span)) => &span.start,
                _ => &condition.key,
            };
            Some((item.keyspace.as_str(), key))
        });
        let written = self.writes.iter().filter_map(|item| {
            Some((item.keyspace.as_str(), written_key(item.write.as_ref()?.operation.as_ref()?)))
        });
        checked.chain(written)
    }

    /// The edits among its writes.
    pub fn edits(&self) -> impl Iterator<Item = &Edit> {
        self.writes.iter().filter_map(|item| match &item.write.as_ref()?.operation {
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
        let has_state = |item: &CommitCondition| {
            item.condition.as_ref().is_some_and(|condition| condition.expected.is_some())
        };
        let ends_well = self.conditions.last().is_none_or(has_state)
            && self.writes.last().is_none_or(|item| item.write.as_ref().is_some_and(has_key));
        has_room_for_item(count, ends_well)
    }

    fn has_room_for_changes(&self) -> bool {
        let last = self.writes.last().and_then(|item| item.write.as_ref());
        !last.is_some_and(is_edit) || self.edit_changes() <= NAMES_MAX
    }
}

bounded_message!(Commit as commit {
    1: repeated message conditions if commit.has_room(),
    2: repeated message writes if commit.has_room() && commit.has_room_for_changes(),
});

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::pb::v1::{Condition, Transact};
    use crate::{ITEMS_MAX, KEYS_MAX};

    #[test]
    fn decoding_stops_one_item_above_the_limit() {
        let condition =
            Condition { key: "k".into(), expected: Some(condition::Expected::Exists(true)) };
        let item = CommitCondition { condition: Some(condition.clone()), ..Default::default() };
        let bytes = Commit { conditions: vec![item; 5000], writes: Vec::new() }.encode_to_vec();
        assert_eq!(Commit::decode(&bytes[..]).unwrap().conditions.len(), ITEMS_MAX + 1);
        let bytes =
            Transact { conditions: vec![condition; 5000], writes: Vec::new() }.encode_to_vec();
        assert_eq!(Transact::decode(&bytes[..]).unwrap().conditions.len(), ITEMS_MAX + 1);
    }

    #[test]
    fn decoding_stops_earlier_at_empty_items() {
        // Empty values of the fields 1 and 2, in turn.
        let bytes = [0x0a, 0x00, 0x12, 0x00].repeat(1 << 16);
        let commit = Commit::decode(&bytes[..]).unwrap();
        assert_eq!(commit.conditions.len() + commit.writes.len(), KEYS_MAX + 1);
        assert_eq!(Commit::decode(&commit.encode_to_vec()[..]), Ok(commit));
    }
}
