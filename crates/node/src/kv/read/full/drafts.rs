//! Reads the first version of a full page. Its rows may be stale, so this wakes no range and waits for no quorum.
//!
//! One call reads a *run*: consecutive ranges on one node. Until the page is full, each round reads more runs in
//! parallel. So a short scan reads few ranges, and a sparse span on many nodes takes few round trips.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use latitude_directory::RangeRecord;
use latitude_types::{Error, KeySpan, NodeId, RangeId, Reason, Timestamp};
use tokio::time::{Instant, sleep};

use super::messages::Wanted;
use super::parts::Parts;
use super::{Assembly, RANGES_MAX};
use crate::cluster::replica_choice::{Backoff, ReplicaChoice};
use crate::kv::quorum;
use crate::kv::read::{in_scan_order, rest_of_span};

/// Each round has this many times as many runs as the previous one, up to [`RANGES_MAX`].
const GROWTH: usize = 4;
/// Nodes that are about equally near are tried in the order of their ids, so that runs are long.
const DISTANCE_PRECISION: Duration = Duration::from_millis(10);
/// The pause after all replicas of a range have failed.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(25),
    longest: Duration::from_millis(200),
    growth_percent: 100,
};

struct Run {
    first_range: RangeId,
    ranges: usize,
    node: NodeId,
    /// The keys from its start to the end of the scan, and those after it.
    span: KeySpan,
    rest: Option<KeySpan>,
}

impl Assembly<'_> {
    /// Reads the ranges in order until the page is full. Each replica records its changes from here on.
    pub(super) async fn draft(&mut self) -> Result<Parts, Error> {
        let Self { scan, serving, .. } = *self;
        let session = serving.request.session.as_ref();
        let mut parts = Parts::new(session.map_or(Timestamp::ZERO, |own| own.session_ts().time));
        let rows_max = scan.rows_max + self.spare_rows;
        let mut rest =
            Some(Wanted { span: scan.span.clone(), rows_max, bytes_max: scan.bytes_max });
        let half_time = self.until - self.until.saturating_duration_since(Instant::now()) / 2;
        let mut runs_max = 1;
        while let Some(wanted) = rest {
            let first = self.wait_for_run(&wanted.span).await?;
            let next = |run: &Run| self.nearest_run(run.rest.as_ref()?);
            let runs = std::iter::successors(Some(first), next).take(runs_max).collect();
            rest = self.draft_runs(runs, wanted, &mut parts).await?;
            runs_max = RANGES_MAX.min(GROWTH * runs_max);
            if !scan.is_snapshot() && Instant::now() >= half_time {
                break;
            }
        }
        Ok(parts)
    }

    /// Calls all runs at once, and adds their drafts in order as far as they continue the page. Returns its rest.
    async fn draft_runs(
        &mut self,
        runs: Vec<Run>,
        mut wanted: Wanted,
        parts: &mut Parts,
    ) -> Result<Option<Wanted>, Error> {
        let (source, reverse) = (self.source(), self.scan.reverse);
        let mut calls = FuturesOrdered::new();
        for (index, run) in runs.iter().enumerate() {
            // The later runs share one page of memory.
            let bytes_max =
                if index == 0 { wanted.bytes_max } else { wanted.bytes_max.div_ceil(runs.len()) };
            let share = Wanted { span: run.span.clone(), bytes_max, ..wanted };
            calls.push_back(source.draft_at(run.node, share, run.ranges));
        }
        for (index, run) in runs.iter().enumerate() {
            // The previous run has ended early, or a range has split.
            if run.span != wanted.span {
                break;
            }
            let drafts = calls.next().await.expect("each run has a call");
            for draft in drafts.inspect_err(|_| self.avoid(run.first_range, run.node))? {
                // Its share may have ended the draft before the page is full, so the next round repeats it.
                if index > 0 && draft.page.resume.is_some() && !draft.ends_at_bound {
                    return Ok(Some(wanted));
                }
                let rest = wanted.after(&draft, reverse);
                parts.push(run.node, draft, reverse);
                let Some(rest) = rest else { return Ok(None) };
                wanted = rest;
            }
        }
        Ok(Some(wanted))
    }

    /// Returns the first run of a span, once a replica of its first range is worth trying.
    async fn wait_for_run(&mut self, span: &KeySpan) -> Result<Run, Error> {
        let (cluster, keyspace) = (&*self.serving.kv.cluster, self.serving.handle.record.keyspace);
        loop {
            if let Some(run) = self.nearest_run(span) {
                return Ok(run);
            }
            let directory = cluster.catalog.current();
            let first = in_scan_order(&directory, keyspace, span, self.scan.reverse)
                .next()
                .ok_or_else(|| {
                    Error::new(Reason::KeyspaceChanged, "the keyspace was dropped during the scan")
                })?;
            if let Some(no_quorum) = quorum::missing_by_record(cluster, first) {
                return Err(no_quorum);
            }
            cluster.catalog.request_refresh();
            let choice = self.choices.entry(first.id).or_insert_with(ReplicaChoice::new);
            sleep(choice.end_round(BACKOFF)).await;
        }
    }

    /// The first ranges of a span on the nearest node that has the first one, and has not failed.
    fn nearest_run(&self, span: &KeySpan) -> Option<Run> {
        let (cluster, reverse) = (&*self.serving.kv.cluster, self.scan.reverse);
        let (own, directory) = (cluster.node().ok()?, cluster.catalog.current());
        let untried = ReplicaChoice::new();
        let choice = |range: &RangeRecord| self.choices.get(&range.id).unwrap_or(&untried);
        let mut ranges =
            in_scan_order(&directory, self.serving.handle.record.keyspace, span, reverse);
        let first = ranges.next()?;
        let mut nodes: Vec<_> = first.replicas().map(|replica| replica.node).collect();
        nodes.sort_by_key(|node| (*node != own, *node));
        let node = choice(first).nearest(cluster, nodes, DISTANCE_PRECISION)?;
        let following = ranges.take(RANGES_MAX - 1).take_while(|range| {
            range.replica_on(node).is_some() && choice(range).is_candidate(cluster, node)
        });
        let (ranges, last) = following.fold((1, first), |(count, _), range| (count + 1, range));
        let bound = if reverse { Some(last.span.start()) } else { last.span.end() };
        let rest = bound.and_then(|bound| rest_of_span(span, bound, reverse));
        Some(Run { first_range: first.id, ranges, node, span: span.clone(), rest })
    }
}
