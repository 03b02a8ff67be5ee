//! Operation ids that are known for a key: the port through which merging looks them up and records them.

use std::collections::BTreeMap;
use std::convert::Infallible;

use latitude_types::OperationId;
use serde::{Deserialize, Serialize};

/// The status of an operation id. In both cases later copies of the operation add nothing.
///
/// The order of the variants is part of the stored format: add new ones at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IdStatus {
    /// The operation took effect.
    TookEffect,
    /// Another write removed the id before the operation arrived.
    Spent,
}

/// The ids known for one key. The base stores them as rows, in the same batch as the value. A read that
/// merges deltas keeps the ids that it adds in memory ([`Transient`]).
///
/// Only ids of local writes are looked up here. The range detects duplicate log writes before they are
/// merged, by the results that it keeps for each client.
pub trait Ids {
    /// The error of a lookup or a record.
    type Error;

    /// Returns the status of `id`, including everything recorded so far; `None` if the id is unknown.
    fn status(&self, id: &OperationId) -> Result<Option<IdStatus>, Self::Error>;

    /// Records the status of an id that was unknown.
    fn record(&mut self, id: &OperationId, status: IdStatus) -> Result<(), Self::Error>;
}

/// A complete table in memory.
impl Ids for BTreeMap<OperationId, IdStatus> {
    type Error = Infallible;

    fn status(&self, id: &OperationId) -> Result<Option<IdStatus>, Infallible> {
        Ok(self.get(id).copied())
    }

    fn record(&mut self, id: &OperationId, status: IdStatus) -> Result<(), Infallible> {
        self.insert(*id, status);
        Ok(())
    }
}

/// The ids that a read's deltas add to those of the base. The base does not change.
#[derive(Clone, Debug)]
pub struct Transient<'a, B> {
    base: &'a B,
    added: BTreeMap<OperationId, IdStatus>,
}

impl<'a, B: Ids> Transient<'a, B> {
    /// Starts with the ids of the base.
    pub fn new(base: &'a B) -> Self {
        Self { base, added: BTreeMap::new() }
    }
}

impl<B: Ids> Ids for Transient<'_, B> {
    type Error = B::Error;

    fn status(&self, id: &OperationId) -> Result<Option<IdStatus>, B::Error> {
        match self.added.get(id) {
            Some(status) => Ok(Some(*status)),
            None => self.base.status(id),
        }
    }

    fn record(&mut self, id: &OperationId, status: IdStatus) -> Result<(), B::Error> {
        self.added.insert(*id, status);
        Ok(())
    }
}
