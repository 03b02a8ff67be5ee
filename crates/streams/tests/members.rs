//! No session goes back while the members of ranges change (INV-12), and no admission blocks one (pitfall M40).
//!
//! ```text
//!   node that joins:  snapshot ─▶ member ─▶ every member counts it ─▶ earlier writes folded ─▶ origin: it serves
//!   node that leaves: sealed: it stops serving ─▶ its writes folded ─▶ every member knows ─▶ no member ─▶ deleted
//! ```
//!
//! Nodes join and leave at random while others lag, restart, write and read. The types of this crate decide
//! which writes are held, visible, reported and stable. Half of the runs follow newcomers; the others test the origins that
//! a node has not followed.
//! Then each rule is left out once, and some run must fail.

mod log;
mod node;
mod rule;
mod world;

use rule::Rule;
use world::World;

#[test]
fn no_node_serves_below_a_stable_timestamp() {
    let mut served = 0;
    for seed in 0..300 {
        let mut world = World::new(seed, None);
        if let Err(error) = world.run() {
            panic!("run {seed}: {error}");
        }
        served += world.served;
    }
    assert!(served > 100_000, "only {served} reads were possible");
}

/// The rarest failure occurs in one of eighty runs.
#[test]
fn leaving_out_any_rule_fails_a_run() {
    for rule in Rule::ALL {
        let fails = (0..400).any(|seed| World::new(seed, Some(rule)).run().is_err());
        assert!(fails, "{rule:?} is left out, and no run fails");
    }
}
