//! State machine safety: the entry applied at an index of a range is the same on every replica.
//!
//! Source: Ongaro and Ousterhout, "In search of an understandable consensus algorithm" (2014), figure 3.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_consensus::inspect::EntryId;
use latitude_range::Entry;
use latitude_types::{CommitTimestamp, NodeId, RangeId};

use super::logs::Logs;
use crate::violation::{Check, Violation};

/// The entries that any host has applied.
#[derive(Default)]
pub(crate) struct AppliedEntries {
    ranges: BTreeMap<RangeId, BTreeMap<u64, (EntryId, u64)>>,
    /// How far each host has applied each range.
    hosts: BTreeMap<Arc<str>, BTreeMap<RangeId, u64>>,
    /// The commit timestamps of each range's entries, except those that did not increase.
    commit_timestamps: BTreeMap<RangeId, BTreeSet<CommitTimestamp>>,
}

/// An entry that was applied for the first time.
pub(crate) struct FirstApplied {
    pub(crate) range: RangeId,
    pub(crate) index: u64,
    pub(crate) kind: EntryKind,
}

/// The content of an entry.
pub(crate) enum EntryKind {
    /// A command for the range's state machine.
    Command(Box<Entry>),
    /// A membership change.
    Members(BTreeSet<NodeId>),
}

impl AppliedEntries {
    /// A host has opened its store. `ranges` has the applied index of each range.
    pub(crate) fn opened(&mut self, host: &Arc<str>, ranges: BTreeMap<RangeId, u64>) {
        self.hosts.insert(Arc::clone(host), ranges);
    }

    /// A host applies a range up to an entry, from its log. Returns the entries that no host had applied before.
    pub(crate) fn applies(
        &mut self,
        host: &Arc<str>,
        range: RangeId,
        upto: EntryId,
        logs: &Logs,
    ) -> Result<Vec<FirstApplied>, Violation> {
        let before = self.hosts.entry(Arc::clone(host)).or_default().insert(range, upto.index);
        let known = self.ranges.entry(range).or_default();
        let mut first = Vec::new();
        for index in before.map_or(upto.index, |before| before + 1)..=upto.index {
            let Some(row) = logs.entry(host, range, index) else {
                let message = format!("{range} applies entry {index}, which is not in its log");
                return Err(Check::StateMachine.found(message));
            };
            let (id, hash) = (row.entry.id, row.hash);
            if index == upto.index && id != upto {
                let message =
                    format!("{range} reports that it applied {upto:?}, but its log has {id:?}");
                return Err(Check::StateMachine.found(message));
            }
            let mut is_first = false;
            let expected = known.entry(index).or_insert_with(|| {
                is_first = true;
                (id, hash)
            });
            if *expected != (id, hash) {
                let message =
                    format!("{range} applies {id:?}, but another replica applied {:?}", expected.0);
                return Err(Check::StateMachine.found(message));
            }
            if let Some(members) = row.entry.members.as_ref().filter(|_| is_first) {
                let members = members.iter().map(|replica| replica.node).collect();
                first.push(FirstApplied { range, index, kind: EntryKind::Members(members) });
            }
            let command = row.entry.command.as_ref().filter(|_| is_first);
            if let Some(Ok(entry)) = command.map(|command| Entry::decode(command)) {
                let commit_timestamps = self.commit_timestamps.entry(range).or_default();
                if commit_timestamps.last().is_none_or(|last| *last < entry.commit_ts) {
                    commit_timestamps.insert(entry.commit_ts);
                }
                first.push(FirstApplied {
                    range,
                    index,
                    kind: EntryKind::Command(Box::new(entry)),
                });
            }
        }
        Ok(first)
    }

    /// A frozen base has ignored the entry with this commit timestamp.
    pub(crate) fn forget_commit_ts(&mut self, range: RangeId, commit_ts: CommitTimestamp) {
        self.commit_timestamps.entry(range).or_default().remove(&commit_ts);
    }

    /// A snapshot has brought a host up to an entry.
    pub(crate) fn installed(
        &mut self,
        host: &Arc<str>,
        range: RangeId,
        upto: EntryId,
    ) -> Option<Violation> {
        self.hosts.entry(Arc::clone(host)).or_default().insert(range, upto.index);
        let known = self.id(range, upto.index).filter(|known| *known != upto)?;
        let message =
            format!("{range} installs a snapshot up to {upto:?}, but {known:?} was applied");
        Some(Check::StateMachine.found(message))
    }

    /// The entry that was applied at an index.
    pub(crate) fn id(&self, range: RangeId, index: u64) -> Option<EntryId> {
        self.ranges.get(&range)?.get(&index).map(|(id, _)| *id)
    }

    /// All entries of a range that were applied, by index.
    pub(crate) fn of(&self, range: RangeId) -> impl Iterator<Item = (u64, EntryId)> {
        self.ranges.get(&range).into_iter().flatten().map(|(index, (id, _))| (*index, *id))
    }

    /// How far a host has applied a range.
    pub(crate) fn by(&self, host: &Arc<str>, range: RangeId) -> Option<u64> {
        self.hosts.get(host)?.get(&range).copied()
    }

    /// The last commit timestamp of a range at or below `up_to`, of the entries that any host has applied.
    pub(crate) fn last_commit_ts(
        &self,
        range: RangeId,
        up_to: CommitTimestamp,
    ) -> Option<CommitTimestamp> {
        self.commit_timestamps.get(&range)?.range(..=up_to).next_back().copied()
    }

    #[cfg(test)]
    pub(crate) fn with(range: RangeId, entries: &[EntryId]) -> Self {
        let entries = entries.iter().map(|id| (id.index, (*id, id.leader.term))).collect();
        Self { ranges: BTreeMap::from([(range, entries)]), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::super::logs::tests::{RANGE, id, log_of};
    use super::*;

    #[test]
    fn another_entry_at_an_index_that_was_applied_is_a_violation() {
        let (a, b): (Arc<str>, Arc<str>) = ("node-1".into(), "node-2".into());
        let mut applied = AppliedEntries::default();
        let check =
            |applies: Result<Vec<FirstApplied>, Violation>| applies.err().map(|found| found.check);
        let logs = log_of(&a, &[id(1, 1), id(1, 2)]);
        applied.opened(&a, BTreeMap::from([(RANGE, 0)]));
        assert_eq!(check(applied.applies(&a, RANGE, id(1, 2), &logs)), None);
        assert_eq!(applied.by(&a, RANGE), Some(2));
        let logs = log_of(&b, &[id(1, 1), id(2, 2)]);
        applied.opened(&b, BTreeMap::from([(RANGE, 0)]));
        assert_eq!(check(applied.applies(&b, RANGE, id(1, 1), &logs)), None);
        assert_eq!(check(applied.applies(&b, RANGE, id(2, 2), &logs)), Some(Check::StateMachine));
        assert_eq!(applied.installed(&b, RANGE, id(1, 2)), None);
        assert!(applied.installed(&b, RANGE, id(2, 2)).is_some());
    }

    #[test]
    fn an_applied_entry_is_in_the_log() {
        let host: Arc<str> = "node-1".into();
        let mut applied = AppliedEntries::default();
        applied.opened(&host, BTreeMap::from([(RANGE, 1)]));
        let logs = log_of(&host, &[id(1, 1)]);
        assert!(applied.applies(&host, RANGE, id(1, 2), &logs).is_err());
    }
}
