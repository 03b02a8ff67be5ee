//! The consistency levels an operation of a history can name.

use std::fmt;
use std::str::FromStr;

use crate::history::{MicroOp, Operation};

/// The level that an operation asked for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Level {
    /// Any node accepts and answers it; it carries no dependencies.
    Eventual,
    /// Any node accepts it, with its session's dependencies.
    Causal,
    /// Through the log; reads may be old.
    Sequential,
    /// Through the log; reads are not old.
    Strict,
}

impl Level {
    /// Whether the log serves it, without local writes that are not folded yet.
    pub fn is_log(self) -> bool {
        self >= Self::Sequential
    }

    /// The level at which an operation is checked: its own, or `unnamed`. Conditional writes always go
    /// through the log. `Err`: its level does not exist.
    pub(crate) fn of(operation: &Operation, unnamed: Self) -> Result<Self, &str> {
        let level = match operation.extras.level.as_deref() {
            Some(name) => name.parse().map_err(|()| name)?,
            None => unnamed,
        };
        let conditional = |op: &MicroOp| {
            use MicroOp::{BoundedAdd, CompareAndSet, PutIfAbsent};
            matches!(op, CompareAndSet { .. } | PutIfAbsent { .. } | BoundedAdd { .. })
        };
        let by_log = !level.is_log() && operation.micro_ops.iter().any(conditional);
        Ok(if by_log { Self::Strict } else { level })
    }
}

impl FromStr for Level {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        match name {
            "strict" => Ok(Self::Strict),
            "sequential" => Ok(Self::Sequential),
            "causal" => Ok(Self::Causal),
            "eventual" => Ok(Self::Eventual),
            _ => Err(()),
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Strict => "strict",
            Self::Sequential => "sequential",
            Self::Causal => "causal",
            Self::Eventual => "eventual",
        })
    }
}
