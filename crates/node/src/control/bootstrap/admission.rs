//! Admits a new node: assigns its id and writes its record.

use bytes::Bytes;
use latitude_directory::{
    Change, Counter, Directory, NodeRecord, NodeState, RangeRecord, key as directory_key,
};
use latitude_rpc::pb::peer as pb;
use latitude_types::{Error, NodeId, RangeId, Reason, StoreId};
use tokio::time::Instant;

use super::{ADMISSION_TIMEOUT, parse_id, predecessor, record_of, single};
use crate::cluster::identity::Membership;
use crate::cluster::{incarnations, outdated, status};
use crate::kv::{Kv, meta};

/// Admits a node to this node's cluster.
pub(crate) async fn admit(kv: &Kv, request: &pb::JoinRequest) -> Result<pb::JoinReply, Error> {
    let membership = kv.cluster.membership().ok_or_else(|| kv.cluster.not_joined())?;
    let identity = request.who.as_ref().ok_or_else(|| {
        Error::new(Reason::Malformed, "the join request does not identify a node")
    })?;
    let store = StoreId(parse_id(&identity.store_id, "a store id")?);
    let deadline = Instant::now() + ADMISSION_TIMEOUT;
    let directory = kv.cluster.catalog.current();
    check_level(&directory, request.feature_level)?;
    let known = |directory: &Directory| directory.node_of_store(store).map(|node| node.id);
    if let Some(gone) = known(&directory).filter(|node| directory.is_gone(*node)) {
        return Err(Error::new(Reason::AlreadyInitialized, incarnations::has_left(gone)));
    }
    let founder =
        membership.founders.iter().find(|founder| founder.store == store).map(|founder| founder.id);
    let id = match founder.or_else(|| known(&directory)) {
        Some(id) => id,
        None => {
            single::check_admission(&kv.host, &identity.address)?;
            // The directory above may be stale, or that of a founding in progress.
            check_level(&*meta::newest(&kv.replicas, deadline).await?, request.feature_level)?;
            if let Some(old) = predecessor::find(&status::node_statuses(&kv.cluster), identity) {
                return Err(predecessor::refusal(old));
            }
            let id = assign_node_id(kv, store, deadline).await?;
            meta::insert(kv, &record_of(id, identity)?, deadline).await?;
            id
        }
    };
    Ok(pb::JoinReply {
        cluster_id: Bytes::copy_from_slice(&membership.cluster.id.0),
        cluster_incarnation: membership.cluster.incarnation,
        node: id.0,
        meta_descriptor: meta_to_find(membership, &directory).encode().into(),
        nodes: nodes_to_find(membership, &directory).map(|node| node.encode().into()).collect(),
    })
}

/// Rejects a node that cannot read the formats which the cluster has enabled.
fn check_level(directory: &Directory, supported: u32) -> Result<(), Error> {
    outdated::check_level(directory, "the joining node", supported)
        .map_err(|message| Error::new(Reason::NotEnabled, message))
}

/// The meta range's record for a new node. It omits any change in progress, because an identity cannot store
/// one.
pub(super) fn meta_to_find(membership: &Membership, directory: &Directory) -> RangeRecord {
    let meta = directory.range(RangeId::META).map_or(&membership.meta, |meta| &**meta);
    RangeRecord { change: Change::default(), ..meta.clone() }
}

/// The node records that a new node starts with.
pub(super) fn nodes_to_find<'a>(
    membership: &'a Membership,
    directory: &'a Directory,
) -> impl Iterator<Item = NodeRecord> + 'a {
    let known = directory.version() > 0;
    let founders = membership.founders.iter().filter(move |_| !known);
    let nodes = directory.nodes().filter(move |_| known).chain(founders);
    nodes.map(|node| NodeRecord { state: NodeState::Up, ..node.clone() })
}

/// Returns the node id of a store, and allocates one if it has none.
///
/// A node may request admission from several members that do not know of each other's work yet. So one
/// conditional write binds the id to the store before the node's record exists.
pub(super) async fn assign_node_id(
    kv: &Kv,
    store: StoreId,
    deadline: Instant,
) -> Result<NodeId, Error> {
    let key = directory_key::node_id_of(store);
    loop {
        if let Some(given) = meta::get_number(kv, &key, deadline).await? {
            return Ok(NodeId(given as u32));
        }
        let next = meta::allocate(kv, Counter::Node, 1, deadline).await?;
        if meta::insert_number(kv, &key, next, deadline).await? {
            return Ok(NodeId(next as u32));
        }
    }
}
