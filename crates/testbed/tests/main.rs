//! The integration tests of this crate. They are one program, because each program takes long to link.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod bandwidth;
mod cluster;
mod link;
mod process;
mod wan;
