//! The operations on a key, and which types and levels allow them.

mod traits;

use bytes::Bytes;
use latitude_types::{Error, OperationKind, Reason, Timestamp, WriteTime};
use serde::{Deserialize, Serialize};

pub use self::traits::{Returns, Traits};
use crate::{Content, Edit, Load, Outcome, Update, ValueType};

pub(crate) static EMPTY: Bytes = Bytes::new();

/// The operation of a write on one key.
///
/// The ids of the live elements that it removes are kept separately ([`Write::removed_ids`]), because the node that
/// accepts the write determines them, not the client. Only the context of siblings comes from the client.
///
/// The order of the variants is part of the stored format: add new ones at the end.
///
/// [`Write::removed_ids`]: crate::Write::removed_ids
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Op {
    /// Register: sets the value. Siblings: replaces the siblings in the client's context with this value.
    Put {
        /// The value.
        value: Bytes,
    },
    /// Register: removes the value. Siblings, set, map: removes the listed ids, and as a log write all
    /// elements in the base; if it lists siblings, only those. Counter, as a log write only: removes the
    /// value, and the next add begins at zero.
    Delete,
    /// Register, as a log write: sets a new value if the key matches the condition. Put-if-absent expects
    /// [`Expected::Absent`].
    CompareAndSet {
        /// The condition.
        expected: Expected,
        /// The new value; `None` removes the key.
        new_value: Option<Bytes>,
    },
    /// Counter: adds an amount.
    Add {
        /// The amount; may be negative.
        amount: i64,
    },
    /// Counter, as a log write: adds if the sum stays within the bounds at this log position. Local adds that
    /// are folded later may still exceed them.
    AddWithin {
        /// The amount; may be negative.
        amount: i64,
        /// The lower bound of the sum.
        least: Option<i64>,
        /// The upper bound of the sum.
        most: Option<i64>,
    },
    /// Counter, as a log write: sets the sum to zero. Adds that are folded later still count.
    Reset,
    /// Set: adds the element.
    SetAdd {
        /// The element.
        element: Bytes,
    },
    /// Set: removes the listed ids of the element, and as a log write all its ids in the base.
    SetRemove {
        /// The element.
        element: Bytes,
    },
    /// Map: sets the field.
    MapPut {
        /// The field.
        field: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Map: removes the listed ids of the field, and as a log write all its ids in the base.
    MapRemove {
        /// The field.
        field: Bytes,
    },
    /// Flag: turns it on.
    Enable,
    /// Flag: removes the listed ids, and as a log write all ids in the base. The flag is off if none is left.
    Disable,
    /// Register, as a log write: takes, renews or releases a lock. The range turns it into a put or a delete.
    Lock(LockOp),
    /// Any type, as a log write: a transaction, which the range applies key by key. Its conditions and writes
    /// are an extension of the operation.
    Transact,
    /// Any type: sets the expiry from the write's TTL, or removes it if the write has none. The range applies it.
    /// As a local write it works only on a register, and carries the value that its origin has read.
    Touch(Option<Box<Touched>>),
    /// Set, map: adds and removes several elements or fields.
    Edit(Box<Edit>),
    /// Siblings, set, map, as a log write: restores a value.
    Load(Box<Load>),
    /// Register, as a log write: an add, or a write that keeps the expiry.
    Update(Box<Update>),
}

/// The register that a local touch has read. The order of its fields is part of the stored format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Touched {
    /// Its version.
    pub version: WriteTime,
    /// Its value.
    pub value: Bytes,
}

/// An operation on a lock. A fence is the `time` of the lock's version.
///
/// The order of the variants is part of the stored format: add new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LockOp {
    /// Writes the value if the key does not exist.
    Take {
        /// The value.
        value: Bytes,
    },
    /// Restarts the TTL if the lock is held with this fence.
    Renew {
        /// The fence.
        fence: Timestamp,
    },
    /// Deletes the key if the lock is held with this fence.
    Release {
        /// The fence.
        fence: Timestamp,
    },
}

/// The condition of a conditional write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Expected {
    /// The key does not exist.
    Absent,
    /// The key holds exactly these bytes.
    Value(Bytes),
    /// The key holds the value with this version.
    Version(WriteTime),
}

impl Expected {
    /// Compares it with a register that has this version and content.
    pub(crate) fn check(
        &self,
        version: Option<WriteTime>,
        content: &Content,
    ) -> Result<(), Outcome> {
        let holds = match (self, content) {
            (Self::Value(expected), Content::Plain(value)) => expected == value,
            (Self::Version(expected), Content::Plain(_)) => Some(*expected) == version,
            (Self::Absent, content) => *content == Content::Deleted,
            (Self::Value(_) | Self::Version(_), _) => false,
        };
        let found = version.filter(|_| *content != Content::Deleted);
        if holds { Ok(()) } else { Err(Outcome::Mismatch { found }) }
    }
}

/// An operation is invalid for the keyspace's type or for the level of the request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpError {
    /// The type has no such operation.
    #[error("a {value_type} has no operation {op:?}")]
    Type {
        /// The operation's name.
        op: &'static str,
        /// The keyspace's type.
        value_type: ValueType,
    },
    /// The operation must go through the log, but the request's level does not use the log.
    #[error(
        "{op:?} on a {value_type} must go through the Raft log: send it at level strict or sequential"
    )]
    LogOnly {
        /// The operation's name.
        op: &'static str,
        /// The keyspace's type.
        value_type: ValueType,
    },
}

impl From<OpError> for Error {
    fn from(error: OpError) -> Self {
        let reason = match error {
            OpError::Type { op, value_type: ValueType::Flag } if op == Op::Delete.name() => {
                let message = format!(
                    "{error}: turn the flag off instead, as with `latitude flag disable KEY` or `latitude txn \
                     --disable KEY`"
                );
                return Self::new(Reason::TypeMismatch, message).with_remedy();
            }
            OpError::Type { .. } => Reason::TypeMismatch,
            OpError::LogOnly { .. } => Reason::LevelNotForCondition,
        };
        Self::new(reason, error.to_string())
    }
}

impl Op {
    /// The operation's name in error messages.
    pub fn name(&self) -> &'static str {
        self.traits().name
    }

    /// Checks that values of this type support the operation, and that it may be a write of this kind.
    ///
    /// # Errors
    /// [`OpError`], which becomes the request's error.
    pub fn check(&self, value_type: ValueType, kind: OperationKind) -> Result<(), OpError> {
        let Traits { name: op, value_types, log_only, .. } = self.traits();
        if !value_types.contains(&value_type) {
            Err(OpError::Type { op, value_type })
        } else if kind == OperationKind::Local && log_only.contains(&value_type) {
            Err(OpError::LogOnly { op, value_type })
        } else {
            Ok(())
        }
    }

    /// The set element or map field that it changes; empty if it changes the whole value, or is an edit.
    pub(crate) fn name_of_element(&self) -> &Bytes {
        match self {
            Self::SetAdd { element } | Self::SetRemove { element } => element,
            Self::MapPut { field, .. } | Self::MapRemove { field } => field,
            Self::Put { .. }
            | Self::Delete
            | Self::CompareAndSet { .. }
            | Self::Add { .. }
            | Self::AddWithin { .. }
            | Self::Reset
            | Self::Enable
            | Self::Disable
            | Self::Lock(_)
            | Self::Transact
            | Self::Touch(_)
            | Self::Load(_)
            | Self::Update(_)
            | Self::Edit(_) => &EMPTY,
        }
    }

    /// The name and value of the element that it adds to siblings, a set, a map or a flag. `None` for an edit.
    pub(crate) fn added_element(&self) -> Option<(&Bytes, &Bytes)> {
        match self {
            Self::Put { value } => Some((&EMPTY, value)),
            Self::SetAdd { element } => Some((element, &EMPTY)),
            Self::MapPut { field, value } => Some((field, value)),
            Self::Enable => Some((&EMPTY, &EMPTY)),
            Self::Delete
            | Self::CompareAndSet { .. }
            | Self::Add { .. }
            | Self::AddWithin { .. }
            | Self::Reset
            | Self::SetRemove { .. }
            | Self::MapRemove { .. }
            | Self::Disable
            | Self::Lock(_)
            | Self::Transact
            | Self::Touch(_)
            | Self::Load(_)
            | Self::Update(_)
            | Self::Edit(_) => None,
        }
    }
}
