//! The node's network interfaces: gRPC for clients, operators and peers, and plain HTTP.

pub(crate) mod backpressure;
pub(crate) mod connections;
pub(crate) mod gateway;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod probes;
pub(crate) mod readiness;
pub(crate) mod service;
