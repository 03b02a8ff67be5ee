//! The integration tests of this crate. They are one program, because each program takes long to link.

mod folds;
mod laws;
mod replica;
mod scripts;
mod sweeps;
mod versions;
