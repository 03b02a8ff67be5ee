//! Checks dependencies on Raft logs: those of a delta before it becomes visible, and those of a session
//! before it reads or writes.

use std::cell::OnceCell;
use std::pin::pin;
use std::sync::Arc;

use latitude_consistency::{RequiredEntries, closed_up_to, required_entries};
use latitude_directory::{Directory, RangeRecord};
use latitude_range::Origin;
use latitude_types::{CommitTimestamp, Dependencies, Epoch, KeySpan, RangeId};

use super::Streams;
use crate::replica::Replicas;
use crate::replica::handle::Replica;

/// Returns the replicas on this node whose logs do not meet the dependencies yet.
pub(crate) fn unmet_logs(replicas: &Replicas, deps: &Dependencies) -> Vec<Replica> {
    if deps.log.is_empty() && deps.log_floor == CommitTimestamp::ZERO {
        return Vec::new();
    }
    Logs::here(replicas).unmet(deps).collect()
}

/// Returns the entries that the dependencies require of one replica's log.
pub(crate) fn demand_of(
    replicas: &Replicas,
    handle: &Replica,
    deps: &Dependencies,
) -> RequiredEntries {
    Logs::here(replicas).demand(handle, deps)
}

/// Whether a replica has the first key of a range. That key never changes.
fn has_start(handle: &Replica, record: &RangeRecord) -> bool {
    handle.record.keyspace == record.keyspace && handle.group.span().contains(record.span.start())
}

/// The logs of this node's replicas, for checking many dependency sets against one directory.
struct Logs<'a> {
    replicas: &'a Replicas,
    directory: Arc<Directory>,
    /// All replicas on this node, loaded when a dependency set first needs them.
    all: OnceCell<Vec<Replica>>,
}

impl<'a> Logs<'a> {
    fn here(replicas: &'a Replicas) -> Self {
        Self { replicas, directory: replicas.cluster.catalog.current(), all: OnceCell::new() }
    }

    fn are_met(&self, deps: &Dependencies) -> bool {
        self.unmet(deps).next().is_none()
    }

    fn unmet<'b>(&'b self, deps: &'b Dependencies) -> Box<dyn Iterator<Item = Replica> + 'b> {
        let replicas = self.replicas;
        let is_placed = |range: RangeId| match self.directory.range(range) {
            // No other replica on this node has the keys of a range that was never a child, or of a range
            // that is on this node.
            Some(record) if record.epoch == Epoch(1) => true,
            _ if replicas.get(range).is_some() => true,
            Some(record) => !self.is_in_parent(record),
            None => false,
        };
        if deps.log_floor == CommitTimestamp::ZERO
            && deps.log.iter().all(|(range, ..)| is_placed(*range))
        {
            let here = deps
                .log
                .iter()
                .filter_map(move |(range, _, commit_ts)| Some((replicas.get(*range)?, *commit_ts)));
            let unmet = here.filter(|(handle, commit_ts)| {
                !has_logs(handle, RequiredEntries { own: *commit_ts, floor: CommitTimestamp::ZERO })
            });
            return Box::new(unmet.map(|(handle, _)| handle));
        }
        let all = self.all.get_or_init(|| replicas.all()).iter();
        Box::new(all.filter(move |handle| !has_logs(handle, self.demand(handle, deps))).cloned())
    }

    /// Whether the nearest preceding replica on this node still has the range's keys, because it has not
    /// applied the split.
    fn is_in_parent(&self, record: &RangeRecord) -> bool {
        let Some(below) = KeySpan::new(&[], Some(record.span.start())) else { return false };
        let mut below = self.directory.ranges_in(record.keyspace, &below).rev();
        below
            .find_map(|other| self.replicas.get(other.id))
            .is_some_and(|handle| has_start(&handle, record))
    }

    fn demand(&self, handle: &Replica, deps: &Dependencies) -> RequiredEntries {
        required_entries(deps, handle.id(), |range| match self.directory.range(range) {
            Some(record) => Some(has_start(handle, record)),
            None => self.replicas.get(range).map(|_| false),
        })
    }
}

/// Returns the replicas that are behind the commit timestamp that this node reported earlier. Dependency sets
/// may omit the entries up to that timestamp.
pub(crate) fn behind_reported(streams: &Streams, replicas: &Replicas) -> Vec<Replica> {
    let reported = streams.reported_commit_timestamps().into_iter();
    let reported = reported.filter_map(|(range, reported)| Some((replicas.get(range)?, reported)));
    reported
        .filter(|(handle, reported)| {
            !has_logs(handle, RequiredEntries { own: *reported, floor: CommitTimestamp::ZERO })
        })
        .map(|(handle, _)| handle)
        .collect()
}

/// Whether a replica has applied every entry up to the required commit timestamps. A closed timestamp can
/// prove that no further entry precedes them.
pub(crate) fn has_logs(handle: &Replica, RequiredEntries { own, floor }: RequiredEntries) -> bool {
    let needed = own.max(floor);
    let (at, applied) = handle.group.applied_position();
    if needed <= applied {
        return true;
    }
    let closed = handle.closed_timestamps.reached(at);
    let met = needed <= closed_up_to(applied, closed);
    if met && let Some(closed) = closed {
        handle.group.rely_on_closed(closed.time);
    }
    met
}

impl Streams {
    /// Makes the remote deltas visible whose dependencies are met.
    pub(crate) fn advance_visible(&self, replicas: &Replicas) {
        if !behind_reported(self, replicas).is_empty() {
            return;
        }
        let logs = Logs::here(replicas);
        self.advance(|deps| logs.are_met(deps));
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
    loop {
        let next = handle.group.applied_position().0.index + 1;
        tokio::select! {
            changed = &mut leadership => {
                let Ok(now) = changed else { return };
                leadership.set(next_leadership(now));
                replicas.changes.record(handle.id());
            }
            changed = configuration.changed() => {
                if changed.is_err() {
                    return;
                }
                streams.track_members(&handle);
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
