//! Quarantines replicas that cannot be opened or read, and lets a snapshot from the range's leader replace them.
//!
//! ```text
//!   quarantined ── the planner names the next generation on this node ──▶ snapshot expected ──▶ replaced, opened
//! ```
//!
//! The damaged replica stays on the disk until the whole snapshot is durable. The node remains an origin of the range:
//! it keeps its stream, so no unfolded write is lost.

use latitude_directory::{Directory, RangeRecord};
use latitude_types::ReplicaId;

use super::expect;
use crate::kv::Kv;
use crate::replica::lost_rows::is_disabled;
use crate::replica::quarantine::with_remedy;
use crate::replica::stored::{StoredReplicas, is_kept};

/// Quarantines a replica that is not open. The node's other replicas continue.
pub(super) fn quarantine(kv: &Kv, record: &RangeRecord, cause: &str) {
    let is_last =
        record.held().count() == 1 && is_disabled(&*kv.host.engine, record.id) == Ok(true);
    let reason = match is_last {
        true => format!(
            "{cause}. The range has no other replica: run `latitude salvage` on the copy of the store, drop the \
             keyspace, and restore it"
        ),
        false => with_remedy(&kv.host, cause),
    };
    tracing::error!(%reason, "replica quarantined: it neither votes nor serves until it is rebuilt");
    kv.replicas.quarantined.lock().insert(record.id, reason);
    kv.streams.on_open_failed(record.id);
    // Unknown members would keep the writes of all other ranges from becoming stable.
    if record.log_only || is_last {
        kv.streams.ignore_members(record.id);
    }
}

/// Expects a snapshot for each stored replica that is to be replaced.
pub(super) async fn prepare(
    kv: &Kv,
    stored: &StoredReplicas,
    directory: &Directory,
) -> Result<(), String> {
    let expected = kv.replicas.registry.expected();
    for (range, held) in stored.iter() {
        let Some(record) = directory.range(range) else { continue };
        let Some(wanted) = wanted_instead(held, record) else { continue };
        let may_create = may_create(wanted, held, record);
        let must_stop = wanted != held || may_create && kv.replicas.is_quarantined(range);
        if !must_stop || expected.iter().any(|creation| creation.range() == range) {
            continue;
        }
        kv.replicas.close(range).await;
        if !kv.replicas.is_quarantined(range) {
            // It opened after a restart, or a rebuild was cancelled after it had replaced the replica.
            let cause = format!("replica {held} of range {range} is superseded by {wanted}");
            quarantine(kv, record, &cause);
        }
        if may_create {
            expect(kv, stored, directory, wanted, record)?;
        }
    }
    Ok(())
}

/// The replica that the record wants in the place of the stored one, which may be the same. `None`: the stored one
/// is to be deleted.
fn wanted_instead(held: ReplicaId, record: &RangeRecord) -> Option<ReplicaId> {
    let joining = record.joining().filter(|replica| replica.node == held.node);
    joining.or_else(|| record.replica_on(held.node)).filter(|_| is_kept(held, record))
}

/// A voter never returns under an id that it has used, because it has forgotten its votes. A leaving replica does not
/// vote, and must run once more to seal its origin.
fn may_create(wanted: ReplicaId, held: ReplicaId, record: &RangeRecord) -> bool {
    wanted.generation > held.generation || record.leaving().contains(&wanted)
}
