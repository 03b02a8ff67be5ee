//! The base of the key, with the rules of the crate or with one of them broken.

use std::collections::BTreeMap;
use std::convert::Infallible;

use latitude_crdt::{
    Content, Element, Horizon, IdStatus, Ids, MergeError, Outcome, State, ValueType, Write,
    WritePosition,
};
use latitude_types::{ClientId, CommitTimestamp, OperationId, OperationKind, Timestamp};

use crate::histories::world::{Delta, Entry, NODES};

/// The rules of the crate, or the one that is broken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rules {
    Right,
    /// An id that is removed before its operation arrives is not recorded.
    ForgetSpent,
    /// An id that took effect is not recorded.
    ForgetApplied,
    /// The second copy of a write is skipped entirely, with the ids that it removes (pitfall B7).
    SkipCopies,
    /// The base keeps the elements without their ids (pitfall 5).
    DropDots,
    /// Rows of ids are dropped once everything up to their birth is folded, not ten minutes later.
    DropIdsEarly,
    /// The horizon ignores the origin that is folded least.
    WithoutIdle,
    /// Tombstones are dropped at once (pitfall 16).
    DropDeletedEarly,
    /// An add removes every id of the element that its node sees.
    RemoveAllSeen,
    /// A remove lists younger elements, whatever its origin knows (pitfall B21).
    ListAllSeen,
    /// A remove uses the watermarks although its origin knows a copy.
    TrustKnownCopy,
    /// A write does not repeat the removals of other origins (pitfall B20).
    RepeatNothing,
}

/// The key's state after a prefix of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Base {
    pub(crate) state: State,
    pub(crate) ids: BTreeMap<OperationId, IdStatus>,
    pub(crate) folded: [Timestamp; NODES],
    last_commit_ts: CommitTimestamp,
    /// Whether a tombstone, and with it the version, was ever dropped.
    pub(crate) dropped: bool,
    row_commit_ts: CommitTimestamp,
}

/// The table of ids under the given rules.
struct Kept<'a, I> {
    rules: Rules,
    ids: &'a mut I,
}

impl<I: Ids> Ids for Kept<'_, I> {
    type Error = I::Error;

    fn status(&self, id: &OperationId) -> Result<Option<IdStatus>, I::Error> {
        self.ids.status(id)
    }

    fn record(&mut self, id: &OperationId, status: IdStatus) -> Result<(), I::Error> {
        match (self.rules, status) {
            (Rules::ForgetSpent, IdStatus::Spent)
            | (Rules::ForgetApplied, IdStatus::TookEffect) => Ok(()),
            _ => self.ids.record(id, status),
        }
    }
}

impl Rules {
    pub(crate) fn merge<I: Ids<Error = Infallible>>(
        self,
        value_type: ValueType,
        state: &mut State,
        write: &Write<'_>,
        ids: &mut I,
    ) -> Outcome {
        let known = ids.status(write.id).unwrap_or_else(|never| match never {});
        if self == Self::SkipCopies && known == Some(IdStatus::TookEffect) {
            return Outcome::Duplicate;
        }
        let merged = state.merge(value_type, write, &mut Kept { rules: self, ids });
        match merged {
            Ok(outcome) => outcome,
            Err(MergeError::Ids(never)) => match never {},
            Err(error) => panic!("{error}"),
        }
    }
}

impl Base {
    /// Applies an entry as the range does: the deltas above F, or the write. Then drops expired ids and
    /// tombstones.
    pub(crate) fn apply(&mut self, rules: Rules, value_type: ValueType, entry: &Entry) {
        let before = self.state.clone();
        let commit_ts = match entry {
            Entry::Fold { commit_ts, origin, to, deltas } => {
                let folded = self.folded[*origin];
                for delta in deltas.iter().filter(|delta| delta.origin_ts > folded) {
                    self.fold(rules, value_type, delta);
                }
                self.folded[*origin] = folded.max(*to);
                *commit_ts
            }
            Entry::Write { commit_ts, id, op, removed_ids } => {
                let at = WritePosition { commit_ts: *commit_ts, ordinal: 0 };
                let write = Write::log(id, at, op, removed_ids);
                rules.merge(value_type, &mut self.state, &write, &mut self.ids);
                *commit_ts
            }
        };
        self.last_commit_ts = commit_ts;
        if rules == Rules::DropDots {
            self.drop_dots();
        }
        if self.state != before {
            self.row_commit_ts = commit_ts;
        }
        let horizon = self.horizon(rules);
        let least = self.folded.iter().fold(self.last_commit_ts.time, |a, b| a.min(*b));
        self.ids.retain(|id, _| match rules {
            Rules::DropIdsEarly => least < id.birth,
            _ => !horizon.can_drop_id(id.birth),
        });
        let can_drop = match rules {
            Rules::DropDeletedEarly => true,
            _ => horizon.can_drop_tombstone(self.row_commit_ts),
        };
        if can_drop && !self.state.exists() && self.state.version.is_some() {
            self.state = State::default();
            self.dropped = true;
        }
    }

    fn horizon(&self, rules: Rules) -> Horizon {
        let mut folded = self.folded;
        folded.sort();
        let least = usize::from(rules == Rules::WithoutIdle);
        Horizon::new(self.last_commit_ts, folded[least..].iter().copied())
    }

    pub(crate) fn fold(&mut self, rules: Rules, value_type: ValueType, delta: &Delta) {
        let mut delta = delta.clone();
        if rules == Rules::DropDots && !delta.removed_ids.is_empty() {
            delta.removed_ids.push(dotless());
        }
        rules.merge(value_type, &mut self.state, &delta.write(), &mut self.ids);
        if rules == Rules::DropDots {
            self.ids.remove(&dotless());
        }
    }

    /// Keeps one element of each name, without its real id.
    fn drop_dots(&mut self) {
        if let Content::Live(elements) = &mut self.state.content {
            elements.dedup_by(|a, b| a.name == b.name);
            for Element { id, .. } in elements {
                *id = dotless();
            }
        }
    }
}

fn dotless() -> OperationId {
    OperationId {
        birth: Timestamp::ZERO,
        client: ClientId([0; 16]),
        sequence: 0,
        kind: OperationKind::Log,
    }
}
