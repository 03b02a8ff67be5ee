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

mod acks;
mod audit;
mod base;
mod bases;
mod campaign;
mod child;
mod commit_steps;
mod committer;
#[cfg(test)]
mod conformance;
mod creation;
mod driver;
#[cfg(test)]
mod fuzz;
mod group;
pub mod inspect;
mod known_logs;
mod log;
mod machine;
mod members;
mod naming;
mod network;
mod notices;
mod quiet;
mod read_index;
mod registry;
mod runtime;
pub mod settings;
mod sizes;
mod snapshot;
mod spare;
mod successor;
mod transfer;
mod trim;
mod types;
mod wire;

pub use audit::AuditOutcome;
pub use base::{Base, Summary};
pub use bases::Bases;
pub use child::CHILD_GENERATION;
pub use committer::{CommitStats, Committer, Flush, FlushInline};
pub use creation::Creation;
pub use group::{
    Appended, Birth, Group, GroupContext, GroupStatus, Leadership, LogPosition, OpenError,
    ProposeError, ReadError, Role,
};
pub use members::{Configuration, MembersError, Origins};
pub use naming::Streams;
pub use network::{Class, Transport, TransportError, carry_time};
pub use quiet::LiveNodes;
pub use registry::{DispatchError, Registry};
pub use runtime::seed_thread_rng;
pub use settings::Settings;
pub use snapshot::{Failpoints, NoFailpoints, SnapshotSettings, SnapshotStats, Snapshots, Step};
pub use transfer::TransferError;
pub use types::LeaderToken;
