//! Decommissions, recommissions and forgets nodes.

use std::sync::Arc;

use latitude_directory::{ChangeError, Directory};
use latitude_rpc::pb::v1;
use latitude_types::{Error, NodeId, RangeId, Reason};
use tokio::time::{Instant, sleep};

use crate::admin::invalid;
use crate::cluster::Cluster;
use crate::cluster::liveness::unheard;
use crate::cluster::status::node_status;
use crate::control::Control;
use crate::control::health::{self, has_damaged_store};
use crate::kv::meta;
use crate::replica::Replicas;

/// Has a node leave, stay after all, or be given up. Safe to repeat.
pub(crate) async fn set_node(
    control: &Control,
    request: &v1::SetNodeRequest,
) -> Result<v1::SetNodeReply, Error> {
    let own = control.cluster.node()?;
    let id = NodeId(request.node);
    let directory = newest_with_quorum(&control.replicas).await?;
    let record = directory.node(id).ok_or_else(|| invalid(format!("there is no node {id}")))?;
    let (level, oldest) = control.cluster.peers.lowest_level(own);
    let changed = match request.wanted() {
        v1::NodeState::Unspecified => return Err(invalid("say what the node is to do".into())),
        v1::NodeState::Leaving if has_damaged_store(control, id) => {
            return Err(invalid(format!(
                "{id} cannot be decommissioned, because its store is quarantined: run \
                 `latitude admin node forget {id}`"
            )));
        }
        v1::NodeState::Leaving => record.leave(level),
        v1::NodeState::Up => record.stay(),
        v1::NodeState::Gone if record.state.is_gone() => Ok(record.clone()),
        v1::NodeState::Gone
            if !has_damaged_store(control, id) && answers_again(&control.cluster, id).await =>
        {
            return Err(invalid(format!(
                "{id} is running, and only a lost node can be forgotten: run `latitude admin node decommission {id}` \
                 to move its replicas away"
            )));
        }
        v1::NodeState::Gone => match health::needs(control, &directory, id) {
            None => record.forget(level),
            Some(range) => {
                return Err(invalid(format!(
                    "{range} has no quorum without {id}, so its replicas could not be replaced: start {id} again with its \
                     disk, or another node that has the range; if the disks are lost, drop the keyspace first"
                )));
            }
        },
    };
    let changed = changed.map_err(|error| match error {
        ChangeError::UnheardNode => unheard(oldest),
        error => invalid(error.to_string()),
    })?;
    if changed != *record {
        meta::write_node(&control.kv, record, &changed).await?;
        tracing::info!(node = %id, state = ?changed.state, "an operator has changed a node's state");
    }
    let held = directory.replicas_on(id).count();
    Ok(v1::SetNodeReply { node: Some(node_status(&control.cluster, &changed, held)) })
}

/// The current directory. It is not waited for while most voters of the meta range are down.
async fn newest_with_quorum(replicas: &Replicas) -> Result<Arc<Directory>, Error> {
    if replicas.refresh_catalog().await {
        return Ok(replicas.cluster.catalog.current());
    }
    let directory = replicas.cluster.catalog.current();
    let voters = directory.range(RangeId::META).map_or(&[][..], |meta| &meta.voters[..]);
    let is_down =
        |node: &NodeId| replicas.cluster.silence(*node) > replicas.cluster.liveness_timeout();
    let mut down: Vec<_> = voters.iter().map(|voter| voter.node).filter(is_down).collect();
    if down.is_empty() || down.len() * 2 < voters.len() {
        return meta::newest(replicas, Instant::now()).await;
    }
    down.sort_unstable();
    let down: Vec<_> = down.iter().map(NodeId::to_string).collect();
    let message = format!(
        "no node can be forgotten or decommissioned, because the meta range has no quorum (down: {}). Restart \
         these nodes with their stores. If the stores are lost, save the surviving rows with \
         `latitude export --level eventual` and import them into a new cluster",
        down.join(", ")
    );
    Err(Error::new(Reason::NoQuorum, message))
}

/// Whether a node answers a ping from now on: it may have stopped a moment ago. Waits while the node counts as live.
async fn answers_again(cluster: &Cluster, id: NodeId) -> bool {
    let asked = Instant::now();
    while cluster.silence(id) > asked.elapsed() {
        if !cluster.is_live(id) {
            return false;
        }
        sleep(cluster.ping_interval()).await;
    }
    true
}
