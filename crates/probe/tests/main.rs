//! The integration tests of this crate. They are one program, because each program takes long to link.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod limits;
mod links;
mod names;
mod repository;
mod specified;
mod used;
