//! The operations with a list of elements or fields. Like keys, these are counted while they are decoded.

use prost::bytes::Bytes;

use crate::bounded::bounded_message;
use crate::pb::v1::Field;

/// The maximum number of elements or fields in an [`Edit`], in all edits of a transaction, or in a [`GetPart`].
pub const NAMES_MAX: usize = 1024;

/// The message `Edit`. Decoding stops after 1,025 changes, and the receiver then rejects the command.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Edit {
    /// The key of a set or a map.
    pub key: Bytes,
    /// The elements to add to a set.
    pub add: Vec<Bytes>,
    /// The fields to write in a map.
    pub put: Vec<Field>,
    /// The elements or fields to remove.
    pub remove: Vec<Bytes>,
    /// Whether the result says which of them existed.
    pub report: bool,
    /// Whether a map rejects it.
    pub set_only: bool,
    /// Whether a set rejects it.
    pub map_only: bool,
    /// The length-delimited [`Field`]s of a restored value.
    pub load: Bytes,
    /// Whether `load` adds to the value instead of replacing it.
    pub load_appends: bool,
}

impl Edit {
    /// The most bytes of names and values in an edit with several changes.
    pub const BYTES_MAX: usize = 1 << 20;
    /// The most parts in `load`.
    pub const LOAD_PARTS_MAX: usize = 1 << 16;
    /// The most bytes of names and values in a `load` with several parts.
    pub const LOAD_BYTES_MAX: usize = 4 << 20;

    /// The number of its changes.
    pub fn changes(&self) -> usize {
        self.add.len() + self.put.len() + self.remove.len()
    }
}

bounded_message!(Edit as edit {
    1: always bytes key,
    2: repeated bytes add if edit.changes() <= NAMES_MAX,
    3: repeated message put if edit.changes() <= NAMES_MAX,
    4: repeated bytes remove if edit.changes() <= NAMES_MAX,
    8: implicit bytes load,
    5: implicit bool report,
    6: implicit bool set_only,
    7: implicit bool map_only,
    9: implicit bool load_appends,
});

/// The message `GetPart`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct GetPart {
    /// The key of a set or a map.
    pub key: Bytes,
    /// Decoding stops after 1,025 of them, and the receiver then rejects the command.
    pub names: Vec<Bytes>,
}

bounded_message!(GetPart as get {
    1: always bytes key,
    2: repeated bytes names if get.names.len() <= NAMES_MAX,
});

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::pb::v1::{Transact, TransactWrite, transact_write};

    /// Ranges store a hash of these bytes as the write's fingerprint.
    #[test]
    fn the_encoding_of_an_edit_never_changes() {
        let wire = b"\x0a\x01k\x12\x01x\x1a\x06\x0a\x01y\x12\x01v\x22\x01z\x28\x01\x30\x01\x38\x01";
        let edit = Edit::decode(&wire[..]).unwrap();
        assert_eq!((edit.changes(), edit.encoded_len()), (3, wire.len()));
        assert_eq!(edit.encode_to_vec(), wire.to_vec());
    }

    #[test]
    fn decoding_stops_one_name_above_the_limit() {
        let wire = [0x12, 0x00, 0x1a, 0x00, 0x22, 0x00].repeat(2 * NAMES_MAX);
        assert_eq!(GetPart::decode(&wire[..]).unwrap().names.len(), NAMES_MAX + 1);
        let operation = Some(transact_write::Operation::Edit(Edit::decode(&wire[..]).unwrap()));
        let writes = vec![TransactWrite { ttl_ms: None, operation }; 3];
        let wire = Transact { conditions: Vec::new(), writes }.encode_to_vec();
        assert_eq!(Transact::decode(&wire[..]).unwrap().edit_changes(), NAMES_MAX + 1);
    }
}
