//! Runs the planner in its simulator on a small cluster. `examples/scale.rs` runs it at any size.

use crate::world::{SPOT_RANGES, SPOT_RATE, World};

#[test]
fn joins_deaths_and_hot_spots_cost_few_moves() {
    let mut world = World::new(30, 3000);
    world.settle();
    world.move_hot_spots(2);
    world.join(3);
    let share = 9000 / 33;
    assert!(world.settle().copies <= 3 * share * 6 / 5);
    assert!(world.replicas().values().all(|held| *held >= share * 3 / 4), "{:?}", world.replicas());
    let lost = world.kill(2);
    assert!(world.settle().copies <= lost * 6 / 5);
    assert_eq!(world.replicas().values().sum::<usize>(), 9000);
    for _ in 0..10 {
        world.move_hot_spots(2);
        assert!(world.hottest() > 6.0 * SPOT_RATE);
        let cost = world.settle();
        assert!(world.hottest() < 1.2 * SPOT_RATE && cost.copies <= 2 * SPOT_RANGES, "{cost:?}");
        let noise = world.settle();
        assert_eq!((noise.copies, noise.transfers), (0, 0));
    }
}
