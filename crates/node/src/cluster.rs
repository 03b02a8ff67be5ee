//! The node's identity and its view of the other nodes.

pub(crate) mod catalog;
pub(crate) mod discovery;
pub(crate) mod identity;
pub(crate) mod incarnations;
pub(crate) mod leases;
pub(crate) mod liveness;
pub(crate) mod peers;
pub(crate) mod startup;
pub(crate) mod status;
pub(crate) mod wall_clock;

/// What a node says that has left the cluster.
pub(crate) const HAS_LEFT: &str =
    "the node has left the cluster for ever: stop it; to join again it needs an empty store";
