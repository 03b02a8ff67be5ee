//! Identifies nodes by address, whether or not they belong to a cluster, and finds peers that have changed their address.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use latitude_rpc::pb::peer as pb;
use latitude_rpc::pb::peer::peer_client::PeerClient;
use latitude_rpc::{error_from_status, net};
use latitude_types::NodeId;
use tokio::time::sleep;
use tonic::transport::Channel;

use super::Cluster;
use crate::cluster::identity::Membership;
use crate::cluster::join_list::{self, Seed};
use crate::cluster::liveness::round_trip_planned;
use crate::cluster::peers::{address_from, region_addresses};
use crate::cluster::wall_clock;
use crate::host::Host;
use crate::host::log_throttle::LogThrottle;

const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// How often the join list is polled while a peer is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// This node's identity, for peers that found, join or search for a cluster.
pub(crate) fn identify(cluster: &Cluster) -> pb::IdentifyReply {
    let membership = cluster.membership();
    let mut reply = pb::IdentifyReply {
        store_id: Bytes::copy_from_slice(&cluster.host.config.store.0),
        region: cluster.host.config.region.clone(),
        zone: cluster.host.config.zone.clone(),
        address: cluster.host.address.default.clone(),
        region_addresses: region_addresses(&cluster.host.address),
        cluster_id: membership
            .as_ref()
            .map_or_else(Bytes::new, |m| Bytes::copy_from_slice(&m.cluster.id.0)),
        stored_cluster_id: cluster
            .stored_id()
            .map_or_else(Bytes::new, |id| Bytes::copy_from_slice(&id.0)),
        node: membership.map_or(0, |membership| membership.node.0),
        feature_level: latitude_directory::LEVEL,
        ..pb::IdentifyReply::default()
    };
    wall_clock::add_clocks(&cluster.host, &mut reply);
    reply
}

/// Why a call failed: the other node's message, or else the innermost cause, without the wrappers of the gRPC library.
pub(crate) fn cause_of(status: &tonic::Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.last().map_or_else(|| error_from_status(status).message, ToString::to_string)
}

/// Polls the join list for the addresses of peers while any peer is unreachable. If all nodes restarted at
/// new addresses, no record has them. Also logs the problems of DNS.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let Some(membership) = cluster.membership() else { return };
    let logged = LogThrottle::default();
    loop {
        for entry in &cluster.host.config.join {
            if cluster.all_are_live() {
                break;
            }
            let seeds = join_list::seeds(&cluster.host, entry).await.unwrap_or_default();
            let checks: Vec<_> =
                seeds.iter().map(|seed| check_seed(&cluster, membership, seed)).collect();
            join_all(checks).await;
        }
        for warning in net::dns::warnings() {
            if logged.should_log(warning.clone()) {
                tracing::warn!("{warning}");
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Records the address of the node at `seed`, if it is an unreachable peer.
async fn check_seed(cluster: &Cluster, membership: &Membership, seed: &Seed) {
    let Ok(identity) = seed.identify(&cluster.host).await else { return };
    let node = NodeId(identity.node);
    let is_of_cluster = identity.cluster_id == membership.cluster.id.0.as_slice();
    if is_of_cluster && node != membership.node && !cluster.is_live(node) {
        cluster.peers.found(node, address_from(&identity.address, &identity.region_addresses));
    }
}

/// The timeout of a call on a new connection. TCP and TLS need one round trip each before it.
pub(crate) fn call_timeout(host: &Host) -> Duration {
    CALL_TIMEOUT_MIN.max(4 * round_trip_planned(host))
}

/// A client for calls to a node that may be in no cluster yet.
pub(crate) fn unary_peer(host: &Host, address: &str) -> Result<PeerClient<Channel>, String> {
    let channel = net::channel(Arc::clone(&host.net), address, call_timeout(host));
    Ok(PeerClient::new(channel.map_err(|error| format!("invalid address {address}: {error}"))?))
}
