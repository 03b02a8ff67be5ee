//! INV-6: the watermark W of an origin in a range covers only deltas that are durable in the base or the
//! stream.
//!
//! Checked at the disks: when a node advances or reports a watermark, it has every delta of that origin and
//! range up to the watermark. It drops no delta that its base has not folded.
//!
//! Source: pitfalls 10, 18, B16.

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_types::{NodeId, RangeId, Timestamp};

use super::deltas::Deltas;
use crate::violation::{Check, Violation};

/// The watermarks of each host that have been checked since it started.
#[derive(Default)]
pub(crate) struct Watermarks(BTreeMap<Arc<str>, Checked>);

#[derive(Default)]
struct Checked {
    highest: BTreeMap<(RangeId, NodeId), Timestamp>,
    /// The watermarks at the last check. Few change in one step, and comparing is cheaper than a search.
    last: Vec<(RangeId, NodeId, Timestamp)>,
}

impl Watermarks {
    /// A host has started.
    pub(crate) fn opened(&mut self, host: &Arc<str>) {
        self.0.remove(host);
    }

    /// Checks the current watermarks of a host.
    pub(crate) fn check_watermarks(
        &mut self,
        host: &Arc<str>,
        marks: &[(RangeId, NodeId, Timestamp)],
        deltas: &Deltas,
    ) -> Option<Violation> {
        let Checked { highest, last } = self.0.entry(Arc::clone(host)).or_default();
        let mut found = None;
        let changed = marks.iter().enumerate().filter(|(at, mark)| last.get(*at) != Some(mark));
        for (_, (range, origin, watermark)) in changed {
            let before = highest.entry((*range, *origin)).or_default();
            if *watermark > *before {
                let lacks = lacks(host, *range, *origin, (*before, *watermark), deltas);
                found = found.or(lacks);
                *before = *watermark;
            }
        }
        marks.clone_into(last);
        found
    }

    /// A host reports to an origin that it has all the origin's deltas in a range up to `up_to`.
    ///
    /// The replica may have been deleted while the message waited for its connection. Then the report has no
    /// effect: the next replica starts from a snapshot and reports its own watermark.
    pub(crate) fn check_report(
        host: &Arc<str>,
        origin: NodeId,
        range: RangeId,
        up_to: Timestamp,
        deltas: &Deltas,
    ) -> Option<Violation> {
        // The base has the earlier deltas. Visiting them for each report would take quadratic time.
        let folded = deltas.disk(host)?.base(range)?.folded.get(&origin).copied();
        lacks(host, range, origin, (folded.unwrap_or(Timestamp::ZERO), up_to), deltas)
    }

    /// A host drops a delta from its store.
    pub(crate) fn drops(
        host: &Arc<str>,
        (origin, origin_ts): (NodeId, Timestamp),
        deltas: &Deltas,
    ) -> Option<Violation> {
        let disk = deltas.disk(host)?;
        let before = Timestamp(origin_ts.0.saturating_sub(1));
        let delta = deltas.accepted(origin, before, origin_ts).next()?;
        let is_lost = disk.base(disk.range_of(delta)?).is_some() && !disk.has_folded(delta);
        is_lost.then(|| {
            Check::Held.found(format!(
                "the local write of {origin} at {origin_ts} is dropped, but is not in the base of {}",
                delta.range
            ))
        })
    }
}

fn lacks(
    host: &Arc<str>,
    range: RangeId,
    origin: NodeId,
    (from, to): (Timestamp, Timestamp),
    deltas: &Deltas,
) -> Option<Violation> {
    let disk = deltas.disk(host)?;
    let is_in_range = disk.in_range(range);
    let lacked =
        deltas.accepted(origin, from, to).find(|delta| is_in_range(delta) && !disk.has(delta))?;
    Some(Check::Held.found(format!(
        "the watermark of {origin} in {range} is {to}, but the node lacks the local write at {}",
        lacked.origin_ts
    )))
}

#[cfg(test)]
mod tests {
    use super::super::deltas::tests::{RANGE, delta, meta, row, store};
    use super::*;

    /// Pitfall 10: the watermark of a remote origin covers only deltas that are synced or in the base.
    #[test]
    fn a_watermark_covers_only_stored_or_folded_deltas() {
        let (a, b): (Arc<str>, Arc<str>) = ("node-1".into(), "node-2".into());
        let mut deltas = Deltas::default();
        for at in [10, 20, 30] {
            store(&mut deltas, &a, &delta(1, at));
        }
        let mut watermarks = Watermarks::default();
        let check = |watermark, watermarks: &mut Watermarks, deltas: &Deltas| {
            let marks = [(RANGE, NodeId(1), Timestamp(watermark))];
            watermarks.check_watermarks(&b, &marks, deltas).map(|found| found.check)
        };
        deltas.applies(&b, &meta(&[(1, 10)]));
        assert_eq!(check(15, &mut watermarks, &deltas), None, "10 is in the base");
        deltas.writes(&b, &row(&delta(1, 20)));
        assert_eq!(check(20, &mut watermarks, &deltas), Some(Check::Held), "not synced");
        watermarks.opened(&b);
        deltas.synced(&b);
        assert_eq!(check(29, &mut watermarks, &deltas), None);
        assert_eq!(check(30, &mut watermarks, &deltas), Some(Check::Held));
        let check_report = |up_to| {
            Watermarks::check_report(&b, NodeId(1), RANGE, Timestamp(up_to), &deltas)
                .map(|found| found.check)
        };
        assert_eq!(check_report(29), None);
        assert_eq!(check_report(30), Some(Check::Held));
    }

    #[test]
    fn only_folded_deltas_are_dropped() {
        let host: Arc<str> = "node-1".into();
        let mut deltas = Deltas::default();
        store(&mut deltas, &host, &delta(1, 10));
        deltas.applies(&host, &meta(&[(1, 9)]));
        let row = (NodeId(1), Timestamp(10));
        assert!(Watermarks::drops(&host, row, &deltas).is_some());
        deltas.applies(&host, &meta(&[(1, 10)]));
        assert!(Watermarks::drops(&host, row, &deltas).is_none());
    }
}
