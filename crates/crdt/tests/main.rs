//! The integration tests of this crate. They are one program, because each program takes long to link.

mod histories;
mod laws;
mod layout;
mod log_writes;
mod lost_adds;
mod small_histories;
