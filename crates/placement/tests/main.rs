//! The integration tests of this crate. They are one program, because each program takes long to link.

mod controller;
mod model;
mod scale;
mod scripts;
mod world;
