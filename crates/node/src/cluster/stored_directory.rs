//! The part of the directory that a node keeps in a row of its own, to start without its peers.
//!
//! Every node stores the records of the meta range and the nodes, to find its cluster. A node without a replica of
//! the meta range appends the whole directory, to serve causal requests after a restart in a partition. Older versions
//! ignore the appended bytes. They drop them when they write the row, and so does a recovery.

use std::sync::Arc;

use latitude_directory::{Directory, NodeRecord, RangeRecord};
use latitude_storage::{Batch, Column, View, key};
use latitude_types::{NodeId, RangeId};
use serde::{Deserialize, Serialize};

use super::Cluster;
use super::catalog::{from_wire, to_wire};
use super::identity::Membership;

/// The start of the row.
#[derive(Serialize, Deserialize)]
struct StoredCluster {
    meta: Vec<u8>,
    nodes: Vec<Vec<u8>>,
}

/// The optional rest of the row.
#[derive(Serialize, Deserialize)]
struct WholeDirectory<'a> {
    version: u64,
    wire: &'a [u8],
}

/// The directory that a node starts with: the last persisted one, or else the one from the time it joined. Its
/// version is 0 unless it is whole.
pub(crate) fn load(view: &dyn View, membership: &Membership) -> Result<Directory, String> {
    let get = |key: Vec<u8>| view.get(Column::Node, &key).map_err(|error| error.to_string());
    let Some(row) = get(key::node::cluster())? else {
        return Ok(Directory::of_meta(membership.meta.clone(), membership.founders.clone()));
    };
    decode(&row, get(key::node::replica(RangeId::META))?.is_some())
}

/// A stored replica of the meta range overrides the whole directory, which may be too old to name that replica.
fn decode(row: &[u8], has_meta_replica: bool) -> Result<Directory, String> {
    let (stored, rest): (StoredCluster, _) =
        postcard::take_from_bytes(row).map_err(|error| error.to_string())?;
    if !rest.is_empty() && !has_meta_replica {
        let WholeDirectory { version, wire } =
            postcard::from_bytes(rest).map_err(|error| error.to_string())?;
        return from_wire(version, wire, &[]).map_err(|error| error.message);
    }
    let meta = RangeRecord::decode(&stored.meta).map_err(|error| error.to_string())?;
    let nodes = stored.nodes.iter().map(|node| NodeRecord::decode(node));
    let nodes: Vec<_> = nodes.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    Ok(Directory::of_meta(meta, nodes))
}

/// Adds the records that the node starts with to a batch. `meta` is the encoded record of the meta range.
pub(crate) fn stage(meta: Vec<u8>, nodes: &[NodeRecord], batch: &mut Batch) {
    batch.put(Column::Node, key::node::cluster(), encode_cluster(meta, nodes.iter()));
}

fn encode_cluster<'a>(meta: Vec<u8>, nodes: impl Iterator<Item = &'a NodeRecord>) -> Vec<u8> {
    let nodes = nodes.map(NodeRecord::encode).collect();
    postcard::to_vec(&StoredCluster { meta, nodes }).expect("our records serialize")
}

/// The row of node `own`. `None` for a directory that was not read from the meta range.
fn encode(directory: &Directory, own: NodeId) -> Option<Vec<u8>> {
    let meta = directory.range(RangeId::META).filter(|_| directory.version() > 0)?;
    let row = encode_cluster(meta.encode(), directory.nodes());
    if meta.replica_on(own).is_some() {
        return Some(row);
    }
    let whole = WholeDirectory { version: directory.version(), wire: &to_wire(directory) };
    Some(postcard::serialize_with_flavor(&whole, row).expect("our records serialize"))
}

/// Whether the store of node `own` has the row for this directory.
pub(crate) fn is_stored(
    view: &dyn View,
    directory: &Directory,
    own: NodeId,
) -> latitude_storage::Result<bool> {
    Ok(view.get(Column::Node, &key::node::cluster())?.map(Vec::from) == encode(directory, own))
}

/// Persists the row whenever it changes, until the node stops.
pub(super) async fn run(cluster: Arc<Cluster>) {
    let Ok(own) = cluster.node() else { return };
    let mut watch = cluster.catalog.watch();
    let mut last = Vec::new();
    loop {
        let directory = Arc::clone(&watch.borrow_and_update());
        if let Some(row) = encode(&directory, own).filter(|row| *row != last) {
            match persist(&cluster, row.clone()).await {
                Ok(()) => last = row,
                Err(error) => tracing::warn!(%error, "cannot persist the directory"),
            }
        }
        if watch.changed().await.is_err() {
            return;
        }
    }
}

/// Syncs the row, so that a later power loss does not bring back a revoked right.
async fn persist(cluster: &Cluster, row: Vec<u8>) -> Result<(), String> {
    let mut batch = Batch::new();
    batch.put(Column::Node, key::node::cluster(), row);
    cluster.host.engine.write(batch).map_err(|error| error.to_string())?;
    cluster.host.committer.durable().await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use latitude_directory::Change;
    use latitude_range::ValueType;
    use latitude_types::{Epoch, Generation, KeySpan, KeyspaceId, ReplicaId};

    use super::*;

    /// The directory's own tests pin the bytes of a record.
    #[test]
    fn only_a_node_without_the_meta_range_appends_the_whole_directory() {
        let meta = RangeRecord {
            id: RangeId::META,
            epoch: Epoch(1),
            keyspace: KeyspaceId::META,
            span: KeySpan::all(),
            voters: vec![ReplicaId { node: NodeId(1), generation: Generation(1) }],
            learners: Vec::new(),
            value_type: ValueType::Register,
            value_len_max: 8 << 20,
            log_only: true,
            change: Change::default(),
        };
        let rows = [(&b"feature/regions"[..], &b"true"[..])];
        let directory = Directory::from_rows(9, meta.clone(), rows).unwrap();
        let with_len = |bytes: Vec<u8>| [vec![bytes.len() as u8], bytes].concat();
        let short = [with_len(meta.encode()), vec![0]].concat();
        let wire = [with_len(meta.encode()), b"\x01\x0ffeature/regions\x04true".to_vec()].concat();
        let whole = [short.clone(), vec![9], with_len(wire)].concat();
        assert_eq!(encode(&directory, NodeId(1)).unwrap(), short);
        assert_eq!(encode(&directory, NodeId(2)).unwrap(), whole);

        assert_eq!(decode(&whole, false), Ok(directory));
        assert_eq!(decode(&whole, true), Ok(Directory::of_meta(meta, [])));
        assert_eq!(decode(&short, false), decode(&whole, true));
        assert!(postcard::from_bytes::<StoredCluster>(&whole).is_ok(), "older versions read it so");
        assert!((short.len() + 1..whole.len()).all(|len| decode(&whole[..len], false).is_err()));
    }
}
