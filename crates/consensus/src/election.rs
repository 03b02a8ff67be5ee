//! Changes of leadership that Latitude starts itself: the first election, failover and leader transfer.
//!
//! openraft runs the ordinary election after a timeout.

pub(crate) mod campaign;
pub(crate) mod failover;
pub(crate) mod transfer;
