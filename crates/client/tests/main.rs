//! The integration tests of this crate. They are one program, because each program takes long to link.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod admin;
mod client;
mod entries;
mod later_writes;
mod layers;
mod locks;
mod old_nodes;
mod overload;
mod replacements;
mod seeds;
mod sequential;
mod sessions;
mod support;
mod types;
mod watches;
