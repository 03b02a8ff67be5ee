//! The rule of health: every node reports no fault and a recent directory, and every range has a steady leader and its
//! full number of replicas that are live, caught up and undamaged. A replica without a report counts as missing.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use latitude_directory::{Directory, KeyspaceRecord, RangeRecord, RegionReplicas};
use latitude_placement::slowness::Slowness;
use latitude_placement::{REPLICAS_DEFAULT, meta_replicas};
use latitude_rpc::pb::peer::{HealthReport, LeaderView, RunningReplica, ShedRequests};
use latitude_rpc::pb::v1::SnapshotStatus;
use latitude_types::{NodeId, RangeId, ReplicaId};

use super::links::Links;
use crate::cluster::lost::reaches;
use crate::control::last_copies::has_intact_quorum;

/// A range is unstable if its leaders were deposed this often in the last minute.
const DEPOSED_MAX: u32 = 3;

/// The reports of the nodes that replied.
#[derive(Default)]
pub(super) struct Survey {
    /// Without their running replicas.
    nodes: BTreeMap<NodeId, HealthReport>,
    replicas: BTreeMap<RangeId, BTreeMap<NodeId, RunningReplica>>,
    /// The highest index of each range in the first reports. A replica that has applied it is caught up.
    goals: BTreeMap<RangeId, u64>,
    /// The newest directory in the first reports.
    directory_version: u64,
    /// The version of the directory that has had time to reach every node.
    required_version: u64,
    /// The links in the first reports.
    links: Links,
    /// The nodes that this node refuses, because their release is too old.
    outdated: Vec<NodeId>,
}

/// The problems of a cluster.
#[derive(Default, PartialEq, Debug)]
pub(super) struct Findings {
    pub(super) nodes: usize,
    pub(super) ranges: usize,
    /// Other nodes have a newer directory, so some ranges and nodes may not have been evaluated.
    pub(super) is_stale: bool,
    pub(super) unreachable: Vec<NodeId>,
    /// The unreachable nodes that run too old a release. Their stores are intact.
    pub(super) outdated: Vec<NodeId>,
    /// The other unreachable nodes that no report shows as reached.
    pub(super) lost: Vec<NodeId>,
    /// Those of them at whose address a node with an empty store waits.
    pub(super) with_empty_store: Vec<NodeId>,
    /// For each unreachable node about which the reports disagree, a node that still reaches it.
    pub(super) reached_by: BTreeMap<NodeId, NodeId>,
    pub(super) links: Links,
    /// The nodes that carry the traffic of broken links.
    pub(super) relays: BTreeSet<NodeId>,
    /// Nodes whose whole store is quarantined, with the reason.
    pub(super) quarantined: Vec<(NodeId, String)>,
    /// Other nodes with quarantined replicas.
    pub(super) damaged: Vec<NodeId>,
    /// The keyspaces with a range that lacks an intact quorum, and still runs on the deleted store of a node.
    pub(super) to_export: BTreeMap<NodeId, BTreeSet<String>>,
    /// The keyspaces with a range whose only voter is damaged on a node.
    pub(super) to_salvage: BTreeMap<NodeId, BTreeSet<String>>,
    pub(super) short_of_space: Vec<NodeId>,
    pub(super) short_of_inodes: Vec<NodeId>,
    pub(super) stopping: Vec<NodeId>,
    pub(super) clock_unsynced: Vec<NodeId>,
    /// Nodes that are much slower than their peers. Their replicas still count for quorums.
    pub(super) slow: BTreeMap<NodeId, Slowness>,
    /// Nodes with running replicas that are behind, or do not acknowledge their leader, although its link works.
    pub(super) lagging: BTreeSet<NodeId>,
    pub(super) with_old_directory: Vec<NodeId>,
    pub(super) under_replicated: Vec<RangeId>,
    /// How many of those have all their replicas, and count only because a disk is full.
    pub(super) only_on_full_disks: usize,
    pub(super) without_quorum: Vec<RangeId>,
    pub(super) without_leader: Vec<RangeId>,
    pub(super) unstable: Vec<RangeId>,
    /// The ranges that stuck transactions wait for.
    pub(super) awaited: BTreeSet<RangeId>,
    /// For each node, the ranges that are not known to keep a quorum without it. A relay may have none.
    pub(super) needed: BTreeMap<NodeId, Vec<RangeId>>,
    /// It does not affect the verdict: a probe that fails under load would take capacity away.
    pub(super) shedding: Vec<(NodeId, ShedRequests)>,
    pub(super) snapshots: Vec<SnapshotStatus>,
}

impl Survey {
    pub(super) fn new(reports: BTreeMap<NodeId, HealthReport>) -> Self {
        let mut survey = Self { links: Links::find(&reports), ..Self::default() };
        survey.update(reports);
        let highest = |replicas: &BTreeMap<_, RunningReplica>| {
            replicas.values().map(|replica| replica.applied).max().unwrap_or(0)
        };
        survey.goals = survey.replicas.iter().map(|(range, of)| (*range, highest(of))).collect();
        let versions = survey.nodes.values().map(|report| report.directory_version);
        survey.directory_version = versions.max().unwrap_or(0);
        survey
    }

    /// Replaces the reports of some nodes by later ones.
    pub(super) fn update(&mut self, reports: BTreeMap<NodeId, HealthReport>) {
        for replicas in self.replicas.values_mut() {
            replicas.retain(|node, _| !reports.contains_key(node));
        }
        for (node, mut report) in reports {
            for replica in std::mem::take(&mut report.replicas) {
                self.replicas.entry(RangeId(replica.range_id)).or_default().insert(node, replica);
            }
            self.nodes.insert(node, report);
        }
    }

    /// The nodes with a replica that is not caught up.
    pub(super) fn lagging(&self) -> BTreeSet<NodeId> {
        let replicas = self.replicas.values().flatten();
        replicas.filter(|(_, replica)| !self.is_caught_up(replica)).map(|(node, _)| *node).collect()
    }

    /// Sets the version of the directory that every node must have.
    pub(super) fn require_directory(&mut self, version: u64) {
        self.required_version = version;
    }

    pub(super) fn set_outdated(&mut self, nodes: Vec<NodeId>) {
        self.outdated = nodes;
    }

    /// The nodes that lack the required version. Version 0 is unknown. A quarantined store has its own finding.
    pub(super) fn with_old_directory(&self) -> Vec<NodeId> {
        let outdated = self.nodes.iter().filter(|(_, report)| {
            (1..self.required_version).contains(&report.directory_version)
                && report.quarantine.is_empty()
        });
        outdated.map(|(node, _)| *node).collect()
    }

    /// Whether some node had a newer directory at the start.
    pub(super) fn is_ahead_of(&self, directory: &Directory) -> bool {
        self.directory_version > directory.version()
    }

    pub(super) fn evaluate(&self, directory: &Directory) -> Findings {
        let nodes: Vec<_> = directory.nodes().map(|node| node.id).collect();
        let reporting = |has: fn(&HealthReport) -> bool| -> Vec<NodeId> {
            nodes.iter().copied().filter(|node| self.nodes.get(node).is_some_and(has)).collect()
        };
        let quarantined = reporting(|report| !report.quarantine.is_empty()).into_iter();
        let mut findings = Findings {
            nodes: nodes.len(),
            ranges: directory.ranges().count(),
            is_stale: self.is_ahead_of(directory),
            unreachable: nodes
                .iter()
                .copied()
                .filter(|node| !self.nodes.contains_key(node))
                .collect(),
            quarantined: quarantined.map(|id| (id, self.nodes[&id].quarantine.clone())).collect(),
            damaged: reporting(|report| report.quarantine.is_empty() && !report.damaged.is_empty()),
            links: self.links.clone(),
            relays: self.links.needed_relays(),
            short_of_space: reporting(|report| report.disk_full && !report.lacks_inodes),
            short_of_inodes: reporting(|report| report.disk_full && report.lacks_inodes),
            stopping: reporting(|report| report.stopping),
            clock_unsynced: reporting(|report| report.clock_unsynced),
            with_old_directory: self.with_old_directory(),
            ..Findings::default()
        };
        findings.needed.extend(findings.relays.iter().map(|relay| (*relay, Vec::new())));
        for node in &findings.unreachable {
            if self.outdated.contains(node) {
                findings.outdated.push(*node);
                continue;
            }
            findings.reached_by.extend(self.witness_of(*node).map(|witness| (*node, witness)));
            if !self.nodes.values().any(|report| reaches(report, *node)) {
                findings.lost.push(*node);
            }
        }
        for (node, report) in &self.nodes {
            findings.slow.extend(super::report::slowness(report).map(|cause| (*node, cause)));
            findings.awaited.extend(report.awaited_ranges.iter().copied().map(RangeId));
            findings.shedding.extend(report.shedding.iter().map(|shed| (*node, shed.clone())));
            let status = |snapshot| super::snapshots::status(*node, snapshot);
            findings.snapshots.extend(
                report.snapshots.iter().map(status).filter(|snapshot| !self.is_obsolete(snapshot)),
            );
        }
        let keyspaces: BTreeMap<_, _> = directory.keyspaces().map(|of| (of.id, &**of)).collect();
        for range in directory.ranges() {
            let wanted = match keyspaces.get(&range.keyspace) {
                None => {
                    let regions = directory.nodes().map(|node| node.region.as_str());
                    Wanted { voters: meta_replicas(regions), learners: 0 }
                }
                Some(_) if directory.home_of(range).is_some() => {
                    Wanted { voters: REPLICAS_DEFAULT, learners: 0 }
                }
                Some(keyspace) => wanted(keyspace, nodes.len()),
            };
            self.evaluate_range(range, wanted, &mut findings);
            if let Some(keyspace) = keyspaces.get(&range.keyspace) {
                self.find_last_copies(range, keyspace, &mut findings);
            }
        }
        findings
    }

    /// No rebuild restores a range without an intact quorum, so an operator must save its rows.
    fn find_last_copies(
        &self,
        range: &RangeRecord,
        keyspace: &KeyspaceRecord,
        findings: &mut Findings,
    ) {
        if has_intact_quorum(range.id, &[range.voters.iter().copied().collect()], &self.nodes) {
            return;
        }
        for voter in &range.voters {
            let Some(report) = self.nodes.get(&voter.node) else { continue };
            let is_damaged = report.damaged.iter().any(|damaged| damaged.range_id == range.id.0);
            let to_save = if is_damaged && range.voters.len() == 1 {
                &mut findings.to_salvage
            } else if report.store_damaged && self.running(range).contains_key(&voter.node) {
                &mut findings.to_export
            } else {
                continue;
            };
            to_save.entry(voter.node).or_default().insert(keyspace.name.to_string());
        }
    }

    fn evaluate_range(&self, range: &RangeRecord, wanted: Wanted, findings: &mut Findings) {
        let running = self.running(range);
        let leaders =
            running.iter().filter_map(|(node, replica)| Some((*node, replica.leader.as_ref()?)));
        let (leader_node, leader) = leaders.max_by_key(|(_, leader)| leader.term).unzip();
        let are_linked = |from: NodeId, to: NodeId| !self.links.is_broken(from, to);
        let voters = voters(range, leader);
        let is_majority = |count: usize| count * 2 > voters.len();
        let acknowledges = |node: &NodeId| leader.is_none_or(|of| !of.silent.contains(&node.0));
        let is_current = |node: &NodeId| {
            acknowledges(node) && running.get(node).is_some_and(|of| self.is_caught_up(of))
        };
        let is_sound = |node: &NodeId| is_current(node) && self.is_fit(*node, range.id);
        let has_room = |node: &NodeId| self.nodes.get(node).is_some_and(|of| !of.disk_full);
        let is_good = |node: &NodeId| is_sound(node) && has_room(node);
        let configurations = configurations(range, &voters);
        let learners: Vec<_> = range.learners.iter().map(|learner| learner.node).collect();
        let present = || voters.iter().filter(|node| running.contains_key(node));

        let has_leader =
            leader.is_some() && is_majority(present().filter(|node| acknowledges(node)).count());
        if !is_majority(present().count()) {
            findings.without_quorum.push(range.id);
        } else if !has_leader {
            findings.without_leader.push(range.id);
        }
        let deposed: u32 = running.values().map(|replica| replica.deposed).sum();
        if deposed >= DEPOSED_MAX {
            findings.unstable.push(range.id);
        }
        let is_complete = |counts: &dyn Fn(&NodeId) -> bool| {
            let has_voters = |set: &BTreeSet<NodeId>| {
                set.iter().filter(|node| counts(node)).count() >= set.len().max(wanted.voters)
            };
            configurations.iter().all(has_voters)
                && learners.iter().filter(|node| counts(node)).count() >= wanted.learners
        };
        if !is_complete(&is_good) {
            findings.under_replicated.push(range.id);
            findings.only_on_full_disks += usize::from(is_complete(&is_sound));
            let members = voters.iter().chain(&learners).filter(|node| running.contains_key(node));
            let linked =
                members.filter(|node| leader_node.is_none_or(|leader| are_linked(leader, **node)));
            findings.lagging.extend(linked.filter(|node| !is_current(node)));
        }
        for node in configurations.iter().flatten().chain(&findings.relays).collect::<BTreeSet<_>>()
        {
            let keeps_majority = |set: &BTreeSet<_>| {
                let others: Vec<NodeId> =
                    set.iter().copied().filter(|other| is_good(other) && other != node).collect();
                others.iter().any(|candidate| {
                    others.iter().filter(|voter| are_linked(*candidate, **voter)).count() * 2
                        > set.len()
                })
            };
            // The leaderships that a slow node has lost are no reason to keep it running.
            let slow_replica = running.get(node).filter(|_| findings.slow.contains_key(node));
            let is_steady =
                deposed - slow_replica.map_or(0, |replica| replica.deposed) < DEPOSED_MAX;
            let is_safe = configurations.iter().all(keeps_majority) && has_leader && is_steady;
            if !is_safe || findings.is_stale {
                findings.needed.entry(*node).or_default().push(range.id);
            }
        }
    }

    /// A node that still reaches `silent`, although another has given up on it. Directly after a crash, none has.
    fn witness_of(&self, silent: NodeId) -> Option<NodeId> {
        let has_lost = |report: &HealthReport| report.unreachable.contains(&silent.0);
        let (witness, _) = self.nodes.iter().find(|(_, report)| reaches(report, silent))?;
        self.nodes.values().any(has_lost).then_some(*witness)
    }

    /// The running replicas that the record names, by node. A replica that is being rebuilt is missing until that is
    /// finished: it is a learner on the node of a voter.
    fn running(&self, range: &RangeRecord) -> BTreeMap<NodeId, &RunningReplica> {
        let reported = self.replicas.get(&range.id);
        let joining = range.joining().filter(|new| range.replica_on(new.node).is_none());
        let named = range.replicas().chain(joining).filter_map(|held| {
            let replica = reported?.get(&held.node)?;
            [0, held.generation.0].contains(&replica.generation).then_some((held.node, replica))
        });
        named.collect()
    }

    /// Whether a snapshot has sent nothing, and its receiver has caught up without it.
    fn is_obsolete(&self, snapshot: &SnapshotStatus) -> bool {
        let replicas = self.replicas.get(&RangeId(snapshot.range_id));
        let receiver = replicas.and_then(|replicas| replicas.get(&NodeId(snapshot.to_node)));
        snapshot.bytes == 0 && receiver.is_some_and(|replica| self.is_caught_up(replica))
    }

    fn is_caught_up(&self, replica: &RunningReplica) -> bool {
        self.goals.get(&RangeId(replica.range_id)).is_none_or(|goal| replica.applied >= *goal)
    }

    /// Whether a quorum can rely on the node's replica, if its disk has room. A damaged one may still run.
    fn is_fit(&self, node: NodeId, range: RangeId) -> bool {
        self.nodes.get(&node).is_some_and(|report| {
            report.quarantine.is_empty()
                && report.damaged.iter().all(|damaged| damaged.range_id != range.0)
                && !(report.stopping || report.clock_unsynced)
        })
    }
}

/// The nodes that vote. During a move the leader knows them before the record does.
fn voters(range: &RangeRecord, leader: Option<&LeaderView>) -> BTreeSet<NodeId> {
    match leader.filter(|leader| !leader.voters.is_empty()) {
        Some(leader) => leader.voters.iter().copied().map(NodeId).collect(),
        None => range.voters.iter().map(|voter| voter.node).collect(),
    }
}

/// The sets of voters of which a quorum may need a majority. Until a change is recorded as finished, the log may be in a
/// joint configuration, and the leader reports only its union.
fn configurations(range: &RangeRecord, voters: &BTreeSet<NodeId>) -> Vec<BTreeSet<NodeId>> {
    let nodes = |of: &[ReplicaId]| of.iter().map(|voter| voter.node).collect::<BTreeSet<_>>();
    let next = range.next().map(|next| nodes(&next.voters)).filter(|next| next.is_subset(voters));
    [voters.clone(), nodes(&range.voters)].into_iter().chain(next).collect()
}

/// How many replicas a range should have.
#[derive(Clone, Copy)]
struct Wanted {
    voters: usize,
    learners: usize,
}

fn wanted(keyspace: &KeyspaceRecord, nodes: usize) -> Wanted {
    let sum = |of: &[RegionReplicas]| of.iter().map(|region| region.replicas as usize).sum();
    let voters = match &keyspace.place[..] {
        // Two voters would both have to be up.
        [] if nodes < REPLICAS_DEFAULT => 1,
        [] => REPLICAS_DEFAULT,
        place => sum(place),
    };
    Wanted { voters, learners: sum(&keyspace.learners) }
}
