//! Retires dropped keyspaces, merged ranges and departed nodes, so that tokens and new rows omit them.
//!
//! ```text
//!   pending in version v ─▶ every node: its store matches v durably ─▶ write the ids ─▶ delete the old rows
//! ```
//!
//! A node that has missed a drop or a move still serves its old replica, and only the token shows that the replica is
//! behind. So all nodes must confirm. `docs/internals/retirement.md` has the argument.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use latitude_directory::{Directory, Retired, key};
use latitude_range::{Origin, OriginState};
use latitude_rpc::pb::peer::Reconciled;
use latitude_types::{Error, NodeId, RangeId, Reason, ReplicaId};
use tokio::time::{Instant, sleep, timeout};

use crate::kv::Kv;
use crate::kv::meta::{self, WRITE_WITHIN};
use crate::replica::stored::StoredReplicas;

/// The time that the nodes get to act on a directory, and so the pause between two attempts.
const PAUSE: Duration = Duration::from_secs(2);

/// Retires ids while this node leads the meta range, until the node stops.
pub(super) async fn run(kv: Arc<Kv>) {
    let mut changes = kv.cluster.catalog.watch();
    loop {
        let directory = Arc::clone(&changes.borrow_and_update());
        if !directory.awaits_retirement() {
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        }
        sleep(PAUSE).await;
        if kv.replicas.get(RangeId::META).is_some_and(|meta| meta.leads())
            && let Err(error) = Box::pin(retire(&kv, &directory)).await
        {
            tracing::debug!(%error, "cannot retire dropped keyspaces and departed nodes yet");
        }
    }
}

/// Each confirmation stays true, so an outdated directory or a former leader does no harm. A node that joins later
/// gets only replicas from later directories.
async fn retire(kv: &Kv, directory: &Directory) -> Result<(), Error> {
    let nodes = kv.cluster.other_nodes();
    if !nodes.iter().all(|node| kv.cluster.is_live(*node)) {
        return Ok(());
    }
    let mut reports = try_join_all(nodes.into_iter().map(|node| request(kv, node))).await?;
    reports.push(report(kv).await.map_err(|why| Error::new(Reason::Internal, why))?);
    let known = kv.cluster.catalog.current().retired().clone();
    let Some(retired) = confirmed(known.clone(), directory, &reports) else { return Ok(()) };
    if let Some(row) = retired.row().filter(|_| retired != known) {
        meta::replace_row(kv, &key::retired(), known.row(), row).await?;
    }
    delete_dropped_rows(kv, directory).await
}

/// Adds the pending ids that the reports of all nodes confirm. `None` if a store is behind the directory.
fn confirmed(
    mut retired: Retired,
    directory: &Directory,
    reports: &[Reconciled],
) -> Option<Retired> {
    if reports.iter().any(|report| report.directory_version < directory.version()) {
        return None;
    }
    retired.add_dropped(directory);
    if reports.iter().all(|report| report.has_all_seals) {
        retired.add_departed(directory);
    }
    Some(retired)
}

async fn request(kv: &Kv, node: NodeId) -> Result<Reconciled, Error> {
    match timeout(WRITE_WITHIN, kv.cluster.peers.reconciled(node)).await {
        Ok(reply) => reply.map_err(|error| Error::new(Reason::Unreachable, error.0)),
        Err(_) => Err(Error::new(Reason::Unreachable, format!("the request to {node} timed out"))),
    }
}

async fn delete_dropped_rows(kv: &Kv, directory: &Directory) -> Result<(), Error> {
    let (keys, deadline) =
        (Vec::from_iter(directory.rows_of_dropped()), Instant::now() + WRITE_WITHIN);
    try_join_all(keys.iter().map(|key| meta::delete_by(kv, key, deadline))).await?;
    for record in Vec::from_iter(directory.dropped_keyspaces()) {
        // A new keyspace may have taken the name.
        meta::delete_unchanged(kv, record, deadline).await?;
    }
    Ok(())
}

/// Reports how far this node's store follows the directory.
pub(crate) async fn report(kv: &Kv) -> Result<Reconciled, String> {
    let node = kv.cluster.node().map_err(|error| error.to_string())?;
    let stored = StoredReplicas::load(&*kv.host.engine, node).map_err(|error| error.to_string())?;
    let directory = kv.cluster.catalog.current();
    // A parent that lacks a split would serve old values to the sessions of a child that has merged.
    let mut merged = directory.merged_ranges().filter_map(|row| directory.lineage(row.id));
    let has_ancestor = merged.any(|range| !kv.replicas.ancestors(&directory, range).is_empty());
    // No directory below the stored version can create a replica again.
    let version = stored.version().filter(|_| {
        !has_ancestor
            && stored.may_create_from(&directory)
            && stored.unwanted_in(&directory).is_empty()
    });
    let has_all_seals = directory
        .replicas_on(node)
        .all(|(replica, record)| has_seals(kv, &directory, record.id, replica));
    kv.host.committer.durable().await.map_err(|error| error.to_string())?;
    Ok(Reconciled { directory_version: version.unwrap_or(0), has_all_seals })
}

/// Whether a replica has applied the seals of all gone nodes. One that is not open yet may begin with a snapshot from
/// before a seal.
fn has_seals(kv: &Kv, directory: &Directory, range: RangeId, replica: ReplicaId) -> bool {
    let handle = kv.replicas.get(range).filter(|handle| handle.group.replica() == replica);
    let Some(handle) = handle else { return false };
    let lacks_seal =
        |origin: &Origin| directory.is_gone(origin.node) && origin.state < OriginState::Sealed;
    !handle.group.origins().borrow().iter().any(lacks_seal)
}

#[cfg(test)]
mod tests {
    use latitude_directory::NodeRecord;

    use super::*;
    use crate::cluster::catalog::tests::{founder, meta};

    #[test]
    fn one_store_that_is_behind_or_lacks_a_seal_delays_the_retirement_of_a_node() {
        let gone: NodeRecord = founder(4).forget();
        let (row_key, row) = (key::node(gone.id), gone.encode());
        let directory = Directory::from_rows(9, meta(), [(row_key.as_bytes(), &row[..])]).unwrap();
        let is_retired = |directory_version, has_all_seals| {
            let ahead = Reconciled { directory_version: 10, has_all_seals: true };
            let reports = [ahead, Reconciled { directory_version, has_all_seals }];
            Some(confirmed(Retired::default(), &directory, &reports)?.has_node(gone.id))
        };
        assert_eq!(is_retired(8, true), None);
        assert_eq!(is_retired(9, false), Some(false));
        assert_eq!(is_retired(9, true), Some(true));
    }
}
