//! Keeps the catalog current.
//!
//! A node with a replica of the meta range reads the directory from that replica after each applied entry.
//! Any other node polls all nodes that have one, because none of them knows whether it has the latest
//! version. [`Replicas::refresh_catalog`] is a linearizable read, for requests that name a record which the
//! catalog lacks.
//!
//! Either source can be outdated without any sign. So a node also polls all nodes while it stays behind the versions in
//! their health reports.
//!
//! A poll returns the rows that have changed ([`transfer`]) only if they are few. More come from one node at a time.

mod transfer;

use std::future::{pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_consensus::Group;
use latitude_directory::RangeRecord;
use latitude_rpc::error_from_status;
use latitude_rpc::pb::peer as pb;
use latitude_types::{Error, NodeId, RangeId, Reason};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::transfer::Fetched;
pub(crate) use self::transfer::{LastReply, serve_directory};
use super::Replicas;
use crate::cluster::Cluster;
use crate::cluster::catalog::{MetaRows, assemble, read_rows};
use crate::host::Host;

/// How often a node without the meta range polls. It polls at once when a request finds the catalog stale.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// The timeout of a poll, unless [`REFRESH_ROUND_TRIPS`] take longer.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// The most bytes of rows in the reply to a poll. Up to five nodes send the same ones.
const POLLED_LEN_MAX: u32 = 1 << 10;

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

/// A request that no directory is newer than, so that the reply has only a version.
fn version_request(cluster: &Cluster) -> pb::DirectoryRequest {
    let cluster_incarnation = cluster.incarnation();
    pb::DirectoryRequest { version: u64::MAX, cluster_incarnation, ..Default::default() }
}

/// The version of the directory after a strict read at a node.
async fn proved_version(replicas: &Replicas, node: NodeId) -> Result<u64, Reason> {
    let request = pb::DirectoryRequest { strict: true, ..version_request(&replicas.cluster) };
    let reply = if replicas.cluster.node().is_ok_and(|own| own == node) {
        serve_directory(replicas, &request).await
    } else {
        let mut client = replicas.cluster.peers.client(node).map_err(|_| Reason::Unreachable)?;
        let reply = client.directory(request).await;
        reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
    };
    reply.map(|reply| reply.version).map_err(|error| error.reason)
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
        let poller = Poller { cluster: &replicas.cluster, fetched: Default::default() };
        match replicas.registry.get(RangeId::META) {
            Some(group) => tokio::select! {
                biased;
                () = follow(&replicas.cluster, &group) => {}
                () = poller.poll_if_left_out(&group) => {}
            },
            None => tokio::select! {
                biased;
                () = own_replica(&replicas) => {}
                () = poller.poll_meta_replicas() => {}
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

/// Updates the catalog from other nodes.
struct Poller<'a> {
    cluster: &'a Cluster,
    /// Locked during a fetch, so that a large change is sent once.
    fetched: tokio::sync::Mutex<Fetched>,
}

impl Poller<'_> {
    /// Polls the other nodes while this node's replica of the meta range may be stale: it stays behind them, has no
    /// leader, or was removed from the range.
    ///
    /// A removed member does not learn of its removal from its log. A removed learner starts no election either, so it
    /// remembers its leader and its membership forever. Only the versions of other nodes reveal that.
    async fn poll_if_left_out(&self, group: &Group) {
        loop {
            let stays_behind = self.pause_and_compare().await;
            let (own, directory) = (group.replica(), self.cluster.catalog.current());
            let is_member = |meta: &Arc<RangeRecord>| {
                meta.voters.iter().chain(&meta.learners).any(|replica| *replica == own)
            };
            if stays_behind
                || group.leadership().leader.is_none()
                || !directory.range(RangeId::META).is_some_and(is_member)
            {
                self.poll_all_nodes().await;
            }
        }
    }

    /// Waits for [`POLL_EVERY`]. Returns whether the catalog still lacks a version that was reported before.
    async fn pause_and_compare(&self) -> bool {
        let reported = self.cluster.catalog.reported_version();
        sleep(POLL_EVERY).await;
        self.cluster.catalog.current().version() < reported
    }

    /// Polls every other node once.
    async fn poll_all_nodes(&self) {
        join_all(self.cluster.other_nodes().into_iter().map(|node| self.poll(node))).await;
    }

    /// Polls each replica of the meta range independently, so that a partitioned or lagging one delays no other.
    /// While none replies or the catalog stays behind, polls all nodes, because the meta range may have moved.
    async fn poll_meta_replicas(&self) {
        loop {
            let holders = others_with_meta(self.cluster);
            let answered = Mutex::new(Instant::now());
            let requests = holders.iter().map(|node| self.poll_node(*node, &answered));
            let requests = async {
                join_all(requests).await;
                // There is no replica to poll.
                pending::<()>().await;
            };
            let moved = async {
                loop {
                    let stays_behind = self.pause_and_compare().await;
                    if others_with_meta(self.cluster) != holders {
                        return;
                    }
                    let silent = answered.lock().elapsed();
                    if stays_behind || silent > POLL_ALL_AFTER {
                        self.poll_all_nodes().await;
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

    async fn poll_node(&self, node: NodeId, answered: &Mutex<Instant>) {
        let mut behind = self.cluster.catalog.watch_refresh_requests();
        loop {
            if self.poll(node).await.is_some() {
                *answered.lock() = Instant::now();
            }
            // Wake early if a request finds the catalog stale, even if it did so during the last poll.
            let _ = timeout(POLL_EVERY, behind.changed()).await;
        }
    }

    /// Brings the catalog up to the version of a node. `None` without a valid reply.
    async fn poll(&self, node: NodeId) -> Option<()> {
        let known = || self.cluster.catalog.current().version();
        let rows_request = |fetched: &Fetched, len_max| pb::DirectoryRequest {
            version: known(),
            changes_after: fetched.mark(),
            len_max,
            ..version_request(self.cluster)
        };
        let request = match self.fetched.try_lock() {
            Ok(fetched) => rows_request(&fetched, Some(POLLED_LEN_MAX)),
            Err(_) => version_request(self.cluster),
        };
        let reply = self.request(node, request).await?;
        let offered = reply.version;
        if offered <= known() {
            return Some(());
        }
        // Only a node that has just replied takes the lock, so an unreachable one does not hold it.
        let mut fetched = self.fetched.lock().await;
        self.install(&mut fetched, node, reply)?;
        if offered > known() {
            let reply = self.request(node, rows_request(&fetched, None)).await?;
            self.install(&mut fetched, node, reply)?;
        }
        Some(())
    }

    fn install(
        &self,
        fetched: &mut Fetched,
        node: NodeId,
        reply: pb::DirectoryReply,
    ) -> Option<()> {
        let catalog = &self.cluster.catalog;
        if reply.version > catalog.current().version() {
            let newer = fetched.update(&reply, &self.cluster.membership()?.founders).inspect_err(
                |error| tracing::warn!(peer = %node, %error, "cannot decode the directory from a peer"),
            );
            newer.ok()?.into_iter().for_each(|directory| catalog.offer(directory));
        }
        Some(())
    }

    async fn request(
        &self,
        node: NodeId,
        request: pb::DirectoryRequest,
    ) -> Option<pb::DirectoryReply> {
        let mut client = self.cluster.peers.client(node).ok()?;
        let within = POLL_TIMEOUT.max(REFRESH_ROUND_TRIPS * self.cluster.peers.round_trip_max());
        Some(timeout(within, client.directory(request)).await.ok()?.ok()?.into_inner())
    }
}
