//! The consistency levels of the operations in a history.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::history::{MicroOp, Operation};

/// The consistency level that an operation requested.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Any node serves the operation, and it carries no dependencies.
    Eventual,
    /// Any node serves the operation, with its session's dependencies.
    Causal,
    /// The log serves the operation. Reads may be stale.
    Sequential,
    /// The log serves the operation. Reads are never stale.
    Strict,
}

impl Level {
    /// Whether the log serves this level. The log does not include local writes until they are folded.
    pub fn is_log(self) -> bool {
        self >= Self::Sequential
    }

    /// The level at which to check an operation: its own, or else `default_level`. Conditional writes always go
    /// through the log. The error is the name of an unknown level.
    pub(crate) fn of(operation: &Operation, default_level: Self) -> Result<Self, &str> {
        let level = match operation.extras.level.as_deref() {
            Some(name) => name.parse().map_err(|()| name)?,
            None => default_level,
        };
        let by_log = !level.is_log() && has_condition(operation);
        Ok(if by_log { Self::Strict } else { level })
    }

    /// Whether an operation at this level must see the local writes among the causes of all that its session has seen.
    pub(crate) fn sees_causes(self, operation: &Operation) -> bool {
        let folds_them = self == Self::Strict || has_condition(operation);
        !self.is_log() || folds_them && !operation.extras.in_outage
    }
}

fn has_condition(operation: &Operation) -> bool {
    use MicroOp::{BoundedAdd, CompareAndSet, PutIfAbsent};
    let conditional =
        |op: &MicroOp| matches!(op, CompareAndSet { .. } | PutIfAbsent { .. } | BoundedAdd { .. });
    operation.micro_ops.iter().any(conditional)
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
