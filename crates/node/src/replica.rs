//! The node's open replicas.

pub(crate) mod awake;
pub(crate) mod closing;
pub(crate) mod proposer;
pub(crate) mod questions;
pub(crate) mod range_handle;
pub(crate) mod replicas;
