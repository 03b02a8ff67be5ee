//! The plan of a seed with moves. It names nodes by their roles, because the cluster places the replicas.

use std::time::Duration;

use latitude_checker::causes::Shape;
use latitude_rpc::pb::peer::Class;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, Crash, Layout, MoveStep};
use crate::seeds::derive;

const LAG_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) layout: Layout,
    pub(super) rounds: Vec<RoundPlan>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RoundPlan {
    pub(super) shape: Shape,
    /// The lag from a follower of the chains' range to its leader, which then folds effects before their causes.
    pub(super) origin_lag: Lag,
    /// Whether that lag lasts through the move.
    pub(super) keeps_origin_lag: bool,
    pub(super) moved: Moved,
    pub(super) moves_leader: bool,
    /// The lag from the moving range's leader to the victim, or to the bystander if the leader is the victim.
    pub(super) member_lag: Lag,
    /// That lag begins when any node has reached this step.
    pub(super) lags_from: MoveStep,
    pub(super) fault: Fault,
    pub(super) victim: Role,
    /// The fault begins at this step.
    pub(super) step: MoveStep,
    /// Whether the victim must have reached the step. Otherwise any node is enough.
    pub(super) awaits_victim: bool,
}

/// A lasting delay in one direction of a link.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lag {
    /// The only lane that lags. `None`: all.
    pub(super) lane: Option<Class>,
    pub(super) delay: Duration,
}

/// The range that moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Moved {
    Chains,
    Probed,
    Meta,
}

/// The role of a node in a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Leader,
    Old,
    New,
    /// A follower that keeps its replica.
    Bystander,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Crash(Crash),
    Cut,
}

impl Fault {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Crash(_) => "crash in a move",
            Self::Cut => "cut in a move",
        }
    }
}

impl Plan {
    pub(super) fn of(seed: u64) -> Self {
        let random = &mut SmallRng::seed_from_u64(derive(seed, "rounds"));
        let layout = layout(seed, random);
        let mut shapes = Shape::ALL;
        shapes.shuffle(random);
        // The meta range is last, because a node with an old directory would stall later moves.
        let moved = [
            Moved::Chains,
            Moved::Probed,
            one_of([Moved::Chains, Moved::Probed], random),
            Moved::Meta,
        ];
        let draw = |(shape, moved): (Shape, Moved)| {
            let round = RoundPlan::draw(shape, moved, &layout, random);
            if random.random() { round.at_handover(random) } else { round }
        };
        let rounds = shapes.into_iter().zip(moved).map(draw).collect();
        Self { layout, rounds }
    }
}

/// Each node has a region of its own, so that a replica can move to any node.
fn layout(seed: u64, random: &mut SmallRng) -> Layout {
    let nodes = if seed.is_multiple_of(4) { 6 } else { 4 };
    let (tick, far) =
        (Duration::from_millis(10), Duration::from_millis(random.random_range(30..100)));
    let regions = (1..=nodes).map(|node| format!("region-{node}")).collect();
    let mut layout = Layout {
        nodes,
        regions,
        tick,
        near: (tick, tick),
        far: (far, far + tick),
        ..Layout::small(seed)
    };
    if random.random() {
        layout.limits.leaders_kept_awake = 0;
    }
    layout
}

impl RoundPlan {
    fn draw(shape: Shape, moved: Moved, layout: &Layout, random: &mut SmallRng) -> Self {
        let (step, crash) =
            (one_of(MoveStep::ALL, random), one_of([Crash::Killed, Crash::PowerLost], random));
        Self {
            shape,
            origin_lag: Lag::draw(Class::Stream, layout, random),
            keeps_origin_lag: random.random_ratio(1, 3),
            moved,
            moves_leader: random.random_ratio(1, 4),
            member_lag: Lag::draw(Class::Raft, layout, random),
            lags_from: one_of(MoveStep::ALL, random).min(step),
            fault: one_of([Fault::Crash(crash), Fault::Cut], random),
            victim: one_of([Role::Leader, Role::Old, Role::New, Role::Bystander], random),
            step,
            awaits_victim: random.random(),
        }
    }

    /// Aims the fault at a lagging node that has just learned of a change of roles. Uniform choices rarely do that.
    fn at_handover(self, random: &mut SmallRng) -> Self {
        let (victim, step, fault) = match self.moved {
            Moved::Chains => (Role::Bystander, MoveStep::Sealing, self.fault),
            Moved::Probed => (Role::Bystander, MoveStep::Admitted, Fault::Cut),
            Moved::Meta => (Role::Old, MoveStep::Voter, Fault::Crash(Crash::Killed)),
        };
        let lags_from =
            one_of([MoveStep::Joint, MoveStep::Voter, MoveStep::Admitted], random).min(step);
        Self {
            victim,
            step,
            fault,
            lags_from,
            awaits_victim: true,
            moves_leader: false,
            keeps_origin_lag: false,
            ..self
        }
    }
}

impl Lag {
    pub(super) fn begin(self, cluster: &mut Cluster, from: u32, to: u32) {
        match self.lane {
            Some(lane) => cluster.delay_lane(from, to, lane, self.delay),
            None => cluster.delay(from, to, self.delay),
        }
    }

    fn draw(usual: Class, layout: &Layout, random: &mut SmallRng) -> Self {
        let any = one_of(
            [Class::Heartbeat, Class::Raft, Class::Bulk, Class::Stream, Class::Forward],
            random,
        );
        let lane = one_of([None, None, Some(usual), Some(usual), Some(usual), Some(any)], random);
        // A node closes a connection that is silent for an election timeout, so most lags are shorter.
        let tolerated = layout.settings().election_timeout_max.mul_f64(0.85);
        let most = if random.random_ratio(1, 5) { LAG_MAX } else { tolerated };
        Self { lane, delay: most * random.random_range(4..=10_u32) / 10 }
    }
}

fn one_of<T: Copy, const N: usize>(choices: [T; N], random: &mut SmallRng) -> T {
    choices[random.random_range(0..N)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::has_moves;

    #[test]
    fn the_first_thousand_seeds_have_a_crash_and_a_cut_at_each_step() {
        let seeds = (0..1_000).filter(|seed| has_moves(*seed));
        let rounds: Vec<RoundPlan> = seeds.flat_map(|seed| Plan::of(seed).rounds).collect();
        for step in MoveStep::ALL {
            let at_step = || rounds.iter().filter(|round| round.step == step);
            assert!(at_step().any(|round| round.fault == Fault::Cut), "{step:?}");
            assert!(at_step().any(|round| round.fault != Fault::Cut), "{step:?}");
        }
    }

    #[test]
    fn the_first_hundred_seeds_have_four_and_six_nodes() {
        let seeds = (0..100).filter(|seed| has_moves(*seed));
        let nodes: Vec<u32> = seeds.map(|seed| Plan::of(seed).layout.nodes).collect();
        assert!(nodes.contains(&4) && nodes.contains(&6));
    }
}
