//! The integration tests of this crate. They are one program, because each program takes long to link.

mod one_node;
mod planted;
mod run;
mod slow_disk;
