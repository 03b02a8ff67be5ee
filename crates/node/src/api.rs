//! The node's network interfaces: gRPC for clients, operators and peers, and plain HTTP, all on one port.
//!
//! ```text
//!   listener ─▶ connections ─▶ middleware ─┬─▶ data ──────▶ gateway ─▶ kv
//!                                          ├─▶ HTTP API ──▶ gateway ─▶ kv
//!                                          ├─▶ operators ─▶ admin
//!                                          ├─▶ peers ─────▶ Raft, streams, control
//!                                          ├─▶ probes and metrics
//!                                          └─▶ console ───▶ middleware again, for each of its gRPC calls
//! ```
//!
//! [`Services`](service::Services) holds the layers that the handlers call. It exists from the start of the process,
//! because probes, `Status` and `Init` must work before the node has joined. Its tasks run the server and close
//! connections that do not read their replies.
//!
//! Every command on data and every watch goes through [`Gateway`](gateway::Gateway), in any protocol. This layer decodes, checks and
//! dispatches. It does not know how a request is served.

pub(crate) mod backpressure;
pub(crate) mod connections;
pub(crate) mod console;
pub(crate) mod gateway;
mod host_names;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod probes;
pub(crate) mod readiness;
pub(crate) mod service;
pub(crate) mod watches;
