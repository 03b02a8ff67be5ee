//! Joins an existing cluster through the addresses of `--join`.

use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::error_from_status;
use latitude_rpc::pb::peer as pb;
use latitude_rpc::pb::peer::peer_client::PeerClient;
use latitude_types::{ClusterId, ClusterIdentity, Error, NodeId, Reason};
use tokio::time::{Instant, sleep, timeout};

use super::{
    ADMISSION_TIMEOUT, Bootstrap, RETRY_INTERVAL, decode_node, decode_range, parse_id, predecessor,
};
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
        let mut phase = None;
        for entry in &bootstrap.host.config.join {
            let failed = try_entry(&bootstrap, entry, &mut phase).await;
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
        let called =
            || Some(StartupPhase::NotAdmitted(bootstrap.callers.recent()?.refusal().message));
        bootstrap.cluster.phase.send_replace(phase.or_else(called));
        tokio::select! {
            biased;
            _ = bootstrap.membership() => return,
            () = sleep(RETRY_INTERVAL) => {}
        }
    }
}

/// Tries each address of an entry until this node is a member. Returns the addresses that failed, with their errors.
/// Sets `phase` if an address leads to a cluster.
async fn try_entry(
    bootstrap: &Bootstrap,
    entry: &str,
    phase: &mut Option<StartupPhase>,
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
            // That node is a member that still starts, or it also waits for `init`. It may be this node.
            Ok(identity) if identity.cluster_id.is_empty() => {
                if !identity.stored_cluster_id.is_empty() {
                    phase.get_or_insert(StartupPhase::Joining);
                }
                Ok(())
            }
            Ok(identity) => {
                phase.get_or_insert(StartupPhase::Joining);
                wall_clock::join(&bootstrap.host, &identity);
                let joined = match super::found::check_release(&bootstrap.cluster, seed, &identity)
                {
                    Ok(()) => join_through(bootstrap, seed).await,
                    Err(message) => Err(Error::new(Reason::NotEnabled, message)),
                };
                if let Some(refusal) = joined.as_ref().err().filter(|error| is_refusal(error)) {
                    *phase = Some(StartupPhase::NotAdmitted(refusal.message.clone()));
                }
                joined.map_err(|error| error.message)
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
async fn join_through(bootstrap: &Bootstrap, seed: &Seed) -> Result<(), Error> {
    let unreachable = |message: String| Error::new(Reason::Unreachable, message);
    let channel = seed.channel(&bootstrap.host).map_err(unreachable)?;
    let own = identify(&bootstrap.cluster);
    let admitted = async {
        predecessor::check_gone(&bootstrap.host, &own, channel.clone()).await?;
        let request = pb::JoinRequest { who: Some(own), feature_level: latitude_directory::LEVEL };
        PeerClient::new(channel).join(request).await.map_err(error_of)
    };
    let reply = timeout(ADMISSION_TIMEOUT, admitted).await;
    let reply =
        reply.map_err(|_| unreachable(format!("no reply within {ADMISSION_TIMEOUT:?}")))??;
    bootstrap.become_member(membership_of(reply.get_ref())?).await.map(drop)
}

/// Whether a retry alone cannot end the failure.
fn is_refusal(error: &Error) -> bool {
    matches!(
        error.reason,
        Reason::AlreadyInitialized | Reason::ArgumentInvalid | Reason::NotEnabled
    )
}

pub(super) fn error_of(status: tonic::Status) -> Error {
    Error::new(error_from_status(&status).reason, cause_of(&status))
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
