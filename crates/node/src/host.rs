//! The node's configuration, clock, disk and metrics.

pub mod adapters;
pub(crate) mod adversary;
pub(crate) mod clock_keeper;
pub(crate) mod config;
pub(crate) mod disk_watch;
pub(crate) mod frames;
pub(crate) mod metrics;
pub(crate) mod ports;
pub(crate) mod repeated;
