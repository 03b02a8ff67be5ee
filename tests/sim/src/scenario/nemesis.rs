//! Injects the faults of a plan, and tracks the active ones.

use latitude_client::wire;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, bail};
use latitude_client::{Client, NodeId, RangeId};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::fault::{Action, Party};
use crate::cluster::{ClientHost, Cluster, Crash, Pending};
use crate::violation::Check;

/// More space than any run needs.
const PLENTY: u64 = 1 << 40;
/// How often the administrator checks for work.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The fault injector.
pub(crate) struct Nemesis {
    clients: Vec<Arc<str>>,
    admin: Arc<Admin>,
    _running: Pending<()>,
    /// The number of faults that keep a node down.
    down: BTreeMap<u32, u32>,
    /// Nodes with disk faults, which may stop with a fatal error.
    may_stop: BTreeSet<u32>,
}

/// An administrator who transfers leaderships, and seals and admits origins.
#[derive(Default)]
struct Admin {
    /// If set, the administrator also moves replicas among this many nodes.
    moves: Option<u32>,
    transfers: Mutex<VecDeque<u32>>,
    /// The number of splits that are due.
    splits: AtomicU32,
    /// The number of merges that are due. Each follows a split at the same key.
    merges: AtomicU32,
    stop: AtomicBool,
}

impl Nemesis {
    pub(crate) fn new(
        cluster: &mut Cluster,
        clients: Vec<Arc<str>>,
        split_keys: Vec<(&'static str, String)>,
    ) -> Self {
        let moves = cluster.layout().rebalance.then_some(cluster.layout().nodes);
        let admin = Arc::new(Admin { moves, ..Admin::default() });
        let there = Arc::clone(&admin);
        let running = cluster
            .start_client(Duration::from_secs(2), |host| async move { tokio::join!(biased; there.split(host.client.clone(), host.random.clone(), split_keys), there.run(host)); });
        let (down, may_stop) = (BTreeMap::new(), BTreeSet::new());
        Self { clients, admin, _running: running, down, may_stop }
    }

    /// Advances the simulation to `until`. A fatal error that no fault explains is a violation.
    pub(crate) fn run_until(&mut self, cluster: &mut Cluster, until: Duration) -> Result<()> {
        while cluster.now() < until {
            cluster.step()?;
            self.check_failures(cluster)?;
        }
        Ok(())
    }

    /// Checks that a fault explains every fatal error.
    pub(crate) fn check_failures(&mut self, cluster: &mut Cluster) -> Result<()> {
        for (node, why) in cluster.failures() {
            if why.contains("ALARM") {
                bail!(Check::Alarm.found(format!("node {node} stopped: {why}")));
            }
            if !self.may_stop.contains(&node) {
                bail!(Check::Stopped.found(format!("node {node} stopped without a fault: {why}")));
            }
        }
        Ok(())
    }

    pub(crate) fn act(&mut self, cluster: &mut Cluster, action: Action) {
        match action {
            Action::Down(node, how) => {
                *self.down.entry(node).or_default() += 1;
                cluster.crash(node, how);
                if how == Crash::Killed {
                    cluster.refuse_until_restart(node);
                }
            }
            Action::Up(node) => {
                if let Some(times) = self.down.get_mut(&node) {
                    *times = times.saturating_sub(1);
                }
                self.revive(cluster, node);
            }
            Action::FailSync(node) => {
                self.may_stop.insert(node);
                cluster.fail_next_sync(node);
            }
            Action::LeaveFree(node, bytes) => {
                self.may_stop.insert(node);
                cluster.set_free_space(node, bytes);
            }
            Action::TakeInodes(node) => cluster.set_free_inodes(node, Some(0)),
            Action::RepairDisk(node) => {
                cluster.cancel_sync_failure(node);
                cluster.set_free_space(node, PLENTY);
                cluster.set_free_inodes(node, None);
                self.revive(cluster, node);
            }
            Action::Revive(node) => self.revive(cluster, node),
            Action::SlowDisk(node, more) => cluster.slow_disk(node, more),
            Action::Cut(from, to) => {
                let (from, to) = (self.host(cluster, from), self.host(cluster, to));
                cluster.cut_hosts(&from, &to);
            }
            Action::Heal(from, to) => {
                let (from, to) = (self.host(cluster, from), self.host(cluster, to));
                cluster.heal_hosts(&from, &to);
            }
            Action::AddFirewall(from, to) => cluster.add_firewall(from, to),
            Action::RemoveFirewalls => cluster.remove_firewalls(),
            Action::DropLargePackets(a, b) => cluster.drop_large_packets(a, b),
            Action::CarryLargePackets => cluster.carry_large_packets(),
            Action::Hold(a, b) => cluster.hold(a, b),
            Action::Release(a, b) => cluster.release(a, b),
            Action::Pause(node) => cluster.pause(node),
            Action::Resume(node) => cluster.resume(node),
            Action::Latency(a, b, latency) => cluster.set_latency(a, b, (latency / 4, latency)),
            Action::RestoreLatency(a, b) => cluster.restore_latency(a, b),
            Action::Delay(from, to, more) => cluster.delay(from, to, more),
            Action::RemoveDelay(from, to, less) => cluster.remove_delay(from, to, less),
            Action::Reset(host, peer) => {
                let (host, peer) = (self.host(cluster, host), self.host(cluster, peer));
                cluster.reset_hosts(&host, &peer);
            }
            Action::Skew(node, ahead_ms) => cluster.skew(node, ahead_ms),
            Action::Leap(node, ahead) => cluster.leap(node, ahead),
            Action::Drift(node, ppm) => cluster.drift(node, ppm),
            Action::ResetClock(node) => cluster.reset_clock(node),
            Action::Transfer(to) => self.admin.transfers.lock().expect(NO_PANIC).push_back(to),
            Action::SplitRange => {
                self.admin.splits.fetch_add(1, Ordering::Relaxed);
            }
            Action::MergeRanges => {
                self.admin.merges.fetch_add(1, Ordering::Relaxed);
            }
            Action::CrashAt(step, times) => cluster.crash_at(step, times),
        }
    }

    /// Starts a node that is down, unless a fault still keeps it down.
    fn revive(&mut self, cluster: &mut Cluster, node: u32) {
        if self.down.get(&node).is_none_or(|times| *times == 0) {
            cluster.restart(node);
        }
    }

    /// Ends every fault, but does not restart the nodes in `but`.
    pub(crate) fn heal_except(&mut self, cluster: &mut Cluster, except: &BTreeSet<u32>) {
        self.admin.transfers.lock().expect(NO_PANIC).clear();
        cluster.heal();
        cluster.remove_all_delays();
        cluster.release_all();
        cluster.crash_at(latitude_consensus::Step::ALL[0], 0);
        let nodes = cluster.nodes();
        for node in &nodes {
            nodes
                .iter()
                .filter(|other| *other != node)
                .for_each(|o| cluster.restore_latency(*node, *o));
            cluster.cancel_sync_failure(*node);
            cluster.set_free_space(*node, PLENTY);
            cluster.set_free_inodes(*node, None);
            cluster.slow_disk(*node, Duration::ZERO);
            cluster.reset_clock(*node);
            if !except.contains(node) {
                self.down.remove(node);
                self.may_stop.remove(node);
                cluster.restart(*node);
            }
        }
    }

    /// Ends every fault.
    pub(crate) fn end(&mut self, cluster: &mut Cluster) {
        self.admin.stop.store(true, Ordering::Relaxed);
        self.heal_except(cluster, &BTreeSet::new());
    }

    fn host(&self, cluster: &Cluster, party: Party) -> Arc<str> {
        match party {
            Party::Node(node) => cluster.host(node),
            Party::Client(at) => Arc::clone(&self.clients[at as usize % self.clients.len()]),
        }
    }
}

/// The timeout for sealing or admitting an origin. The run continues after a timeout.
const ORIGIN_TIMEOUT: Duration = Duration::from_secs(1);
const NO_PANIC: &str = "no thread panics while holding this lock";

impl Admin {
    /// Splits ranges at these keys in a random order, and merges them there again. A call that fails is not repeated.
    async fn split(&self, client: Client, mut random: SmallRng, mut keys: Vec<(&str, String)>) {
        keys.shuffle(&mut random);
        let (all, mut splits, mut merges) = (keys.clone(), 0, 0);
        while !self.stop.load(Ordering::Relaxed) {
            tokio::time::sleep(POLL_INTERVAL).await;
            if splits < self.splits.load(Ordering::Relaxed)
                && let Some((keyspace, key)) = keys.pop()
            {
                splits += 1;
                drop(client.admin().split_range(keyspace, key).await);
            } else if merges < self.merges.load(Ordering::Relaxed)
                && let Some((keyspace, key)) = all.choose(&mut random)
            {
                merges += 1;
                if let Ok(split) = client.admin().split_range(keyspace, key).await {
                    let request = wire::MergeRangesRequest {
                        range_id: split.left_range_id,
                        ..Default::default()
                    };
                    drop(client.admin().merge_ranges(request).await);
                }
            }
        }
    }

    /// Transfers the leadership of a random range to each requested node, and sometimes seals one node as an
    /// origin of the range, or admits it again. The results are only logged.
    async fn run(&self, mut host: ClientHost) {
        while !self.stop.load(Ordering::Relaxed) {
            tokio::time::sleep(POLL_INTERVAL).await;
            let next = self.transfers.lock().expect(NO_PANIC).pop_front();
            let Some(to) = next else { continue };
            let draw = host.random.random_range(0..64);
            let leaves = [Some(true), Some(false), None][host.random.random_range(0..3)];
            let admin = host.client.admin();
            if let Ok(ranges) = admin.ranges("").await
                && !ranges.is_empty()
            {
                let range = ranges[draw % ranges.len()].range_id;
                let moved = admin.transfer_leader(RangeId(range), NodeId(to)).await;
                host.log(&format!("r{range} to node {to}: {:?}", moved.map(drop)));
                if let Some(nodes) = self.moves.filter(|_| host.random.random()) {
                    let replicas = &ranges[draw % ranges.len()].replicas;
                    let from = NodeId(replicas[draw % replicas.len()].node);
                    let to = NodeId(host.random.random_range(1..=nodes));
                    // The move continues in the background.
                    let begun = admin.move_replica(RangeId(range), from, to, Duration::ZERO).await;
                    host.log(&format!("r{range} from {from} to {to}: {begun:?}"));
                }
                // The other nodes still accept local writes.
                let (range, node) = (RangeId(range), NodeId(2));
                let set = match leaves {
                    Some(true) => admin.seal(range, node, ORIGIN_TIMEOUT).await,
                    Some(false) => admin.admit(range, node, ORIGIN_TIMEOUT).await,
                    None => continue,
                };
                let state = set.map(|origin| origin.state().as_str_name());
                host.log(&format!("{node} in {range}: {state:?}"));
            }
        }
    }
}
