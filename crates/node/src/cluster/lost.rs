//! Decides that a node is lost. Only then may it be forgotten, its replicas be replaced, or an expiry skip its writes.
//!
//! Missing replies may only show a broken link. So a node is not lost while it has a *witness*: a live peer whose
//! fresh health report shows that the node replies to it. Requests do not count, or a node that only sends would never
//! be replaced.

use std::collections::BTreeMap;
use std::time::Duration;

use latitude_rpc::pb::peer::HealthReport;
use latitude_types::NodeId;
use tokio::time::Instant;

use super::Cluster;

/// A report is fresh for this long after its request. That spans several polls, so one may be missed.
const REPORT_AGE_MAX: Duration = Duration::from_secs(15);

/// The latest health report of each peer.
#[derive(Default)]
pub(super) struct PeerReports {
    /// Each with the time of its request.
    latest: BTreeMap<NodeId, (Instant, HealthReport)>,
    /// When the last finished poll began.
    polled: Option<Instant>,
}

impl PeerReports {
    fn record(&mut self, requested: Instant, reports: &BTreeMap<NodeId, HealthReport>) {
        self.polled = self.polled.max(Some(requested));
        for (node, report) in reports {
            // Polls may overlap.
            if self.latest.get(node).is_none_or(|(known, _)| *known <= requested) {
                self.latest.insert(*node, (requested, report.clone()));
            }
        }
    }

    fn fresh(&self, node: NodeId) -> Option<&HealthReport> {
        let (requested, report) = self.latest.get(&node)?;
        is_fresh(*requested).then_some(report)
    }

    /// After a start or a pause of this process, the lack of a witness proves nothing until the next poll.
    fn are_current(&self) -> bool {
        self.polled.is_some_and(is_fresh)
    }
}

fn is_fresh(requested: Instant) -> bool {
    requested.elapsed() <= REPORT_AGE_MAX
}

/// Whether a report shows that `node` replies to its sender.
pub(crate) fn reaches(report: &HealthReport, node: NodeId) -> bool {
    report.reached.as_ref().is_some_and(|reached| reached.nodes.contains(&node.0))
}

impl Cluster {
    /// Whether a node's store is damaged, or the node has no witness and has not replied for `silence_min`.
    pub(crate) fn is_lost(&self, node: NodeId, silence_min: Duration) -> bool {
        // Its replicas never vote again, so there is nothing to wait for.
        if self.has_damaged_store(node) {
            return true;
        }
        let is_silent = !self.is_live(node) && self.time_since_reply(node) >= silence_min;
        let has_polled = self.peer_reports.lock().are_current();
        is_silent && has_polled && self.witness_of(node).is_none()
    }

    /// A live peer that still reaches `node`.
    pub(crate) fn witness_of(&self, node: NodeId) -> Option<NodeId> {
        let mut live =
            self.other_nodes().into_iter().filter(|peer| *peer != node && self.is_live(*peer));
        live.find(|peer| {
            self.peer_reports.lock().fresh(*peer).is_some_and(|report| reaches(report, node))
        })
    }

    /// Whether a node's whole store is permanently quarantined.
    pub(crate) fn has_damaged_store(&self, node: NodeId) -> bool {
        match self.node() == Ok(node) {
            true => self.host.is_store_removed() || self.identity.lock().quarantine.is_some(),
            false => {
                self.peer_reports.lock().fresh(node).is_some_and(|report| report.store_damaged)
            }
        }
    }

    /// Records the replies to a poll of all live peers.
    pub(crate) fn on_reports(&self, requested: Instant, reports: &BTreeMap<NodeId, HealthReport>) {
        self.peer_reports.lock().record(requested, reports);
    }
}

#[cfg(test)]
mod tests {
    use latitude_rpc::pb::peer::ReachedNodes;
    use tokio::time::advance;

    use super::*;

    const PEER: NodeId = NodeId(3);

    fn reaching(nodes: &[u32]) -> HealthReport {
        HealthReport { reached: Some(ReachedNodes { nodes: nodes.into() }), ..Default::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_outlasts_a_missed_poll_and_a_late_reply_but_not_its_age_limit() {
        let (mut reports, earlier) = (PeerReports::default(), Instant::now());
        assert!(!reports.are_current());
        advance(Duration::from_secs(1)).await;
        reports.record(Instant::now(), &[(PEER, reaching(&[2]))].into());
        reports.record(earlier, &[(PEER, reaching(&[]))].into());
        advance(REPORT_AGE_MAX).await;
        reports.record(Instant::now(), &BTreeMap::new());
        assert_eq!(reports.fresh(PEER), Some(&reaching(&[2])));
        advance(Duration::from_secs(1)).await;
        assert_eq!((reports.fresh(PEER), reports.are_current()), (None, true));
        advance(REPORT_AGE_MAX).await;
        assert!(!reports.are_current());
    }
}
