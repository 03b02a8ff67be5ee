//! The node's network interfaces: gRPC for clients, operators and peers, and plain HTTP.

pub(crate) mod connections;
pub(crate) mod health;
pub(crate) mod heat;
pub(crate) mod http;
pub(crate) mod probes;
pub(crate) mod readings;
pub(crate) mod service;
pub(crate) mod unsent;
