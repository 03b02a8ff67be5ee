//! The errors of a replica that cannot lead a request to its end.

use latitude_consensus::ProposeError;
use latitude_types::{Error, LeaderHint, RangeId, Reason, ReplicaId};

pub(super) fn stopped() -> Error {
    Error::unknown(Reason::ShuttingDown, "the node stopped during the request")
}

pub(crate) fn not_leader(range: RangeId, leader: Option<ReplicaId>) -> Error {
    match leader {
        Some(leader) => Error {
            leader: Some(LeaderHint { range, node: leader.node }),
            ..Error::new(Reason::NotLeader, format!("range {range} is led by {}", leader.node))
        },
        None => Error::new(Reason::NoLeader, format!("range {range} has no leader at the moment")),
    }
}

pub(super) fn into_error(range: RangeId, error: ProposeError) -> Error {
    match error {
        ProposeError::NotLeader(leader) => not_leader(range, leader),
        ProposeError::NoQuorum => Error::new(
            Reason::NoQuorum,
            format!("the leader of range {range} cannot reach a quorum"),
        ),
        ProposeError::Unknown => Error::unknown(
            Reason::LeaderChanged,
            format!("the leader of range {range} changed while the write was in flight"),
        ),
        ProposeError::Stopped => Error::unknown(
            Reason::ShuttingDown,
            "the replica stopped while the write was in flight",
        ),
    }
}
