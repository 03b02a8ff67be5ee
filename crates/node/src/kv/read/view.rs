//! The gate of all reads that merge the base with the overlay.
//!
//! ```text
//!   View::open ─▶ snapshot of the base ─▶ View::read ─▶ Unchecked ─ check ─┬─▶ the result
//!                                                                          └─▶ its gaps (gaps.rs)
//! ```
//!
//! The log folds each origin independently, so a base can have an effect before its cause. A token protects only the
//! next read. So the view compares the dependencies of each row that is read with the writes that it includes.
//! `clippy.toml` forbids any other use of [`Reader::with_deltas`], so a new read path cannot skip this.

use std::collections::BTreeSet;

use latitude_consensus::Base;
use latitude_range::{Origin, RangeMeta, Reader, ValueRow, ValueType, VisibleDeltas};
use latitude_types::{
    CommitTimestamp, Dependencies, Epoch, Error, Key, KeySpan, Level, NodeId, OriginTimestamps,
    Timestamp,
};
use parking_lot::Mutex;

use super::locks::SnapshotLocks;
use crate::kv::disk::Pass;
use crate::kv::serve::{Answer, Serving};
use crate::kv::{Kv, expiry};
use crate::replica::handle::Replica;
use crate::streams::demand_of;

/// The subject of a read.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) kv: &'a Kv,
    pub(crate) handle: &'a Replica,
    pub(crate) level: Level,
    /// All keys that the read may visit.
    pub(crate) spans: &'a [KeySpan],
    pub(crate) unit: Unit,
    /// Keys that are due at this time count as deleted.
    pub(crate) now: Timestamp,
}

/// The rows that a client gets as one result, and that must therefore include their causes.
#[derive(Clone, Copy)]
pub(crate) enum Unit {
    Page,
    Key,
    /// The read is part of a write.
    Nothing,
}

impl Target<'_> {
    fn may_lack_causes(&self) -> bool {
        let shows_several_writes = match self.unit {
            Unit::Page => true,
            Unit::Key => self.handle.record.value_type != ValueType::Register,
            Unit::Nothing => false,
        };
        // Without local writes, the log has each cause before its effect.
        self.level == Level::Causal && shows_several_writes && self.handle.has_streams()
    }
}

/// A prefix of each stream and of the log of one range.
#[derive(Clone, Debug, Default)]
pub(super) struct Prefixes {
    pub(super) streams: OriginTimestamps,
    pub(super) log: CommitTimestamp,
}

impl Prefixes {
    /// The writes that dependencies may omit by now, because this node has reported that it has them.
    fn omitted(kv: &Kv, handle: &Replica) -> Self {
        Self {
            streams: kv.streams.with_implied(&OriginTimestamps::default()),
            log: kv.streams.reported_commit_ts(handle.id()),
        }
    }
}

/// The causes in its own range that a result may lack.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    /// The end of each gap. It is zero for a stream or a log without one.
    pub(super) needed: Prefixes,
    /// The keys whose rows depend on a gap.
    pub(crate) keys: BTreeSet<Key>,
}

/// The additions to the base that a read at some level sees.
#[derive(Clone, Default)]
pub(crate) struct View {
    deltas: VisibleDeltas,
    now: Timestamp,
    /// The writes that the view includes together with any later snapshot. `None` if no result can lack a cause.
    included: Option<Prefixes>,
    /// Set once the view belongs to one snapshot: the causes that its rows may omit.
    omitted: Option<Prefixes>,
}

impl View {
    /// Call this before taking the snapshot: a delta that has left the overlay is in the base by then.
    pub(crate) fn open(target: &Target<'_>) -> Self {
        let Target { kv, handle, level, spans, now, .. } = *target;
        if level.writes_through_log() {
            return Self::default();
        }
        // Each bound is read before the data that it describes, so it never overstates that data.
        let streams = target.may_lack_causes().then(|| kv.streams.readable(handle.id()));
        let deltas = kv.streams.deltas_in(handle.id(), level, spans.iter());
        let included = streams.map(|streams| Prefixes { streams, log: handle.complete_up_to() });
        let hides = expiry::applies_to_reads(kv, handle.record.value_type);
        let now = if hides { now } else { Timestamp::ZERO };
        Self { deltas, now, included, omitted: None }
    }

    /// Takes the snapshot for a request's read.
    pub(in crate::kv) fn base<'p>(&self, serving: &'p Serving<'_>, pass: Pass<'p>) -> Base<'p> {
        // A decision needs the record of its transaction, beside the key's row.
        if self.deltas.has_decisions() { serving.whole_base(pass) } else { serving.base(pass) }
    }

    /// Runs a read on a snapshot with the view's deltas, and finds the gaps of all rows that it visits.
    pub(crate) fn read<T>(
        &self,
        kv: &Kv,
        handle: &Replica,
        base: Reader<'_>,
        read: impl FnOnce(&Reader<'_>) -> Result<T, Error>,
    ) -> Result<Unchecked<T>, Error> {
        #[expect(clippy::disallowed_methods, reason = "this is the gate")]
        let reader = base.with_deltas(self.deltas.clone()).hiding_expired(self.now);
        let Some(included) = &self.included else {
            return Ok(Unchecked { result: read(&reader)?, gaps: None });
        };
        // Read after the snapshot, so that it covers the newest row.
        let omitted = self.omitted.clone().unwrap_or_else(|| Prefixes::omitted(kv, handle));
        let gaps: Mutex<Option<Box<Gaps>>> = Mutex::default();
        let locks = SnapshotLocks::of(handle, reader.meta());
        let inspect = |meta: &RangeMeta, key: &Key, row: &ValueRow| {
            let demand = |deps: &Dependencies| log_demand(kv, handle, meta.epoch, deps);
            let mut needed = gaps_of_row(meta, row, included, &omitted, demand);
            for (coordinator, time) in missing_decisions(meta, row, included, &locks) {
                needed.get_or_insert_default().streams.advance(coordinator.decisions(), time);
            }
            if let Some(needed) = needed {
                let mut gaps = gaps.lock();
                let gaps = gaps.get_or_insert_default();
                gaps.needed.streams.join(&needed.streams);
                gaps.needed.log = gaps.needed.log.max(needed.log);
                gaps.keys.insert(key.clone());
            }
        };
        let result = read(&reader.inspecting(&inspect))?;
        Ok(Unchecked { result, gaps: gaps.into_inner() })
    }

    /// Binds the view to the snapshot that was just taken, so that later reports of this node open no gap in it.
    pub(super) fn pin(&mut self, target: &Target<'_>) {
        self.omitted = Some(Prefixes::omitted(target.kv, target.handle));
    }

    /// Adds the deltas up to `cut` that have become readable to a pinned view, whose snapshot has `meta`.
    pub(super) fn extend(&mut self, target: &Target<'_>, meta: &RangeMeta, cut: Timestamp) {
        let Target { kv, handle, spans, .. } = *target;
        let (Some(included), Some(omitted)) = (&mut self.included, &mut self.omitted) else {
            unreachable!("only a pinned view with gaps is extended");
        };
        // A later read must not go back, so the view gets no delta that is still hidden.
        let readable = kv.streams.readable(handle.id());
        for origin in meta.origins.iter() {
            let interval = (shown(included, origin), readable.of(origin.node).min(cut));
            if let Some((deltas, to)) = kv.streams.stored_deltas(meta, origin.node, interval, spans)
            {
                deltas.into_iter().for_each(|delta| self.deltas.insert(delta));
                included.streams.advance(origin.node, to);
            }
        }
        // The new deltas may omit more causes than the rows of the snapshot, but only causes below the cut.
        for (origin, implied) in Prefixes::omitted(kv, handle).streams.by_node {
            omitted.streams.advance(origin, implied.min(cut));
        }
    }
}

/// The origin timestamp up to which a view and its snapshot have all writes of an origin.
fn shown(included: &Prefixes, origin: &Origin) -> Timestamp {
    included.streams.of(origin.node).max(origin.folded)
}

/// The ends of the gaps between a row's causes and the writes that its reader includes, if there are any.
fn gaps_of_row(
    meta: &RangeMeta,
    row: &ValueRow,
    included: &Prefixes,
    omitted: &Prefixes,
    log_demand: impl Fn(&Dependencies) -> CommitTimestamp,
) -> Option<Prefixes> {
    let mut gaps: Option<Prefixes> = None;
    // Any omitted write may be a cause, unless it is later than the row's last write (INV-2).
    let last_write = row.commit_ts.time.max(row.deps.seen.highest());
    for origin in meta.origins.iter() {
        let unlisted = omitted.streams.of(origin.node).min(last_write);
        let needed = origin.capped(row.deps.seen.of(origin.node).max(unlisted));
        if needed > shown(included, origin) {
            gaps.get_or_insert_default().streams.advance(origin.node, needed);
        }
    }
    // The snapshot of an idle range stays below a floor, so the closed timestamp from before it counts too.
    let complete = included.log.max(meta.last_commit_ts);
    let unlisted = if last_write > complete.time { omitted.log } else { CommitTimestamp::ZERO };
    if row.deps.log_highest().max(unlisted) > complete {
        let needed = log_demand(&row.deps).max(unlisted);
        if needed > complete {
            gaps.get_or_insert_default().log = needed;
        }
    }
    gaps
}

/// The decisions among a row's causes that its reader lacks, and whose Finish the snapshot may lack too. A missing vote
/// is a gap in the log.
fn missing_decisions(
    meta: &RangeMeta,
    row: &ValueRow,
    included: &Prefixes,
    locks: &SnapshotLocks,
) -> impl Iterator<Item = (NodeId, Timestamp)> {
    row.deps.seen.decisions().filter(move |(coordinator, time)| {
        let origin = meta.origins.iter().find(|origin| origin.node == *coordinator);
        origin.is_some_and(|origin| origin.capped(*time) > shown(included, origin))
            && match locks {
                SnapshotLocks::None => false,
                SnapshotLocks::Known(locks) => locks.has_unfinished(*coordinator, *time),
                SnapshotLocks::Unknown => true,
            }
    })
}

/// The commit timestamp up to which dependencies need the log of a snapshot with this epoch.
fn log_demand(kv: &Kv, handle: &Replica, epoch: Epoch, deps: &Dependencies) -> CommitTimestamp {
    let demand = demand_of(&kv.replicas, handle, deps);
    // That demand is for the replica's current keys. A snapshot from before a split also has those of the child.
    if handle.group.epoch() == epoch { demand } else { deps.log_highest() }
}

/// The result of a read, which may show an effect without its cause.
#[must_use]
pub(crate) struct Unchecked<T> {
    result: T,
    gaps: Option<Box<Gaps>>,
}

impl<T> Unchecked<T> {
    /// Returns the result if it has all the causes that its level requires.
    pub(crate) fn check(self) -> Result<T, Box<Gaps>> {
        self.gaps.map_or(Ok(self.result), Err)
    }

    /// Returns the result to a write, which shows it to no client.
    pub(crate) fn for_write(self) -> T {
        self.result
    }
}

impl Unchecked<Answer> {
    /// Returns a page with its gaps. If it has any, its receipt has `not_closed`.
    pub(super) fn flagged(mut self) -> (Answer, Option<Box<Gaps>>) {
        self.result.receipt.not_closed |= self.gaps.is_some();
        (self.result, self.gaps)
    }
}

#[cfg(test)]
mod tests {
    use latitude_range::{Content, OriginState};
    use latitude_types::{KeyspaceId, NodeId, RangeId, WriteTime};

    use super::*;

    const RANGE: RangeId = RangeId(7);
    const ORIGIN: NodeId = NodeId(2);

    fn commit_ts(time: u64) -> CommitTimestamp {
        CommitTimestamp { time: Timestamp(time), node: NodeId(1) }
    }

    fn prefixes((stream, log): (u64, u64)) -> Prefixes {
        let mut streams = OriginTimestamps::default();
        streams.advance(ORIGIN, Timestamp(stream));
        Prefixes { streams, log: commit_ts(log) }
    }

    /// Each pair has a time in the stream and one in the log. The base has folded up to 10 and applied up to 50, and
    /// has changed the row at 40.
    fn gaps(causes: (u64, u64), included: (u64, u64), omitted: (u64, u64)) -> Option<(u64, u64)> {
        let mut meta = RangeMeta::new(RANGE, KeyspaceId::DEFAULT, KeySpan::all(), 1, false);
        meta.last_commit_ts = commit_ts(50);
        meta.origins = vec![Origin {
            node: ORIGIN,
            state: OriginState::Active,
            admitted: commit_ts(1),
            folded: Timestamp(10),
            last: None,
        }];
        let mut deps = Dependencies { seen: prefixes(causes).streams, ..Dependencies::default() };
        deps.add_log(RANGE, Epoch(1), commit_ts(causes.1));
        let row = ValueRow {
            commit_ts: commit_ts(40),
            ordinal: 0,
            version: WriteTime::of_log_write(commit_ts(40), 0),
            content: Content::Deleted,
            extensions: Vec::new(),
            deps,
        };
        let demand = |deps: &Dependencies| deps.exact(RANGE);
        let needed = gaps_of_row(&meta, &row, &prefixes(included), &prefixes(omitted), demand)?;
        Some((needed.streams.of(ORIGIN).0, needed.log.time.0))
    }

    #[test]
    fn a_local_cause_must_be_folded_or_readable() {
        assert_eq!(gaps((10, 0), (0, 0), (0, 0)), None);
        assert_eq!(gaps((20, 0), (20, 0), (0, 0)), None);
        assert_eq!(gaps((21, 0), (20, 0), (0, 0)), Some((21, 0)));
    }

    #[test]
    fn a_cause_in_the_log_must_be_applied_or_below_the_closed_timestamp() {
        assert_eq!(gaps((70, 50), (70, 0), (0, 0)), None);
        assert_eq!(gaps((70, 60), (70, 60), (0, 0)), None);
        assert_eq!(gaps((70, 61), (70, 60), (0, 0)), Some((0, 61)));
    }

    #[test]
    fn an_omitted_write_counts_as_a_cause_of_later_writes() {
        assert_eq!(gaps((0, 0), (20, 0), (30, 0)), Some((30, 0)));
        assert_eq!(gaps((0, 0), (40, 0), (90, 90)), None);
        assert_eq!(gaps((70, 0), (70, 0), (0, 60)), Some((0, 60)));
    }
}
