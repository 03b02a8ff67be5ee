//! Lets a transaction reply at its votes, one round trip between regions before its Finish.
//!
//! The votes decide the outcome, but the rows do not show it yet. So the coordinator first syncs a
//! [decision](latitude_range::Decision) for each written key. Its stream delivers those before the session's later writes.
//!
//! ```text
//!   all votes ─┬─ wait for them here ─▶ find the records ─▶ sync the decisions ─┬─▶ reply
//!              └─ Finish in all ranges ─────────────────────────────────────────┘ (whichever is first)
//! ```

use latitude_directory::{Directory, RangeRecord};
use latitude_probe::InjectedBug;
use latitude_range::{Origin, OriginState, Vote};
use latitude_types::{
    Dependencies, Key, KeyspaceId, NodeId, OperationId, RangeId, SESSION_RANGES_MAX, WriteTime,
};
use tokio::time::Instant;

use super::message::replica_of;
use super::request::Commit;
use super::round::Round;
use crate::kv::Kv;
use crate::kv::read::unmet::{SESSION, Unmet, Waiter};
use crate::replica::handle::Replica;
use crate::streams::{DecidedKey, behind_reported};

/// The most keys that such a transaction writes, and the largest record. A reader decodes the record for each key.
const WRITES_MAX: usize = 128;
const RECORD_BYTES_MAX: usize = 256 << 10;

/// A committed transaction that may reply before its Finish.
pub(super) struct EarlyReply<'a> {
    kv: &'a Kv,
    commit: &'a Commit,
    id: OperationId,
    fingerprint: Option<u64>,
    version: WriteTime,
    /// The log index of the vote in each range.
    votes: Vec<(RangeId, u64)>,
    /// The votes and their dependencies.
    deps: Dependencies,
}

impl<'a> EarlyReply<'a> {
    /// `None` if it would gain nothing, or be unsafe.
    pub(super) fn new(
        kv: &'a Kv,
        commit: &'a Commit,
        round: &Round<'_>,
        version: WriteTime,
    ) -> Option<Self> {
        let (directory, node) = (kv.cluster.catalog.current(), kv.cluster.node().ok()?);
        let is_suited = round.voted().all(|(_, voted)| {
            directory.range(voted.range).is_some_and(|range| {
                needs_several_regions(&directory, range)
                    && !has_near_replica(&directory, range, node)
            })
        });
        // Then all records name this node, and no other attempt stores decisions. A node that has asked this one for a
        // decision relies on that too.
        let is_first_attempt =
            round.voted().all(|(_, voted)| matches!(voted.vote, Vote::Yes(_)) && !voted.duplicate);
        let is_possible = (1..=WRITES_MAX).contains(&commit.writes.len())
            && commit.request.ack_replicas == 0
            && kv.has_new_tokens();
        (is_suited && is_first_attempt && is_possible).then(|| Self {
            kv,
            commit,
            id: round.id(),
            fingerprint: round.fingerprint(),
            version,
            votes: round.voted().map(|(_, voted)| (voted.range, voted.index)).collect(),
            deps: round.deps_with_entries(),
        })
    }

    /// Returns the dependencies under which a session sees the writes. `None`: the reply must wait for the Finish.
    pub(super) async fn prepare(mut self, until: Instant) -> Option<Dependencies> {
        let kv = self.kv;
        self.wait_for_votes(until).await?;
        let mut keys = Vec::new();
        for (keyspace, write) in &self.commit.writes {
            keys.extend(self.unfinished_key(keyspace.id, &write.key)?);
        }
        if keys.is_empty() || InjectedBug::DecisionOmitted.is_on() {
            return Some(self.deps);
        }
        // An origin timestamp is above all causes (INV-2).
        let latest = self.deps.log_highest().time.max(self.deps.seen.highest());
        kv.host.clock.merge(latest.max(self.version.time)).await.ok()?;
        let last =
            kv.streams.decide((self.id, self.fingerprint, self.version), keys, &self.deps).await?;
        self.deps.seen.advance(kv.cluster.node().ok()?.decisions(), last);
        Some(self.deps)
    }

    /// Waits until this node has all votes and their dependencies. A cut just after the reply then blocks no request.
    async fn wait_for_votes(&mut self, give_up: Instant) -> Option<()> {
        let (kv, directory) = (self.kv, self.kv.cluster.catalog.current());
        self.deps.name_keyspaces(|range| directory.floor_id(range));
        self.deps.limit(SESSION_RANGES_MAX);
        let mut holders = Vec::new();
        for (range, index) in &self.votes {
            if let Some(handle) = kv.replicas.get(*range) {
                // The entry is on its way, so this needs no request for a closed timestamp.
                handle.group.applied(*index).await.ok()?;
                holders.push(handle);
            }
        }
        let unmet = || {
            let behind = behind_reported(&kv.streams, &kv.replicas);
            let behind = (!behind.is_empty()).then_some(Unmet::Logs(behind));
            behind.or_else(|| Unmet::on_node(kv, &self.deps, &holders))
        };
        Waiter { kv, give_up, needs_quorum: true }.until_met(SESSION, unmet).await.ok()
    }

    /// Finds the record of a written key in this node's replica. `Some(None)`: it has finished there.
    fn unfinished_key(&mut self, keyspace: KeyspaceId, key: &Key) -> Option<Option<DecidedKey>> {
        let (kv, node) = (self.kv, self.kv.cluster.node().ok()?);
        let handle: Replica = replica_of(kv, keyspace, key)?;
        let summary = handle.group.summary()?;
        let (meta, record) = (&summary.meta, summary.locks.record(&self.id)?);
        if !meta.span.contains(key.as_bytes()) {
            return None;
        }
        if record.committed.is_some() {
            self.deps.add_log(meta.id, meta.epoch, meta.last_commit_ts);
            return Some(None);
        }
        let is_own = |origin: &&Origin| origin.node == node && origin.state == OriginState::Active;
        let admitted = meta.origins.iter().find(is_own)?.admitted;
        // A replica without this entry would ignore the dependency on the decision.
        self.deps.add_log(meta.id, meta.epoch, admitted);
        kv.sync_origins(&handle);
        let is_usable = kv.streams.is_ready(meta.id)
            && record.attempt.coordinator == node
            && record.dropped == 0
            && record.size() <= RECORD_BYTES_MAX;
        is_usable.then(|| Some(DecidedKey { range: meta.id, admitted, keyspace, key: key.clone() }))
    }
}

/// Whether no region has a quorum of a range's voters. A nearer quorum would gain little. And its vote could be lost with
/// one region, while the other ranges survive.
fn needs_several_regions(directory: &Directory, RangeRecord { voters, .. }: &RangeRecord) -> bool {
    let regions = || voters.iter().map(|voter| region_of(directory, voter.node));
    regions().all(|region| 2 * regions().filter(|other| *other == region).count() <= voters.len())
}

/// Whether another node of the coordinator's region has a replica of the range. It applies the vote a round trip later. If
/// the region were cut off meanwhile, the decision would hide all later writes of the coordinator from it.
fn has_near_replica(directory: &Directory, range: &RangeRecord, coordinator: NodeId) -> bool {
    let region = region_of(directory, coordinator);
    range.replicas().any(|it| it.node != coordinator && region_of(directory, it.node) == region)
}

fn region_of(directory: &Directory, node: NodeId) -> Option<&str> {
    directory.node(node).map(|node| node.region.as_str())
}
