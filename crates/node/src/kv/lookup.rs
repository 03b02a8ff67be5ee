//! Finds a keyspace by name. This node's directory may be stale, so it is refreshed before a name is reported
//! as unknown.

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::KeyspaceRecord;
use latitude_types::{Error, KeyspaceId, Reason};
use tokio::time::{Instant, timeout_at};

use crate::cluster::startup::StartupPhase;
use crate::kv::deadlines::Wait;
use crate::replica::Replicas;

/// How long a call without a deadline waits for a refresh.
///
/// The SDK waits about a second. So over the wide area it gives up first on a node that is cut off, and reports that node
/// as unreachable. A shorter wait would refuse calls in a healthy cluster.
const REFRESH_TIMEOUT: Wait = Wait { fixed: Duration::from_millis(750), round_trips: 8 };

/// The keyspace of that name, for a call without a deadline.
pub(crate) async fn keyspace(
    replicas: &Replicas,
    name: &str,
) -> Result<Arc<KeyspaceRecord>, Error> {
    keyspace_until(replicas, name, None, || REFRESH_TIMEOUT.deadline(&replicas.cluster.peers)).await
}

/// The keyspace to which a listing is limited. `None`: the name is empty, and all are listed.
pub(crate) async fn listed(replicas: &Replicas, name: &str) -> Result<Option<KeyspaceId>, Error> {
    match name {
        "" => Ok(None),
        name => Ok(Some(keyspace(replicas, name).await?.id)),
    }
}

/// The keyspace of that name, and with that id if one is `known`. A refresh ends at the instant that `until` returns.
pub(crate) async fn keyspace_until(
    replicas: &Replicas,
    name: &str,
    known: Option<KeyspaceId>,
    until: impl FnOnce() -> Instant,
) -> Result<Arc<KeyspaceRecord>, Error> {
    let found = replicas.cluster.catalog.current().keyspace(name, known).cloned();
    if found.is_ok() {
        return found;
    }
    // A refresh that starts after the request sees every keyspace created before the request.
    let is_current = refresh_until(replicas, until()).await;
    let directory = replicas.cluster.catalog.current();
    if directory.version() == 0 {
        if let Some(why) = replicas.cluster.identity.lock().quarantine.clone() {
            return Err(Error::new(Reason::ReplicaQuarantined, why));
        }
        let message = "this node has not loaded the list of keyspaces yet, because too many nodes are \
             unreachable: retry, or try another node";
        return Err(Error::new(Reason::Unreachable, message));
    }
    let found = directory.keyspace(name, known).cloned();
    // Every initialized cluster has the default keyspace. A directory without it is incomplete.
    if found.is_err() && directory.keyspace(DEFAULT, None).is_err() {
        return Err(StartupPhase::LoadingDirectory.error());
    }
    if found.is_err() && !is_current {
        let message = format!(
            "this node does not know the keyspace {name:?}, and cannot reach a quorum to check \
             whether it exists: try another node"
        );
        return Err(Error::new(Reason::NoQuorum, message));
    }
    found
}

/// Refreshes the directory. Returns whether that succeeded before `until`.
pub(crate) async fn refresh_until(replicas: &Replicas, until: Instant) -> bool {
    // Boxed, so that this rare path does not enlarge the future of every command.
    timeout_at(until, Box::pin(replicas.refresh_catalog())).await.unwrap_or(false)
}

/// The keyspace that every cluster has.
pub(crate) const DEFAULT: &str = "default";
/// The default keyspace of locks. It is created at its first use.
pub(crate) const LOCKS: &str = "locks";
/// The keyspace in which consumers keep their locks and positions.
pub(crate) const CONSUMERS: &str = "consumers";
