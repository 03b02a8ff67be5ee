//! Decommissions, recommissions and forgets nodes.

use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId, Reason};
use tokio::time::{Instant, sleep};

use crate::admin::invalid;
use crate::cluster::status::node_status;
use crate::control::Control;
use crate::control::health;
use crate::kv::meta;

/// Decommissions, recommissions or forgets a node. Idempotent.
pub(crate) async fn set_node(
    control: &Control,
    request: &v1::SetNodeRequest,
) -> Result<v1::SetNodeReply, Error> {
    let own = control.cluster.node()?;
    let id = NodeId(request.node);
    let directory = meta::newest_with_quorum(&control.replicas).await.map_err(with_remedy)?;
    let record = directory.node(id).ok_or_else(|| invalid(format!("there is no node {id}")))?;
    let changed = match request.wanted() {
        v1::NodeState::Unspecified => {
            return Err(invalid("the request specifies no node state".into()));
        }
        v1::NodeState::Leaving if control.cluster.has_damaged_store(id) => {
            return Err(invalid(format!(
                "{id} cannot be decommissioned, because its store is quarantined: run \
                 `latitude admin node forget {id}`"
            )));
        }
        v1::NodeState::Leaving => record.leave(),
        v1::NodeState::Up => record.stay(),
        v1::NodeState::Gone if record.state.is_gone() => Ok(record.clone()),
        v1::NodeState::Gone if control.cluster.is_outdated(id) => {
            return Err(invalid(format!(
                "{id} last ran an earlier release, and its store may have the only copy of some writes: restart it \
                 with this version. If that store is lost, first start an empty node at its address, or restart {own}"
            )));
        }
        v1::NodeState::Gone if !turns_out_lost(control, id).await => {
            let witness = control.cluster.witness_of(id).filter(|_| !control.cluster.is_live(id));
            let link = witness.map_or_else(String::new, |witness| {
                format!("{witness} still reaches it, so repair the link {own}-{id}, or ")
            });
            return Err(invalid(format!(
                "{id} is running, and only a lost node can be forgotten: {link}run `latitude admin node decommission \
                 {id}` to move its replicas away"
            )));
        }
        v1::NodeState::Gone => match health::range_that_needs(control, &directory, id) {
            None => Ok(record.forget()),
            Some(range) if control.cluster.has_damaged_store(id) => {
                return Err(invalid(format!(
                    "{range} has no quorum without {id}, whose store is quarantined: read `latitude admin status` \
                     before you stop {id}"
                )));
            }
            Some(range) => {
                return Err(invalid(format!(
                    "{range} has no quorum without {id}, so its replicas could not be replaced: start {id} again with its \
                     disk, or another node that has the range; if the disks are lost, see `latitude recover --help`"
                )));
            }
        },
    };
    let changed = changed.map_err(|error| invalid(error.to_string()))?;
    if changed != *record {
        meta::replace(&control.kv, Some(record), &changed).await?;
        tracing::info!(node = %id, state = ?changed.state, "an operator has changed a node's state");
    }
    let held = directory.replicas_on(id).count();
    Ok(v1::SetNodeReply { node: Some(node_status(&control.cluster, &changed, held)) })
}

/// Adds the remedy to an error for a meta range without a quorum.
fn with_remedy(error: Error) -> Error {
    let Some(missing) = &error.missing_quorum else { return error };
    let down: Vec<_> = missing.silent.iter().map(NodeId::to_string).collect();
    let message = format!(
        "no node can be forgotten or decommissioned, because the meta range has no quorum (down: {}). Restart \
         these nodes with their stores. If the stores are lost, see `latitude recover --help`",
        down.join(", ")
    );
    Error::new(Reason::NoQuorum, message)
}

/// Whether a node is lost, by new reports. If it stopped a moment ago, this waits until all peers have noticed.
async fn turns_out_lost(control: &Control, id: NodeId) -> bool {
    let (cluster, started) = (&control.cluster, Instant::now());
    let noticed_by = started + cluster.liveness_timeout() + cluster.peers.round_trip_max();
    loop {
        let is_last_poll = Instant::now() > noticed_by;
        // A poll would wait for the node itself while that counts as live.
        if !cluster.is_live(id) {
            health::poll_peers(&control.replicas).await;
        }
        if cluster.is_lost(id, Duration::ZERO) {
            return true;
        }
        if is_last_poll || cluster.time_since_reply(id) <= started.elapsed() {
            return false;
        }
        sleep(cluster.ping_interval()).await;
    }
}
