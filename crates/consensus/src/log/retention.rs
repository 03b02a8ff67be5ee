//! Keeps a log for members that are absent or lag, so that they need no snapshot.
//!
//! ```text
//!   ├── purged ──┤◀────── kept ──────▶│◀── half the limit ──▶│ last entry
//!                a member's position  the cut that the log's size calls for
//! ```
//!
//! Before a purge, a replica requests the other members' positions. Followers do so too, because each may become the
//! leader. A member that does not reply keeps its last position. If it has none, as after a restart or a split, it
//! needs the whole log. So nothing is stored.
//!
//! A log that outgrows its limits is purged as if the member did not exist: a part of its entries would not save the
//! snapshot. Safety does not depend on this module.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use futures::future::join_all;
use latitude_storage::{Column, key};
use latitude_types::ReplicaId;
use openraft::RPCTypes;
use openraft::async_runtime::WatchReceiver;

use crate::group::Group;
use crate::replication::network::Class;
use crate::wire::{Request, Response};

/// Beyond this many times the range's size on disk, a snapshot is cheaper than the log ...
const RANGE_SIZES_MAX: u64 = 2;
/// ... but every range may keep this many times the usual size limit of a log, because that size omits recent writes.
const LOG_LIMITS_MIN: u64 = 4;

/// The other members' needs for the log of one replica.
pub(super) struct Retention<'a> {
    group: &'a Group,
    /// The first entry that each member may still need.
    positions: BTreeMap<ReplicaId, u64>,
    /// Entries were kept since their disk space was last reclaimed.
    has_kept: bool,
}

impl<'a> Retention<'a> {
    pub(super) fn new(group: &'a Group) -> Self {
        Self { group, positions: BTreeMap::new(), has_kept: false }
    }

    /// Lowers `cut`, the last entry to purge, so that the members keep their entries. `None`: all entries stay.
    pub(super) async fn limit(&mut self, cut: u64) -> Option<u64> {
        // A kept log is beyond the size up to which the trimming waits for the recipient of a snapshot.
        let has_room = !self.group.shared.log_room().is_zero();
        let after_snapshot = has_room.then(|| self.group.needs_of_recipients().0.saturating_add(1));
        self.request_positions(cut).await;
        let first = self.group.log.first_index();
        let is_at_risk = |position: &u64| (first..=cut).contains(position);
        let mut needed: BTreeSet<_> =
            self.positions.values().copied().chain(after_snapshot).filter(is_at_risk).collect();
        if !needed.is_empty() && !self.may_keep() {
            let (range, bytes) = (self.group.range(), self.group.log.bytes());
            tracing::info!(%range, bytes, "the log is too large to keep: a lagging replica will need a snapshot");
            // The rest of the log may fit, and serve a member that lacks less.
            needed.pop_first();
        }
        let Some(position) = needed.first() else {
            self.release();
            return Some(cut);
        };
        self.has_kept = true;
        self.group.log.state().is_kept = true;
        (*position > first.max(1)).then(|| position - 1)
    }

    /// Records that no entry is kept for a member.
    pub(super) fn release(&self) {
        self.group.log.state().is_kept = false;
        self.group.shared.log_room().release(self.group.range());
    }

    /// Whether a member needed purged entries when it last replied.
    pub(super) fn awaits_snapshot(&self) -> bool {
        let first = self.group.log.first_index();
        self.positions.values().any(|position| *position < first)
    }

    /// Updates the positions that are at most `cut`, and forgets former members.
    pub(super) async fn request_positions(&mut self, cut: u64) {
        let group = self.group;
        let room = group.shared.log_room();
        if room.is_zero() {
            return self.positions.clear();
        }
        let (mut members, first) = (group.latest_members(), group.log.first_index());
        members.retain(|member| {
            *member != group.replica() && !room.is_replaced(group.range(), *member)
        });
        self.positions.retain(|member, _| members.contains(member));
        let mut requests = Vec::new();
        for member in members {
            if *self.positions.entry(member).or_insert(first) <= cut {
                requests.push(group.request_position(member));
            }
        }
        let replies = join_all(requests).await;
        self.positions.extend(replies.into_iter().flatten());
    }

    /// Frees the disk space of entries that were kept and are now purged. The store may have moved them from its journal
    /// into tables, which an idle node would never compact.
    pub(super) async fn reclaim(&mut self) {
        let group = self.group;
        let is_kept = group.log.state().is_kept;
        if is_kept || !std::mem::take(&mut self.has_kept) {
            return;
        }
        let (engine, generation) = (&group.log.shared.engine, group.replica().generation);
        let purged = key::log::entries(group.range(), generation, 0..group.log.first_index());
        let is_large = engine.size_of(Column::Log, &purged) > group.log.shared.bytes_max / 8;
        if is_large && group.log.durable().await.is_ok() {
            engine.reclaim(Column::Log, purged);
        }
    }

    /// Whether the log fits on the disk, and is cheaper to send than a snapshot.
    fn may_keep(&self) -> bool {
        let (group, bytes) = (self.group, self.group.log.bytes());
        group.shared.log_room().reserve(group.range(), bytes)
            && (bytes / LOG_LIMITS_MIN <= group.log.shared.bytes_max
                || bytes / RANGE_SIZES_MAX <= group.base_bytes())
    }
}

impl Drop for Retention<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

impl Group {
    /// The first entry that this replica may still need from another, even after a crash.
    pub(crate) async fn position(&self) -> io::Result<u64> {
        let applied = self.progress.borrow().index;
        self.log.durable().await?;
        Ok(applied + 1)
    }

    async fn request_position(&self, member: ReplicaId) -> Option<(ReplicaId, u64)> {
        // Like a vote, the reply waits for a sync.
        let (peer, timeout) =
            (self.network.peer(member, Class::Raft), self.settings().vote_timeout());
        match peer.call(RPCTypes::Vote, Class::Raft, &Request::Position, timeout).await {
            Ok(Response::Position(position)) => Some((member, position)),
            _ => None,
        }
    }

    /// The members of the last configuration in the log, which may not be applied yet.
    fn latest_members(&self) -> BTreeSet<ReplicaId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(member, _)| *member).collect()
    }

    fn base_bytes(&self) -> u64 {
        let keyspace = self.origins().borrow().keyspace;
        self.log.shared.engine.size_of(Column::Base, &key::base::value_span(keyspace, &self.span()))
    }
}
