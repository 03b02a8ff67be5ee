//! The node's open replicas.

pub(crate) mod closed_timestamps;
pub(crate) mod handle;
pub(crate) mod proposer;
pub(crate) mod quiescence;
pub(crate) mod single_flight;
pub(crate) mod stored;
