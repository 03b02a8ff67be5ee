//! Checks dependencies on Raft logs: those of a delta before it becomes visible, and those of a session
//! before it reads or writes.

use std::pin::pin;
use std::sync::Arc;

use latitude_consistency::{RequiredEntries, required_entries};
use latitude_directory::Directory;
use latitude_range::Origin;
use latitude_types::{CommitTimestamp, Dependencies};

use super::{Streams, unfinished};
use crate::replica::Replicas;
use crate::replica::handle::Replica;

/// Returns the replicas on this node whose logs do not meet the dependencies yet.
pub(crate) fn unmet_logs(replicas: &Replicas, deps: &Dependencies) -> Vec<Replica> {
    if deps.log.is_empty() && deps.floors.is_empty() {
        return Vec::new();
    }
    Logs::here(replicas).unmet(deps)
}

/// Returns the commit timestamp up to which the dependencies require the entries of one replica's log.
pub(crate) fn demand_of(
    replicas: &Replicas,
    handle: &Replica,
    deps: &Dependencies,
) -> CommitTimestamp {
    let directory = replicas.cluster.catalog.current();
    let shares_keys = |range| match directory.lineage(range) {
        Some(lineage) => Some(handle.precedes(lineage)),
        None if directory.was_range_dropped(range) => Some(false),
        None => replicas.get(range).map(|_| false),
    };
    let RequiredEntries { own, floor } =
        required_entries(deps, handle.record.keyspace, handle.id(), shares_keys);
    own.max(floor).max(handle.home_floor(&directory, &deps.floors))
}

/// The logs of this node's replicas, for checking many dependency sets against one directory.
struct Logs<'a> {
    replicas: &'a Replicas,
    directory: Arc<Directory>,
}

impl<'a> Logs<'a> {
    fn here(replicas: &'a Replicas) -> Self {
        Self { replicas, directory: replicas.cluster.catalog.current() }
    }

    fn are_met(&self, deps: &Dependencies) -> bool {
        self.unmet(deps).is_empty()
    }

    fn unmet(&self, deps: &Dependencies) -> Vec<Replica> {
        let (mut unmet, mut floors) = (Vec::new(), deps.floors.clone());
        for entry in &deps.log {
            let is_behind = |handle: &Replica| !handle.has_entries_up_to(entry.commit_ts);
            if let Some(handle) = self.replicas.get(entry.range) {
                unmet.extend(Some(handle).filter(is_behind));
            } else if let Some(lineage) = self.directory.lineage(entry.range) {
                unmet.extend(
                    self.replicas.ancestors(&self.directory, lineage).into_iter().filter(is_behind),
                );
            } else if !self.directory.was_range_dropped(entry.range) {
                // An unknown range may descend from any replica (pitfall B11).
                floors.raise_common(entry.commit_ts);
            }
        }
        unmet.extend(self.replicas.below(&floors));
        unmet.sort_by_key(Replica::id);
        unmet.dedup_by_key(|handle| handle.id());
        unmet
    }
}

/// Returns the replicas that are behind the commit timestamp that this node reported earlier. Dependency sets
/// may omit the entries up to that timestamp.
pub(crate) fn behind_reported(streams: &Streams, replicas: &Replicas) -> Vec<Replica> {
    let is_behind = |(range, reported)| {
        replicas.get(range).filter(|handle| !handle.has_entries_up_to(reported))
    };
    streams.reported_commit_timestamps().into_iter().filter_map(is_behind).collect()
}

impl Streams {
    /// Makes the remote deltas visible whose dependencies are met.
    pub(crate) fn advance_visible(&self, replicas: &Replicas) {
        if !behind_reported(self, replicas).is_empty() {
            return;
        }
        let logs = Logs::here(replicas);
        // A range with a record is never quiet.
        let is_finished =
            |coordinator, time| unfinished(&replicas.awake(), coordinator, time).is_none();
        self.advance(|deps| logs.are_met(deps), is_finished);
    }
}

/// Follows a replica's base and members until the replica stops. A fold prunes the overlay, and may make
/// other deltas visible. A new leader, member or origin is recorded in [`Replicas::changes`].
///
/// [`Streams::open_range`](super::Streams::open_range) must be called before a request can reach the replica.
pub(crate) async fn follow_base(streams: Streams, replicas: Arc<Replicas>, handle: Replica) {
    let mut origins = handle.group.origins();
    let mut configuration = handle.group.configuration();
    let mut epoch = handle.record.epoch;
    let mut known = Arc::clone(&origins.borrow());
    let group = &handle.group;
    let next_leadership = |seen| async move { group.leadership_changed(&seen).await };
    let mut leadership = pin!(next_leadership(group.leadership()));
    replicas.changes.record(handle.id());
    // Expose the deltas that an earlier incarnation stored. If all peers are unreachable, nothing else
    // triggers this.
    streams.advance_visible(&replicas);
    let mut locks = group.locks();
    locks.mark_changed();
    loop {
        let next = handle.group.applied_position().0.index + 1;
        if locks.has_changed().unwrap_or(false) {
            let now = Arc::clone(&locks.borrow_and_update());
            streams.on_locks(handle.id(), now);
        }
        tokio::select! {
            changed = &mut leadership => {
                let Ok(now) = changed else { return };
                leadership.set(next_leadership(now));
                replicas.check_merge(&handle);
                replicas.changes.record(handle.id());
            }
            changed = configuration.changed() => {
                if changed.is_err() {
                    return;
                }
                streams.track_members(&replicas, &handle);
                replicas.changes.record(handle.id());
            }
            changed = origins.changed() => {
                if changed.is_err() {
                    return;
                }
                let now = Arc::clone(&origins.borrow_and_update());
                streams.on_folded(handle.id(), &now);
                if !differ_only_by_folds(&known, &now) {
                    replicas.changes.record(handle.id());
                }
                if std::mem::replace(&mut epoch, now.epoch) != now.epoch {
                    // The range has split, and the child may already belong on other nodes.
                    replicas.reconcile.notify_one();
                }
                if known.merging != now.merging {
                    replicas.check_merge(&handle);
                }
                known = now;
                streams.advance_visible(&replicas);
            }
            applied = handle.group.applied(next) => {
                if applied.is_err() {
                    return;
                }
                if streams.is_passive(handle.id()) && handle.leads() {
                    let now = Arc::clone(&origins.borrow());
                    streams.on_leader(handle.id(), &now);
                }
                if streams.is_blocked() {
                    streams.advance_visible(&replicas);
                }
            }
        }
    }
}

fn differ_only_by_folds(before: &[Origin], after: &[Origin]) -> bool {
    let standing = |origin: &Origin| (origin.node, origin.admitted_and_state());
    before.iter().map(standing).eq(after.iter().map(standing))
}

/// Returns the periodic job that requests the closed timestamps on which hidden deltas depend. An idle range
/// may never apply an entry that unblocks them.
pub(super) fn unblocker(streams: Streams, replicas: Arc<Replicas>) -> impl FnMut() {
    move || {
        let blocked = streams.blocked();
        if blocked.is_empty() {
            return;
        }
        let logs = Logs::here(&replicas);
        let unmet = blocked.iter().flat_map(|deps| logs.unmet(deps));
        unmet
            .chain(behind_reported(&streams, &replicas))
            .for_each(|handle| handle.closed_timestamps.nudge());
        streams.advance_visible(&replicas);
    }
}

/// How often [`unblocker`] runs.
pub(super) const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);
