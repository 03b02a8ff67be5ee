//! The integration tests of this crate. They are one program, because each program takes long to link.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod common;
mod determinism;
mod directed;
mod local;
mod own_process;
mod seeds;
mod thin_entries;
