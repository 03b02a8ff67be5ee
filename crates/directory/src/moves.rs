//! The history of replica moves for operators: the reason, the time and the result of each.
//!
//! The row is written before the move begins, and the move does not depend on it. Progress is derived from
//! the range's record, so the row needs no updates while the move runs.

use latitude_types::{Generation, Key, NodeId, RangeId, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::record::{RangeRecord, RecordError, key};

const VERSION: u8 = 1;

/// A change of a range's replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Move {
    /// The range.
    pub range: RangeId,
    /// The generation that the change consumed. It identifies the change within the range.
    pub generation: Generation,
    /// The cause: `command`, or the planner's reason.
    pub reason: String,
    /// The node that loses its replica, if any.
    pub from: Option<NodeId>,
    /// The node that gains a replica, if any.
    pub to: Option<NodeId>,
    /// The approximate size of the replica, or 0 if it is unknown.
    pub bytes: u64,
    /// The start time, in Unix milliseconds.
    pub began_ms: u64,
    /// The end time and the result. If `None`, use [`Move::stage`].
    pub ended: Option<(u64, Ending)>,
}

/// How a change of replicas ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Ending {
    /// The range has exactly the desired replicas.
    Done,
    /// It was cancelled.
    Cancelled,
    /// The range was dropped.
    Dropped,
}

/// The progress of a change of replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// The range's record does not have the change yet. If this stage lasts, the change never began.
    Announced,
    /// The new replica is being created and added to the Raft group.
    Joining,
    /// The new replica serves, and the old one is being removed.
    Leaving,
    /// It has ended.
    Ended(Ending),
}

impl Move {
    /// The key of its row.
    pub fn key(&self) -> Key {
        key::of_move(self.range, self.generation)
    }

    /// Encodes the record as a value of the meta range.
    pub fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, vec![VERSION]).expect("our records serialize")
    }

    /// Decodes a value of the meta range.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let fail = |message: String| RecordError { what: "a move", message };
        match bytes {
            [VERSION, rest @ ..] => {
                postcard::from_bytes(rest).map_err(|error| fail(error.to_string()))
            }
            _ => Err(fail(format!("this build of Latitude supports only version {VERSION}"))),
        }
    }

    /// Derives the progress from the range's current record. `record` is `None` if the range was dropped.
    pub fn stage(&self, record: Option<&RangeRecord>) -> Stage {
        if let Some((_, ending)) = self.ended {
            return Stage::Ended(ending);
        }
        let Some(record) = record else { return Stage::Ended(Ending::Dropped) };
        let next = record.next_generation().0;
        if next <= self.generation.0 {
            return Stage::Announced;
        }
        if next == self.generation.0 + 1 && record.next().is_some() {
            return Stage::Joining;
        }
        let new = self.to.map(|node| ReplicaId { node, generation: self.generation });
        let rests = |new| record.voters.iter().chain(&record.learners).any(|other| *other == new);
        if !new.is_none_or(rests) {
            return Stage::Ended(Ending::Cancelled);
        }
        let leaves = |node| record.leaving().iter().any(|replica| replica.node == node);
        match self.from.is_some_and(leaves) {
            true => Stage::Leaving,
            false => Stage::Ended(Ending::Done),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::change::tests::{nodes, record, replicas};
    use crate::{Members, Placement};

    fn of(record: &RangeRecord) -> Move {
        Move {
            range: record.id,
            generation: Generation(2),
            reason: "command".into(),
            from: Some(NodeId(3)),
            to: Some(NodeId(4)),
            bytes: 7,
            began_ms: 1_000,
            ended: None,
        }
    }

    #[test]
    fn a_reverted_move_keeps_the_old_replica_and_counts_as_cancelled() {
        let finish = |record: &RangeRecord| {
            let voters = [record.target().voters.into_iter().collect()];
            record.finish(Members { voters: &voters, learners: &BTreeSet::new() }).unwrap()
        };
        let before = record(&[(1, 1), (2, 1), (3, 1)]);
        let next = Placement { voters: replicas(&[(1, 1), (2, 1), (4, 2)]), learners: vec![] };
        let (old, new) = (before.voters[2], next.voters[2]);
        let moved = finish(&before.begin(next, &nodes(&[1, 2, 3, 4])).unwrap());
        assert!(moved.revert(new, old).is_err());
        let reverting = moved.revert(old, new).unwrap();
        assert_eq!((reverting.joining(), reverting.replica_on(old.node)), (None, Some(old)));
        let reverted = finish(&reverting);
        assert_eq!((&reverted.voters, reverted.leaving()), (&before.voters, &[new][..]));
        assert_eq!(of(&before).stage(Some(&reverted)), Stage::Ended(Ending::Cancelled));
    }

    #[test]
    fn how_far_a_move_is_follows_from_the_record() {
        let before = record(&[(1, 1), (2, 1), (3, 1)]);
        let moving = of(&before);
        assert_eq!(Move::decode(&moving.encode()), Ok(moving.clone()));
        assert_eq!(moving.stage(Some(&before)), Stage::Announced);
        let placement =
            Placement { voters: replicas(&[(1, 1), (2, 1), (4, 2)]), learners: Vec::new() };
        let begun = before.begin(placement, &nodes(&[1, 2, 3, 4])).unwrap();
        assert_eq!(moving.stage(Some(&begun)), Stage::Joining);
        let cancelled = begun.cancel().unwrap();
        assert_eq!(moving.stage(Some(&cancelled)), Stage::Ended(Ending::Cancelled));
        let voters: [BTreeSet<_>; 1] = [replicas(&[(1, 1), (2, 1), (4, 2)]).into_iter().collect()];
        let none = BTreeSet::new();
        let members = Members { voters: &voters, learners: &none };
        let there = begun.finish(members).unwrap();
        assert_eq!(moving.stage(Some(&there)), Stage::Leaving);
        let done = there.drop_leaving(replicas(&[(3, 1)])[0], members).unwrap();
        assert_eq!(moving.stage(Some(&done)), Stage::Ended(Ending::Done));
        assert_eq!(moving.stage(None), Stage::Ended(Ending::Dropped));
        let ended = Move { ended: Some((2_000, Ending::Done)), ..moving };
        assert_eq!(ended.stage(Some(&before)), Stage::Ended(Ending::Done));
    }
}
