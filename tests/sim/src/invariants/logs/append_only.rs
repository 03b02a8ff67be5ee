//! Leader append-only: a leader neither overwrites nor deletes entries of its log, except for purged ones.
//!
//! Source: Ongaro and Ousterhout, "In search of an understandable consensus algorithm" (2014), figure 3.

use latitude_consensus::LeaderToken;
use latitude_consensus::inspect::EntryId;
use latitude_types::RangeId;

use crate::violation::{Check, Violation};

/// An unpurged entry is deleted or overwritten. `leads` is the replica's leadership, if it has one.
pub(super) fn changes(
    range: RangeId,
    entry: EntryId,
    leads: Option<LeaderToken>,
) -> Option<Violation> {
    let leader = leads?;
    Some(
        Check::AppendOnly.found(format!("{range} loses {entry:?} while its replica is {leader:?}")),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::super::super::applied::AppliedEntries;
    use super::super::tests::{append, cut, id, log_of, vote};
    use super::*;

    #[test]
    fn only_a_follower_may_truncate_or_overwrite_its_log() {
        let host: Arc<str> = "node-1".into();
        let (applied, none) = (AppliedEntries::default(), BTreeSet::new());
        let mut logs = log_of(&host, &[id(1, 1), id(1, 2), id(1, 3)]);
        assert_eq!(vote(&mut logs, &host, 2, 1, false), None);
        assert!(logs.writes(&host, &cut(3), &applied, &none).is_empty(), "only a candidate");
        assert_eq!(vote(&mut logs, &host, 2, 1, true), None);
        let found = logs.writes(&host, &cut(2), &applied, &none);
        assert_eq!(found.first().map(|found| found.check), Some(Check::AppendOnly));
        assert_eq!(append(&mut logs, &host, id(2, 1), 7), Some(Check::AppendOnly));
        assert_eq!(vote(&mut logs, &host, 3, 2, true), None);
        assert_eq!(append(&mut logs, &host, id(3, 1), 8), None, "another leads");
    }
}
