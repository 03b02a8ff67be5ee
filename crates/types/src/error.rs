//! The error of a request: what went wrong, what the caller should do next, and whether a write may still
//! have taken effect.
//!
//! ```text
//!   Reason (one per cause, machine-readable) ──▶ Kind (one per thing the caller would do differently)
//!   Outcome: NOT_APPLIED, retry freely │ UNKNOWN, retry with the same id only
//! ```

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{NodeId, RangeId};

/// A request's result.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Whether a failed write may have taken effect, or may still do so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// It had no effect and never will: retry freely.
    NotApplied,
    /// It may have taken effect, or may still do so: retry only with the same id.
    Unknown,
}

/// What the caller should do next, with one kind for each different reaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// Change the request: it can never succeed as it is.
    Invalid,
    /// Use a name that exists.
    NotFound,
    /// The state of the target forbids it: change that state first.
    Precondition,
    /// This server does not support it: use another level or a newer server.
    Unimplemented,
    /// Prove who you are: with a certificate, a password or a token.
    Unauthenticated,
    /// Ask an operator for the right to do it.
    Forbidden,
    /// Ask the node in the error, or look up the ranges again, at once.
    Redirect,
    /// Wait a little and retry, here or elsewhere.
    Unavailable,
    /// A limit is reached: wait as long as the error says and retry.
    Exhausted,
    /// The deadline passed: decide whether to try again.
    Deadline,
    /// An internal error: report it.
    Internal,
}

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $wire:literal, $kind:ident;)*) => {
        /// The cause of a failure: one per cause, stable and machine-readable.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        pub enum Reason { $($(#[$doc])* $name,)* }

        impl Reason {
            /// Every reason there is.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The reason's name on the wire.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $wire,)* }
            }

            /// What the caller should do.
            pub fn kind(self) -> Kind {
                match self { $(Self::$name => Kind::$kind,)* }
            }

            /// The reason with this wire name.
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|reason| reason.name() == name)
            }
        }
    };
}

reasons! {
    /// The key has no bytes.
    KeyEmpty = "KEY_EMPTY", Invalid;
    /// The key has more than 4096 bytes.
    KeyTooLong = "KEY_TOO_LONG", Invalid;
    /// A value is larger than the keyspace allows, its key is full, or a command or an answer is larger than
    /// a message may be.
    ValueTooLarge = "VALUE_TOO_LARGE", Invalid;
    /// The level is none of the four.
    LevelUnknown = "LEVEL_UNKNOWN", Invalid;
    /// The level exists and this server does not serve it yet.
    LevelUnimplemented = "LEVEL_UNIMPLEMENTED", Unimplemented;
    /// A conditional write was asked for at a level that does not go through the log.
    LevelNotForCondition = "LEVEL_NOT_FOR_CONDITION", Invalid;
    /// The deadline had passed when the request arrived.
    DeadlinePast = "DEADLINE_PAST", Deadline;
    /// The deadline passed while the request was being served.
    DeadlineExceeded = "DEADLINE_EXCEEDED", Deadline;
    /// The batch has too many operations or bytes, or the answer to this read does not fit beside the others.
    BatchTooLarge = "BATCH_TOO_LARGE", Invalid;
    /// A scan's end is not above its start.
    ScanSpanEmpty = "SCAN_SPAN_EMPTY", Invalid;
    /// A scan's continuation was not made by this cluster for this scan.
    ContinuationInvalid = "CONTINUATION_INVALID", Invalid;
    /// The message does not parse, or lacks a field that must be there.
    Malformed = "MALFORMED", Invalid;
    /// An argument is outside what it may be.
    ArgumentInvalid = "ARGUMENT_INVALID", Invalid;
    /// The node accepts only clients that prove who they are, and this one has not.
    Unauthenticated = "UNAUTHENTICATED", Unauthenticated;
    /// The client has proved who it is, and may not do this.
    PermissionDenied = "PERMISSION_DENIED", Forbidden;
    /// No keyspace has that name.
    KeyspaceUnknown = "KEYSPACE_UNKNOWN", NotFound;
    /// The keyspace of that name is not the one the client knows: it was dropped and created again.
    KeyspaceChanged = "KEYSPACE_CHANGED", Precondition;
    /// A keyspace of that name exists.
    KeyspaceExists = "KEYSPACE_EXISTS", Precondition;
    /// The keyspace's type has no such operation.
    TypeMismatch = "TYPE_MISMATCH", Precondition;
    /// The placement cannot be met by the nodes there are.
    PlacementUnsatisfiable = "PLACEMENT_UNSATISFIABLE", Precondition;
    /// The node belongs to no cluster, and waits for `latitude init`.
    NotInitialized = "NOT_INITIALIZED", Precondition;
    /// The node belongs to a cluster already.
    AlreadyInitialized = "ALREADY_INITIALIZED", Precondition;
    /// The id's birth is more than ten minutes ago: the write can no longer be told from a repetition.
    IdExpired = "ID_EXPIRED", Precondition;
    /// The id's birth is further ahead of this cluster's clock than clocks may differ.
    IdFromFuture = "ID_FROM_FUTURE", Invalid;
    /// The id was answered before and its result is no longer kept.
    IdRetired = "ID_RETIRED", Precondition;
    /// The session token is damaged, or of a version this server does not know.
    TokenInvalid = "TOKEN_INVALID", Invalid;
    /// The session token was made by another cluster, or in an earlier incarnation of this one.
    TokenForeign = "TOKEN_FOREIGN", Invalid;
    /// The session token is further ahead of this node's clock than clocks may differ: ask another node,
    /// whose clock may be right.
    TokenFromFuture = "TOKEN_FROM_FUTURE", Invalid;
    /// The node is not the leader of the range; the leader, if known, is named.
    NotLeader = "NOT_LEADER", Redirect;
    /// The key is not, or no longer, in the range the request was routed to.
    RangeMoved = "RANGE_MOVED", Redirect;
    /// The node holds no replica of the range.
    RangeNotHere = "RANGE_NOT_HERE", Redirect;
    /// Too few replicas answer; the missing quorum is named.
    NoQuorum = "NO_QUORUM", Unavailable;
    /// The replica does not know yet everything up to the session's time.
    ReplicaBehind = "REPLICA_BEHIND", Unavailable;
    /// The replica cannot prove that its answer is as fresh as asked for.
    StalenessUnproved = "STALENESS_UNPROVED", Unavailable;
    /// The range cannot split now, because another change of it is under way.
    RangeFrozen = "RANGE_FROZEN", Unavailable;
    /// Local writes of the session are not in the range's log yet, and the request needs them.
    NotFolded = "NOT_FOLDED", Unavailable;
    /// The replica does not take local writes, or not yet.
    NotOrigin = "NOT_ORIGIN", Unavailable;
    /// The node still accepts local writes, or some of them are not in the log yet; the operation continues.
    SealPending = "SEAL_PENDING", Unavailable;
    /// The range has no leader at the moment, or the node has just started and does not serve yet.
    NoLeader = "NO_LEADER", Unavailable;
    /// A leader was deposed while it held the request.
    LeaderChanged = "LEADER_CHANGED", Unavailable;
    /// The node is stopping.
    ShuttingDown = "SHUTTING_DOWN", Unavailable;
    /// The node's clock differs from a majority's by more than clocks may differ, or is not known to be right yet.
    ClockUnsynced = "CLOCK_UNSYNCED", Unavailable;
    /// The replica lost entries it had acknowledged, and neither votes nor serves.
    ReplicaQuarantined = "REPLICA_QUARANTINED", Unavailable;
    /// No node could be reached.
    Unreachable = "UNREACHABLE", Unavailable;
    /// The node has reached its limit of requests, clients, or answers that are not read yet.
    TooManyRequests = "TOO_MANY_REQUESTS", Exhausted;
    /// The user has used up its rate of operations or bytes, or the address has sent too many wrong passwords.
    RateLimited = "RATE_LIMITED", Exhausted;
    /// The range has reached its limit of local writes that are not in its log yet. Reads and log writes still work.
    UnfoldedQuota = "UNFOLDED_QUOTA", Exhausted;
    /// The disk has less free space than the floor: until there is room, only reads and deletes are accepted.
    DiskFull = "DISK_FULL", Exhausted;
    /// An internal error.
    Internal = "INTERNAL", Internal;
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The node that probably leads a range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaderHint {
    /// The range.
    pub range: RangeId,
    /// The leader's node.
    pub node: NodeId,
}

/// The quorum that a request could not reach.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MissingQuorum {
    /// The range.
    pub range: RangeId,
    /// The number of voters that must answer.
    pub needed: u32,
    /// The nodes of the voters that did not answer.
    pub silent: Vec<NodeId>,
}

impl fmt::Display for MissingQuorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let silent = self.silent.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        write!(
            f,
            "range {} needs {} voters and does not hear from {silent}",
            self.range, self.needed
        )
    }
}

/// The failure of a request, with what a caller needs to decide what to do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}: {message}")]
pub struct Error {
    /// The cause.
    pub reason: Reason,
    /// Whether a write may have taken effect; for a read always [`Outcome::NotApplied`].
    pub outcome: Outcome,
    /// A sentence for people: what happened and what to do.
    pub message: String,
    /// How long to wait before a retry, if the server knows.
    pub retry_after: Option<Duration>,
    /// The leader, for [`Reason::NotLeader`].
    pub leader: Option<LeaderHint>,
    /// The quorum that is missing, for [`Reason::NoQuorum`].
    pub missing_quorum: Option<MissingQuorum>,
}

impl Error {
    /// An error of a request that had no effect.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self {
            reason,
            outcome: Outcome::NotApplied,
            message: message.into(),
            retry_after: None,
            leader: None,
            missing_quorum: None,
        }
    }

    /// An error of a write that may have taken effect, or may still do so.
    pub fn unknown(reason: Reason, message: impl Into<String>) -> Self {
        Self { outcome: Outcome::Unknown, ..Self::new(reason, message) }
    }

    /// Adds the time to wait before a retry.
    #[must_use]
    pub fn retry_after(self, wait: Duration) -> Self {
        Self { retry_after: Some(wait), ..self }
    }

    /// What the caller should do next.
    pub fn kind(&self) -> Kind {
        self.reason.kind()
    }

    /// Whether the write may have taken effect, or may still do so.
    pub fn may_have_applied(&self) -> bool {
        self.outcome == Outcome::Unknown
    }

    /// Whether the same request may succeed later or on another node (a write: with the same id).
    pub fn is_retryable(&self) -> bool {
        matches!(self.kind(), Kind::Redirect | Kind::Unavailable | Kind::Exhausted)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_reason_is_found_by_its_own_name() {
        let names: BTreeSet<_> = Reason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(names.len(), Reason::ALL.len());
        for reason in Reason::ALL {
            assert_eq!(Reason::from_name(reason.name()), Some(*reason));
        }
        assert_eq!(Reason::from_name("NO_SUCH_REASON"), None);
    }

    #[test]
    fn a_missing_quorum_names_the_silent_nodes() {
        let missing =
            MissingQuorum { range: RangeId(4), needed: 2, silent: vec![NodeId(2), NodeId(3)] };
        assert_eq!(missing.to_string(), "range r4 needs 2 voters and does not hear from n2, n3");
    }
}
