//! Several elements or fields of one set or map: their changes, and the results of writes and reads.

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Result, WriteTime};
use prost::Message;

use crate::model::entry::Expiry;
use crate::model::typed::TypedValue;

/// Changes of distinct elements of a set, or fields of a map. Apply them with [`Keyspace::edit`](crate::Keyspace::edit).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct Edit(v1::Edit);

/// The result of an [`Edit`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Edited {
    /// The version written.
    pub version: WriteTime,
    /// Whether each name existed before: first the added ones in their order, then the removed ones. `None` without
    /// [`Edit::report`], and if a causal or eventual write was recognized as a retry.
    pub existed: Option<Vec<bool>>,
}

/// Some elements or fields of a key. Returned by [`Keyspace::get_part`](crate::Keyspace::get_part).
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Part {
    /// A set or a map with those of the requested names that exist.
    pub found: TypedValue,
    /// The number of all elements or fields of the key.
    pub size: u64,
    /// `None` if the key does not exist.
    pub version: Option<WriteTime>,
    /// `None` if the key does not exist or does not expire.
    pub expiry: Option<Expiry>,
}

impl Edit {
    /// The most changes in one edit. Several changes may have 1 MiB together.
    pub const CHANGES_MAX: usize = latitude_rpc::NAMES_MAX;

    /// Creates an edit without changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an element to a set.
    pub fn set_add(mut self, element: impl AsRef<[u8]>) -> Self {
        self.0.add.push(Bytes::copy_from_slice(element.as_ref()));
        self
    }

    /// Writes a field of a map.
    pub fn map_put(mut self, field: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        let field = Bytes::copy_from_slice(field.as_ref());
        self.0.put.push(v1::Field { field, value: value.into() });
        self
    }

    /// Removes an element or a field.
    pub fn remove(mut self, name: impl AsRef<[u8]>) -> Self {
        self.0.remove.push(Bytes::copy_from_slice(name.as_ref()));
        self
    }

    /// Like [`Edit::remove`], but fails unless the key is a set.
    pub fn set_remove(mut self, element: impl AsRef<[u8]>) -> Self {
        self.0.set_only = true;
        self.remove(element)
    }

    /// Like [`Edit::remove`], but fails unless the key is a map.
    pub fn map_remove(mut self, field: impl AsRef<[u8]>) -> Self {
        self.0.map_only = true;
        self.remove(field)
    }

    /// Requests [`Edited::existed`], which needs the right to read. It is exact at strict and sequential. Concurrent
    /// causal or eventual edits may all find an element new.
    pub fn report(mut self) -> Self {
        self.0.report = true;
        self
    }

    /// For restores: replaces a whole value with these names and values, or appends them. It needs the right `admin`.
    #[doc(hidden)]
    pub fn load(parts: &[(Bytes, Bytes)], appends: bool) -> Self {
        let mut load = Vec::new();
        for (field, value) in parts.iter().cloned() {
            v1::Field { field, value }.encode_length_delimited(&mut load).expect("a vector grows");
        }
        Self(v1::Edit { load: load.into(), load_appends: appends, ..v1::Edit::default() })
    }

    pub(crate) fn into_wire(self, key: Bytes) -> v1::Edit {
        v1::Edit { key, ..self.0 }
    }
}

impl Edited {
    /// `None` if the result does not fit an edit with this many changes.
    pub(crate) fn from_wire(result: v1::EditResult, changes: usize) -> Option<Self> {
        let version = WriteTime::from_wire(result.version.as_ref()?).ok()?;
        match result.existed.len() {
            0 => Some(Self { version, existed: None }),
            count => (count == changes).then_some(Self { version, existed: Some(result.existed) }),
        }
    }
}

impl FromWire<v1::GetPartResult> for Part {
    fn from_wire(wire: v1::GetPartResult) -> Result<Self> {
        Ok(Self {
            found: TypedValue::from_wire(wire.found.unwrap_or_default())?,
            size: wire.size,
            version: wire.version.as_ref().map(WriteTime::from_wire).transpose()?,
            expiry: wire.expiry.map(Expiry::from_wire).transpose()?,
        })
    }
}
