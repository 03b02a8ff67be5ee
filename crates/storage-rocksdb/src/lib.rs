//! The production engine: RocksDB behind the ports of `latitude-storage`. No other crate knows RocksDB, and
//! this one does not know Raft.
//!
//! ```text
//!   store directory (0700)
//!   ├── LATITUDE     the identity of the store: format and id
//!   ├── SYNCED       how far the store is known to be durable, noted outside its journal
//!   ├── staging/     rows that will replace others: table files, outside the database until then
//!   ├── journal/     every batch, in the order of writing
//!   └── db/          RocksDB without a write-ahead log: a family for each column, and one for the checkpoint
//!
//!   write ──▶ record in memory + memtable     no system call
//!   sync  ──▶ write the records, fdatasync    one for all writers since the last
//! ```
//!
//! Log entries and deltas are deleted soon, so RocksDB gets only pointers to them, and neither flushes nor compacts
//! their values.
//!
//! Opening the store locks the directory, so a second process is refused before it reads anything. A store that
//! lacks a file is refused too, and stays unchanged.
//!
//! A replay ends at the first invalid record. That is right for a tail torn off by a crash, but hides decayed data: so
//! each opening compares what was recovered with the marker in `SYNCED`. It is noted with every sync, and made durable
//! once a second.
//!
//! The process must abort on a panic, as `latitude start` does. A panic in the store may leave the journal and RocksDB
//! inconsistent until the next recovery.
//!
//! HAZARD: Damage that begins after the last durable note is not noticed here if the power was lost as well.
//! What other nodes remember of this one reveals it.

mod checkpoint;
mod collector;
mod completeness;
mod database;
mod directory;
mod engine;
mod journal;
mod marker;
mod options;
mod recovery;
mod staging;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod ticker;
mod view;

pub use engine::{RocksEngine, Wait};
pub use options::Options;
