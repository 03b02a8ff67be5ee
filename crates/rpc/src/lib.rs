//! The protocol between clients, nodes and operators.
//!
//! ```text
//!   /proto ──build.rs──▶ pb (generated) ◀── convert ──▶ latitude-types
//!                                        ◀── status ───▶ tonic::Status
//!   Net (trait) ─▶ channel() for clients, Incoming for servers
//! ```
//!
//! This crate has the generated messages, their conversions to domain values, and the network abstraction. It
//! does not know how a command is executed or stored.

mod aggregate;
mod bounded;
mod commands;
mod commit;
pub mod consumer;
mod convert;
mod credentials;
#[cfg(test)]
mod fuzz;
mod keys;
mod names;
pub mod net;
mod operation;
mod rate;
mod stages;
mod status;

pub use commands::{COMMANDS_MAX, Commands};
pub use convert::{FromWire, ToWire};
pub use credentials::Credentials;
pub use keys::{ITEMS_MAX, KEYS_MAX};
pub use names::NAMES_MAX;
pub use operation::{OperationClass, WireTraits};
pub use status::{error_from_status, error_to_pb, status_from_error};

/// Code generated from `/proto`; documented there.
pub mod pb {
    #![allow(
        missing_docs,
        unreachable_pub,
        unused_qualifications,
        clippy::all,
        reason = "generated code"
    )]

    /// `latitude.v1`: the API for clients and operators.
    pub mod v1 {
        tonic::include_proto!("latitude.v1");

        pub use crate::commands::{Commands as BatchRequest, Commands as CommandFrame};
        pub use crate::commit::Commit;
        pub use crate::keys::{GetMany, Join, Query, Transact};
        pub use crate::names::{Edit, GetPart};
    }

    /// `latitude.peer.v1`: the protocol between nodes.
    pub mod peer {
        tonic::include_proto!("latitude.peer.v1");
    }
}

/// The descriptors of every service in `/proto`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The largest message that a node or a client accepts, in bytes: an 8 MiB value with its key and the rest of
/// its frame, or a full batch.
pub const MESSAGE_LEN_MAX: usize = 20 << 20;

/// The shortest time for which a client or a forwarding node waits for a reply, before it tries another replica.
pub const ATTEMPT_TIMEOUT_MIN: std::time::Duration = std::time::Duration::from_secs(1);
