//! Keeps `latitude init` from founding a second cluster at the address of a member.
//!
//! The join list need not name any other member. But the members keep connecting to the address, and each greeting
//! names their cluster.

use std::time::Duration;

use latitude_rpc::pb::peer::Greeting;
use latitude_types::{ClusterId, Error, NodeId, Reason};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A running member connects again within this time. Its longest pause is one second.
pub(super) const CALLED_WITHIN: Duration = Duration::from_millis(1500);
/// A greeting counts for this long.
const AGE_MAX: Duration = Duration::from_secs(5);

/// The last greeting that this node received while its store belonged to no cluster.
#[derive(Default)]
pub(super) struct Callers(Mutex<Option<(Instant, Caller)>>);

/// A member of a cluster that expects one of its nodes at this address.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) cluster: ClusterId,
    node: NodeId,
    expected: NodeId,
}

impl Callers {
    pub(super) fn record(&self, greeting: &Greeting) {
        let Ok(cluster) = greeting.cluster_id[..].try_into().map(ClusterId) else { return };
        let (node, expected) = (NodeId(greeting.node), NodeId(greeting.to_node));
        *self.0.lock() = Some((Instant::now(), Caller { cluster, node, expected }));
    }

    pub(super) fn recent(&self) -> Option<Caller> {
        let (called, caller) = (*self.0.lock())?;
        (called.elapsed() <= AGE_MAX).then_some(caller)
    }
}

impl Caller {
    /// The reason why this node founds no cluster.
    pub(super) fn refusal(&self) -> Error {
        let Self { cluster, node, expected } = self;
        let message = format!(
            "this node has an empty store, but its address belongs to {expected} of cluster {cluster}, whose member \
             {node} is running. Mount the store of {expected} or correct --store, or name a running member in --join. \
             To create a new cluster here, first stop every node of the old one"
        );
        Error::new(Reason::AlreadyInitialized, message)
    }
}
