//! Fault injection. Lasting faults are reference-counted, so that they can overlap.

use std::sync::Arc;
use std::time::Duration;

use latitude_clock::PhysicalClock;
use latitude_consensus::Step;
use latitude_node::ReadMode;
use latitude_range::ValueRow;
use latitude_rpc::pb::peer::Class;
use latitude_storage::{Backlog, Column, View, key};
use latitude_types::{Generation, Key, KeyspaceId, RangeId};
use rand::RngExt;
use serde_json::json;

use super::{Cluster, Crash, NO_PANIC};
use crate::links::Host;
use crate::trace::Kind;

/// A part of a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowPart {
    /// The byte with the version of the row's layout.
    Version,
    /// The value that clients get.
    Value,
}

impl Cluster {
    /// The nodes that have stopped with a fatal error, and the errors. Each is returned once, and is down
    /// from then on.
    pub fn failures(&mut self) -> Vec<(u32, String)> {
        let mut failures = Vec::new();
        for (node, sim_node) in &self.nodes {
            failures
                .extend(sim_node.failure.lock().expect(NO_PANIC).take().map(|why| (*node, why)));
        }
        for (node, why) in &failures {
            tracing::info!(node, why, "stopped with a fatal error");
            self.fault("stopped", json!({ "node": node, "why": why }));
            self.crash(*node, Crash::Killed);
        }
        failures
    }

    /// Whether a node runs.
    pub fn is_up(&self, node: u32) -> bool {
        self.sim_node(node).up
    }

    /// Takes a node down, if it is up.
    pub fn crash(&mut self, node: u32, how: Crash) {
        if !self.is_up(node) {
            return;
        }
        let host = Arc::clone(&self.sim_node(node).host);
        self.fault("crash", json!({ "node": node, "how": format!("{how:?}") }));
        let others: Vec<Host> = self
            .hosts
            .iter()
            .map(|(other, _)| Arc::clone(other))
            .filter(|other| *other != host)
            .collect();
        if how == Crash::PowerLost {
            // Connections must not close, so drop the packets that the dying sockets send.
            others.iter().for_each(|other| self.sim.partition_oneway(&*host, &**other));
        }
        self.sim.crash(&*host);
        if how == Crash::PowerLost {
            for other in &others {
                if self.links.is_held(&host, other) {
                    self.sim.hold(&*host, &**other);
                } else if !self.links.is_cut(&host, other) {
                    self.sim.repair_oneway(&*host, &**other);
                }
            }
        }
        let random = &mut self.random;
        let sim_node = self.nodes.get_mut(&node).expect("the node exists");
        sim_node.up = false;
        sim_node.disk.crash(|unsynced| random.random_range(0..=unsynced));
    }

    /// Shuts a running node down, as SIGTERM does. It is up until it has finished.
    pub fn terminate(&mut self, node: u32) {
        self.fault("terminate", json!({ "node": node }));
        self.sim_node(node).sigterm.notify_one();
    }

    /// Resets the new connections of all nodes to a node that is down, as its machine does while nothing listens.
    pub fn refuse_until_restart(&mut self, node: u32) {
        for other in self.nodes().into_iter().filter(|other| *other != node) {
            let (_, latency) = self.default_latency(&self.host(other), &self.host(node));
            self.refuse_connections(other, node, 2 * latency);
        }
    }

    /// The next `times` nodes that reach this step of a snapshot lose power there.
    pub fn crash_at(&mut self, step: Step, times: u32) {
        self.fault("crash_at", json!({ "step": step.name(), "times": times }));
        *self.armed.lock().expect(NO_PANIC) = Some((step, times));
    }

    /// Starts a node that is down.
    pub fn restart(&mut self, node: u32) {
        if self.is_up(node) {
            return;
        }
        let host = Arc::clone(&self.sim_node(node).host);
        self.fault("restart", json!({ "node": node }));
        self.links.remove_refusals(&host);
        self.sim.bounce(&*host);
        self.nodes.get_mut(&node).expect("the node exists").up = true;
    }

    /// Reboots the host of a node that is down, so that the node cannot measure its downtime.
    pub fn reboot_host(&mut self, node: u32) {
        self.fault("reboot_host", json!({ "node": node }));
        self.sim_node(node).ports_clock.reboot();
    }

    /// Sets a node's read mode, from its next start on.
    pub fn set_read_mode(&mut self, node: u32, read_mode: ReadMode) {
        *self.sim_node(node).read_mode.lock().expect(NO_PANIC) = read_mode;
    }

    /// Cuts the link from one node to another; the opposite direction stays.
    pub fn cut(&mut self, from: u32, to: u32) {
        let (from, to) = (self.host(from), self.host(to));
        self.cut_hosts(&from, &to);
    }

    /// Adds a cut of the link from one host to another.
    pub fn cut_hosts(&mut self, from: &Arc<str>, to: &Arc<str>) {
        self.fault("cut", json!({ "from": &**from, "to": &**to }));
        if self.links.cut(from, to) && !self.links.is_held(from, to) {
            self.sim.partition_oneway(&**from, &**to);
        }
    }

    /// Removes one cut of that link.
    pub fn heal_hosts(&mut self, from: &Arc<str>, to: &Arc<str>) {
        self.fault("mend", json!({ "from": &**from, "to": &**to }));
        if self.links.heal(from, to) && !self.links.is_held(from, to) {
            self.sim.repair_oneway(&**from, &**to);
        }
    }

    /// Cuts both directions between two nodes.
    pub fn partition(&mut self, a: u32, b: u32) {
        self.cut(a, b);
        self.cut(b, a);
    }

    /// Cuts a node from all others; clients still reach it.
    pub fn isolate(&mut self, node: u32) {
        for other in self.nodes() {
            if other != node {
                self.partition(node, other);
            }
        }
    }

    /// Heals every cut.
    pub fn heal(&mut self) {
        let directions = self.links.heal_all();
        if directions.is_empty() {
            return;
        }
        self.fault("heal", json!({}));
        for (from, to) in directions {
            if !self.links.is_held(&from, &to) {
                self.sim.repair_oneway(&*from, &*to);
            }
        }
    }

    /// Keeps one node from connecting to another, and resets their connections. The other node can reconnect.
    pub fn add_firewall(&mut self, from: u32, to: u32) {
        self.block_new_connections(from, to);
        let (from, to) = (self.host(from), self.host(to));
        self.reset_hosts(&from, &to);
        self.reset_hosts(&to, &from);
    }

    /// Adds a firewall that leaves open connections alone.
    pub fn block_new_connections(&mut self, from: u32, to: u32) {
        let (from, to) = (self.host(from), self.host(to));
        self.fault("firewall", json!({ "from": &*from, "to": &*to }));
        self.links.add_firewall(&from, &to);
    }

    /// Resets the new connections from one node to another, as a proxy does that cannot reach its target, until
    /// the target restarts. Without this, a connection to a killed node hangs.
    pub fn refuse_connections(&mut self, from: u32, to: u32, round_trip: Duration) {
        let (from, to) = (self.host(from), self.host(to));
        self.fault("refuse", json!({ "from": &*from, "to": &*to }));
        self.links.add_refusal(&from, &to, round_trip);
    }

    /// Lets all nodes connect again.
    pub fn remove_firewalls(&mut self) {
        self.fault("no firewall", json!({}));
        self.links.remove_firewalls();
    }

    /// Drops the large packets between two nodes, as a link with a wrong MTU does. A connection delivers nothing after its
    /// first large write.
    pub fn drop_large_packets(&mut self, a: u32, b: u32) {
        self.fault("drop_large_packets", json!({ "a": a, "b": b }));
        self.links.drop_large_packets(&self.host(a), &self.host(b));
    }

    /// Lets all links carry large packets again. Stalled connections stay broken.
    pub fn carry_large_packets(&mut self) {
        self.fault("carry_large_packets", json!({}));
        self.links.carry_large_packets();
    }

    /// Holds all messages between two nodes until [`Cluster::release`]. They are delayed, but not lost.
    pub fn hold(&mut self, a: u32, b: u32) {
        let (a, b) = (self.host(a), self.host(b));
        self.fault("hold", json!({ "a": &*a, "b": &*b }));
        self.hold_hosts(&a, &b);
    }

    pub(super) fn hold_hosts(&mut self, a: &Host, b: &Host) {
        if self.links.hold(a, b) {
            self.sim.hold(&**a, &**b);
        }
    }

    /// Delivers the held messages at once, unless another fault still holds the link.
    pub fn release(&mut self, a: u32, b: u32) {
        let (a, b) = (self.host(a), self.host(b));
        self.fault("release", json!({ "a": &*a, "b": &*b }));
        self.release_hosts(&a, &b);
    }

    fn release_hosts(&mut self, a: &Host, b: &Host) {
        if self.links.release(a, b) {
            self.deliver_held(a, b);
        }
    }

    fn deliver_held(&mut self, a: &Host, b: &Host) {
        self.sim.release(&**a, &**b);
        for (from, to) in [(a, b), (b, a)] {
            if self.links.is_cut(from, to) {
                self.sim.partition_oneway(&**from, &**to);
            }
        }
    }

    /// Delivers all held messages, and resumes all paused nodes.
    pub fn release_all(&mut self) {
        for sim_node in self.nodes.values_mut() {
            sim_node.paused = 0;
            sim_node.ports_clock.resume();
        }
        for (a, b) in self.links.release_all() {
            self.deliver_held(&a, &b);
        }
    }

    /// Pauses a node like a stopped process or a migrating virtual machine: it sends and receives nothing,
    /// and its clocks stop. To other hosts, its actions during the pause appear to have happened just before
    /// it.
    ///
    /// HAZARD: its timers keep running, so it detects timeouts during the pause that a stopped process would
    /// not.
    pub fn pause(&mut self, node: u32) {
        let host = self.host(node);
        self.fault("pause", json!({ "node": node }));
        for (other, _) in self.hosts.clone() {
            if other != host {
                self.hold_hosts(&host, &other);
            }
        }
        let sim_node = self.nodes.get_mut(&node).expect("the node exists");
        sim_node.paused += 1;
        if sim_node.paused == 1 {
            sim_node.ports_clock.stop();
        }
    }

    /// Ends a pause: the clocks jump to the present, then the messages that were held are delivered.
    pub fn resume(&mut self, node: u32) {
        let host = self.host(node);
        self.fault("resume", json!({ "node": node }));
        let sim_node = self.nodes.get_mut(&node).expect("the node exists");
        if sim_node.paused == 0 {
            return;
        }
        sim_node.paused -= 1;
        if sim_node.paused == 0 {
            sim_node.ports_clock.resume();
        }
        for (other, _) in self.hosts.clone() {
            if other != host {
                self.release_hosts(&host, &other);
            }
        }
    }

    /// Resets `host`'s end of all its connections to `peer`.
    pub fn reset_hosts(&mut self, host: &Arc<str>, peer: &Arc<str>) {
        let connections = self.links.reset(host, peer);
        self.fault("reset", json!({ "at": &**host, "to": &**peer, "connections": connections }));
    }

    /// Sets the latency between two nodes.
    pub fn set_latency(&mut self, a: u32, b: u32, (min, max): (Duration, Duration)) {
        let (a, b) = (self.host(a), self.host(b));
        self.fault("latency", json!({ "a": &*a, "b": &*b, "ms": max.as_millis() as u64 }));
        self.sim.set_link_latency(&*a, &*b, min);
        self.sim.set_link_max_message_latency(&*a, &*b, max);
    }

    /// Adds a delay to everything that one node sends another; the opposite direction keeps its latency.
    pub fn delay(&mut self, from: u32, to: u32, more: Duration) {
        let (from, to) = (self.host(from), self.host(to));
        self.delay_hosts(&from, &to, more);
    }

    /// Adds a delay to everything that one host sends another.
    pub fn delay_hosts(&mut self, from: &Arc<str>, to: &Arc<str>, more: Duration) {
        self.fault("delay", json!({ "from": &**from, "to": &**to, "ms": more.as_millis() as u64 }));
        self.links.delay(from, to, more);
    }

    /// Sets the delay of one lane from one node to another, until [`Cluster::remove_all_delays`]. It applies to the
    /// sender's requests and replies of that class.
    pub fn delay_lane(&mut self, from: u32, to: u32, lane: Class, delay: Duration) {
        let (name, ms) = (lane.as_str_name(), delay.as_millis() as u64);
        self.fault("delay_lane", json!({ "from": from, "to": to, "lane": name, "ms": ms }));
        self.links.delay_lane((self.host(from), self.host(to)), lane, delay);
    }

    /// Limits the rate at which each connection delivers data from one node to another.
    pub fn throttle(&mut self, from: u32, to: u32, bytes_per_second: u32) {
        self.fault("throttle", json!({ "from": from, "to": to, "rate": bytes_per_second }));
        let direction = (self.host(from), self.host(to));
        self.links.throttle(direction, Duration::from_secs(1) / bytes_per_second);
    }

    /// Reduces the delay by `less`.
    pub fn remove_delay(&mut self, from: u32, to: u32, less: Duration) {
        let (from, to) = (self.host(from), self.host(to));
        self.fault("hasten", json!({ "from": &*from, "to": &*to, "ms": less.as_millis() as u64 }));
        self.links.remove_delay(&from, &to, less);
    }

    /// Ends every delay.
    pub fn remove_all_delays(&mut self) {
        if self.links.remove_all_delays() {
            self.fault("hasten_all", json!({}));
        }
    }

    /// Restores the layout's latency between two nodes.
    pub fn restore_latency(&mut self, a: u32, b: u32) {
        let (a, b) = (self.host(a), self.host(b));
        self.fault("mend_latency", json!({ "a": &*a, "b": &*b }));
        self.reset_latency(&a, &b);
    }

    /// Gives a client the least latency to every node, so that its session can outrun replication.
    pub fn place_near_all_nodes(&mut self, client: &Arc<str>) {
        for node in self.nodes.values() {
            self.sim.set_link_latency(&**client, &*node.host, self.layout.near.0);
        }
    }

    pub(super) fn reset_latency(&mut self, a: &Host, b: &Host) {
        let (min, max) = self.default_latency(a, b);
        self.sim.set_link_latency(&**a, &**b, min);
        self.sim.set_link_max_message_latency(&**a, &**b, max);
    }

    fn default_latency(&self, a: &Host, b: &Host) -> (Duration, Duration) {
        let region = |host: &Host| {
            self.hosts.iter().find(|(other, _)| other == host).map(|(_, region)| region)
        };
        if region(a) == region(b) { self.layout.near } else { self.layout.far }
    }

    /// Leaves this many bytes free on a node's disk.
    pub fn set_free_space(&mut self, node: u32, bytes: u64) {
        self.fault("leave_free", json!({ "node": node, "bytes": bytes }));
        self.sim_node(node).disk.set_free_space(bytes);
    }

    /// Leaves this many inodes free on a node's disk. `None`: it reports no inodes, as at the start.
    pub fn set_free_inodes(&mut self, node: u32, inodes: Option<u64>) {
        self.fault("leave_inodes", json!({ "node": node, "inodes": inodes }));
        self.sim_node(node).disk.set_free_inodes(inodes);
    }

    /// Sets the number of files in level 0 that a node's store reports.
    pub fn set_level0_files(&mut self, node: u32, level0_files: u64) {
        self.fault("level0_files", json!({ "node": node, "files": level0_files }));
        self.sim_node(node).disk.set_backlog(Backlog { level0_files, ..Backlog::default() });
    }

    /// Flips a bit of a log entry on a node's disk; `false`: there is no such entry.
    pub fn damage_log(&mut self, node: u32, range: RangeId, index: u64) -> bool {
        self.fault("damage_log", json!({ "node": node, "range": range.0, "index": index }));
        let entry = key::log::entry(range, Generation(1), index);
        self.sim_node(node).disk.flip_bit(Column::Log, &entry, 9)
    }

    /// Flips a bit in a register's row on a node's disk, in its value or in its version byte; `false`: it has
    /// no such register.
    pub fn damage_row(
        &mut self,
        node: u32,
        keyspace: KeyspaceId,
        key: &Key,
        part: RowPart,
    ) -> bool {
        self.fault("damage_row", json!({ "node": node, "key": key.to_string() }));
        let row_key = key::base::value_key(keyspace, key);
        let sim_node = self.sim_node(node);
        let engine = sim_node.engine.lock().expect(NO_PANIC).upgrade();
        let row = engine.and_then(|engine| engine.get(Column::Base, &row_key).ok().flatten());
        let value = row.as_ref().and_then(|row| ValueRow::decode(row).ok()?.value().cloned());
        let (Some(row), Some(value)) = (row, value) else { return false };
        let byte = match part {
            RowPart::Version => Some(0),
            RowPart::Value => row.windows(value.len().max(1)).position(|window| window == value),
        };
        byte.is_some_and(|byte| sim_node.disk.flip_bit(Column::Base, &row_key, byte))
    }

    /// Makes the next sync of a node's disk fail.
    pub fn fail_next_sync(&mut self, node: u32) {
        self.fault("fail_next_sync", json!({ "node": node }));
        self.sim_node(node).disk.fail_next_sync();
    }

    /// Undoes [`Cluster::fail_next_sync`], if no sync has failed yet.
    pub fn cancel_sync_failure(&mut self, node: u32) {
        self.sim_node(node).disk.cancel_sync_failure();
    }

    /// Makes each sync of a node's disk take up to this much longer.
    pub fn slow_disk(&mut self, node: u32, more: Duration) {
        self.fault("slow_disk", json!({ "node": node, "ms": more.as_millis() as u64 }));
        self.sim_node(node).sync_delay.set(more);
    }

    /// Sets a node's wall clock this far ahead of simulated time, or behind it if negative.
    pub fn skew(&mut self, node: u32, ahead_ms: i64) {
        self.fault("skew", json!({ "node": node, "ahead_ms": ahead_ms }));
        self.sim_node(node).clock.set_offset_us(ahead_ms * 1000);
    }

    /// Moves both clocks of a node ahead, as if that much time had passed there.
    pub fn leap(&mut self, node: u32, ahead: Duration) {
        self.fault("leap", json!({ "node": node, "ahead_ms": ahead.as_millis() as u64 }));
        self.sim_node(node).clock.leap(ahead);
    }

    /// Makes both clocks of a node run faster by this many parts per million, or slower if negative.
    pub fn drift(&mut self, node: u32, ppm: i64) {
        self.fault("drift", json!({ "node": node, "ppm": ppm }));
        self.sim_node(node).clock.set_rate_ppm(ppm);
    }

    /// Corrects a node's wall clock and its rate.
    pub fn reset_clock(&mut self, node: u32) {
        self.fault("clock_right", json!({ "node": node }));
        let sim_node = self.sim_node(node);
        sim_node.clock.set_rate_ppm(0);
        sim_node.clock.set_offset_us(0);
        let ahead = sim_node.clock.wall_us() as i64 - sim_node.ports_clock.wall_us() as i64;
        sim_node.clock.set_offset_us(-ahead);
    }

    fn fault(&self, name: &str, about: serde_json::Value) {
        tracing::info!(at = ?self.now(), name, %about, "fault");
        self.trace.log(Kind::Fault, &name.into(), &"cluster".into(), &about.to_string());
    }
}
