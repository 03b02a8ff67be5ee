//! Writes at a replica of this node.

mod acks;
mod local;
mod log;
