//! Follows the streams of a range's new members before their admission, so that the admission blocks no session.
//!
//! ```text
//!   configuration applied ─▶ stream followed ─▶ confirmed to the leader ─▶ admission applied ─▶ deltas visible
//! ```
//!
//! The rule is [`latitude_streams::Watermarks::follow_newcomer`].

use std::sync::Arc;

use latitude_types::{NodeId, RangeId, Timestamp};

use super::{State, Streams};
use crate::replica::Replicas;
use crate::replica::handle::Replica;

/// If a newcomer's watermark is this old, closed timestamps advance it.
const STALLED_MS: u64 = 1_000;

impl Streams {
    /// Follows the newcomers among a range's recorded members. The leader's polls repeat this until all are admitted.
    pub(super) fn track_newcomers(&self, replicas: &Replicas, handle: &Replica) {
        // Read this time first, so that the origins include every admission up to it.
        let (range, complete) = (handle.id(), handle.complete_up_to().time);
        let origins = Arc::clone(&handle.group.origins().borrow());
        self.on_folded(range, &origins);
        let mut state = self.state();
        // The clock is above the dependencies of all sessions that have passed their checks under this lock.
        let clock = self.inner.clock.hybrid().peek();
        self.follow_newcomers(&mut state, range, complete, |_| clock);
        let held = state.watermarks.newcomers_in(range).map(|(_, held)| held).min();
        drop(state);
        let Some(held) = held else { return };
        if held.plus_ms(STALLED_MS) < self.inner.clock.estimate() {
            // The newcomer is unreachable, or has no replica. Writes that depend on it must still become visible.
            handle.closed_timestamps.nudge();
        }
        self.advance_visible(replicas);
    }

    /// Starts and stops following newcomers, in a range that has joined the streams.
    pub(super) fn follow_newcomers(
        &self,
        state: &mut State,
        range: RangeId,
        complete: Timestamp,
        waived: impl Fn(NodeId) -> Timestamp,
    ) {
        let Some(origins) = state.folded.get(&range) else {
            return;
        };
        let is_origin = |node| origins.iter().any(|origin| origin.node == node);
        let newcomers = state.checkpoint.members.newcomers(range, is_origin);
        let followed = state.watermarks.newcomers_in(range).map(|(node, _)| node);
        let cancelled: Vec<_> = followed.filter(|node| !newcomers.contains(node)).collect();
        cancelled.into_iter().for_each(|node| state.remove_stream(range, node));
        for node in newcomers {
            // If the node has left the range before, retention would delete its new deltas too.
            state.removed.remove(&(range, node));
            if state.watermarks.follow_newcomer(range, node, complete, waived(node)) {
                // The persisted V carries the waiver across a restart.
                state.checkpoint.on_delta(range, node, waived(node));
                self.inner.origin_added.notify_waiters();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use latitude_consensus::Origins;
    use latitude_range::Delta;
    use latitude_rpc::pb::peer as pb;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_storage::{Batch, Column, Engine, key};
    use latitude_types::{CommitTimestamp, Level, OriginTimestamps};

    use super::super::serve_pull;
    use super::super::testing::{HERE, delta, origins, row, streams};
    use super::*;

    const NEW: NodeId = NodeId(4);
    const MOVED: RangeId = RangeId(3);

    fn store(rows: Batch) -> Arc<dyn Engine> {
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        engine.write(rows).unwrap();
        Arc::new(engine)
    }

    /// Restarts a node that has a delta at 60, but not its origin's admission at 50.
    fn with_early_delta() -> Streams {
        let admitted = CommitTimestamp { time: Timestamp(50), node: HERE };
        let (early, mut rows) = (Delta { admitted, ..delta(NEW, MOVED, 60) }, Batch::new());
        rows.put(Column::Stream, key::stream::delta(NEW, early.origin_ts), early.encode());
        let streams = streams(&store(rows));
        streams.set_members(MOVED, 1, [HERE, NEW]);
        streams.open_range(MOVED, &origins(MOVED, &[(HERE, 1)]), false);
        streams
    }

    #[tokio::test]
    async fn a_delta_of_a_newcomer_is_held_and_waits_for_its_admission() {
        let streams = with_early_delta();
        streams.advance(|deps| deps.log.is_empty(), |_, _| true);
        assert_eq!(streams.state().visible.of(NEW), Timestamp(59));
        streams.advance(|_| true, |_, _| true);
        assert_eq!(streams.state().visible.of(NEW), Timestamp(60));
    }

    #[tokio::test]
    async fn a_watch_passes_no_delta_of_a_newcomer() {
        let (streams, seen) = (with_early_delta(), OriginTimestamps::default());
        let examined = || streams.new_deltas(MOVED, Level::Eventual, &seen, |_| true).examined;
        assert_eq!(examined().of(NEW), Timestamp::ZERO);
        streams.on_folded(MOVED, &origins(MOVED, &[(HERE, 1), (NEW, 50)]));
        assert_eq!(examined().of(NEW), Timestamp(60));
    }

    #[tokio::test]
    async fn a_newcomer_is_followed_and_retained_only_while_it_is_a_member() {
        let streams = with_early_delta();
        for (index, members) in [(2, vec![HERE]), (3, vec![HERE, NEW])] {
            let is_member = members.contains(&NEW);
            streams.set_members(MOVED, index, members);
            let mut state = streams.state();
            streams.follow_newcomers(&mut state, MOVED, Timestamp(70), |_| Timestamp(80));
            assert_eq!(state.can_follow(NEW, MOVED), is_member);
            assert_eq!(state.removed.contains(&(MOVED, NEW)), !is_member);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_streams_above_its_base_and_repeats_no_other_range() {
        let other = RangeId(5);
        let streams = streams(&store(row(HERE, other, 30)));
        streams.open_range(other, &origins(other, &[(HERE, 0)]), false);
        let commit_ts = CommitTimestamp { time: Timestamp(10), node: NEW };
        let base = Origins { commit_ts, ..Origins::clone(&origins(MOVED, &[])) };
        streams.open_range(MOVED, &Arc::new(base), false);
        // The starts in both ranges, and the numbers of refused ranges and of deltas.
        let cases = [((9, 30), (1, 0)), ((10, 30), (0, 0)), ((10, 29), (0, 1))];
        for (subscription, (starts, expected)) in (1..).zip(cases) {
            let ranges = [(MOVED, starts.0), (other, starts.1)].map(|(range, after)| {
                pb::SubscribedRange { range_id: range.0, after, ..Default::default() }
            });
            let pull = pb::Pull { subscription, ranges: ranges.into(), ..Default::default() };
            let stretch = serve_pull(&streams, NEW, pull).await;
            assert_eq!((stretch.refused.len(), stretch.deltas.len()), expected, "{starts:?}");
        }
    }
}
