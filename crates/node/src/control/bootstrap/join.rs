//! Joins an existing cluster through the addresses of `--join`.

use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::pb::peer as pb;
use latitude_types::{ClusterId, ClusterIdentity, Error, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::{ADMISSION_TIMEOUT, Bootstrap, RETRY_INTERVAL, decode_node, decode_range, parse_id};
use crate::cluster::discovery::{self, cause_of, identify, identify_peer};
use crate::cluster::identity::Membership;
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
        for address in &bootstrap.host.config.join {
            let tried = match identify_peer(&bootstrap.host, address).await {
                // That node also waits for `init`. It may be this node.
                Ok(identity) if identity.cluster_id.is_empty() => Ok(()),
                Ok(identity) => {
                    found_cluster = true;
                    wall_clock::join(&bootstrap.host, &identity);
                    join_through(&bootstrap, address).await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = tried
                && started.elapsed() >= QUIET_FOR
                && failures.should_log((address, error.clone()))
            {
                tracing::warn!(
                    address,
                    error,
                    "cannot join a cluster through this address: retrying"
                );
            }
            // Do not try another member: it may not know of the admission yet.
            if bootstrap.membership.initialized() {
                return;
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

/// Requests admission from the node at `address`, and persists the membership.
async fn join_through(bootstrap: &Bootstrap, address: &str) -> Result<(), String> {
    let mut client = discovery::unary_peer(&bootstrap.host, address)?;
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
