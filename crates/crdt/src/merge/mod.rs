//! Merging one write into a key's state.

mod counter;
mod elements;
mod register;

use latitude_types::{OperationId, OperationKind, WriteTime};

use crate::{Content, IdStatus, Ids, Op, OpError, ValueType, WritePosition};

/// A key's content and version: a row of the base, or the base with deltas merged into it for a read.
///
/// The default is a key that was never written.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct State {
    /// `None` before the first write. For a register: the time of the write that won. For every other type:
    /// the largest time of all merged writes, whether or not they still have an effect.
    ///
    /// The time of a log write is its commit timestamp and index, that of a local write its birth, wherever its copies
    /// are merged. So the version does not depend on folds or on the order of merges. Only a register's version
    /// identifies the content: a late add with an earlier birth changes a counter or a set, but not its version.
    pub version: Option<WriteTime>,
    /// The key's content.
    pub content: Content,
}

/// A write to be merged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Write<'a> {
    /// The write's id. Its kind distinguishes log writes from local writes.
    pub id: &'a OperationId,
    /// The write's log position. `None` for a local write, even when the log folds it.
    pub logged: Option<WritePosition>,
    /// The operation.
    pub op: &'a Op,
    /// The ids that the write removes wherever it is merged. Ignored for registers and for adds to counters.
    pub removed_ids: &'a [OperationId],
}

/// The result of merging a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The write was merged.
    Applied {
        /// Whether a register kept its value, because that value has a larger time.
        superseded: bool,
    },
    /// The write was merged before and adds nothing. The ids that it lists were still removed.
    Duplicate,
    /// The condition did not hold, and nothing changed.
    Mismatch {
        /// The version found, if the key exists.
        found: Option<WriteTime>,
    },
    /// The sum would be out of bounds, and nothing changed.
    OutOfBounds {
        /// The sum found.
        found: i128,
    },
    /// The sum in a register would not fit into 64 bits, and nothing changed.
    Overflow,
    /// An add has found a register with a value that is no integer, and nothing changed.
    NotInteger,
}

/// A write could not be merged. The state may be half changed and must be discarded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MergeError<E> {
    /// The table of ids returned an error.
    #[error(transparent)]
    Ids(E),
    /// The operation is invalid for the type or the level. This is checked before a write is accepted, so in
    /// a log or an overlay it means corruption.
    #[error(transparent)]
    Op(#[from] OpError),
    /// The content does not match the keyspace's type, which means corruption.
    #[error("the key's stored content is not a {0}")]
    Content(ValueType),
}

impl<'a> Write<'a> {
    /// A local write: a delta in an overlay or in a fold.
    pub fn local(id: &'a OperationId, op: &'a Op, removed_ids: &'a [OperationId]) -> Self {
        Self { id, logged: None, op, removed_ids }
    }

    /// A log write at its log position.
    pub fn log(
        id: &'a OperationId,
        at: WritePosition,
        op: &'a Op,
        removed_ids: &'a [OperationId],
    ) -> Self {
        Self { id, logged: Some(at), op, removed_ids }
    }

    /// The time that decides between concurrent writes.
    pub fn time(&self) -> WriteTime {
        self.logged.map_or_else(|| WriteTime::of_local_write(self.id), WritePosition::time)
    }

    fn unsupported_by<E>(&self, value_type: ValueType) -> MergeError<E> {
        MergeError::Op(OpError::Type { op: self.op.name(), value_type })
    }

    fn kind(&self) -> OperationKind {
        match self.logged {
            Some(_) => OperationKind::Log,
            None => OperationKind::Local,
        }
    }
}

impl State {
    /// Merges a write. Local writes commute with each other. A log write must be merged at its log position,
    /// after everything before it.
    ///
    /// Records in `ids` every local write that took effect, except those of registers, and every id that was
    /// removed before its operation arrived. The caller must not merge a log write twice.
    ///
    /// # Errors
    /// Errors of `ids`, and corrupt operations or content.
    pub fn merge<I: Ids>(
        &mut self,
        value_type: ValueType,
        write: &Write<'_>,
        ids: &mut I,
    ) -> Result<Outcome, MergeError<I::Error>> {
        write.op.check(value_type, write.kind())?;
        match value_type {
            ValueType::Register => register::merge(self, write),
            ValueType::Counter => counter::merge(self, write, ids),
            ValueType::Siblings | ValueType::Set | ValueType::Map | ValueType::Flag => {
                elements::merge(self, value_type, write, ids)
            }
        }
    }

    /// Whether a reader sees the key.
    pub fn exists(&self) -> bool {
        self.content != Content::Deleted
    }

    /// Raises the version of a type whose version is the largest time.
    fn raise_version(&mut self, time: WriteTime) {
        self.version = self.version.max(Some(time));
    }
}

/// Marks an id that is not live as spent, unless it is known.
fn spend<I: Ids>(id: &OperationId, ids: &mut I) -> Result<(), MergeError<I::Error>> {
    if ids.status(id).map_err(MergeError::Ids)?.is_none() {
        ids.record(id, IdStatus::Spent).map_err(MergeError::Ids)?;
    }
    Ok(())
}

/// Whether the write adds its element or amount now. Records a local write, so that later copies of it add nothing.
fn takes_effect<I: Ids>(write: &Write<'_>, ids: &mut I) -> Result<bool, MergeError<I::Error>> {
    if ids.status(write.id).map_err(MergeError::Ids)?.is_some() {
        return Ok(false);
    }
    if write.kind() == OperationKind::Local {
        ids.record(write.id, IdStatus::TookEffect).map_err(MergeError::Ids)?;
    }
    Ok(true)
}
