//! The storage of a node: the ports, the encoding of keys, and an engine in memory.
//!
//! ```text
//!            Batch ──write──▶ Engine ──sync──▶ durable
//!                               │
//!     get, scan ◀── View ◀──────┴── snapshot (a View that does not change)
//!                               ▲
//!             Staging ──replace─┘        many rows at once, bypassing the write-ahead log
//!
//!     columns   Log │ Base │ Overlay │ Stream │ Node        one write-ahead log for all of them
//! ```
//!
//! An engine is an ordered map from bytes to bytes in five columns, with these guarantees:
//!
//! 1. A batch is atomic, across columns, also in a crash.
//! 2. A prefix of the batches in the order they were written survives a crash, including every batch written
//!    before the last successful `sync` began.
//! 3. If a store has lost any of those batches, [`Engine::damage`] reports it when the store opens.
//! 4. All data that is readable when a store opens is durable, whether it was synced before or not.
//! 5. Staged rows replace existing rows atomically and durably, even if unsynced writes are lost.
//!
//! The calls of an engine are synchronous. [`offload`] runs them on the engine's threads. This crate does not
//! depend on RocksDB, Raft, or the meaning of values.

mod backlog;
mod batch;
mod column;
#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
mod engine;
mod error;
pub mod key;
mod layered;
pub mod memory;
mod midpoint;
mod offload;
pub mod scrub;

pub use backlog::Backlog;
pub use batch::{Batch, Write};
pub use column::Column;
pub use engine::{
    Damage, Done, Engine, Job, Lane, OnFailure, Rows, Scan, SetName, Staging, Tier, Usage, View,
};
pub use error::{Error, Kind, Result};
pub use layered::{Layered, Layers};
pub use midpoint::{middle_key, shortest_bound};
pub use offload::offload;
