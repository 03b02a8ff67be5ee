//! Keeps the catalog current.
//!
//! A node with a replica of the meta range reads the directory from that replica after each applied entry.
//! Any other node polls all nodes that have one, because none of them knows whether it has the latest
//! version. [`Replicas::refresh_catalog`] is a linearizable read, for requests that name a record which the
//! catalog lacks.

use std::future::{pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_consensus::Group;
use latitude_directory::{Directory, RangeRecord};
use latitude_rpc::error_from_status;
use latitude_rpc::pb::peer as pb;
use latitude_types::{CommitTimestamp, Error, NodeId, RangeId, Reason};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Replicas;
use crate::cluster::Cluster;
use crate::cluster::catalog::{MetaRows, WireRows, assemble, from_wire, read_rows, to_wire};
use crate::host::Host;

/// How often a node without the meta range polls. It polls at once when a request finds the catalog stale.
const POLL_EVERY: Duration = Duration::from_secs(1);

const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// If no replica of the meta range has replied for this long, all other nodes are polled too.
const POLL_ALL_AFTER: Duration = Duration::from_secs(3);

/// The timeout of each of the two steps of a refresh, in addition to [`REFRESH_ROUND_TRIPS`].
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The round trips allowed per step: for a new connection, the request, and the leader's round with a quorum.
const REFRESH_ROUND_TRIPS: u32 = 4;

/// How long a replica that is not the leader is retried, in addition to the round trips. Covers a leader
/// transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(400);

/// The delay before the request is also sent to the next replica.
const HEDGE_AFTER: Duration = Duration::from_millis(150);

impl Replicas {
    /// Waits briefly until the catalog is at least as new as the start of this call. Returns whether it is.
    ///
    /// Only the leader of the meta range knows the latest version. The request goes to the presumed leader
    /// first, then to the other replicas at short intervals, so that an unreachable node does not block it.
    pub(crate) async fn refresh_catalog(&self) -> bool {
        let meta = self.get(RangeId::META);
        let own = meta.as_ref().map(|meta| meta.group.replica().node);
        let leader = meta.and_then(|meta| meta.group.leadership().leader).map(|leader| leader.node);
        let mut holders: Vec<_> = own.into_iter().chain(others_with_meta(&self.cluster)).collect();
        holders.sort_by_key(|node| Some(*node) != leader);
        let far = REFRESH_ROUND_TRIPS * self.cluster.peers.round_trip_max();
        let transferred = Instant::now() + TRANSFER_TIMEOUT + far;
        let requests = holders.into_iter().zip(0..).map(|(node, place)| async move {
            if place > 0 {
                sleep(HEDGE_AFTER * place).await;
            }
            loop {
                match proved_version(self, node).await {
                    // Leadership may be moving to this node.
                    Err(Reason::NotLeader | Reason::NoLeader) if Instant::now() < transferred => {
                        sleep(HEDGE_AFTER).await
                    }
                    proved => return proved.ok(),
                }
            }
        });
        let requests: FuturesUnordered<_> = requests.map(FutureExt::boxed).collect();
        let newest = async { pin!(requests.filter_map(ready)).next().await };
        let step_timeout = REFRESH_TIMEOUT + far;
        let Ok(Some(version)) = timeout(step_timeout, newest).await else { return false };
        let reached = self
            .cluster
            .catalog
            .wait_for(|directory| (directory.version() >= version).then_some(()));
        timeout(step_timeout, reached).await.is_ok()
    }
}

/// The version of the directory after a strict read at a node.
async fn proved_version(replicas: &Replicas, node: NodeId) -> Result<u64, Reason> {
    let cluster_incarnation = replicas.cluster.incarnation();
    let request = pb::DirectoryRequest { version: u64::MAX, strict: true, cluster_incarnation };
    let reply = if replicas.cluster.node().is_ok_and(|own| own == node) {
        serve_directory(replicas, &request).await
    } else {
        let mut client = replicas.cluster.peers.client(node).map_err(|_| Reason::Unreachable)?;
        let reply = client.directory(request).await;
        reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
    };
    reply.map(|reply| reply.version).map_err(|error| error.reason)
}

/// Serves another node's request for the directory.
pub(crate) async fn serve_directory(
    replicas: &Replicas,
    request: &pb::DirectoryRequest,
) -> Result<pb::DirectoryReply, Error> {
    let no_replica =
        || Error::new(Reason::RangeNotHere, "this node has no replica of the meta range");
    if request.strict {
        let meta = replicas.get(RangeId::META).ok_or_else(no_replica)?;
        meta.strict_read_barrier(CommitTimestamp::ZERO).await?;
    }
    let Some(group) = replicas.registry.get(RangeId::META) else {
        return serve_from_catalog(&replicas.cluster, request).ok_or_else(no_replica);
    };
    let applied = group.applied_position().0.index;
    if applied <= request.version {
        return Ok(pb::DirectoryReply { version: applied, directory: None });
    }
    let membership = replicas.cluster.membership().ok_or_else(|| {
        Error::new(Reason::NotInitialized, "this node has not joined a cluster yet")
    })?;
    let (version, rows) = read(&replicas.host, &group)?;
    let rows = WireRows { meta: membership.meta.encode(), rows };
    let bytes = postcard::to_stdvec(&rows).expect("directory rows always serialize");
    Ok(pb::DirectoryReply { version, directory: Some(bytes.into()) })
}

/// Serves the request from this node's cached copy, for a node that has found no replica of the meta range.
fn serve_from_catalog(
    cluster: &Cluster,
    request: &pb::DirectoryRequest,
) -> Option<pb::DirectoryReply> {
    let directory = cluster.catalog.current();
    let version = directory.version();
    if request.strict || version == 0 {
        return None;
    }
    let is_newer = version > request.version;
    let encoded = is_newer.then(|| to_wire(&directory).into());
    Some(pb::DirectoryReply { version, directory: encoded })
}

/// Reads the applied index and the rows of the meta range from one snapshot of this node's replica.
pub(crate) fn read(host: &Host, group: &Group) -> Result<(u64, MetaRows), Error> {
    let snapshot = host.engine.snapshot();
    let version = group.applied_in(&*snapshot);
    let version = version.map_err(|error| Error::new(Reason::Internal, error.to_string()))?.index;
    Ok((version, read_rows(&*snapshot)?))
}

/// The other nodes that have a replica of the meta range, according to the catalog.
fn others_with_meta(cluster: &Cluster) -> Vec<NodeId> {
    let (own, directory) = (cluster.node().ok(), cluster.catalog.current());
    let replicas = directory.range(RangeId::META).into_iter().flat_map(|meta| meta.replicas());
    replicas.map(|replica| replica.node).filter(|node| Some(*node) != own).collect()
}

/// Keeps the catalog current until the node stops.
pub(super) async fn run(replicas: Arc<Replicas>) {
    loop {
        match replicas.registry.get(RangeId::META) {
            Some(group) => tokio::select! {
                biased;
                () = follow(&replicas.cluster, &group) => {}
                () = poll_if_left_out(&replicas.cluster, &group) => {}
            },
            None => tokio::select! {
                biased;
                () = own_replica(&replicas) => {}
                () = poll_meta_replicas(&replicas.cluster) => {}
            },
        }
    }
}

/// Resolves when this node's own replica of the meta range has been opened.
async fn own_replica(replicas: &Replicas) {
    let mut behind = replicas.cluster.catalog.watch_refresh_requests();
    while replicas.registry.get(RangeId::META).is_none() {
        // Opening the replica marks the catalog as stale.
        if behind.changed().await.is_err() {
            pending::<()>().await;
        }
    }
}

/// Updates the catalog from this node's replica of the meta range, until the replica stops.
async fn follow(cluster: &Cluster, group: &Group) {
    let mut applied = pin!(group.watch_applied());
    loop {
        let read = cluster.membership().map(|membership| {
            let (version, rows) = read(&cluster.host, group)?;
            assemble(version, membership.meta.clone(), &membership.founders, rows)
        });
        match read {
            Some(Ok(directory)) => cluster.catalog.offer(directory),
            Some(Err(error)) => tracing::error!(%error, "cannot read the meta range"),
            None => {}
        }
        if applied.next().await.is_none() {
            return;
        }
    }
}

/// Polls the other nodes while this node's replica of the meta range may be stale: it has no leader, or was
/// removed from the range. A removed member does not learn of its removal from its log.
async fn poll_if_left_out(cluster: &Cluster, group: &Group) {
    loop {
        sleep(POLL_EVERY).await;
        let (own, directory) = (group.replica(), cluster.catalog.current());
        let is_member = |meta: &Arc<RangeRecord>| {
            meta.voters.iter().chain(&meta.learners).any(|replica| *replica == own)
        };
        if group.leadership().leader.is_none()
            || !directory.range(RangeId::META).is_some_and(is_member)
        {
            poll_all_nodes(cluster).await;
        }
    }
}

/// Polls every other node once.
async fn poll_all_nodes(cluster: &Cluster) {
    let (own, directory) = (cluster.node().ok(), cluster.catalog.current());
    let others = directory.nodes().map(|node| node.id).filter(|node| Some(*node) != own);
    let requests = others.map(|node| async move {
        if let Some(Some(directory)) = fetch(cluster, node).await {
            cluster.catalog.offer(directory);
        }
    });
    join_all(requests.collect::<Vec<_>>()).await;
}

/// Polls each replica of the meta range independently, so that a partitioned or lagging one delays no other.
/// While none replies, polls all nodes, because the meta range may have moved. Returns when the set of
/// replicas changes.
async fn poll_meta_replicas(cluster: &Cluster) {
    loop {
        let holders = others_with_meta(cluster);
        let answered = Mutex::new(Instant::now());
        let requests = holders.iter().map(|node| poll_node(cluster, *node, &answered));
        let requests = async {
            join_all(requests).await;
            // There is no replica to poll.
            pending::<()>().await;
        };
        let moved = async {
            loop {
                sleep(POLL_EVERY).await;
                if others_with_meta(cluster) != holders {
                    return;
                }
                let silent = answered.lock().elapsed();
                if silent > POLL_ALL_AFTER {
                    poll_all_nodes(cluster).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = requests => {}
            () = moved => {}
        }
    }
}

async fn poll_node(cluster: &Cluster, node: NodeId, answered: &Mutex<Instant>) {
    let mut behind = cluster.catalog.watch_refresh_requests();
    loop {
        if let Some(newer) = fetch(cluster, node).await {
            *answered.lock() = Instant::now();
            if let Some(directory) = newer {
                cluster.catalog.offer(directory);
            }
        }
        // Wake early if a request finds the catalog stale, even if it did so during the last poll.
        let _ = timeout(POLL_EVERY, behind.changed()).await;
    }
}

/// Fetches a node's directory. Returns `Some(None)` if it is not newer than the catalog, and `None` without a
/// valid reply.
async fn fetch(cluster: &Cluster, node: NodeId) -> Option<Option<Directory>> {
    let membership = cluster.membership()?;
    let mut client = cluster.peers.client(node).ok()?;
    let version = cluster.catalog.current().version();
    let request =
        pb::DirectoryRequest { version, strict: false, cluster_incarnation: cluster.incarnation() };
    let reply = timeout(POLL_TIMEOUT, client.directory(request)).await.ok()?.ok()?;
    let pb::DirectoryReply { version, directory } = reply.into_inner();
    let Some(directory) = directory else { return Some(None) };
    let read = from_wire(version, &directory, &membership.founders);
    read.inspect_err(
        |error| tracing::warn!(peer = %node, %error, "cannot decode the directory from a peer"),
    )
    .ok()
    .map(Some)
}
