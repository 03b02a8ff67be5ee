//! Runs the planner in its simulator and prints the table of `docs/internals/scale.md`:
//! `cargo run --release -p latitude-placement --example scale -- NODES RANGES`.

#![expect(clippy::print_stdout, clippy::disallowed_methods, reason = "it prints measurements")]

#[path = "../tests/world/mod.rs"]
mod world;

use std::time::Instant;

use world::World;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let number = |at, default| std::env::args().nth(at).map_or(Ok(default), |text| text.parse());
    let (nodes, ranges): (u32, u32) = (number(1, 300)?, number(2, 100_000)?);
    if nodes < 12 || ranges < nodes {
        return Err("NODES must be at least 12, and RANGES at least NODES".into());
    }
    let began = Instant::now();
    let mut world = World::new(nodes, ranges.into());
    println!(
        "| event | rounds | copies | leader moves | replicas a node | hottest node, op/s | ms a round |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    settle(&mut world, "start");
    world.join(3);
    settle(&mut world, "3 nodes join");
    let lost = world.kill(3);
    settle(&mut world, &format!("3 nodes die with {lost} replicas"));
    for event in ["10 hot spots appear", "they move", "they move again"] {
        world.move_hot_spots(10);
        settle(&mut world, event);
    }
    settle(&mut world, "their load varies by 15 %");
    println!("\n{nodes} nodes, {ranges} ranges: {:.1?}", began.elapsed());
    Ok(())
}

fn settle(world: &mut World, event: &str) {
    let (before, began) = (world.hottest(), Instant::now());
    let world::Cost { rounds, copies, transfers } = world.settle();
    let ms = began.elapsed().as_millis() / rounds as u128;
    let (held, after) = (world.replicas(), world.hottest());
    let (least, most) = (held.values().min().unwrap_or(&0), held.values().max().unwrap_or(&0));
    println!(
        "| {event} | {rounds} | {copies} | {transfers} | {least} to {most} | {before:.0} → {after:.0} | {ms} |"
    );
}
