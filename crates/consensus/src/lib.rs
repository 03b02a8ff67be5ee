//! Raft for many ranges: openraft and everything around it, behind one crate.
//!
//! ```text
//!                    Registry ──(range, generation)──▶ Group ── propose, read_index, transfer
//!                       ▲                                │
//!   Transport (port) ───┘ messages in          ┌─────────┼──────────────┐
//!        ▲                                  openraft   RangeLog    StateMachine
//!        └──────── messages out ──── Network ──┘         │              │
//!                                                  Committer ──▶ Engine (one store, one sync)
//! ```
//!
//! The rest of Latitude sees [`Group`], [`Registry`], [`Committer`] and the [`Transport`] port; no
//! openraft type leaves this crate, and neither its disk nor its wire forms are used: both are ours
//! ([`wire`]).
//!
//! Invariants kept here:
//!
//! * A replica's Raft id is `(node, generation)` and is never used again.
//! * Everything reported to openraft as durable has been synced: every acknowledgement passes the [`Committer`].
//! * Applied rows and the applied position are one batch, and a snapshot replaces them in one step.
//! * A replica is not opened if it lacks its vote, the entry after the last purged one, one between others, or one that
//!   it has applied; unless a crash interrupted the installation of a snapshot. Only the engine can notice missing last
//!   entries.
//! * A replication stream to an unreachable peer takes its first request before it reports an error: openraft's backoff
//!   is in that request stream, and a stream that failed at once would be made again at once.
//! * One task sends the heartbeats of all ranges and decides which of them tick: [`Registry::drive`].
//!
//! This crate knows nothing of gRPC, of what operations do, or of clients.

mod apply;
#[cfg(test)]
mod conformance;
mod driver;
mod election;
#[cfg(test)]
mod fuzz;
mod group;
pub mod inspect;
mod log;
mod members;
mod quiet;
mod registry;
mod replication;
mod runtime;
pub mod settings;
mod snapshot;
mod types;
mod wire;

pub use apply::audit::AuditOutcome;
pub use apply::point_read::{Base, Summary};
pub use apply::spans::Bases;
pub use apply::split::CHILD_GENERATION;
pub use election::transfer::TransferError;
pub use group::{
    Appended, Birth, Group, GroupContext, GroupStatus, Leadership, LogPosition, OpenError,
    ProposeError, ReadError, Role,
};
pub use log::committer::{CommitStats, Committer, Flush, FlushInline};
pub use members::{Configuration, MembersError, Origins};
pub use quiet::LiveNodes;
pub use registry::{DispatchError, Registry};
pub use replication::network::{Class, Transport, TransportError, carry_time};
pub use replication::thin::Streams;
pub use runtime::seed_thread_rng;
pub use settings::Settings;
pub use snapshot::creation::Creation;
pub use snapshot::{Failpoints, NoFailpoints, SnapshotSettings, SnapshotStats, Snapshots, Step};
pub use types::LeaderToken;
