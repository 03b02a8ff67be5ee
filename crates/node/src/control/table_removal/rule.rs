//! Decides whether a damaged table may be removed. The peers must confirm one of these for each range that loses rows:
//!
//! - The range has a healthy quorum without this node.
//! - It was dropped, or has left this node.
//! - It has no other voter. No wait would help, so the table goes and the copy of the store stays.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use latitude_consensus::CHILD_GENERATION;
use latitude_directory::{Directory, RangeRecord};
use latitude_rpc::pb::v1::{ClusterHealth, StatusReply};
use latitude_storage::key::{Span, base};
use latitude_types::{Generation, KeyspaceId, NodeId, RangeId, ReplicaId};

/// The effect of a removal, as the damaged store shows it.
pub(super) struct Loss {
    pub(super) node: NodeId,
    pub(super) replicas: Vec<LostReplica>,
    /// The deleted span, unless the table holds logs.
    pub(super) base_rows: Option<Span>,
    /// All ranges with a replica in the store.
    pub(super) stored: BTreeSet<RangeId>,
    /// The version of the directory that last changed those replicas.
    pub(super) directory_version: Option<u64>,
}

pub(super) struct LostReplica {
    pub(super) range: RangeId,
    pub(super) generation: Generation,
    /// `None`: its metadata cannot be read.
    pub(super) keyspace: Option<KeyspaceId>,
    /// Its own configuration can be read, and has no other voter.
    pub(super) votes_alone: bool,
}

/// The replies of live peers.
#[derive(Default)]
pub(super) struct Evidence {
    /// Their newest directory. Version 0: none.
    pub(super) directory: Directory,
    /// A strict read has found no newer one.
    pub(super) is_current: bool,
    pub(super) statuses: Vec<StatusReply>,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Remove {
        has_last_copy: bool,
    },
    /// These ranges are not confirmed.
    Wait(Vec<RangeId>),
}

/// The state of one range, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Safe,
    LastCopy,
    Unconfirmed,
}

pub(super) fn decide(loss: &Loss, evidence: &Evidence) -> Verdict {
    let stored =
        loss.replicas.iter().map(|replica| (replica.range, judge_replica(replica, loss, evidence)));
    // Until this node applies a split, the parent's replica holds the rows of the child.
    let children = evidence
        .directory
        .replicas_on(loss.node)
        .filter(|(_, record)| !loss.stored.contains(&record.id) && loses_keys(record, loss))
        .map(|(_, record)| (record.id, judge_record(record, loss.node, evidence)));
    let (mut unconfirmed, mut has_last_copy) = (Vec::new(), false);
    for (range, finding) in stored.chain(children) {
        match finding {
            Finding::Safe => {}
            Finding::LastCopy => has_last_copy = true,
            Finding::Unconfirmed => unconfirmed.push(range),
        }
    }
    if unconfirmed.is_empty() {
        Verdict::Remove { has_last_copy }
    } else {
        Verdict::Wait(unconfirmed)
    }
}

fn loses_keys(record: &RangeRecord, loss: &Loss) -> bool {
    let rows = base::value_span(record.keyspace, &record.span);
    loss.base_rows.as_ref().is_some_and(|lost| rows.start < lost.end && lost.start < rows.end)
}

fn judge_replica(replica: &LostReplica, loss: &Loss, evidence: &Evidence) -> Finding {
    let directory = &evidence.directory;
    // An older directory may lack a new range, or this node's place in it.
    let is_recent =
        loss.directory_version.is_some_and(|version| directory.version() >= version.max(1));
    if !is_recent && !evidence.is_current {
        return Finding::Unconfirmed;
    }
    match directory.range(replica.range) {
        Some(record) if record.held().all(|held| held.node != loss.node) => Finding::Safe,
        Some(record) if replica.votes_alone && is_only_voter(loss.node, record) => {
            Finding::LastCopy
        }
        Some(record) => judge_record(record, loss.node, evidence),
        // The merged range counts among those whose keys are lost.
        None if directory.has_ended(replica.range) => Finding::Safe,
        None if replica.generation == CHILD_GENERATION => {
            judge_unrecorded(replica, loss.node, evidence)
        }
        None => Finding::Safe,
    }
}

/// A range without a record was dropped, or is the child of an unfinished split.
fn judge_unrecorded(replica: &LostReplica, node: NodeId, evidence: &Evidence) -> Finding {
    let directory = &evidence.directory;
    match replica.keyspace {
        Some(keyspace) if directory.range_at(keyspace, &[]).is_none() => Finding::Safe,
        Some(_) if replica.votes_alone => Finding::LastCopy,
        // Its other replicas will write the record.
        Some(_) => Finding::Unconfirmed,
        // Such a child has the members of its parent, which may be any range of this node.
        None => {
            let parents =
                directory.replicas_on(node).map(|(_, record)| judge_record(record, node, evidence));
            parents.max().unwrap_or(Finding::Safe)
        }
    }
}

fn judge_record(record: &RangeRecord, node: NodeId, evidence: &Evidence) -> Finding {
    if is_only_voter(node, record) {
        // An old directory may lack voters that rely on this replica.
        return if evidence.is_current { Finding::LastCopy } else { Finding::Unconfirmed };
    }
    // A release without `healthy` detects neither damage nor lag.
    let surveys = evidence.statuses.iter().filter_map(|status| status.health.as_ref());
    let mut surveys =
        surveys.filter(|health| health.healthy.is_some() && has_leader(health, record.id));
    match surveys.any(|health| has_quorum_without(node, record, health, &evidence.statuses)) {
        true => Finding::Safe,
        false => Finding::Unconfirmed,
    }
}

/// Whether most voters are live, caught up and undamaged, as for `admin node can-stop`.
fn has_quorum_without(
    node: NodeId,
    record: &RangeRecord,
    health: &ClusterHealth,
    statuses: &[StatusReply],
) -> bool {
    let range = record.id.0;
    let is_needed = |node: NodeId| {
        health.needed.iter().any(|needed| needed.node == node.0 && needed.ranges.contains(&range))
    };
    if is_needed(node) {
        return false;
    }
    if record.voters.iter().any(|voter| voter.node == node) {
        // A survey lists only problems. This node's absence is one, so it proves that the survey covers the range.
        return health.under_replicated.contains(&range);
    }
    // A survey never needs a learner, and a damaged voter may still follow its leader.
    let is_undamaged = |voter: &&ReplicaId| {
        statuses.iter().any(|status| status.node == voter.node.0 && status.quarantine.is_empty())
    };
    record.voters.iter().filter(is_undamaged).count() * 2 > record.voters.len()
        || health.under_replicated.contains(&range)
            && record.voters.iter().any(|voter| !is_needed(voter.node))
}

pub(super) fn has_leader(health: &ClusterHealth, range: RangeId) -> bool {
    !health.without_quorum.contains(&range.0) && !health.without_leader.contains(&range.0)
}

fn is_only_voter(node: NodeId, record: &RangeRecord) -> bool {
    record.voters.iter().all(|voter| voter.node == node)
}
