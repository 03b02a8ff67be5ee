//! Injects disk and clock faults into a process that runs with `LD_PRELOAD=liblatitude_preload.so`.
//!
//! ```text
//!   process ── fsync, clock_gettime ─▶ this library ─▶ kernel
//!                                          ▲
//!   fault harness ── writes ─▶ control file, mapped into the process
//! ```
//!
//! The variable `LATITUDE_PRELOAD` has the path of the control file. The file holds six 64-bit integers
//! ([`Control`]), and a change takes effect at the next call. The crate `latitude-testbed` writes it
//! (`defects.rs`).
//!
//! This is the only crate with unsafe code, because it overrides functions of the C library. It is empty on
//! systems other than Linux.

#![cfg(target_os = "linux")]
#![expect(unsafe_code, reason = "it overrides functions of the C library")]

mod clock;
mod control;
mod sync;
