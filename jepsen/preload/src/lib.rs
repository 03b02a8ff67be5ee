//! A process with `LD_PRELOAD=liblatitude_preload.so` has a bad disk and a bad clock, as its control file says.
//!
//! ```text
//!   process ── fsync, clock_gettime ─▶ this library ─▶ kernel
//!                                          ▲
//!   fault harness ── writes ─▶ control file, mapped into the process
//! ```
//!
//! The variable `LATITUDE_PRELOAD` names the control file. It has six numbers of 64 bits ([`Control`]), and a
//! change counts from the next call on. The crate `latitude-testbed` writes it (`defects.rs`).
//!
//! This is the only crate with unsafe code: it takes the place of functions of the C library.

#![expect(unsafe_code, reason = "it takes the place of functions of the C library")]

mod clock;
mod control;
mod sync;
