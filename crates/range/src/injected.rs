//! The bodies of the bugs that tests inject into a merge. Each function has no effect unless its bug is on.

use latitude_crdt::{Content, Element, Ids, Op};
use latitude_probe::InjectedBug;
use latitude_types::{ClientId, CommitTimestamp, KeyspaceId, OperationId};

use crate::delta::Delta;
use crate::id_rows::StagedIds;
use crate::result::ApplyError;
use crate::staged::Staged;

/// Whether a bug skips the fold of a delta, because its id is known or its TTL has passed.
pub(crate) fn skips_fold(
    delta: &Delta,
    keyspace: KeyspaceId,
    commit_ts: CommitTimestamp,
    staged: &mut Staged<'_>,
) -> Result<bool, ApplyError> {
    let ids = StagedIds { staged, keyspace, key: &delta.key };
    if InjectedBug::RemoveSkipped.is_on() && ids.status(&delta.id)?.is_some() {
        return Ok(true);
    }
    let is_expired = |ttl_ms| delta.id.birth.plus_ms(ttl_ms) <= commit_ts.time;
    Ok(InjectedBug::ExpiredFoldSkipped.is_on() && delta.ttl_ms().is_some_and(is_expired))
}

/// The delta's id. With the bug, each origin's copy of an add has its own id.
pub(crate) fn folded_id(delta: &Delta) -> OperationId {
    let mut id = delta.id;
    if InjectedBug::CountedTwice.is_on() && matches!(delta.op, Op::Add { .. }) {
        id.sequence += u64::from(delta.origin.0) << 32;
    }
    id
}

/// With the bug, folded elements lose the ids by which a removal names them.
pub(crate) fn drop_live_ids(content: &mut Content) {
    if let Content::Live(elements) = content
        && InjectedBug::LiveIdsDropped.is_on()
    {
        let folded = |element: &Element| element.logged.is_none();
        for element in elements.iter_mut().filter(|element| folded(element)) {
            element.id.client = ClientId::default();
        }
        elements.dedup_by(|a, b| folded(a) && folded(b) && a.name == b.name);
    }
}
