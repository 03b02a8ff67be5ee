//! Tests of the engine as a whole, on real files.

mod collection;
mod crash;
mod files;
mod migration;
mod mirror;
mod packing;
mod parts;
#[cfg(target_os = "linux")]
mod power;
mod suite;
