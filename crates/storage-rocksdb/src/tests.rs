//! Tests of the engine as a whole, on real files.

mod buffer;
mod collection;
mod completeness;
mod crash;
mod erase;
mod excision;
mod files;
#[cfg(target_os = "linux")]
mod inodes;
mod kept_logs;
mod migration;
mod mirror;
mod packing;
#[cfg(target_os = "linux")]
mod power;
mod removal;
mod replacement;
mod salvage;
mod scrub;
mod space;
mod suite;
mod tables;
mod tiers;
mod writers;
