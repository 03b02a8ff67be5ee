//! Checks the ranges of a finished plan, because a store cannot undo a plan that it has applied.

use std::collections::{BTreeMap, BTreeSet};

use latitude_directory::RangeRecord;
use latitude_types::{KeySpan, KeyspaceId};

/// Checks that the ranges have distinct ids, and cover each keyspace exactly once (INV-10). Returns the first defect.
pub(crate) fn check_ranges<'a>(
    keyspaces: impl IntoIterator<Item = KeyspaceId>,
    ranges: impl IntoIterator<Item = &'a RangeRecord>,
) -> Result<(), String> {
    let mut by_keyspace: BTreeMap<_, Vec<&KeySpan>> =
        keyspaces.into_iter().map(|keyspace| (keyspace, Vec::new())).collect();
    let mut ids = BTreeSet::new();
    for RangeRecord { id, keyspace, span, .. } in ranges {
        if !ids.insert(*id) {
            return Err(format!("two ranges have the id {id}"));
        }
        let Some(spans) = by_keyspace.get_mut(keyspace) else {
            return Err(format!("{id} belongs to an unknown keyspace"));
        };
        spans.push(span);
    }
    for (KeyspaceId(id), mut spans) in by_keyspace {
        spans.sort_by(|a, b| a.start().cmp(b.start()));
        let is_covered_once = spans.first().is_some_and(|first| first.start().is_empty())
            && spans.windows(2).all(|pair| pair[0].end() == Some(pair[1].start()))
            && spans.last().is_some_and(|last| last.end().is_none());
        if !is_covered_once {
            return Err(format!("its ranges do not cover keyspace {id} exactly once"));
        }
    }
    Ok(())
}
