//! Joins an existing cluster through the addresses of `--join`.

use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::pb::peer as pb;
use latitude_rpc::pb::peer::peer_client::PeerClient;
use latitude_types::{ClusterId, ClusterIdentity, Error, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::{ADMISSION_TIMEOUT, Bootstrap, RETRY_INTERVAL, decode_node, decode_range, parse_id};
use crate::cluster::discovery::{cause_of, identify};
use crate::cluster::identity::Membership;
use crate::cluster::join_list::{self, Seed};
use crate::cluster::startup::StartupPhase;
use crate::cluster::wall_clock;
use crate::host::log_throttle::LogThrottle;

/// Failures to join are not logged for this long: the other nodes may be starting too.
const QUIET_FOR: Duration = Duration::from_secs(2);

/// Tries the join list until this node is a member of a cluster.
pub(super) async fn run(bootstrap: Arc<Bootstrap>) {
    let (started, failures) = (Instant::now(), LogThrottle::default());
    loop {
        let mut found_cluster = false;
        for entry in &bootstrap.host.config.join {
            let failed = try_entry(&bootstrap, entry, &mut found_cluster).await;
            if bootstrap.membership.initialized() {
                return;
            }
            for (address, error) in failed {
                if started.elapsed() >= QUIET_FOR
                    && failures.should_log((address.clone(), error.clone()))
                {
                    tracing::warn!(
                        address,
                        error,
                        "cannot join a cluster through this address: retrying"
                    );
                }
            }
        }
        // If no node is in a cluster, an operator must run `latitude init`.
        bootstrap.cluster.phase.send_replace(found_cluster.then_some(StartupPhase::Joining));
        tokio::select! {
            biased;
            _ = bootstrap.membership() => return,
            () = sleep(RETRY_INTERVAL) => {}
        }
    }
}

/// Tries each address of an entry until this node is a member. Returns the addresses that failed, with their errors.
async fn try_entry(
    bootstrap: &Bootstrap,
    entry: &str,
    found_cluster: &mut bool,
) -> Vec<(String, String)> {
    let seeds = match join_list::seeds(&bootstrap.host, entry).await {
        Ok(seeds) => seeds,
        Err(error) => return vec![(entry.to_owned(), error)],
    };
    let mut replied: Vec<&Seed> = Vec::new();
    let mut failed: Vec<(&Seed, String)> = Vec::new();
    for seed in &seeds {
        // Do not try another member: it may not know of the admission yet.
        if bootstrap.membership.initialized() {
            break;
        }
        let identity = seed.identify(&bootstrap.host).await;
        replied.extend(identity.is_ok().then_some(seed));
        let tried = match identity {
            // That node also waits for `init`. It may be this node.
            Ok(identity) if identity.cluster_id.is_empty() => Ok(()),
            Ok(identity) => {
                *found_cluster = true;
                wall_clock::join(&bootstrap.host, &identity);
                match super::found::check_release(&bootstrap.cluster, seed, &identity) {
                    Ok(()) => join_through(bootstrap, seed).await,
                    refused => refused,
                }
            }
            Err(error) => Err(error),
        };
        failed.extend(tried.err().map(|error| (seed, error)));
    }
    // Nodes that listen on only one address family need no warning about the other.
    failed.retain(|(seed, _)| {
        replied.is_empty() || replied.iter().any(|other| other.is_ipv6() == seed.is_ipv6())
    });
    failed.into_iter().map(|(seed, error)| (seed.to_string(), error)).collect()
}

/// Requests admission from the node at `seed`, and persists the membership.
async fn join_through(bootstrap: &Bootstrap, seed: &Seed) -> Result<(), String> {
    let mut client = PeerClient::new(seed.channel(&bootstrap.host)?);
    let request = client.join(pb::JoinRequest {
        who: Some(identify(&bootstrap.cluster)),
        feature_level: latitude_directory::LEVEL,
    });
    let reply = timeout(ADMISSION_TIMEOUT, request)
        .await
        .map_err(|_| format!("no reply within {ADMISSION_TIMEOUT:?}"))?;
    let reply = reply.map_err(|status| cause_of(&status))?.into_inner();
    let membership = membership_of(&reply).map_err(|error| error.message)?;
    bootstrap.become_member(membership).await.map(drop).map_err(|error| error.message)
}

fn membership_of(reply: &pb::JoinReply) -> Result<Membership, Error> {
    Ok(Membership {
        cluster: ClusterIdentity {
            id: ClusterId(parse_id(&reply.cluster_id, "a cluster id")?),
            incarnation: reply.cluster_incarnation,
        },
        node: NodeId(reply.node),
        meta: decode_range(&reply.meta_descriptor)?,
        founders: reply.nodes.iter().map(|node| decode_node(node)).collect::<Result<_, _>>()?,
    })
}
