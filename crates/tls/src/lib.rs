//! Encrypted connections: TLS 1.3 below gRPC, for nodes and clients.
//!
//! ```text
//!   files ─▶ reload ─▶ configurations of rustls, made again when the files change
//!                           │
//!   Net::dial ── handshake ─┤             explain: a failed handshake names its cause
//!   Net::listen ─ acceptor ─┘ many handshakes at once ─▶ Connection, with the identity of its opener
//! ```
//!
//! This crate proves identities. What an identity may do is decided in `latitude-node`.

mod acceptor;
mod certificate;
mod configs;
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
