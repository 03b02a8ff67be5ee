//! The plan of a seed's run, generated completely before the run starts.
//!
//! Swarm testing: each run has a random subset of the kinds of faults, and a random topology, timing and mix
//! of operations. One kind can hide the bugs that another finds (a node that is always down never lags), so
//! each is missing from many runs. In half of the runs most faults hit one node, and in half most start at
//! about the same time, because overlapping faults find more bugs than single ones.
//!
//! Sources: Groce et al., "Swarm testing" (ISSTA 2012). For the kinds that are chosen more often: Alquraan et
//! al., "An analysis of network-partitioning failures in cloud systems" (OSDI 2018), where most failures need
//! a partition that isolates a leader, and client operations on both sides of it.

use std::collections::BTreeSet;
use std::time::Duration;

use latitude_consensus::Step;
use latitude_node::Detours;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::fault::{self, Action, Kind, Targets};
use super::outage::Outage;
use super::{Length, STANDARD, thresholds};
use crate::applications;
use crate::cluster::Layout;
use crate::seeds::derive;
use crate::workload::Workload;

/// Clustered faults start within this many milliseconds of each other.
const TOGETHER_MS: u64 = 3_000;

/// The run of a seed.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) layout: Layout,
    pub(crate) leases: bool,
    pub(crate) workload: Workload,
    /// Whether the [`applications`] run beside the workload: in every third short run after the standard seeds.
    pub(crate) applications: bool,
    /// The faults, in the order in which they begin.
    pub(crate) faults: Vec<Kind>,
    /// Every step of every fault, in order. Times are relative to the start of the fault phase.
    pub(crate) steps: Vec<(Duration, Action)>,
    /// The length of the fault phase.
    pub(crate) lasts: Duration,
    /// The nodes that stay unavailable while the others are healthy again. Every range has a quorum without
    /// them.
    pub(crate) unavailable: Vec<Unavailable>,
    pub(crate) outage: Outage,
}

/// A node that stays unavailable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unavailable {
    pub(crate) node: u32,
    /// Whether it is down. Otherwise it is isolated.
    pub(crate) down: bool,
}

impl Plan {
    #[cfg(test)]
    fn of(seed: u64, length: Length) -> Self {
        Self::with_detours(seed, length, super::detours_through(super::relays_of(seed)))
    }

    pub(crate) fn with_detours(seed: u64, length: Length, detours: Detours) -> Self {
        let random = |name| random_of(seed, name);
        let leases = derive(seed, "read mode").is_multiple_of(3);
        let applications = has_applications(seed, length);
        let layout = layout(seed, length, leases, &mut random("layout")).with_detours(detours);
        let workload = with_local(workload(&layout, &mut random("workload")), &mut random("local"));
        // If all clients use one element, every node should be able to serve it.
        let everywhere = workload.one_element && layout.nodes > 3;
        let workload = Workload {
            on_all_nodes: workload.on_all_nodes || everywhere,
            learners: workload.learners && !everywhere,
            ..workload
        };
        let workload = match length {
            Length::Short if applications => low_rate(workload, &mut random("long")),
            Length::Short if is_wide(seed, length) => wide(workload),
            Length::Short => high_rate(workload, &mut random("hurry")),
            Length::Long => low_rate(workload, &mut random("long")),
        };
        let random = &mut random("faults");
        let skewed_node = random.random_range(1..=layout.nodes);
        let targets = Targets {
            nodes: layout.nodes,
            clients: workload.clients + if applications { applications::CLIENTS } else { 0 },
            skewed_node,
            victim: random.random::<bool>().then(|| random.random_range(1..=layout.nodes)),
            regions: layout.regions.len().max(1) as u32,
            timeout: layout.settings().election_timeout_max,
        };
        let mut kinds = kinds(random);
        // If clients hardly pause, a node with slow links falls far behind.
        if workload.pause_ms.0 == 0 && random.random() && !kinds.contains(&Kind::SlowWay) {
            kinds.push(Kind::SlowWay);
        }
        let (count, lasts, long) = match length {
            Length::Short => (3..=10, 12_000..25_000, 8_000),
            Length::Long => (15..=50, 600_000..1_500_000, 60_000),
        };
        let count = random.random_range(count);
        let lasts = Duration::from_millis(random.random_range(lasts));
        let most = lasts.as_millis() as u64;
        let together = random.random::<bool>().then(|| random.random_range(0..most));
        let mut drawn: Vec<_> = (0..count)
            .filter_map(|_| {
                // All clients change one element, so nodes disagree on it, and the copies of a retried write
                // differ.
                let kind = match workload.one_element && random.random() {
                    true => Kind::AskedAgain,
                    false => *kinds.choose(random)?,
                };
                let from = match together {
                    Some(about) if random.random_ratio(2, 3) => {
                        about + random.random_range(0..TOGETHER_MS)
                    }
                    _ => random.random_range(0..most),
                };
                let from = Duration::from_millis(from);
                let long = if random.random_ratio(1, 4) { long } else { 3_000 };
                let for_ms = Duration::from_millis(random.random_range(100..long));
                Some((from, kind, fault::draw(kind, from, for_ms, &targets, random)))
            })
            .collect();
        // Stale reads at a former leader need coincidences that the faults above rarely produce.
        let former = &mut random_of(seed, "former leaders");
        let from = lasts.mul_f64(former.random::<f64>() / 2.0);
        if workload.learners && targets.regions > 1 {
            drawn.push((from, Kind::Split, fault::draw_lost_region(from, &targets, former)));
        } else if !leases && targets.regions == 1 && former.random() {
            let steps = fault::draw_late_transfers(from, &targets, former);
            drawn.push((from, Kind::TransferStorm, steps));
        }
        // The applications always meet skewed clocks, transfers, moves and splits.
        let more = &mut random_of(seed, "applications");
        for kind in [Kind::Skew, Kind::Transfer].repeat(if applications { 6 } else { 0 }) {
            let from = lasts.mul_f64(more.random());
            let mut steps = fault::draw(kind, from, lasts / 4, &targets, more);
            steps.extend(more.random::<bool>().then_some((from, Action::SplitRange)));
            drawn.push((from, kind, steps));
        }
        // With detours, two links break for long enough to get a relay.
        let links = &mut random_of(seed, "links");
        let mut link_kinds = Kind::OF_ONE_LINK;
        link_kinds.shuffle(links);
        for kind in link_kinds.into_iter().take(if detours == Detours::Off { 0 } else { 2 }) {
            let from = lasts.mul_f64(links.random::<f64>() / 2.0);
            drawn.push((from, kind, fault::draw(kind, from, lasts / 3, &targets, links)));
        }
        drawn.sort_by_key(|(from, ..)| *from);
        let faults = drawn.iter().map(|(_, kind, _)| *kind).collect();
        let mut steps: Vec<_> = drawn.into_iter().flat_map(|(.., steps)| steps).collect();
        steps.extend(losses_in_snapshots(layout.nodes, lasts, &mut random_of(seed, "losses")));
        steps.extend(splits(lasts, &mut random_of(seed, "splits")));
        let merges = merges(lasts, &steps, &mut random_of(seed, "merges"));
        steps.extend(merges);
        steps.sort_by_key(|(at, _)| *at);
        let unavailable = unavailable(&layout, &workload, skewed_node, random);
        let outage = Outage::draw(&layout, &mut random_of(seed, "outage"));
        Self { layout, leases, workload, applications, faults, steps, lasts, unavailable, outage }
    }

    /// Whether all clocks stay within the maximum offset.
    pub(crate) fn clocks_agree(&self) -> bool {
        !self.faults.iter().any(|kind| matches!(kind, Kind::FarSkew | Kind::Strobe))
    }
}

fn has_applications(seed: u64, length: Length) -> bool {
    length == Length::Short && seed >= STANDARD.end && seed % 3 == 1
}

fn is_wide(seed: u64, length: Length) -> bool {
    length == Length::Short && seed >= STANDARD.end && seed % 9 == 8
}

fn random_of(seed: u64, name: &str) -> SmallRng {
    SmallRng::seed_from_u64(derive(seed, name))
}

/// In half of the runs nodes that reach some step of a snapshot lose power there, whichever fault made them need one.
fn losses_in_snapshots(
    nodes: u32,
    lasts: Duration,
    random: &mut SmallRng,
) -> Vec<(Duration, Action)> {
    let mut steps = Vec::new();
    if random.random() {
        let step = *[Step::Receive, Step::Stage, Step::Mark, Step::Replace, Step::Apply]
            .choose(random)
            .unwrap_or(&Step::Mark);
        steps.push((Duration::ZERO, Action::CrashAt(step, 6)));
        let mut at = Duration::ZERO;
        while at < lasts {
            at += Duration::from_millis(random.random_range(500..2_000));
            steps.extend((1..=nodes).map(|node| (at, Action::Revive(node))));
        }
        steps.push((at, Action::CrashAt(step, 0)));
    }
    steps
}

/// In half of the runs ranges split: at any time, or in quick succession.
fn splits(lasts: Duration, random: &mut SmallRng) -> Vec<(Duration, Action)> {
    let count = if random.random() { random.random_range(2..10) } else { 0 };
    let together = random.random::<bool>().then(|| lasts.mul_f64(random.random()));
    (0..count)
        .map(|_| (together.unwrap_or_else(|| lasts.mul_f64(random.random())), Action::SplitRange))
        .collect()
}

/// In a third of the runs ranges merge. A merge takes under a second, so half of them begin just before another step.
fn merges(
    lasts: Duration,
    steps: &[(Duration, Action)],
    random: &mut SmallRng,
) -> Vec<(Duration, Action)> {
    let count = if random.random_ratio(1, 3) { random.random_range(6..20) } else { 0 };
    let mut time = || match steps.choose(random).filter(|_| random.random()) {
        Some((at, _)) => at.saturating_sub(Duration::from_millis(random.random_range(0..1_500))),
        None => lasts.mul_f64(random.random()),
    };
    (0..count).map(|_| (time(), Action::MergeRanges)).collect()
}

fn layout(seed: u64, length: Length, leases: bool, random: &mut SmallRng) -> Layout {
    let mut layout =
        if random.random() { Layout::small(seed) } else { Layout::three_regions(seed) };
    if random.random_ratio(1, 2) {
        layout.nodes = 5;
    }
    let ms = Duration::from_millis;
    // Long ticks are faster to simulate, and short ones allow more interleavings. The tick has its own
    // generator, so that the rest of a seed's plan does not depend on it.
    let ticks = match length {
        Length::Short if has_applications(seed, length) || is_wide(seed, length) => [4, 4, 8, 8],
        Length::Short => [1, 2, 4, 8],
        Length::Long => [4, 8, 8, 16],
    };
    let tick = *ticks.choose(&mut random_of(seed, "tick")).unwrap_or(&1);
    layout.tick = ms(tick);
    if seed % 2 == 1 {
        // Otherwise so few ranges would never be quiet.
        layout.limits.leaders_kept_awake = 0;
    }
    let near = random.random_range(0..5).max(tick);
    layout.near = (ms(near), ms(near + random.random_range(0..10)));
    // Raft's timeouts grow with the latency, so a run with low latencies has more elections.
    // The final checks visit one range after another, so a wide run needs low latencies too.
    let most = if random.random() || is_wide(seed, length) { 35 } else { 100 };
    let far = random.random_range(10..most);
    layout.far = (ms(far), ms(far + random.random_range(0..20)));
    // Raft's timeouts are longer over the wide area, which makes a quarter of an hour quicker to simulate.
    if length == Length::Long {
        let random = &mut random_of(seed, "distances");
        if random.random() {
            layout.regions = Layout::three_regions(seed).regions;
        }
        let far = random.random_range(35..150);
        layout.far = (ms(far), ms(far + random.random_range(0..20)));
    }
    // The log limit is often so small that a node needs snapshots after a short outage.
    layout.snapshots.log_bytes_max =
        *[1 << 10, 2 << 10, 4 << 10, 64 << 10].choose(random).unwrap_or(&4096);
    if seed >= super::FIRST_WITH_KEPT_LOGS && seed % 4 < 2 {
        layout.limits.kept_log_percent = 25;
    }
    // In half of the runs with spare nodes, replicas move, both automatically and by command.
    let moves = has_applications(seed, length) || random_of(seed, "moves").random();
    layout.rebalance = layout.nodes > 3 && moves;
    // In some runs the quota of unfolded writes is so small that local writes are throttled and rejected.
    let quotas = &mut random_of(seed, "quota");
    if quotas.random_ratio(1, 4) {
        layout.limits.unfolded_bytes_max = quotas.random_range(1 << 8..2 << 10);
    }
    thresholds::shrink(&mut layout);
    if leases { layout.with_leases() } else { layout }
}

fn workload(layout: &Layout, random: &mut SmallRng) -> Workload {
    let keys = random.random_range(2..=10);
    let on_all_nodes = layout.nodes > 3 && random.random_ratio(1, 5);
    Workload {
        clients: random.random_range(3..=6),
        keys,
        ranges: random.random_range(1..=keys.min(4)),
        on_all_nodes,
        learners: layout.nodes > 3 && !on_all_nodes && random.random_ratio(4, 5),
        strict: random.random_range(2..=8),
        local: 0,
        typed: 0,
        others: 0,
        one_element: false,
        reads: random.random_range(2..=7),
        compares: random.random_range(1..=2),
        deletes: *[0, 0, 1, 3].choose(random).unwrap_or(&0),
        scans: *[0, 0, 1, 3].choose(random).unwrap_or(&0),
        chases: random.random_range(0..=8),
        forgets: *[0, 0, 1, 3].choose(random).unwrap_or(&0),
        unlike: random.random_ratio(3, 4),
        pause_ms: if random.random_ratio(1, 3) { (1, 30) } else { (20, 150) },
        padding: if random.random_ratio(1, 4) { random.random_range(0..400) } else { 0 },
    }
}

/// Two thirds of the runs have operations at local levels too, and two thirds of these counters and sets; in
/// half of those all clients use the same element of the same set, mostly at local levels.
fn with_local(workload: Workload, random: &mut SmallRng) -> Workload {
    let local = if random.random_ratio(2, 3) { random.random_range(1..=9) } else { 0 };
    let typed = if local > 0 && random.random_ratio(2, 3) { random.random_range(1..=8) } else { 0 };
    let one_element = typed > 0 && random.random();
    let (local, typed) = if one_element {
        (random.random_range(6..=9), random.random_range(6..=9))
    } else {
        (local, typed)
    };
    let others = typed > 0 && !one_element && random.random();
    let others = if others { random.random_range(2..=8) } else { 0 };
    Workload { local, typed, others, one_element, ..workload }
}

/// Half of the runs have more clients that hardly pause: some bugs need several operations within one round
/// trip.
fn high_rate(workload: Workload, random: &mut SmallRng) -> Workload {
    if random.random() {
        return workload;
    }
    Workload {
        clients: random.random_range(6..=10),
        ranges: workload.keys.min(4),
        pause_ms: (0, random.random_range(1..=10)),
        ..workload
    }
}

/// Spreads registers over more ranges than a row's dependencies name exactly, so that they get floors.
fn wide(workload: Workload) -> Workload {
    let local = workload.local.max(5);
    Workload { keys: 24, ranges: 24, local, typed: 0, others: 0, one_element: false, ..workload }
}

/// Slows the clients down, so that the checkers can hold the operations of a long run, or the applications have
/// most of the time.
fn low_rate(workload: Workload, random: &mut SmallRng) -> Workload {
    let most = *[1_000, 3_000, 8_000].choose(random).unwrap_or(&3_000);
    Workload { pause_ms: (100, most), chases: workload.chases.min(1), ..workload }
}

/// The kinds of faults of this run.
fn kinds(random: &mut SmallRng) -> Vec<Kind> {
    let mut kinds = Kind::ALL.to_vec();
    kinds.shuffle(random);
    let some = *[2, 4, 8, Kind::ALL.len()].choose(random).unwrap_or(&4);
    kinds.truncate(some);
    // Most bugs need two nodes that both believe that they lead, or copies of a write on both sides of a
    // partition.
    for often in [Kind::Split, Kind::SlowWay, Kind::TransferStorm, Kind::AskedAgain] {
        if random.random_ratio(2, 5) && !kinds.contains(&often) {
            kinds.push(often);
        }
    }
    kinds
}

fn unavailable(
    layout: &Layout,
    workload: &Workload,
    skewed_node: u32,
    random: &mut SmallRng,
) -> Vec<Unavailable> {
    let quorum_is_of_all = layout.nodes == 3 || workload.on_all_nodes;
    let many = if quorum_is_of_all { (layout.nodes - 1) / 2 } else { 1 };
    // A clock that was far ahead runs slow until it is correct, and its node is fenced until then.
    let mut unavailable = BTreeSet::from([skewed_node]);
    while unavailable.len() < many as usize {
        unavailable.insert(random.random_range(1..=layout.nodes));
    }
    unavailable.into_iter().map(|node| Unavailable { node, down: random.random() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_of_the_first_runs_have_local_writes_and_a_small_unfolded_quota() {
        let plans = (0..60).map(|seed| Plan::of(seed, Length::Short));
        let quota = |plan: &Plan| plan.layout.limits.unfolded_bytes_max;
        let tight = plans.filter(|plan| quota(plan) < 2 << 10 && plan.workload.local > 0);
        let tight: Vec<_> = tight.map(|plan| (plan.layout.seed, quota(&plan))).collect();
        assert!(tight.len() > 4, "{tight:?}");
        println!("{tight:?}");
    }

    #[test]
    fn the_quick_seeds_of_the_applications_run_them() {
        let runs_them = |seed| Plan::of(seed, Length::Short).applications;
        assert!(crate::scenario::QUICK_APPLICATIONS.into_iter().all(runs_them));
    }

    #[test]
    fn the_quick_seeds_exceed_the_exact_ranges_of_a_row() {
        let exact = latitude_types::EXACT_RANGES_MAX as u32;
        assert!(Plan::of(crate::scenario::QUICK_WIDE, Length::Short).workload.ranges > exact);
        let outages =
            crate::scenario::QUICK.map(|seed| Plan::of(seed, Length::Short).outage.probed);
        assert!(outages.iter().any(|outage| outage.ranges > exact && outage.keyspaces == 1));
        assert!(outages.iter().any(|outage| outage.ranges > exact && outage.keyspaces > 8));
    }

    #[test]
    fn every_kind_of_fault_is_drawn_and_every_fault_ends() {
        let mut drawn = BTreeSet::new();
        for seed in 0..300 {
            let plan = Plan::of(seed, Length::Short);
            drawn.extend(plan.faults.iter().copied());
            assert!(plan.steps.is_sorted_by_key(|(at, _)| *at));
            let count = |what: fn(&Action) -> bool| {
                plan.steps.iter().filter(|(_, action)| what(action)).count()
            };
            let downs = count(|action| matches!(action, Action::Down(..)));
            assert_eq!(downs, count(|action| matches!(action, Action::Up(_))), "seed {seed}");
            let cuts = count(|action| matches!(action, Action::Cut(..)));
            assert_eq!(cuts, count(|action| matches!(action, Action::Heal(..))), "seed {seed}");
            let holds = count(|action| matches!(action, Action::Hold(..)));
            assert_eq!(holds, count(|action| matches!(action, Action::Release(..))), "seed {seed}");
            let delays = count(|action| matches!(action, Action::Delay(..)));
            assert_eq!(
                delays,
                count(|action| matches!(action, Action::RemoveDelay(..))),
                "seed {seed}"
            );
            let unavailable = plan.unavailable.len() as u32;
            assert!(2 * unavailable < plan.layout.nodes && unavailable > 0, "seed {seed}");
        }
        assert_eq!(drawn.len(), Kind::ALL.len() + Kind::OF_ONE_LINK.len());
    }

    #[test]
    fn detours_only_add_steps_to_a_plan() {
        let [off, any] = [Detours::Off, Detours::Any]
            .map(|detours| Plan::with_detours(1, Length::Short, detours));
        assert!(off.steps.iter().all(|step| any.steps.contains(step)));
        assert_eq!(any.faults.len(), off.faults.len() + 2);
    }

    #[test]
    fn the_quick_seeds_have_every_setting_of_detours() {
        let drawn = crate::scenario::QUICK.map(|seed| Plan::of(seed, Length::Short).layout.detours);
        for detours in [Detours::Any, Detours::SameRegions, Detours::Off] {
            assert!(drawn.contains(&detours), "{detours:?}");
        }
    }
}
