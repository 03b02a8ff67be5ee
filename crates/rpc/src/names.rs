//! The operations with a list of elements or fields. Like keys, these are counted while they are decoded.

use prost::DecodeError;
use prost::bytes::{Buf, BufMut, Bytes};
use prost::encoding::{self, DecodeContext, WireType, bytes, message, skip_field};

use crate::pb::v1::Field;

/// The maximum number of elements or fields in an [`Edit`], in all edits of a transaction, or in a [`GetPart`].
pub const NAMES_MAX: usize = 1024;

const KEY: u32 = 1;

/// The message `Edit`. Decoding stops after [`NAMES_MAX`] + 1 changes, and the receiver then rejects the command.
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
    const ADD: u32 = 2;
    const PUT: u32 = 3;
    const REMOVE: u32 = 4;
    const REPORT: u32 = 5;
    const SET_ONLY: u32 = 6;
    const MAP_ONLY: u32 = 7;
    const LOAD: u32 = 8;
    const LOAD_APPENDS: u32 = 9;

    /// The most parts in `load`.
    pub const LOAD_PARTS_MAX: usize = 1 << 16;
    /// The most bytes of names and values in a `load` with several parts.
    pub const LOAD_BYTES_MAX: usize = 4 << 20;

    /// The number of its changes.
    pub fn changes(&self) -> usize {
        self.add.len() + self.put.len() + self.remove.len()
    }

    /// The tags of its flags that are true.
    fn flags(&self) -> impl Iterator<Item = u32> {
        let flags = [
            (Self::REPORT, self.report),
            (Self::SET_ONLY, self.set_only),
            (Self::MAP_ONLY, self.map_only),
            (Self::LOAD_APPENDS, self.load_appends),
        ];
        flags.into_iter().filter_map(|(tag, is_set)| is_set.then_some(tag))
    }
}

impl prost::Message for Edit {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        bytes::encode(KEY, &self.key, buf);
        bytes::encode_repeated(Self::ADD, &self.add, buf);
        message::encode_repeated(Self::PUT, &self.put, buf);
        bytes::encode_repeated(Self::REMOVE, &self.remove, buf);
        if !self.load.is_empty() {
            bytes::encode(Self::LOAD, &self.load, buf);
        }
        for tag in self.flags() {
            encoding::bool::encode(tag, &true, buf);
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        let has_room = self.changes() <= NAMES_MAX;
        match tag {
            KEY => bytes::merge(wire_type, &mut self.key, buf, ctx),
            Self::ADD if has_room => bytes::merge_repeated(wire_type, &mut self.add, buf, ctx),
            Self::PUT if has_room => message::merge_repeated(wire_type, &mut self.put, buf, ctx),
            Self::REMOVE if has_room => {
                bytes::merge_repeated(wire_type, &mut self.remove, buf, ctx)
            }
            Self::REPORT => encoding::bool::merge(wire_type, &mut self.report, buf, ctx),
            Self::SET_ONLY => encoding::bool::merge(wire_type, &mut self.set_only, buf, ctx),
            Self::LOAD => bytes::merge(wire_type, &mut self.load, buf, ctx),
            Self::LOAD_APPENDS => {
                encoding::bool::merge(wire_type, &mut self.load_appends, buf, ctx)
            }
            Self::MAP_ONLY => encoding::bool::merge(wire_type, &mut self.map_only, buf, ctx),
            _ => skip_field(wire_type, tag, buf, ctx),
        }
    }

    fn encoded_len(&self) -> usize {
        bytes::encoded_len(KEY, &self.key)
            + bytes::encoded_len_repeated(Self::ADD, &self.add)
            + message::encoded_len_repeated(Self::PUT, &self.put)
            + bytes::encoded_len_repeated(Self::REMOVE, &self.remove)
            + if self.load.is_empty() { 0 } else { bytes::encoded_len(Self::LOAD, &self.load) }
            + self.flags().map(|tag| encoding::bool::encoded_len(tag, &true)).sum::<usize>()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// The message `GetPart`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct GetPart {
    /// The key of a set or a map.
    pub key: Bytes,
    /// Decoding stops after [`NAMES_MAX`] + 1 of them, and the receiver then rejects the command.
    pub names: Vec<Bytes>,
}

impl GetPart {
    const NAMES: u32 = 2;
}

impl prost::Message for GetPart {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        bytes::encode(KEY, &self.key, buf);
        bytes::encode_repeated(Self::NAMES, &self.names, buf);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            KEY => bytes::merge(wire_type, &mut self.key, buf, ctx),
            Self::NAMES if self.names.len() <= NAMES_MAX => {
                bytes::merge_repeated(wire_type, &mut self.names, buf, ctx)
            }
            _ => skip_field(wire_type, tag, buf, ctx),
        }
    }

    fn encoded_len(&self) -> usize {
        bytes::encoded_len(KEY, &self.key) + bytes::encoded_len_repeated(Self::NAMES, &self.names)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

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
