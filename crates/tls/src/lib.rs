//! Encrypted connections: TLS 1.3 below gRPC, for nodes and clients.
//!
//! ```text
//!   files ─▶ reload ─▶ rustls configurations, rebuilt when the files change
//!                           │
//!   Net::dial ── handshake ─┤             explain: a failed handshake names its cause
//!   Net::listen ─ acceptor ─┘ concurrent handshakes ─▶ Connection, with the peer's identity
//! ```
//!
//! This crate authenticates peers. `latitude-node` authorizes them.

mod acceptor;
mod certificate;
mod configs;
mod expiry;
mod explain;
mod files;
mod net;
mod reload;
mod revocation;
mod stream;
mod verifier;
mod warnings;

pub use certificate::{Certificate, is_host};
pub use files::{FileError, Files};
pub use net::{Options, Tls};
pub use revocation::RevocationList;
