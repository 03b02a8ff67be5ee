//! Kinds of faults, and the steps of each.
//!
//! A fault is generated completely before the run: its hosts, its start and end, and every step. Steps are
//! simple [`Action`]s. Lasting ones are reference-counted, so faults may overlap in any way.

use std::time::Duration;

use latitude_consensus::Step;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};

use crate::cluster::Crash;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// A node is killed, and starts again after a while.
    Kill,
    /// A node loses power.
    PowerLoss,
    /// All nodes are killed or lose power at the same moment.
    AllDown,
    /// A sync fails: the node must stop, and starts again after a while.
    FailedSync,
    /// A disk is nearly or completely full for a while.
    DiskFull,
    /// Syncs are slow.
    SlowDisk,
    /// A node is isolated from the other nodes.
    Isolate,
    /// The nodes are partitioned into two groups.
    Split,
    /// One direction between two nodes is cut.
    OneWay,
    /// A node receives all messages, but none of its own reach nodes or clients. It executes requests, and
    /// its clients retry them at another node.
    Mute,
    /// A node keeps working, but its replies to clients are lost, for a long time or repeatedly. It or
    /// another node is isolated. So clients retry at nodes that cannot know of the first attempt.
    AskedAgain,
    /// Every node reaches a majority, and no two reach the same one.
    Ring,
    /// Two halves that are connected by only one node.
    Bridge,
    /// Messages between two nodes are held.
    Hold,
    /// The links of several nodes are held one node after another, and released in another order.
    Swizzle,
    /// A node is paused.
    Pause,
    /// Messages from and to a node have a high latency.
    Latency,
    /// A node's outgoing or incoming messages are delayed, but not both. Often the node is a leader at the
    /// start, and other nodes take over during the fault.
    SlowWay,
    /// Connections between two hosts are reset repeatedly.
    Reset,
    /// A client's requests reach a node, but the replies are lost.
    ReplyLost,
    /// A clock is wrong by a tolerated offset.
    Skew,
    /// A clock is wrong by 10 s: its node must be fenced, and its time not adopted.
    FarSkew,
    /// A clock jumps back and forth.
    Strobe,
    /// A clock runs at a wrong rate.
    Drift,
    /// A range's leadership is transferred.
    Transfer,
    /// Leaderships are transferred continually.
    TransferStorm,
    /// A node is isolated until it needs snapshots. Then nodes repeatedly lose power at some step of a
    /// snapshot.
    CrashInSnapshot,
    /// Both directions between two nodes are cut.
    CutLink,
    /// A node cannot connect to one other node.
    Firewall,
    /// The link between two nodes is cut repeatedly.
    Flapping,
    /// The link between two nodes drops large packets.
    LargePackets,
}

impl Kind {
    /// The further kinds of a run with detours. Each occurs at most once in it.
    pub(crate) const OF_ONE_LINK: [Self; 4] =
        [Self::CutLink, Self::Firewall, Self::Flapping, Self::LargePackets];

    /// The kinds that any run can have.
    pub(crate) const ALL: [Self; 27] = [
        Self::Kill,
        Self::PowerLoss,
        Self::AllDown,
        Self::FailedSync,
        Self::DiskFull,
        Self::SlowDisk,
        Self::Isolate,
        Self::Split,
        Self::OneWay,
        Self::Mute,
        Self::AskedAgain,
        Self::Ring,
        Self::Bridge,
        Self::Hold,
        Self::Swizzle,
        Self::Pause,
        Self::Latency,
        Self::SlowWay,
        Self::Reset,
        Self::ReplyLost,
        Self::Skew,
        Self::FarSkew,
        Self::Strobe,
        Self::Drift,
        Self::Transfer,
        Self::TransferStorm,
        Self::CrashInSnapshot,
    ];

    /// Its name, in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::PowerLoss => "power loss",
            Self::AllDown => "all down",
            Self::FailedSync => "failed sync",
            Self::DiskFull => "disk full",
            Self::SlowDisk => "slow disk",
            Self::Isolate => "isolate",
            Self::Split => "split",
            Self::OneWay => "one way",
            Self::Mute => "mute",
            Self::AskedAgain => "asked again",
            Self::Ring => "ring",
            Self::Bridge => "bridge",
            Self::Hold => "hold",
            Self::Swizzle => "swizzle",
            Self::Pause => "pause",
            Self::Latency => "latency",
            Self::SlowWay => "slow way",
            Self::Reset => "reset",
            Self::ReplyLost => "reply lost",
            Self::Skew => "skew",
            Self::FarSkew => "far skew",
            Self::Strobe => "strobe",
            Self::Drift => "drift",
            Self::Transfer => "transfer",
            Self::TransferStorm => "transfer storm",
            Self::CrashInSnapshot => "crash in snapshot",
            Self::CutLink => "cut link",
            Self::Firewall => "firewall",
            Self::Flapping => "flapping",
            Self::LargePackets => "large packets",
        }
    }
}

/// A host in the plan of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Party {
    Node(u32),
    /// A client of the workload, counted from 0.
    Client(u32),
}

/// A step of a fault.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Action {
    /// The node goes down, and stays down until each `Down` has had its `Up`.
    Down(u32, Crash),
    Up(u32),
    /// The node's next sync fails, which may stop the node.
    FailSync(u32),
    /// This many bytes are left on the disk, which may stop the node.
    LeaveFree(u32, u64),
    /// No inode is left on the disk.
    TakeInodes(u32),
    /// The disk has room again and no sync fails; the node starts again if it has stopped.
    RepairDisk(u32),
    /// The node restarts if a fatal error or a crash during a snapshot has stopped it.
    Revive(u32),
    SlowDisk(u32, Duration),
    Cut(Party, Party),
    Heal(Party, Party),
    AddFirewall(u32, u32),
    RemoveFirewalls,
    DropLargePackets(u32, u32),
    CarryLargePackets,
    Hold(u32, u32),
    Release(u32, u32),
    Pause(u32),
    Resume(u32),
    Latency(u32, u32, Duration),
    RestoreLatency(u32, u32),
    /// Delays the first node's messages to the second, until a `RemoveDelay`.
    Delay(u32, u32, Duration),
    RemoveDelay(u32, u32, Duration),
    Reset(Party, Party),
    Skew(u32, i64),
    /// Both clocks of the host jump ahead.
    Leap(u32, Duration),
    Drift(u32, i64),
    ResetClock(u32),
    /// The leadership of a random range is transferred to this node.
    Transfer(u32),
    /// A range is split at a random key.
    SplitRange,
    /// The ranges on both sides of a random key are merged.
    MergeRanges,
    /// This many nodes lose power at this step of a snapshot.
    CrashAt(Step, u32),
}

/// The hosts that faults can hit.
#[derive(Clone, Debug)]
pub(crate) struct Targets {
    pub(crate) nodes: u32,
    pub(crate) clients: u32,
    /// The only node whose clock may be far off. Two nodes that agree on a wrong time would be trusted.
    pub(crate) skewed_node: u32,
    /// The node that most faults hit, if they are not spread evenly.
    pub(crate) victim: Option<u32>,
    /// The number of regions, to which nodes are assigned in turn.
    pub(crate) regions: u32,
    /// The longest election timeout.
    pub(crate) timeout: Duration,
}

impl Targets {
    /// The nodes in a random order; often the victim is the first.
    fn shuffled(&self, random: &mut SmallRng) -> Vec<u32> {
        let mut nodes: Vec<u32> = (1..=self.nodes).collect();
        nodes.shuffle(random);
        if let Some(victim) = self.victim.filter(|_| random.random_ratio(3, 4)) {
            nodes.sort_by_key(|node| *node != victim);
        }
        nodes
    }

    /// Whether a node is in the region of another.
    fn are_near(&self, a: u32, b: u32) -> bool {
        a % self.regions == b % self.regions
    }
}

/// Generates the timed steps of a fault that starts at `from` and has this duration.
pub(crate) fn draw(
    kind: Kind,
    from: Duration,
    lasts: Duration,
    targets: &Targets,
    random: &mut SmallRng,
) -> Vec<(Duration, Action)> {
    let nodes = targets.shuffled(random);
    let (one, other) = (nodes[0], nodes[1]);
    let client = Party::Client(random.random_range(0..targets.clients));
    // Half of the cuts last until both sides have had a leader and the isolated leader sends again. A leader
    // that has lost its quorum sends nothing for two election timeouts after its lease, and sends during the
    // next two.
    let cuts = matches!(
        kind,
        Kind::Isolate | Kind::Split | Kind::OneWay | Kind::Bridge | Kind::AskedAgain
    );
    let longer = match kind {
        _ if cuts && random.random() => 3 * targets.timeout + between(random, 500, 4_000),
        Kind::SlowWay if random.random() => between(random, 500, 8_000),
        _ => Duration::ZERO,
    };
    let until = from + lasts + longer;
    let how = if random.random() { Crash::Killed } else { Crash::PowerLost };
    let mut steps = Steps { from, until, actions: Vec::new() };
    match kind {
        Kind::Kill => steps.lasting(Action::Down(one, Crash::Killed), Action::Up(one)),
        Kind::PowerLoss => steps.lasting(Action::Down(one, Crash::PowerLost), Action::Up(one)),
        Kind::AllDown => {
            for node in nodes {
                steps.at(from, Action::Down(node, how));
                steps.at(until + between(random, 0, 500), Action::Up(node));
            }
        }
        Kind::FailedSync => steps.lasting(Action::FailSync(one), Action::RepairDisk(one)),
        Kind::DiskFull => {
            // Below a floor writes are refused; below a few bytes nothing at all can be written.
            let action = match random.random_ratio(2, 3) {
                true if one < other => Action::LeaveFree(one, 1 << 20),
                true => Action::TakeInodes(one),
                false => Action::LeaveFree(one, 16),
            };
            if !matches!(action, Action::LeaveFree(_, 16)) {
                // A node looks at its disk once a second, so it would miss a short fault.
                steps.until += Duration::from_secs(2);
            }
            steps.lasting(action, Action::RepairDisk(one));
        }
        Kind::SlowDisk => {
            // If all disks are slow at once, a power loss finds many writes unsynced.
            let (more, slow) =
                (between(random, 10, 800), if random.random() { 1 } else { nodes.len() });
            for node in &nodes[..slow] {
                steps.lasting(
                    Action::SlowDisk(*node, more),
                    Action::SlowDisk(*node, Duration::ZERO),
                );
            }
        }
        Kind::Isolate => nodes[1..].iter().for_each(|other| steps.partition(one, *other)),
        Kind::Split => {
            // With several regions, half of the partitions separate one whole region from the others.
            let (left, right): (Vec<u32>, Vec<u32>) = if targets.regions > 1 && random.random() {
                nodes.iter().partition(|node| targets.are_near(**node, one))
            } else {
                let (left, right) = nodes.split_at(random.random_range(1..nodes.len()));
                (left.to_vec(), right.to_vec())
            };
            for one in left {
                right.iter().for_each(|other| steps.partition(one, *other));
            }
        }
        Kind::OneWay => steps.one_way(one, other),
        Kind::CutLink => steps.partition(one, other),
        Kind::Firewall => steps.lasting(Action::AddFirewall(one, other), Action::RemoveFirewalls),
        Kind::Flapping => {
            while steps.from < until {
                steps.until = until.min(steps.from + between(random, 300, 2_500));
                steps.partition(one, other);
                steps.from = steps.until + between(random, 200, 1_500);
            }
        }
        Kind::LargePackets => {
            steps.lasting(Action::DropLargePackets(one, other), Action::CarryLargePackets);
        }
        Kind::Mute => {
            nodes[1..].iter().for_each(|other| steps.one_way(one, *other));
            steps.drop_replies(one, targets.clients);
        }
        Kind::AskedAgain => {
            nodes[1..].iter().for_each(|node| steps.partition(one, *node));
            // The isolated node receives either the retries or the first attempts.
            let muted = if random.random() { other } else { one };
            if random.random_ratio(1, 3) {
                steps.drop_replies(muted, targets.clients);
            } else {
                // Clients avoid a node that is unresponsive for long, so let some of its replies through.
                let clients: Vec<_> = (0..targets.clients).map(Party::Client).collect();
                steps.drop_replies_repeatedly(muted, &clients, random);
            }
        }
        Kind::Ring => {
            // With five nodes, neighbours in the ring stay connected. With three, any two are a majority, so
            // cutting one link leaves two majorities.
            let (pairs, apart) = if nodes.len() == 3 { (1, 1) } else { (nodes.len(), 2) };
            for at in 0..pairs {
                steps.partition(nodes[at], nodes[(at + apart) % nodes.len()]);
            }
        }
        Kind::Bridge => {
            let half = (nodes.len() - 1) / 2;
            for left in &nodes[1..=half] {
                nodes[half + 1..].iter().for_each(|right| steps.partition(*left, *right));
            }
        }
        Kind::Hold => steps.lasting(Action::Hold(one, other), Action::Release(one, other)),
        Kind::Swizzle => {
            let some = random.random_range(1..=nodes.len());
            for node in &nodes[..some] {
                let (begin, end) = (steps.moment(random), steps.moment(random));
                for other in nodes.iter().filter(|other| *other != node) {
                    steps.at(begin.min(end), Action::Hold(*node, *other));
                    steps.at(begin.max(end), Action::Release(*node, *other));
                }
            }
        }
        Kind::Pause => steps.lasting(Action::Pause(one), Action::Resume(one)),
        Kind::Latency => {
            let latency = between(random, 50, 600);
            for other in &nodes[1..] {
                let slow = Action::Latency(one, *other, latency);
                steps.lasting(slow, Action::RestoreLatency(one, *other));
            }
        }
        Kind::SlowWay => {
            let most = if random.random() { 250 } else { 1_000 };
            let more = between(random, 30, most);
            // In two of three cases the incoming messages are delayed, so the node's view of the others is
            // stale.
            let towards = random.random_ratio(2, 3);
            for other in &nodes[1..] {
                let (from, to) = if towards { (*other, one) } else { (one, *other) };
                steps.lasting(Action::Delay(from, to, more), Action::RemoveDelay(from, to, more));
            }
            // A node's stale view affects others only if it is a leader, so often make it one first.
            if random.random() {
                let before = from.saturating_sub(between(random, 100, 500));
                (0..3).for_each(|_| steps.at(before, Action::Transfer(one)));
                if random.random() {
                    steps.repeat(random, 200, 1_500, |_| Action::Transfer(other));
                }
            }
        }
        Kind::Reset => {
            let other = if random.random() { Party::Node(other) } else { client };
            let (a, b) = (Party::Node(one), other);
            steps.repeat(random, 50, 800, |random| {
                if random.random() { Action::Reset(a, b) } else { Action::Reset(b, a) }
            });
        }
        Kind::ReplyLost => steps.drop_replies_repeatedly(one, &[client], random),
        Kind::Skew => {
            let ahead = random.random_range(-200..=200);
            steps.lasting(Action::Skew(one, ahead), Action::ResetClock(one));
        }
        Kind::FarSkew => {
            let skewed_node = targets.skewed_node;
            // A node does not rely on its wall clock alone, but cannot notice it if both clocks jump.
            let wrong = match random.random_range(0..4) {
                0 => Action::Skew(skewed_node, 10_000),
                1 => Action::Skew(skewed_node, -10_000),
                _ => Action::Leap(skewed_node, Duration::from_secs(10)),
            };
            steps.lasting(wrong, Action::ResetClock(skewed_node));
        }
        Kind::Strobe => {
            let far = *[150, 600, 5_000].choose(random).unwrap_or(&150);
            let skewed_node = targets.skewed_node;
            steps.repeat(random, 50, 500, |random| {
                Action::Skew(skewed_node, random.random_range(-far..=far))
            });
            steps.at(until, Action::ResetClock(skewed_node));
        }
        Kind::Drift => {
            let ppm = random.random_range(-50_000..=50_000);
            steps.lasting(
                Action::Drift(targets.skewed_node, ppm),
                Action::ResetClock(targets.skewed_node),
            );
        }
        Kind::Transfer => steps.at(from, Action::Transfer(one)),
        Kind::TransferStorm => {
            let nodes = targets.nodes;
            steps
                .repeat(random, 50, 700, |random| Action::Transfer(random.random_range(1..=nodes)));
        }
        Kind::CrashInSnapshot => {
            // Half of the crashes are at the steps that replace the old rows by the new.
            let install = [Step::Mark, Step::Replace, Step::Apply, Step::Cleanup];
            let mut step = || {
                let steps = if random.random() { &install[..] } else { &Step::ALL[..] };
                *steps.choose(random).unwrap_or(&Step::Mark)
            };
            let steps_hit = [step(), step(), step()];
            let needs = from + between(random, 3_000, 6_000);
            steps.until = needs;
            nodes[1..].iter().for_each(|other| steps.partition(one, *other));
            steps.at(needs, Action::CrashAt(steps_hit[0], 2));
            for (times, step) in (1..).zip(steps_hit) {
                steps.at(needs + times * lasts, Action::CrashAt(step, 2));
                for node in &nodes {
                    steps.at(needs + times * lasts, Action::Revive(*node));
                }
            }
            for node in &nodes {
                steps.at(needs + 4 * lasts, Action::Revive(*node));
            }
            steps.at(needs + 4 * lasts, Action::CrashAt(steps_hit[0], 0));
        }
    }
    steps.actions
}

/// The steps of a [`Kind::TransferStorm`] to and from a node whose incoming messages are delayed, but not
/// enough for its followers to time out. It still waits for replies as the leader while its successor accepts
/// writes.
pub(crate) fn draw_late_transfers(
    from: Duration,
    targets: &Targets,
    random: &mut SmallRng,
) -> Vec<(Duration, Action)> {
    let nodes = targets.shuffled(random);
    let (late, more) = (nodes[0], between(random, 120, 250));
    let until = from + between(random, 4_000, 8_000);
    let mut steps = Steps { from, until, actions: Vec::new() };
    for other in &nodes[1..] {
        steps.lasting(Action::Delay(*other, late, more), Action::RemoveDelay(*other, late, more));
    }
    steps.repeat(random, 100, 400, |random| {
        let to = if random.random() { 0 } else { random.random_range(1..nodes.len()) };
        Action::Transfer(nodes[to])
    });
    steps.actions
}

/// The steps of a [`Kind::Split`] that isolates the first or second region until the others have elected
/// leaders. With five nodes in three regions, a leader in that region still reaches a learner.
pub(crate) fn draw_lost_region(
    from: Duration,
    targets: &Targets,
    random: &mut SmallRng,
) -> Vec<(Duration, Action)> {
    let one = random.random_range(1..=2);
    let until = from + 3 * targets.timeout + between(random, 2_000, 4_000);
    let mut steps = Steps { from, until, actions: Vec::new() };
    let (near, far): (Vec<u32>, Vec<u32>) =
        (1..=targets.nodes).partition(|node| targets.are_near(*node, one));
    for node in near {
        far.iter().for_each(|other| steps.partition(node, *other));
    }
    steps.actions
}

/// A random duration.
fn between(random: &mut SmallRng, from_ms: u64, to_ms: u64) -> Duration {
    Duration::from_millis(random.random_range(from_ms..=to_ms))
}

struct Steps {
    from: Duration,
    until: Duration,
    actions: Vec<(Duration, Action)>,
}

impl Steps {
    fn at(&mut self, at: Duration, action: Action) {
        self.actions.push((at, action));
    }

    fn lasting(&mut self, begin: Action, end: Action) {
        self.at(self.from, begin);
        self.at(self.until, end);
    }

    fn one_way(&mut self, from: u32, to: u32) {
        let (from, to) = (Party::Node(from), Party::Node(to));
        self.lasting(Action::Cut(from, to), Action::Heal(from, to));
    }

    fn partition(&mut self, a: u32, b: u32) {
        self.one_way(a, b);
        self.one_way(b, a);
    }

    /// Drops a node's replies to clients.
    fn drop_replies(&mut self, node: u32, clients: u32) {
        let node = Party::Node(node);
        for client in (0..clients).map(Party::Client) {
            self.lasting(Action::Cut(node, client), Action::Heal(node, client));
            // The lost replies leave a gap in the connection. Without a reset the client would wait for its
            // deadline.
            self.at(self.until, Action::Reset(client, node));
        }
    }

    /// Repeatedly drops a node's replies to clients for a while.
    fn drop_replies_repeatedly(&mut self, node: u32, clients: &[Party], random: &mut SmallRng) {
        let node = Party::Node(node);
        let mut at = self.from;
        while at < self.until {
            let lost = between(random, 20, 400);
            for client in clients {
                self.at(at, Action::Cut(node, *client));
                self.at(at + lost, Action::Heal(node, *client));
                // The reply is lost, so without a reset the client would wait for its deadline.
                self.at(at + lost, Action::Reset(*client, node));
            }
            at += lost + between(random, 50, 600);
        }
    }

    fn moment(&self, random: &mut SmallRng) -> Duration {
        let lasts = self.until.saturating_sub(self.from).as_millis() as u64;
        self.from + between(random, 0, lasts)
    }

    fn repeat(
        &mut self,
        random: &mut SmallRng,
        from_ms: u64,
        to_ms: u64,
        mut action: impl FnMut(&mut SmallRng) -> Action,
    ) {
        let mut at = self.from;
        while at < self.until {
            let action = action(random);
            self.at(at, action);
            at += between(random, from_ms, to_ms);
        }
    }
}
