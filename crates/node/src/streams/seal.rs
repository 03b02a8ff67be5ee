//! Sealing: an origin stops accepting local writes in a range, and reports where it stopped.
//!
//! ```text
//!   log: Seal ─▶ origin applies it, accepts no more writes ─▶ D reaches its last write ─▶ the seal is synced
//!                                                                                                 │
//!   log: Sealed(at) ◀── folded up to `at` ◀── leader ◀── with every stretch: stopped at D ────────┘
//! ```
//!
//! Every node that receives the report keeps and relays it, so that later leaders have it too. The report
//! names its admission, because the node may be admitted again.
//!
//! The origin syncs the seal before it sends the report. So it cannot resume accepting writes after a power
//! loss, even if it must apply the seal from the log again.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_range::{Admission, Origin, OriginState};
use latitude_rpc::pb::peer as pb;
use latitude_types::{CommitTimestamp, Error, NodeId, RangeId, Reason, Timestamp};
use tokio::time::sleep;

use super::Streams;

/// The pause after a failure.
const PAUSE: Duration = Duration::from_millis(100);

/// The origins that have stopped, by range and node. Each has its admission, and an upper bound on the origin
/// timestamps that it assigned.
#[derive(Default)]
pub(super) struct Stopped(BTreeMap<(RangeId, NodeId), (CommitTimestamp, Timestamp)>);

impl Stopped {
    /// Discards a range's reports whose origin is sealed or readmitted according to `origins`.
    pub(super) fn retain(&mut self, range: RangeId, origins: &[Origin]) {
        let is_over = |node: NodeId, admitted: CommitTimestamp| {
            origins.iter().any(|origin| {
                let is_done = origin.admitted == admitted && origin.state > OriginState::Sealing;
                origin.node == node && (is_done || origin.admitted > admitted)
            })
        };
        self.0.retain(|(of, node), (admitted, _)| *of != range || !is_over(*node, *admitted));
    }

    /// Discards the reports of a range that has left this node.
    pub(super) fn forget(&mut self, range: RangeId) {
        self.0.retain(|(of, _), _| *of != range);
    }

    fn learn(&mut self, range: RangeId, of: Admission, at: Timestamp) {
        let known = self.0.entry((range, of.node)).or_insert((of.commit_ts, at));
        if of.commit_ts > known.0 {
            *known = (of.commit_ts, at);
        }
    }

    fn at(&self, range: RangeId, of: Admission) -> Option<Timestamp> {
        let reported =
            self.0.get(&(range, of.node)).filter(|(admitted, _)| *admitted == of.commit_ts)?;
        Some(reported.1)
    }
}

/// Stops this node as an origin in each range that seals it, until the node stops.
pub(crate) async fn run(streams: Streams) {
    loop {
        streams.inner.sealing.notified().await;
        while let Some((range, of)) = streams.next_to_stop() {
            if let Err(error) = streams.stop(range, of).await {
                tracing::warn!(%range, %error, "cannot complete the seal of this node as an origin; will retry");

                sleep(PAUSE).await;
            }
        }
    }
}

impl Streams {
    /// Returns a range that is sealing this node, and for which this node has no report yet.
    fn next_to_stop(&self) -> Option<(RangeId, Admission)> {
        let state = self.state();
        let own = state.folded.iter().filter_map(|(range, origins)| {
            let own = origins.iter().find(|origin| origin.node == self.inner.node)?;
            (own.state == OriginState::Sealing).then(|| (*range, own.admission()))
        });
        let mut unreported = own.filter(|(range, of)| state.stopped.at(*range, *of).is_none());
        unreported.next()
    }

    /// Waits until this node's writes in a sealing range and the seal are durable, then publishes the report.
    async fn stop(&self, range: RangeId, of: Admission) -> Result<(), Error> {
        let mut changes = self.changes();
        // This is at or above every origin timestamp that this node assigned in the range.
        let given = self.state().frontier.last();
        let at = loop {
            let durable = self.advance_frontier();
            if durable >= given {
                break durable;
            }
            let stopped = |_| Error::new(Reason::ShuttingDown, "the node is stopping");
            changes.changed().await.map_err(stopped)?;
        };
        // The base wrote the applied seal before it published its origins, so this sync covers the seal.
        let durable = self.inner.committer.durable().await;
        durable.map_err(|error| Error::new(Reason::Internal, error.to_string()))?;
        self.state().stopped.learn(range, of, at);
        tracing::debug!(%range, %at, "this node stopped accepting local writes in the range");
        // Answer the waiting pulls immediately.
        self.inner.nudges.send_replace(());
        self.notify();
        Ok(())
    }

    /// Rejects further stretches from an origin that has left the cluster, and returns its watermark in
    /// `range`. The origin may still run and send deltas, but only relays are accepted.
    pub(crate) fn cut_off_origin(&self, range: RangeId, of: &Origin) -> Timestamp {
        let mut state = self.state();
        state.cut_off.insert(of.node);
        state.watermarks.of(range, of.node).unwrap_or_default().max(of.folded)
    }

    /// Records the report on behalf of an origin that has left permanently. No replica has any of its deltas
    /// above `at`.
    pub(crate) fn stop_on_behalf(&self, range: RangeId, of: Admission, at: Timestamp) {
        self.state().stopped.learn(range, of, at);
        self.notify();
    }

    /// Returns the origin timestamp at which an origin stopped in a range, if it has reported one.
    pub(crate) fn stopped_at(&self, range: RangeId, of: Admission) -> Option<Timestamp> {
        self.state().stopped.at(range, of)
    }

    /// Returns an origin's reports, for the subscribers of its stream.
    pub(super) fn stopped_reports(&self, origin: NodeId) -> Vec<pb::Stopped> {
        let state = self.state();
        let reported = state.stopped.0.iter().filter(|((_, node), _)| *node == origin);
        reported
            .map(|((range, _), (admitted, at))| pb::Stopped {
                range_id: range.0,
                admitted: admitted.time.0,
                admitted_by: admitted.node.0,
                at: at.0,
            })
            .collect()
    }

    /// Records the reports that arrived with a stretch of `origin`.
    pub(super) fn on_stopped_report(&self, origin: NodeId, reported: &[pb::Stopped]) {
        if reported.is_empty() {
            return;
        }
        let mut state = self.state();
        let super::State { stopped, folded, .. } = &mut *state;
        for report in reported {
            let range = RangeId(report.range_id);
            let Some(origins) = folded.get(&range) else { continue };
            let (time, node) = (Timestamp(report.admitted), NodeId(report.admitted_by));
            let of = Admission { node: origin, commit_ts: CommitTimestamp { time, node } };
            stopped.learn(range, of, Timestamp(report.at));
            // The origin may already be sealed or readmitted.
            stopped.retain(range, origins);
        }
    }
}
