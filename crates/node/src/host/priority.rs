//! The one priority of a request, which every queue of the node respects.

use latitude_rpc::pb::v1::Command;
use latitude_rpc::pb::v1::command::Operation;

/// Each priority has the rights of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Priority {
    Normal,
    /// It takes a lock. It needs no write credit and no room in a log entry, so that renewals do not queue behind it.
    /// It can be shed, because any number of clients may want a lock.
    NewLock,
    /// It renews or releases a lock, which would otherwise expire under load. It goes first in its stream, is never shed
    /// for a delay, has slots of its own, and does not count toward the user's rate of operations.
    HeldLock,
}

impl Priority {
    pub(crate) fn of(command: &Command) -> Self {
        match command.operation {
            Some(Operation::RenewLock(_) | Operation::Unlock(_)) => Self::HeldLock,
            Some(Operation::Lock(_)) => Self::NewLock,
            _ => Self::Normal,
        }
    }
}
