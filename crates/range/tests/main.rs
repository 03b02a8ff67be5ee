//! The integration tests of this crate. They are one program, because each program takes long to link.

#![expect(clippy::disallowed_methods, reason = "they test `Reader::with_deltas` itself")]

mod folds;
mod laws;
mod replica;
mod scripts;
mod sweeps;
mod versions;
