//! How a node comes into a cluster, and how a cluster comes to be.
//!
//! ```text
//!   latitude init ─▶ one node: asks all of its join list who they are
//!                    └─ writes a plan (synced) ─▶ Adopt ─▶ every founder ─▶ itself ─▶ meta range elects
//!                                                                              └─ node records, `default`
//!   a node that is in no cluster: asks its join list for a place (Join), until one has it
//! ```
//!
//! Every step can be repeated: a founder that dies half-way finds its plan when init is run again.

mod admission;
mod found;
mod join;

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::{NodeRecord, NodeState, RangeRecord};
use latitude_rpc::pb::peer as pb;
use latitude_types::{Error, NodeId, Reason, StoreId};

pub(crate) use self::admission::admit;
pub(crate) use self::found::{adopt, init, resume};
pub(crate) use self::join::look_for_cluster;
use crate::cluster::identity::{Membership, save};
use crate::cluster::peers::address_from;
use crate::node;
use crate::shared::Shared;

const ASK_EVERY: Duration = Duration::from_millis(500);
/// How long a cluster may take to give a node its place.
const ADMISSION_PATIENCE: Duration = Duration::from_secs(10);

fn sixteen(bytes: &[u8], what: &str) -> Result<[u8; 16], Error> {
    <[u8; 16]>::try_from(bytes)
        .map_err(|_| Error::new(Reason::Malformed, format!("{what} has 16 bytes")))
}

fn record_of(id: NodeId, who: &pb::IdentifyReply) -> Result<NodeRecord, Error> {
    Ok(NodeRecord {
        id,
        store: StoreId(sixteen(&who.store_id, "a store id")?),
        region: who.region.clone(),
        zone: who.zone.clone(),
        address: address_from(&who.address, &who.region_addresses),
        state: NodeState::Up,
    })
}

fn decode_range(bytes: &[u8]) -> Result<RangeRecord, Error> {
    RangeRecord::decode(bytes).map_err(|error| Error::new(Reason::Malformed, error.to_string()))
}

pub(crate) fn decode_node(bytes: &[u8]) -> Result<NodeRecord, Error> {
    NodeRecord::decode(bytes).map_err(|error| Error::new(Reason::Malformed, error.to_string()))
}

/// Takes a place in a cluster, durably, and begins to act on it. The same place again changes nothing.
async fn become_member(shared: &Arc<Shared>, membership: Membership) -> Result<(), Error> {
    if let Some(current) = shared.membership() {
        if (current.cluster, current.node) == (membership.cluster, membership.node) {
            return Ok(());
        }
        let message =
            format!("this node is {} of cluster {} already", current.node, current.cluster);
        return Err(Error::new(Reason::AlreadyInitialized, message));
    }
    let mut identity = shared.identity.lock().clone();
    identity.membership = Some(membership.clone());
    save(shared, identity).await?;
    node::join_cluster(shared, membership);
    Ok(())
}
