//! Finds a keyspace by its name. The node's directory may be old, so only a refreshed one denies a name.

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::KeyspaceRecord;
use latitude_types::{Error, KeyspaceId, Reason};
use tokio::time::{Instant, timeout_at};

use crate::cluster::peers::Peers;
use crate::cluster::startup::StartupPhase;
use crate::replica::catalog_sync;
use crate::shared::Shared;

/// A call without a deadline waits so long for a refresh, and so many round trips.
///
/// The SDK waits about a second. So over the wide area it gives up first on a node that is cut off, and reports that node
/// as unreachable. A shorter wait would refuse calls in a healthy cluster.
const PATIENCE: (Duration, u32) = (Duration::from_millis(750), 8);

/// The keyspace of that name, for a call without a deadline.
pub(crate) async fn keyspace(shared: &Shared, name: &str) -> Result<Arc<KeyspaceRecord>, Error> {
    let round_trip = shared.peers.get().map(Peers::round_trip_max).unwrap_or_default();
    keyspace_until(shared, name, None, || Instant::now() + PATIENCE.0 + PATIENCE.1 * round_trip)
        .await
}

/// The keyspace to which a listing is limited. `None`: the name is empty, and all are listed.
pub(crate) async fn listed(shared: &Shared, name: &str) -> Result<Option<KeyspaceId>, Error> {
    match name {
        "" => Ok(None),
        name => Ok(Some(keyspace(shared, name).await?.id)),
    }
}

/// The keyspace of that name, and with that id if one is `known`. A refresh ends at the instant that `until` returns.
pub(crate) async fn keyspace_until(
    shared: &Shared,
    name: &str,
    known: Option<KeyspaceId>,
    until: impl FnOnce() -> Instant,
) -> Result<Arc<KeyspaceRecord>, Error> {
    let found = shared.catalog.current().keyspace(name, known).cloned();
    if found.is_ok() {
        return found;
    }
    // One look that is not older than the question: what was created before it is there.
    let is_current = refresh_until(shared, until()).await;
    let directory = shared.catalog.current();
    if directory.version() == 0 {
        if let Some(why) = shared.identity.lock().quarantine.clone() {
            return Err(Error::new(Reason::ReplicaQuarantined, why));
        }
        let message =
            "this node has not heard yet which keyspaces there are: too few others answer it";
        return Err(Error::new(Reason::Unreachable, message));
    }
    let found = directory.keyspace(name, known).cloned();
    // Every cluster has that one, from the end of its founding on: what lacks it is not the whole directory.
    if found.is_err() && directory.keyspace(DEFAULT, None).is_err() {
        return Err(StartupPhase::Learning.error());
    }
    if found.is_err() && !is_current {
        let message = format!(
            "this node does not know the keyspace {name:?}, and cannot learn whether it exists: ask another one"
        );
        return Err(Error::new(Reason::NoQuorum, message));
    }
    found
}

/// Refreshes the directory. Returns whether it was current by then.
pub(crate) async fn refresh_until(shared: &Shared, until: Instant) -> bool {
    // Boxed, or every command would carry the room for it.
    timeout_at(until, Box::pin(catalog_sync::refresh(shared))).await.unwrap_or(false)
}

/// The keyspace that every cluster has.
pub(crate) const DEFAULT: &str = "default";
