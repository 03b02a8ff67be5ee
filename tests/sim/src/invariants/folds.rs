//! INV-8 for local writes: each is folded once, at one entry, and none with an origin timestamp at or below F is left
//! out.
//!
//! ```text
//!   entries applied: (a, b]      segments in them: deltas of o
//!   F[o] before: f  ──────────── F[o] after: g
//!                every delta of o in (f, g] is in a segment of these entries: there it takes effect, and nowhere else
//! ```
//!
//! Checked at the disk, from the entries that a batch applies, the advance of F in it, and the rows that
//! record the entry of their last fold. They are compared with the local writes that the origins accepted.
//!
//! Source: pitfall 3, folds that overlap or leave gaps when leaders change.

use std::collections::BTreeMap;

use latitude_range::{Body, Content, Delta, Entry, FOLDED, RangeMeta, SegmentDelta, ValueRow};
use latitude_storage::{Batch, Column, Write, key};
use latitude_types::{CommitTimestamp, Key, NodeId, RangeId, Timestamp, WriteTime, Writer};

use super::deltas::Deltas;
use crate::violation::{Check, Violation};

/// The folds that were applied.
#[derive(Default)]
pub(crate) struct Folds {
    ranges: BTreeMap<RangeId, Folded>,
    /// The entry with each commit timestamp.
    places: BTreeMap<CommitTimestamp, (RangeId, u64)>,
    /// The local writes that won a register when they were folded: key, content, and the entry's commit timestamp.
    winners: BTreeMap<WriteTime, (Key, Content, CommitTimestamp)>,
}

/// The folds of a range.
#[derive(Default)]
struct Folded {
    /// The deltas in the segments of each entry: origin, origin timestamp, and the row of the key.
    entries: BTreeMap<u64, Vec<(NodeId, Timestamp, Vec<u8>)>>,
    /// The entries between which each delta took effect: above the first index, at or below the second.
    effects: BTreeMap<(NodeId, Timestamp), (u64, u64)>,
}

impl Folds {
    /// An entry was applied for the first time.
    pub(crate) fn applied(
        &mut self,
        range: RangeId,
        index: u64,
        entry: &Entry,
        deltas: &Deltas,
    ) -> Option<Violation> {
        let Body::Write(write) = &entry.body else { return None };
        if write.segments.is_empty() {
            return None;
        }
        self.places.insert(entry.commit_ts, (range, index));
        let carried = write.segments.iter().flat_map(|segment| &segment.deltas);
        let carried = carried.filter_map(|carried| match carried {
            SegmentDelta::Whole(bytes) => Delta::decode(bytes).ok(),
            SegmentDelta::Stripped(..) => None,
        });
        let mut found = None;
        let mut rows = Vec::new();
        for delta in carried {
            let before = Timestamp(delta.origin_ts.0.saturating_sub(1));
            let accepted = deltas.accepted(delta.origin, before, delta.origin_ts).next();
            if accepted.is_none_or(|accepted| **accepted != delta) {
                found = Some(Check::Ids.found(format!(
                    "{range} folds a local write of {} at {}, which is missing or different on the disk of {}",
                    delta.origin, delta.origin_ts, delta.origin
                )));
            }
            let row = key::base::value_key(delta.keyspace, &delta.key);
            rows.push((delta.origin, delta.origin_ts, row));
        }
        self.ranges.entry(range).or_default().entries.insert(index, rows);
        found
    }

    /// A host applies the entries above `from` and up to `to`, which changes its base from `before` to `after`.
    pub(crate) fn folds(
        &mut self,
        (from, to): (u64, u64),
        before: &RangeMeta,
        after: &RangeMeta,
        deltas: &Deltas,
    ) -> Option<Violation> {
        for origin in &after.origins {
            let known = self.ranges.entry(after.id).or_default();
            let node = origin.node;
            let was = before.origins.iter().find(|origin| origin.node == node);
            let is_admission = was.is_none();
            let was = was.map(|origin| origin.folded).unwrap_or_default();
            if origin.folded < was {
                let message = format!(
                    "the folded timestamp of {} for {node} regresses from {was} to {}",
                    after.id, origin.folded
                );
                return Some(Check::Ids.found(message));
            }
            if origin.folded == was {
                continue;
            }
            let entries = known.entries.range(from + 1..=to).flat_map(|(_, rows)| rows);
            let is_new = |origin_ts: Timestamp| was < origin_ts && origin_ts <= origin.folded;
            let folded = entries.filter(|(of, origin_ts, _)| *of == node && is_new(*origin_ts));
            for (_, origin_ts, _) in folded {
                let at = known.effects.entry((node, *origin_ts)).or_insert((from, to));
                *at = (at.0.max(from), at.1.min(to));
            }
            // A split is the last entry of its batch.
            let accepted = deltas.accepted(node, was, origin.folded).filter(|d| {
                d.keyspace == before.keyspace && before.span.contains(d.key.as_bytes())
            });
            for delta in accepted {
                // A node that returns to a range may have earlier writes that its parent folded before the split.
                let mut ranges =
                    self.ranges.iter().filter(|(id, _)| is_admission || **id == after.id);
                if !ranges.any(|(_, known)| known.effects.contains_key(&(node, delta.origin_ts))) {
                    return Some(Check::Ids.found(format!(
                        "{} has folded {node} up to {}, but the local write at {} was in none of entries \
                         {} to {to}",
                        after.id,
                        origin.folded,
                        delta.origin_ts,
                        from + 1
                    )));
                }
            }
        }
        None
    }

    /// A host writes a batch: a row with a folded value must name an entry in which a delta of its key took effect.
    pub(crate) fn writes(&mut self, batch: &Batch) -> Option<Violation> {
        let mut found = None;
        for write in batch {
            let Write::Put { column: Column::Base, key: row_key, value } = write else { continue };
            // Skip rows of other kinds, which do not decode as values.
            let Ok(row) = ValueRow::decode(value) else { continue };
            if row.ordinal == FOLDED {
                found = found.or_else(|| self.folded_twice(row_key, row.commit_ts));
            }
            if matches!(row.version.writer, Writer::Client(_))
                && let Some((_, key)) = key::base::key_of_value(row_key)
            {
                // A row is also written when a delta is folded into it and does not win.
                let new = (key, row.content, row.commit_ts);
                let first = self.winners.entry(row.version).or_insert_with(|| new.clone());
                first.2 = first.2.min(new.2);
            }
        }
        found
    }

    /// The local writes that won a register when they were folded: version, key, content, and the entry's commit
    /// timestamp.
    pub(crate) fn winners(
        &self,
    ) -> impl Iterator<Item = (&WriteTime, &Key, &Content, CommitTimestamp)> {
        self.winners
            .iter()
            .map(|(version, (key, content, commit_ts))| (version, key, content, *commit_ts))
    }

    fn folded_twice(&self, row: &[u8], commit_ts: CommitTimestamp) -> Option<Violation> {
        let (range, index) = self.places.get(&commit_ts)?;
        let known = self.ranges.get(range)?;
        let here = known.entries.get(index)?.iter().filter(|(.., of)| of == row);
        let mut at =
            here.clone().map(|(node, origin_ts, _)| known.effects.get(&(*node, *origin_ts)));
        let is_new = at.any(|at| at.is_some_and(|(from, to)| from < index && index <= to));
        (!is_new).then(|| {
            let names: Vec<_> = here.map(|(node, at, _)| format!("{at} of {node}")).collect();
            let message = format!(
                "entry {index} of {range} folds {} into {} a second time",
                names.join(", "),
                row.escape_ascii()
            );
            Check::Ids.found(message)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use latitude_range::Segment;
    use latitude_types::{Dependencies, Epoch, KeySpan, KeyspaceId};

    use super::super::deltas::tests::{RANGE, delta, meta, store};
    use super::*;

    fn commit_ts(at: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp(at), node: NodeId(1) }
    }

    fn entry(at: u64, origin_timestamps: &[u64]) -> Entry {
        let carried = origin_timestamps
            .iter()
            .map(|at| SegmentDelta::Whole(delta(1, *at).encode()))
            .collect();
        let segment = Segment {
            origin: NodeId(1),
            from: Timestamp::ZERO,
            to: Timestamp(99),
            span: KeySpan::all(),
            deltas: carried,
        };
        Entry {
            commit_ts: commit_ts(at),
            range: RANGE,
            epoch: Epoch(1),
            keyspace: KeyspaceId(16),
            body: Body::Write(latitude_range::Write {
                segments: vec![segment],
                operations: vec![],
            }),
        }
    }

    /// Deltas at 10 and 20. Entry 1 folds the first; entry 2 has both and folds the second.
    fn folded() -> (Folds, Deltas) {
        let host: Arc<str> = "node-1".into();
        let (mut folds, mut deltas) = (Folds::default(), Deltas::default());
        store(&mut deltas, &host, &delta(1, 10));
        store(&mut deltas, &host, &delta(1, 20));
        assert_eq!(folds.applied(RANGE, 1, &entry(101, &[10]), &deltas), None);
        assert_eq!(folds.applied(RANGE, 2, &entry(102, &[10, 20]), &deltas), None);
        (folds, deltas)
    }

    fn step(folds: &mut Folds, deltas: &Deltas, entries: (u64, u64), f: (u64, u64)) -> bool {
        folds.folds(entries, &meta(&[(1, f.0)]), &meta(&[(1, f.1)]), deltas).is_none()
    }

    #[test]
    fn f_advances_only_past_deltas_in_the_applied_entries() {
        let (mut folds, deltas) = folded();
        assert!(step(&mut folds, &deltas, (0, 1), (0, 15)));
        assert!(step(&mut folds, &deltas, (1, 2), (15, 30)));
        let (mut folds, deltas) = folded();
        assert!(!step(&mut folds, &deltas, (0, 1), (0, 30)), "20 is left out");
        let (mut folds, deltas) = folded();
        assert!(step(&mut folds, &deltas, (0, 2), (0, 30)), "in one batch");
        assert!(!step(&mut folds, &deltas, (2, 3), (30, 20)), "it goes back");
    }

    #[test]
    fn only_an_entry_with_a_new_delta_folds_into_a_row() {
        let (mut folds, deltas) = folded();
        let row = |at| {
            let row = ValueRow {
                commit_ts: commit_ts(at),
                ordinal: FOLDED,
                version: WriteTime::of_log_write(commit_ts(at), 0),
                content: Content::Deleted,
                extensions: vec![],
                deps: Dependencies::default(),
            };
            let mut batch = Batch::new();
            let key = key::base::value_key(KeyspaceId(16), &delta(1, 10).key);
            batch.put(Column::Base, key, row.encode());
            batch
        };
        step(&mut folds, &deltas, (0, 1), (0, 15));
        assert_eq!(folds.writes(&row(101)), None);
        assert!(folds.writes(&row(102)).is_some(), "nothing was new in it when it was applied");
        step(&mut folds, &deltas, (1, 2), (15, 30));
        assert_eq!(folds.writes(&row(102)), None);
    }

    #[test]
    fn a_folded_delta_was_accepted_by_its_origin() {
        let (mut folds, deltas) = folded();
        assert!(
            folds.applied(RANGE, 3, &entry(103, &[30]), &deltas).is_some(),
            "the origin has no such delta"
        );
    }
}
