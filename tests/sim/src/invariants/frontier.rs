//! INV-5: a node exposes, reports and acknowledges its local writes only up to its durable frontier, never up
//! to its clock.
//!
//! Checked at the disk and the wire: when a node reports its stream up to an origin timestamp, it has synced
//! every delta up to there, and afterwards accepts none at or below it. An acknowledged local write is on a
//! disk.
//!
//! Source: pitfall 1, an idle watermark that overtakes a delta that is being synced.

use std::collections::BTreeMap;

use latitude_range::Delta;
use latitude_types::{NodeId, Timestamp, WriteTime, Writer};

use super::deltas::Deltas;
use crate::violation::{Check, Violation};

/// The origin timestamp up to which each node has reported its own local writes as durable.
#[derive(Default)]
pub(crate) struct Frontiers {
    reported: BTreeMap<NodeId, Timestamp>,
}

impl Frontiers {
    /// A node reports that all its own deltas up to `up_to` are durable, and that it accepts no more at or below it.
    pub(crate) fn on_report(
        &mut self,
        origin: NodeId,
        up_to: Timestamp,
        deltas: &Deltas,
    ) -> Option<Violation> {
        let reported = self.reported.entry(origin).or_default();
        *reported = up_to.max(*reported);
        let unsynced = deltas.first_unsynced(origin).filter(|delta| delta.origin_ts <= up_to)?;
        Some(Check::Frontier.found(format!(
            "{origin} reports its local writes as durable up to {up_to}, but the one at {} is not synced",
            unsynced.origin_ts
        )))
    }

    /// A node accepts a local write.
    pub(crate) fn accepts(&self, delta: &Delta) -> Option<Violation> {
        let reported = self.reported.get(&delta.origin).copied().unwrap_or_default();
        (delta.origin_ts <= reported).then(|| {
            Check::Frontier.found(format!(
                "{} accepts a local write at {}, but has reported its stream as complete up to {reported}",
                delta.origin, delta.origin_ts
            ))
        })
    }

    /// A write with this version was acknowledged to a client.
    pub(crate) fn acknowledged(version: &WriteTime, deltas: &Deltas) -> Option<Violation> {
        let Writer::Client(client) = version.writer else { return None };
        let id = (version.time, client.0, version.sequence);
        (!deltas.knows(&id)).then(|| {
            Check::Frontier.found(format!(
                "a local write was acknowledged at {version:?}, but was never durable"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::deltas::tests::{delta, row, store};
    use super::*;

    #[test]
    fn a_reported_frontier_is_synced_and_no_write_is_accepted_below_it() {
        let host: Arc<str> = "node-1".into();
        let mut deltas = Deltas::default();
        let mut frontiers = Frontiers::default();
        store(&mut deltas, &host, &delta(1, 10));
        deltas.writes(&host, &row(&delta(1, 20)));
        let mut on_report = |up_to, deltas: &Deltas| {
            frontiers.on_report(NodeId(1), Timestamp(up_to), deltas).map(|found| found.check)
        };
        assert_eq!(on_report(19, &deltas), None);
        assert_eq!(on_report(20, &deltas), Some(Check::Frontier));
        deltas.synced(&host);
        assert_eq!(on_report(25, &deltas), None);
        assert!(frontiers.accepts(&delta(1, 25)).is_some());
        assert!(frontiers.accepts(&delta(1, 26)).is_none());
        assert!(frontiers.accepts(&delta(2, 5)).is_none(), "another origin's stream");
    }

    #[test]
    fn an_acknowledged_local_write_is_on_a_disk() {
        let host: Arc<str> = "node-1".into();
        let mut deltas = Deltas::default();
        let one = delta(1, 10);
        deltas.writes(&host, &row(&one));
        assert!(Frontiers::acknowledged(&one.time(), &deltas).is_some());
        deltas.synced(&host);
        assert!(Frontiers::acknowledged(&one.time(), &deltas).is_none());
    }
}
