//! INV-7: the visible prefix V of each origin's stream includes its own dependencies.
//!
//! Checked at the end of every step: when a node makes more of a stream visible, it stores that part. For
//! every newly visible delta, it also has the dependencies in the ranges that it serves: local writes are
//! visible or folded, and log entries are applied.
//!
//! Source: pitfalls 4, 18, B13; Lloyd et al., "Don't settle for eventual" (SOSP 2011).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_node::LocalWatermarks;
use latitude_range::Delta;
use latitude_types::{CommitTimestamp, NodeId, RangeId, Timestamp};

use super::deltas::{Deltas, Disk};
use super::logs::node_of;
use crate::violation::{Check, Violation};

/// The visible prefixes of each host since it started, and the ranges and origins that it served at the last
/// step.
#[derive(Default)]
pub(crate) struct Visibility(BTreeMap<Arc<str>, Visible>);

#[derive(Default)]
struct Visible {
    up_to: BTreeMap<NodeId, Timestamp>,
    streams: BTreeSet<(RangeId, NodeId)>,
}

impl Visibility {
    /// A host has started.
    pub(crate) fn opened(&mut self, host: &Arc<str>) {
        self.0.remove(host);
    }

    /// Checks the watermarks of a host. `last_commit_ts` returns the highest commit timestamp, up to a floor,
    /// that any host has applied in a range.
    pub(crate) fn check_watermarks(
        &mut self,
        host: &Arc<str>,
        marks: &LocalWatermarks,
        deltas: &Deltas,
        last_commit_ts: impl Fn(RangeId, CommitTimestamp) -> Option<CommitTimestamp>,
    ) -> Option<Violation> {
        let (here, disk) = (node_of(host)?, deltas.disk(host)?);
        let before = self.0.entry(Arc::clone(host)).or_default();
        // Most steps make nothing visible and add no stream.
        let prefixes = before.up_to.iter().map(|(origin, up_to)| (*origin, *up_to));
        let streams = marks.held.iter().map(|(range, origin, _)| (*range, *origin));
        if prefixes.eq(marks.visible.iter().copied())
            && streams.clone().eq(before.streams.iter().copied())
        {
            return None;
        }
        let now: BTreeMap<_, _> = marks.visible.iter().copied().collect();
        let streams: BTreeSet<_> = streams.collect();
        // Ignore streams that are new in this step: they may have been added after the deltas became visible.
        // An origin is added by the entry that admits it. A delta that depends on its writes also depends on
        // this entry, and reads wait for the entry.
        let served: BTreeSet<_> = streams.intersection(&before.streams).copied().collect();
        let state = HostState { disk, now: &now, served: &served, deltas };
        let mut found = None;
        for (origin, up_to) in &now {
            let from = before.up_to.get(origin).copied().unwrap_or_default();
            if *origin == here || *up_to <= from {
                continue;
            }
            let new = deltas.accepted(*origin, from, *up_to);
            let mut new = new.filter(|d| state.serves(d) && !disk.has_folded(d));
            found = found.or_else(|| new.find_map(|delta| state.unmet(delta, &last_commit_ts)));
        }
        *before = Visible { up_to: now, streams };
        found
    }
}

/// The state of a host at the end of a step.
struct HostState<'a> {
    disk: &'a Disk,
    now: &'a BTreeMap<NodeId, Timestamp>,
    served: &'a BTreeSet<(RangeId, NodeId)>,
    deltas: &'a Deltas,
}

impl HostState<'_> {
    fn serves(&self, delta: &Delta) -> bool {
        self.disk.range_of(delta).is_some_and(|range| self.served.contains(&(range, delta.origin)))
    }

    fn unmet(
        &self,
        delta: &Delta,
        last_commit_ts: impl Fn(RangeId, CommitTimestamp) -> Option<CommitTimestamp>,
    ) -> Option<Violation> {
        let Self { disk, now, served, deltas } = self;
        let found = |cause: String| {
            Check::Shown.found(format!(
                "the local write of {} at {} is visible, but {cause}",
                delta.origin, delta.origin_ts
            ))
        };
        if !disk.has(delta) {
            return Some(found("the node does not store it".into()));
        }
        for (origin, visible) in *now {
            let mut causes = deltas.accepted(*origin, *visible, delta.deps.seen.of(*origin));
            let is_before = |d: &Delta| d.origin == delta.origin && d.origin_ts <= delta.origin_ts;
            let hidden = causes
                .find(|cause| self.serves(cause) && !disk.has_folded(cause) && !is_before(cause));
            if let Some(cause) = hidden {
                return Some(found(format!(
                    "its dependency of {} at {} in {} is not",
                    cause.origin, cause.origin_ts, cause.range
                )));
            }
        }
        let ranges: BTreeSet<_> = served.iter().map(|(range, _)| range).collect();
        ranges.into_iter().find_map(|range| {
            let base = disk.base(*range)?;
            let below_floor = last_commit_ts(*range, delta.deps.floors.of(base.keyspace));
            let needed = below_floor.unwrap_or_default().max(delta.deps.exact(*range));
            let applied = base.last_commit_ts;
            (applied < needed).then(|| {
                found(format!("it depends on entry {needed} of {range}, which is at {applied}"))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use latitude_types::Epoch;

    use super::super::deltas::tests::{RANGE, delta, meta, store};
    use super::*;

    const X: NodeId = NodeId(1);
    const Y: NodeId = NodeId(2);

    fn marks(x: u64, y: u64) -> LocalWatermarks {
        LocalWatermarks {
            durable: Timestamp::ZERO,
            held: vec![(RANGE, X, Timestamp(99)), (RANGE, Y, Timestamp(99))],
            visible: vec![(X, Timestamp(x)), (Y, Timestamp(y))],
        }
    }

    /// The violation, if any, when X's stream is visible up to `x` and Y's up to `y`. `change` sets the
    /// dependencies of Y's delta at 20.
    fn shows(x: u64, y: u64, change: impl Fn(&mut Delta), last: u64) -> Option<Check> {
        let hosts: Vec<Arc<str>> = (1..=3).map(|node| format!("node-{node}").into()).collect();
        let mut deltas = Deltas::default();
        let cause = delta(1, 10);
        let mut effect = delta(2, 20);
        change(&mut effect);
        store(&mut deltas, &hosts[0], &cause);
        store(&mut deltas, &hosts[1], &effect);
        store(&mut deltas, &hosts[2], &cause);
        store(&mut deltas, &hosts[2], &effect);
        let mut base = meta(&[(1, 0), (2, 0)]);
        base.last_commit_ts = CommitTimestamp { time: Timestamp(last), node: X };
        deltas.applies(&hosts[2], &base);
        let mut visible = Visibility::default();
        let floor = CommitTimestamp { time: Timestamp(6), node: X };
        let last_commit_ts = |_, up_to| (up_to >= floor).then_some(floor);
        assert_eq!(
            visible.check_watermarks(&hosts[2], &marks(0, 0), &deltas, last_commit_ts),
            None
        );
        visible
            .check_watermarks(&hosts[2], &marks(x, y), &deltas, last_commit_ts)
            .map(|found| found.check)
    }

    #[test]
    fn a_delta_is_visible_only_with_the_local_writes_it_depends_on() {
        let after_x = |effect: &mut Delta| effect.deps.seen.advance(X, Timestamp(10));
        assert_eq!(shows(0, 19, after_x, 0), None, "not visible yet");
        assert_eq!(shows(9, 20, after_x, 0), Some(Check::Shown));
        assert_eq!(shows(10, 20, after_x, 0), None);
        assert_eq!(shows(0, 20, |_| {}, 0), None, "it has no dependencies");
    }

    #[test]
    fn a_delta_is_visible_only_with_the_entries_it_depends_on() {
        let commit_ts = |at| CommitTimestamp { time: Timestamp(at), node: X };
        let after = |effect: &mut Delta| effect.deps.add_log(RANGE, Epoch(1), commit_ts(7));
        assert_eq!(shows(0, 20, after, 6), Some(Check::Shown));
        assert_eq!(shows(0, 20, after, 7), None);
        let floor = |effect: &mut Delta| effect.deps.add_common_floor(commit_ts(8));
        assert_eq!(shows(0, 20, floor, 5), Some(Check::Shown));
        assert_eq!(shows(0, 20, floor, 6), None, "there is no other up to the floor");
        let elsewhere =
            |effect: &mut Delta| effect.deps.add_log(RangeId(9), Epoch(1), commit_ts(7));
        assert_eq!(shows(0, 20, elsewhere, 0), None, "a range that is not here");
    }
}
