//! Cluster-wide rate limits.
//!
//! ```text
//!   request ─▶ this node's share ── too small, or running low ──▶ the bucket, on the limit's home node
//!                                                                  └─ unreachable: 1/n of the rate, on this node
//! ```
//!
//! Each limit is one token bucket in the memory of its [`home`] node. Other nodes hold some of its tokens in
//! [`Escrow`], so that most requests need no message. Every token leaves the bucket once. So in any interval
//! T, the nodes together allow at most `burst + rate × T` plus the shares that they held at its start. Each
//! share is at most half a burst.
//!
//! This crate is pure: time is an argument, and messages are values.

mod bucket;
mod escrow;
mod home;

pub use bucket::Bucket;
pub use escrow::{Escrow, Fetch, Grant, Step};
pub use home::home;
