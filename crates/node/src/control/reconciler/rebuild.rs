//! Quarantines replicas that cannot be opened or read, and lets a snapshot from the range's leader replace them.
//!
//! ```text
//!   quarantined ── the planner names the next generation on this node ──▶ snapshot expected ──▶ replaced, opened
//! ```
//!
//! The damaged replica stays on the disk until the whole snapshot is durable. The node remains an origin of the range:
//! it keeps its stream, so no unfolded write is lost.

use std::sync::Arc;

use latitude_directory::{Directory, RangeRecord};
use latitude_types::ReplicaId;

use super::expect;
use crate::replica;
use crate::replica::quarantine::{is_quarantined, with_remedy};
use crate::replica::stored::{StoredReplicas, is_kept};
use crate::shared::Shared;

/// Quarantines a replica that is not open. The node's other replicas continue.
pub(super) fn quarantine(shared: &Shared, record: &RangeRecord, cause: &str) {
    let reason = with_remedy(shared, cause);
    tracing::error!(%reason, "replica quarantined: it neither votes nor serves until it is rebuilt");
    shared.quarantined.lock().insert(record.id, reason);
    shared.streams().cannot_open(record.id);
    if record.log_only {
        shared.streams().expect_no_streams(record.id);
    }
}

/// Expects a snapshot for each stored replica that is to be replaced.
pub(super) async fn prepare(
    shared: &Arc<Shared>,
    replicas: &StoredReplicas,
    directory: &Directory,
) -> Result<(), String> {
    let expected = shared.registry.expected();
    for (range, stored) in replicas.iter() {
        let Some(record) = directory.range(range) else { continue };
        let Some(wanted) = wanted_instead(stored, record) else { continue };
        let may_create = may_create(wanted, stored, record);
        let must_stop = wanted != stored || may_create && is_quarantined(shared, range);
        if !must_stop || expected.iter().any(|creation| creation.range() == range) {
            continue;
        }
        replica::close(shared, range).await;
        if !is_quarantined(shared, range) {
            // It opened after a restart, or a rebuild was cancelled after it had replaced the replica.
            let cause = format!("replica {stored} of range {range} is superseded by {wanted}");
            quarantine(shared, record, &cause);
        }
        if may_create {
            expect(shared, replicas, directory, wanted, record)?;
        }
    }
    Ok(())
}

/// The replica that the record wants in the place of the stored one, which may be the same. `None`: the stored one
/// is to be deleted.
fn wanted_instead(stored: ReplicaId, record: &RangeRecord) -> Option<ReplicaId> {
    let joining = record.joining().filter(|replica| replica.node == stored.node);
    joining.or_else(|| record.replica_on(stored.node)).filter(|_| is_kept(stored, record))
}

/// A voter never returns under an id that it has used, because it has forgotten its votes. A leaving replica does not
/// vote, and must run once more to seal its origin.
fn may_create(wanted: ReplicaId, stored: ReplicaId, record: &RangeRecord) -> bool {
    wanted.generation > stored.generation || record.leaving().contains(&wanted)
}
