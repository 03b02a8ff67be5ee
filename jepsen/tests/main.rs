//! The integration tests of this crate. They form one program, because linking each program is slow.

mod features;
mod one_node;
mod planted;
mod removes;
mod run;
mod slow_disk;
mod thin_link;
