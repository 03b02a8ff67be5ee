//! Ends the open transactions of a store that no node runs on.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_types::{KeySpan, OperationId};

use crate::decision::Decision;
use crate::range::Range;
use crate::record::Record;
use crate::result::ApplyError;
use crate::span_set::pieces;
use crate::staged::Staged;
use crate::step::{Outcome, Vote};

/// Applies each transaction of which these ranges have all yes votes or a commit, or that has a decision. Their bases then
/// differ from their logs. Returns a record for each transaction that has writes here, and whose outcome they do not know.
pub fn settle_outside_log(
    ranges: &[Range],
    decisions: &[(OperationId, Decision)],
    staged: &mut Staged<'_>,
) -> Result<Vec<Arc<Record>>, ApplyError> {
    let mut unknown = BTreeMap::new();
    for range in ranges {
        for record in range.locks().records().filter(|record| !record.writes.is_empty()) {
            let decided = decisions
                .iter()
                .find(|(id, decision)| *id == record.id && decision.ends(record))
                .map(|(_, decision)| Outcome::Committed(decision.version));
            match decided.or_else(|| Outcome::decide(votes(ranges, record))) {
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

/// The vote for each key of a transaction, and for each piece of its spans. `None`: these ranges lack it.
fn votes(ranges: &[Range], record: &Record) -> Vec<Option<Vote>> {
    let keys = record.attempt.keys.iter().map(|(keyspace, key)| (*keyspace, KeySpan::of_key(key)));
    let mut votes = Vec::new();
    for (keyspace, span) in keys.chain(record.attempt.reads.spans.iter().cloned()) {
        let owner = |key: &[u8]| {
            ranges
                .iter()
                .find(|range| range.meta().keyspace == keyspace && range.meta().span.contains(key))
        };
        let pieces = pieces(span, |key| Some(&owner(key)?.meta().span));
        votes
            .extend(pieces.map(|piece| owner(piece.start())?.vote(&record.id, record.fingerprint)));
    }
    votes
}
