//! The integration tests of this crate. They are one program, because each program takes long to link.

mod command;
mod injected;
mod verdicts;
