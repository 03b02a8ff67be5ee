//! The integration tests of this crate. They are one program, because each program takes long to link.

mod audits;
mod cluster;
mod common;
mod durability;
mod elections;
mod heartbeats;
mod kept_logs;
mod leases;
mod members;
mod offers;
mod overlap;
mod rests;
mod slow_links;
mod snapshots;
mod waking;
