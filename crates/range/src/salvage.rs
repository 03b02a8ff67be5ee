//! Ends the open transactions of a store that no node runs on.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::range::Range;
use crate::record::Record;
use crate::result::ApplyError;
use crate::staged::Staged;
use crate::step::Outcome;

/// Applies each transaction of which these ranges have all yes votes, or a commit. Their bases then differ from their
/// logs. Returns a record for each transaction that has writes here, and whose outcome they do not know.
pub fn settle_outside_log(
    ranges: &[Range],
    staged: &mut Staged<'_>,
) -> Result<Vec<Arc<Record>>, ApplyError> {
    let mut unknown = BTreeMap::new();
    for range in ranges {
        for record in range.locks().records().filter(|record| !record.writes.is_empty()) {
            let votes = record.attempt.keys.iter().map(|(keyspace, key)| {
                let owner = ranges.iter().find(|range| range.meta().holds(*keyspace, key))?;
                owner.vote(&record.id, record.fingerprint)
            });
            match Outcome::decide(votes) {
                Some(Outcome::Committed(version)) => {
                    let mut commit_ts = range.last_commit_ts();
                    commit_ts.time = commit_ts.time.max(version.time);
                    record.write(range.meta(), commit_ts, version, staged)?;
                }
                Some(Outcome::Aborted(abort)) if !abort.may_have_committed() => {}
                _ => drop(unknown.insert(record.id, Arc::clone(record))),
            }
        }
    }
    Ok(unknown.into_values().collect())
}
