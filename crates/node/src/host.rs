//! The node's configuration, clock, disk and metrics.

pub mod adapters;
pub(crate) mod adversary;
pub(crate) mod clock;
pub(crate) mod config;
pub(crate) mod disk;
pub(crate) mod frames;
pub(crate) mod log_throttle;
pub(crate) mod metrics;
pub(crate) mod ports;
