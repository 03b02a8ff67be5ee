//! The message of a transaction on any keys. Like a [`Transact`](crate::pb::v1::Transact), it is counted while it is
//! decoded.

use prost::bytes::Bytes;

use crate::bounded::bounded_message;
use crate::keys::KEYS_MAX;
use crate::names::{Edit, NAMES_MAX};
use crate::operation::written_key;
use crate::pb::v1::{CommitCondition, CommitWrite, transact_write};

/// The message `Commit`. Decoding stops after [`KEYS_MAX`] + 1 conditions and writes, and the receiver then rejects
/// the command.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Commit {
    /// The conditions, which must all hold.
    pub conditions: Vec<CommitCondition>,
    /// The writes, at most one for each key of a keyspace.
    pub writes: Vec<CommitWrite>,
}

impl Commit {
    /// The keyspace and the key of each condition, and then of each write. An empty name stands for the keyspace of
    /// the command.
    pub fn keys(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        let checked = self
            .conditions
            .iter()
            .filter_map(|item| Some((item.keyspace.as_str(), &item.condition.as_ref()?.key)));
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

    /// The number of changes in all its edits. Decoding stops after the write that exceeds [`NAMES_MAX`].
    pub fn edit_changes(&self) -> usize {
        self.edits().map(Edit::changes).sum()
    }

    fn has_room(&self) -> bool {
        self.conditions.len() + self.writes.len() <= KEYS_MAX
    }
}

bounded_message!(Commit as commit {
    1: repeated message conditions if commit.has_room(),
    2: repeated message writes if commit.has_room() && commit.edit_changes() <= NAMES_MAX,
});

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn decoding_stops_one_key_above_the_limit() {
        // Empty values of the fields 1 and 2, in turn.
        let bytes = [0x0a, 0x00, 0x12, 0x00].repeat(1 << 16);
        let commit = Commit::decode(&bytes[..]).unwrap();
        assert_eq!(commit.conditions.len() + commit.writes.len(), KEYS_MAX + 1);
        assert_eq!(Commit::decode(&commit.encode_to_vec()[..]), Ok(commit));
    }
}
