//! Keeps the catalog current.
//!
//! A node with a replica of the meta range reads the directory from that replica after each applied entry. Any other
//! node polls all nodes that have one, because none of them knows whether it has the latest version. [`Replicas::refresh_catalog`]
//! is a
//! linearizable read, for requests that name a record which the catalog lacks.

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

/// How often a node without the meta range asks, unless it is told that it is behind.
const POLL_EVERY: Duration = Duration::from_secs(1);

const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// While the nodes that have the meta range have not answered for so long, all others are asked as well.
const POLL_ALL_AFTER: Duration = Duration::from_secs(3);

/// A question about a keyspace that is not known here waits, in each of two steps, at most this long ...
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// ... and so many round trips: for a new connection, the question, and the leader's round with a quorum.
const REFRESH_ROUND_TRIPS: u32 = 4;

/// A replica that does not lead is asked again for so long, and the same round trips: enough for a leader transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(400);

/// After so long without an answer the next one is asked as well.
const HEDGE_AFTER: Duration = Duration::from_millis(150);

impl Replicas {
    /// Waits, for a moment, until the catalog is not older than this call. Whether it is not.
    ///
    /// Only the leader of the meta range can tell. The replica that is thought to lead is asked first, and each other one a
    /// little after the one before, so that a silent one keeps from nothing.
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
                    // The leadership may be on its way to this node.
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
    let request = pb::DirectoryRequest { version: u64::MAX, strict: true };
    let reply = if replicas.cluster.node().is_ok_and(|own| own == node) {
        serve_directory(replicas, &request).await
    } else {
        let mut client = replicas.cluster.peers.client(node).map_err(|_| Reason::Unreachable)?;
        let reply = client.directory(request).await;
        reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
    };
    reply.map(|reply| reply.version).map_err(|error| error.reason)
}

/// Answers another node that asks for the directory.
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

/// What this node has heard from others, for one that has not found any of those.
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

/// The meta range's rows and the index they stand for, from one snapshot of this node's replica.
pub(crate) fn read(host: &Host, group: &Group) -> Result<(u64, MetaRows), Error> {
    let snapshot = host.engine.snapshot();
    let version = group.applied_in(&*snapshot);
    let version = version.map_err(|error| Error::new(Reason::Internal, error.to_string()))?.index;
    Ok((version, read_rows(&*snapshot)?))
}

/// The other nodes that have a replica of the meta range, as far as is known.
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
    let mut behind = replicas.cluster.catalog.watch_behind();
    while replicas.registry.get(RangeId::META).is_none() {
        // The node that opens it says that it knows more.
        if behind.changed().await.is_err() {
            pending::<()>().await;
        }
    }
}

/// Follows this node's own replica of the meta range until it goes.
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

/// Asks other nodes while this one's replica of the meta range may miss what they know: it hears no leader, or has been
/// removed. A removed member is not told so by its log.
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

/// Asks every other node once what it knows.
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

/// Asks the nodes that have the meta range, each by itself, for ever: one that is cut off or has not caught up hides
/// nothing that another one knows. While none answers, the others are asked: the meta range may have moved.
async fn poll_meta_replicas(cluster: &Cluster) {
    loop {
        let holders = others_with_meta(cluster);
        let answered = Mutex::new(Instant::now());
        let requests = holders.iter().map(|node| poll_node(cluster, *node, &answered));
        let requests = async {
            join_all(requests).await;
            // There is no other one.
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
    let mut behind = cluster.catalog.watch_behind();
    loop {
        if let Some(newer) = fetch(cluster, node).await {
            *answered.lock() = Instant::now();
            if let Some(directory) = newer {
                cluster.catalog.offer(directory);
            }
        }
        // Either the time is up or a request found out that the catalog is old, maybe while it was asked.
        let _ = timeout(POLL_EVERY, behind.changed()).await;
    }
}

/// What a node knows that is newer than what is known here, if anything. `None`: it has not answered.
async fn fetch(cluster: &Cluster, node: NodeId) -> Option<Option<Directory>> {
    let membership = cluster.membership()?;
    let mut client = cluster.peers.client(node).ok()?;
    let version = cluster.catalog.current().version();
    let request = pb::DirectoryRequest { version, strict: false };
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
