//! Keeps an empty store from taking the address of a member, its *predecessor*.
//!
//! The predecessor's store may only be unmounted, with the only copy of its last local writes. So the new node waits
//! until the predecessor is gone. With `--replace-store`, it forgets the predecessor as an operator would.

use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_rpc::pb::{peer as pb, v1};
use latitude_types::{Error, NodeId, Reason};
use tonic::transport::Channel;

use super::join::error_of;
use crate::host::Host;

/// The member whose address `newcomer` has. `None` if there is none, or if `newcomer` is a member itself.
pub(super) fn find<'a>(
    members: &'a [v1::NodeStatus],
    newcomer: &pb::IdentifyReply,
) -> Option<&'a v1::NodeStatus> {
    if members.iter().any(|member| member.store_id == newcomer.store_id) {
        return None;
    }
    members.iter().find(|member| {
        // Two regions may use the same private address, if each reaches the other through `--advertise-from`.
        let is_same_network =
            member.region == newcomer.region || newcomer.region_addresses.is_empty();
        member.address == newcomer.address && is_same_network
    })
}

/// The reason why a node cannot join at the address of `predecessor`.
pub(super) fn refusal(predecessor: &v1::NodeStatus) -> Error {
    let (node, address) = (NodeId(predecessor.node), &predecessor.address);
    let remedy = match predecessor.live {
        true => ", which is running: correct --advertise".to_owned(),
        false => format!(
            ". Mount the store of {node} or correct --store, and restart this node. Only if that store is lost, run \
             `latitude admin node forget {node}` against a member: it discards the causal and eventual writes that \
             only {node} has, and this node then joins"
        ),
    };
    waiting(format!(
        "this node has an empty store, but its address {address} belongs to {node}{remedy}"
    ))
}

/// Fails while this node has a predecessor according to the member behind `channel`.
///
/// The new node checks this itself, because a member of release 0.6.0 would admit it.
pub(super) async fn check_gone(
    host: &Host,
    own: &pb::IdentifyReply,
    channel: Channel,
) -> Result<(), Error> {
    let mut admin = AdminClient::new(channel);
    let members = admin.list_nodes(v1::ListNodesRequest {}).await.map_err(error_of)?.into_inner();
    let Some(predecessor) = find(&members.nodes, own) else { return Ok(()) };
    if !host.config.replace_store || predecessor.live {
        return Err(refusal(predecessor));
    }
    let node = NodeId(predecessor.node);
    // The member refuses while another node reaches the predecessor, or a range needs it.
    let forget = v1::SetNodeRequest { node: node.0, wanted: v1::NodeState::Gone as i32 };
    admin.set_node(forget).await.map_err(|status| {
        waiting(format!(
            "this node has an empty store, and cannot replace {node}: {}",
            error_of(status).message
        ))
    })?;
    tracing::warn!(%node, "forgot the node that had this address, because of --replace-store");
    Ok(())
}

fn waiting(why: String) -> Error {
    Error::new(Reason::AlreadyInitialized, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_store_at_the_address_of_a_member_has_a_predecessor() {
        let members = [v1::NodeStatus {
            store_id: "old".into(),
            address: "10.0.0.1:1".into(),
            region: "eu".into(),
            ..Default::default()
        }];
        let has_predecessor = |store: &'static str, address: &str, region: &str, overrides| {
            let newcomer = pb::IdentifyReply {
                store_id: store.into(),
                address: address.into(),
                region: region.into(),
                region_addresses: vec![pb::RegionAddress::default(); overrides],
                ..Default::default()
            };
            find(&members, &newcomer).is_some()
        };
        assert!(has_predecessor("new", "10.0.0.1:1", "eu", 1));
        assert!(has_predecessor("new", "10.0.0.1:1", "local", 0));
        assert!(!has_predecessor("new", "10.0.0.1:1", "us", 1));
        assert!(!has_predecessor("new", "10.0.0.1:2", "eu", 0));
        assert!(!has_predecessor("old", "10.0.0.1:1", "eu", 0));
    }
}
