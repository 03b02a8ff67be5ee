//! Test helpers that several crates share: a fuzzer for parsers, and a runner for golden scripts.

pub mod fuzz;
pub mod scripts;
