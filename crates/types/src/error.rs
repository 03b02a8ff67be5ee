//! The error of a request: its cause, how the caller should react, and whether a write may have taken effect.
//!
//! ```text
//!   Reason (one per cause, machine-readable) ──▶ Kind (one per reaction of the caller)
//!   Outcome: NOT_APPLIED, retry freely │ UNKNOWN, retry with the same id only
//! ```

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{NodeId, RangeId};

/// The result of a request.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Whether a failed write may have taken effect, or may still do so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The write had no effect and never will. It is safe to retry.
    NotApplied,
    /// The write may have taken effect, or may still do so. Only a retry with the same id is safe.
    Unknown,
}

/// The category of an error. Each kind calls for a different reaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// The request can never succeed. Change it.
    Invalid,
    /// The keyspace does not exist. Create it or correct the name.
    NotFound,
    /// The current state does not allow the request. Change that state first.
    Precondition,
    /// The server does not support the request. Use another level or a newer server.
    Unimplemented,
    /// The client is not authenticated. Provide a certificate, a password or a token.
    Unauthenticated,
    /// The user lacks a right. An operator must grant it.
    Forbidden,
    /// The request went to the wrong node. Retry immediately at the hinted leader, or locate the range again.
    Redirect,
    /// The failure is temporary. Back off and retry, on this node or another.
    Unavailable,
    /// A limit was reached. Retry after the delay in the error's `retry_after` field.
    Exhausted,
    /// The deadline passed. Retry if the result is still needed.
    Deadline,
    /// A bug in Latitude. Report it.
    Internal,
}

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $wire:literal, $kind:ident;)*) => {
        /// The specific cause of a failure. Reasons are stable, so programs can match on them.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        pub enum Reason { $($(#[$doc])* $name,)* }

        impl Reason {
            /// All reasons.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the name on the wire, such as `NOT_LEADER`.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $wire,)* }
            }

            /// Returns the category, which determines how the caller should react.
            pub fn kind(self) -> Kind {
                match self { $(Self::$name => Kind::$kind,)* }
            }

            /// Looks up a reason by its name on the wire.
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|reason| reason.name() == name)
            }
        }
    };
}

reasons! {
    /// The key is empty.
    KeyEmpty = "KEY_EMPTY", Invalid;
    /// The key is longer than 4096 bytes.
    KeyTooLong = "KEY_TOO_LONG", Invalid;
    /// A value exceeds the keyspace's limit, the key or the keyspace has reached its size limit, or a command or
    /// reply exceeds the maximum message size.
    ValueTooLarge = "VALUE_TOO_LARGE", Invalid;
    /// The level is not one of the four consistency levels.
    LevelUnknown = "LEVEL_UNKNOWN", Invalid;
    /// This server does not support the level.
    LevelUnimplemented = "LEVEL_UNIMPLEMENTED", Unimplemented;
    /// A conditional write used a level that does not go through the Raft log.
    LevelNotForCondition = "LEVEL_NOT_FOR_CONDITION", Invalid;
    /// The deadline had passed when the request arrived.
    DeadlinePast = "DEADLINE_PAST", Deadline;
    /// The deadline passed while the request was being served.
    DeadlineExceeded = "DEADLINE_EXCEEDED", Deadline;
    /// The batch has too many operations or bytes, or the result of this read does not fit into the batch's
    /// reply.
    BatchTooLarge = "BATCH_TOO_LARGE", Invalid;
    /// The end of a scan is not greater than its start.
    ScanSpanEmpty = "SCAN_SPAN_EMPTY", Invalid;
    /// The continuation does not belong to this scan or this cluster.
    ContinuationInvalid = "CONTINUATION_INVALID", Invalid;
    /// The message cannot be parsed, or lacks a required field.
    Malformed = "MALFORMED", Invalid;
    /// An argument is invalid or out of range.
    ArgumentInvalid = "ARGUMENT_INVALID", Invalid;
    /// The node requires authentication, and the client provided no valid credentials.
    Unauthenticated = "UNAUTHENTICATED", Unauthenticated;
    /// The authenticated user does not have the required right.
    PermissionDenied = "PERMISSION_DENIED", Forbidden;
    /// No keyspace has this name.
    KeyspaceUnknown = "KEYSPACE_UNKNOWN", NotFound;
    /// The keyspace was dropped and created again, so the client's keyspace id is stale.
    KeyspaceChanged = "KEYSPACE_CHANGED", Precondition;
    /// A keyspace with this name already exists.
    KeyspaceExists = "KEYSPACE_EXISTS", Precondition;
    /// The keyspace's value type does not support the operation.
    TypeMismatch = "TYPE_MISMATCH", Precondition;
    /// The cluster does not have the nodes that the placement requires.
    PlacementUnsatisfiable = "PLACEMENT_UNSATISFIABLE", Precondition;
    /// The node has not joined a cluster, and waits for `latitude init`.
    NotInitialized = "NOT_INITIALIZED", Precondition;
    /// The node already belongs to a cluster.
    AlreadyInitialized = "ALREADY_INITIALIZED", Precondition;
    /// The operation id is more than ten minutes old, so the server cannot detect whether the write is a
    /// retry.
    IdExpired = "ID_EXPIRED", Precondition;
    /// The birth of the operation id is ahead of the cluster's clock by more than the maximum clock offset.
    IdFromFuture = "ID_FROM_FUTURE", Invalid;
    /// The client has marked the operation id as finished, so its result is no longer stored.
    IdRetired = "ID_RETIRED", Precondition;
    /// The session token is corrupt, or has a version that this server does not know.
    TokenInvalid = "TOKEN_INVALID", Invalid;
    /// The session token is from another cluster, or from an earlier incarnation of this one.
    TokenForeign = "TOKEN_FOREIGN", Invalid;
    /// The session token is ahead of this node's clock by more than the maximum clock offset. Try another
    /// node, because this node's clock may be wrong.
    TokenFromFuture = "TOKEN_FROM_FUTURE", Invalid;
    /// The node does not lead the range. [`Error::leader`] has the leader, if it is known.
    NotLeader = "NOT_LEADER", Redirect;
    /// The key is not in the range that the request was routed to.
    RangeMoved = "RANGE_MOVED", Redirect;
    /// The node holds no replica of the range.
    RangeNotHere = "RANGE_NOT_HERE", Redirect;
    /// Too few voters respond. [`Error::missing_quorum`] has the details.
    NoQuorum = "NO_QUORUM", Unavailable;
    /// The replica has not caught up with the session.
    ReplicaBehind = "REPLICA_BEHIND", Unavailable;
    /// The replica cannot prove that it meets the staleness bound of the read.
    StalenessUnproved = "STALENESS_UNPROVED", Unavailable;
    /// The range cannot split while another change of it is in progress.
    RangeFrozen = "RANGE_FROZEN", Unavailable;
    /// The request depends on local writes of its session that are not in the range's Raft log yet.
    NotFolded = "NOT_FOLDED", Unavailable;
    /// The replica does not currently accept local writes.
    NotOrigin = "NOT_ORIGIN", Unavailable;
    /// Sealing has not finished: the node still accepts local writes, or some are not in the Raft log yet. It
    /// continues in the background.
    SealPending = "SEAL_PENDING", Unavailable;
    /// The range has no leader at the moment, or the node has just started and does not serve yet.
    NoLeader = "NO_LEADER", Unavailable;
    /// The leader lost its leadership while it was handling the request.
    LeaderChanged = "LEADER_CHANGED", Unavailable;
    /// The node is stopping.
    ShuttingDown = "SHUTTING_DOWN", Unavailable;
    /// The node's clock differs from the majority by more than the maximum clock offset, or is not verified
    /// yet.
    ClockUnsynced = "CLOCK_UNSYNCED", Unavailable;
    /// The replica is damaged or has lost acknowledged entries, so it neither votes nor serves.
    ReplicaQuarantined = "REPLICA_QUARANTINED", Unavailable;
    /// No node could be reached.
    Unreachable = "UNREACHABLE", Unavailable;
    /// The node has reached its limit of requests, clients or unread replies.
    TooManyRequests = "TOO_MANY_REQUESTS", Exhausted;
    /// The user has exceeded its rate limit for operations or bytes, or the address has sent too many wrong
    /// passwords.
    RateLimited = "RATE_LIMITED", Exhausted;
    /// The range or the node has reached its limit of local writes that are not in a Raft log yet. Reads and
    /// log writes still work.
    UnfoldedQuota = "UNFOLDED_QUOTA", Exhausted;
    /// Free disk space is below the minimum. The node accepts only reads and deletes until space is freed.
    DiskFull = "DISK_FULL", Exhausted;
    /// An internal error.
    Internal = "INTERNAL", Internal;
    /// The request uses a feature that not all nodes of the cluster support yet.
    NotEnabled = "NOT_ENABLED", Precondition;
    /// The keys of a transaction are not all in one group of the keyspace.
    NotOneGroup = "NOT_ONE_GROUP", Invalid;
    /// The position of a watch is corrupt or truncated.
    PositionInvalid = "POSITION_INVALID", Invalid;
    /// The position of a watch belongs to another cluster, another keyspace or other keys.
    PositionForeign = "POSITION_FOREIGN", Invalid;
    /// The lock has expired or was removed, so another client may hold it.
    LockLost = "LOCK_LOST", Precondition;
    /// Another write has used the operation id, as when forked processes share a client id.
    IdReused = "ID_REUSED", Precondition;
    /// The transaction was aborted, for example in favor of an older one. No attempt with its id takes effect, so send
    /// it again with a new id.
    Conflict = "CONFLICT", Unavailable;
    /// An add in a transaction's function would take its counter out of bounds.
    OutOfBounds = "OUT_OF_BOUNDS", Precondition;
    /// The node holds a write that is younger than the operation id, and that would defeat this local write. Send it
    /// again with a new id.
    IdBehind = "ID_BEHIND", Precondition;
    /// The client has given up the session in which the call began. Later calls use a new session, which may miss the
    /// writes of the old one.
    SessionReset = "SESSION_RESET", Precondition;
    /// A counter does not fit into 64 bits, or a number or a sum is beyond the range of its type.
    Overflow = "OVERFLOW", Precondition;
    /// No reachable node has kept the moment of a count, an aggregate or an export. Begin it again.
    PinLost = "PIN_LOST", Precondition;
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
    /// The number of voters that must respond.
    pub needed: u32,
    /// The nodes of the voters that did not respond.
    pub silent: Vec<NodeId>,
}

impl fmt::Display for MissingQuorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let silent = self.silent.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        write!(f, "range {} needs {} voters and cannot reach {silent}", self.range, self.needed)
    }
}

/// The error of a failed request.
///
/// Match on [`Error::kind`] or [`Error::reason`] to handle it. After a failed write, check
/// [`Error::may_have_applied`] before you issue the write again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}: {message}")]
pub struct Error {
    /// The cause.
    pub reason: Reason,
    /// Whether a write may have taken effect. Always `NotApplied` for a read.
    pub outcome: Outcome,
    /// A human-readable description. Programs should match on the reason instead.
    pub message: String,
    /// How long to wait before a retry, if the server knows.
    pub retry_after: Option<Duration>,
    /// The leader, for [`Reason::NotLeader`].
    pub leader: Option<LeaderHint>,
    /// The quorum that is missing, for [`Reason::NoQuorum`].
    pub missing_quorum: Option<MissingQuorum>,
    /// For [`Reason::ValueTooLarge`]: the keyspace is above its size limit, so a smaller value may fail too.
    // Nodes exchange the fields above by position, and 0.6.0 expects no further one.
    #[serde(skip)]
    pub is_keyspace_full: bool,
    /// The message names the remedy for this case, so the general advice for the reason does not apply.
    #[serde(skip)]
    pub has_remedy: bool,
    /// Within a node: a read from memory needs the disk. The node repeats the read, so no client gets this error.
    #[doc(hidden)]
    #[serde(skip)]
    pub is_cache_miss: bool,
}

impl Error {
    /// Creates the error of a request that had no effect.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self {
            reason,
            outcome: Outcome::NotApplied,
            message: message.into(),
            retry_after: None,
            leader: None,
            missing_quorum: None,
            is_keyspace_full: false,
            has_remedy: false,
            is_cache_miss: false,
        }
    }

    /// Creates the error of a write that may have taken effect, or may still do so.
    pub fn unknown(reason: Reason, message: impl Into<String>) -> Self {
        Self { outcome: Outcome::Unknown, ..Self::new(reason, message) }
    }

    /// Sets the time to wait before a retry.
    #[must_use]
    pub fn retry_after(self, wait: Duration) -> Self {
        Self { retry_after: Some(wait), ..self }
    }

    /// Records that the message names the remedy.
    #[must_use]
    pub fn with_remedy(self) -> Self {
        Self { has_remedy: true, ..self }
    }

    /// Returns the category, which determines how the caller should react.
    pub fn kind(&self) -> Kind {
        self.reason.kind()
    }

    /// Whether the write may have taken effect, or may still do so.
    pub fn may_have_applied(&self) -> bool {
        self.outcome == Outcome::Unknown
    }

    /// Whether the same request may succeed later or on another node. A retried write must keep its id.
    pub fn is_retryable(&self) -> bool {
        matches!(self.kind(), Kind::Redirect | Kind::Unavailable | Kind::Exhausted)
    }

    /// Whether the session may be the cause: its token is rejected, or no reachable replica has the writes that it
    /// depends on. A new session may succeed, but may miss those writes.
    pub fn blocks_session(&self) -> bool {
        matches!(
            self.reason,
            Reason::ReplicaBehind
                | Reason::NotFolded
                | Reason::TokenFromFuture
                | Reason::TokenForeign
                | Reason::TokenInvalid
        )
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
        assert_eq!(missing.to_string(), "range r4 needs 2 voters and cannot reach n2, n3");
    }
}
