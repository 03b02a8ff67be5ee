//! The node's identity and its view of the other nodes.

pub(crate) mod catalog;
pub(crate) mod identity;
pub(crate) mod incarnations;
pub(crate) mod leases;
pub(crate) mod liveness;
pub(crate) mod peers;
pub(crate) mod wall_clock;
