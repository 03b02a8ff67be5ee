//! The step that reads at all levels share: building a reply from one snapshot of a range.

pub(super) mod ahead;
mod causal;
pub(crate) mod cut;
mod entries;
mod follower;
mod gaps;
pub(super) mod locks;
pub(crate) mod old_pages;
pub(super) mod page;
pub(super) mod past;
pub(crate) mod pins;
mod rewind;
mod sequential;
mod staleness;
mod strict;
pub(super) mod unmet;
pub(super) mod view;

use std::sync::Arc;

use bytes::Bytes;
use latitude_consistency::Token;
use latitude_directory::{Directory, RangeRecord};
use latitude_probe::InjectedBug;
use latitude_range::{
    ApplyError, Change, Content, Origin, RangeMeta, Reader, ScanRequest, Unfolded, ValueRow,
    ValueType, capped,
};
use latitude_rpc::pb::v1;
use latitude_types::{
    CommitTimestamp, Dependencies, Epoch, Error, KeySpan, KeyspaceId, Level, OriginTimestamps,
    RangeId, Reason, Timestamp,
};

use self::locks::SnapshotLocks;
pub(super) use self::rewind::first_run::read_for_first_run;
use crate::host::clock::Clock;
use crate::kv::request::{Operation, Paging, Scan};
use crate::kv::serve::{Answer, Serving, internal};
use crate::kv::{query, values};

/// The guarantees of a read, for its receipt and its session.
#[derive(Clone)]
pub(crate) struct ReadEvidence {
    pub(crate) proof: v1::Proof,
    pub(crate) staleness_ms: Option<u64>,
    /// The closed timestamp, if the read relies on one.
    pub(crate) closed: Option<Timestamp>,
    pub(crate) session_effect: SessionEffect,
    /// Whether all dependencies of the session were here before the read.
    pub(crate) covers_session: bool,
    /// For a causal scan with `report_folded`: the visible watermarks of the range's origins before the read.
    pub(crate) visible_to: OriginTimestamps,
    /// For a causal scan with `report_folded`: the closed timestamp that the replica had reached before the read.
    pub(crate) reached: Option<Timestamp>,
}

impl ReadEvidence {
    /// The evidence for a read from the log alone, which contains all log entries that the session depends
    /// on.
    pub(crate) fn in_log(proof: v1::Proof) -> Self {
        Self {
            proof,
            staleness_ms: None,
            closed: None,
            session_effect: SessionEffect::InLog,
            covers_session: true,
            visible_to: OriginTimestamps::default(),
            reached: None,
        }
    }
}

/// The effect of a read on its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SessionEffect {
    /// Adds the rows' dependencies. At strict and in a log-only keyspace, also advances the session timestamp to the
    /// snapshot's.
    InLog,
    /// Adds the rows' dependencies.
    Causal,
    /// Adds no dependency. It advances the session timestamp to the rows, which later log requests must see.
    Eventual,
}

impl Serving<'_> {
    /// Builds the answer from a snapshot, and updates the session according to its [`SessionEffect`].
    pub(crate) fn read_from(
        &self,
        reader: &Reader<'_>,
        evidence: ReadEvidence,
    ) -> Result<Answer, Error> {
        let is_in_log = evidence.session_effect == SessionEffect::InLog;
        let locks = is_in_log.then(|| SnapshotLocks::of(self.handle, reader.meta()));
        let mut receipt = self.receipt();
        let meta = reader.meta();
        // Check the span in this snapshot, after the read index: the child of a split may have accepted
        // writes since.
        if !self.request.routing_key().is_in(&meta.span) {
            return Err(latitude_range::Refusal::Moved.into_error());
        }
        let mut observed = Observed::new(meta);
        let (result, unfolded) = self.read_rows(reader, &evidence, &mut observed, &mut receipt)?;
        let extent =
            locks.and_then(|locks| self.extent(&result, observed.stamps.time, meta, &locks));
        let as_of = match &self.request.session {
            Some(session) if is_in_log => session.session_ts().max(meta.last_commit_ts),
            _ => meta.last_commit_ts,
        };
        let mut session = self.session_after_read(observed, evidence.session_effect, as_of);
        if let Some(session) = &mut session {
            let shown = unfolded.iter().map(|(origin, (_, last))| (*origin, *last));
            self.kv.observe_unfolded(session, shown);
        }
        if self.wants_full_receipt() {
            self.fill_read_receipt(&mut receipt, reader, &evidence, as_of, unfolded)?;
        }
        Ok(Answer { result, receipt, session, extent, moment: None })
    }

    /// Reads the rows of a get or a scan, and sets the fields of the receipt that depend on them.
    fn read_rows(
        &self,
        reader: &Reader<'_>,
        evidence: &ReadEvidence,
        observed: &mut Observed,
        receipt: &mut v1::Receipt,
    ) -> Result<(v1::reply::Result, Unfolded), Error> {
        let meta = reader.meta();
        match &self.request.operation {
            Operation::Get { key } => {
                let shared = reader.get_shared(key).map_err(internal)?;
                let (row, absent) = (shared.as_deref(), Content::Deleted);
                row.iter().for_each(|row| observed.row(row));
                if reader.may_show_swept(row) {
                    observed.deps.join(&meta.gc_deps);
                }
                let content = row.map_or(&absent, |row| &row.content);
                let version = row.map(|row| row.version);
                let expires = row.filter(|row| row.exists()).and_then(ValueRow::expires);
                let expiry = expires.map(|at| values::expiry(at, self.kv.host.clock.estimate()));
                let result = match &self.request.part {
                    None => {
                        let whole = values::get_result(content.value(meta.value_type), version);
                        receipt.version.clone_from(&whole.version);
                        v1::reply::Result::Get(v1::GetResult { expiry, ..whole })
                    }
                    Some(names) => {
                        let size = row.map_or(0, |row| reader.count(row)) as u64;
                        let part =
                            values::part_result(content, version, meta.value_type, names, size);
                        receipt.version.clone_from(&part.version);
                        v1::reply::Result::GetPart(v1::GetPartResult { expiry, ..part })
                    }
                };
                if evidence.session_effect == SessionEffect::Causal && self.wants_full_receipt() {
                    receipt.changed = observed.stamps.time.0;
                }
                Ok((result, reader.unfolded()))
            }
            Operation::Scan(scan) => {
                let (mut page, unfolded) =
                    read_scan(reader, scan, &self.kv.host.clock, observed).map_err(internal)?;
                // These rows and those of later pages may depend on each other, which one snapshot cannot check.
                receipt.not_closed =
                    evidence.session_effect == SessionEffect::Causal && page.resume.is_some();
                page.marks = marks_of_page(scan, &page, meta.keyspace, meta.last_commit_ts.time);
                if let Some(closed) = evidence.reached
                    && scan.span.without(&meta.span).next().is_none()
                {
                    page.folded_to = reader.folded_to(&evidence.visible_to, closed).0;
                }
                Ok((v1::reply::Result::Scan(page), unfolded))
            }
            Operation::GetMany { .. } | Operation::Write { .. } => {
                Err(Error::new(Reason::Internal, "the request is not a read of one range"))
            }
        }
    }

    /// The session to continue in the reply.
    fn session_after_read(
        &self,
        observed: Observed,
        effect: SessionEffect,
        as_of: CommitTimestamp,
    ) -> Option<Token> {
        let mut session = self.session();
        if observed.hidden > Timestamp::ZERO {
            // The session must not see the value again on a node whose clock is slower. This node's clock is past
            // the expiry, or will be before the next request of the session takes effect.
            let _ = self.kv.host.clock.hybrid().merge(observed.hidden);
            session.iter_mut().for_each(|session| session.observe_clock(observed.hidden));
        }
        if let Some(session) = &mut session {
            match effect {
                SessionEffect::InLog => {
                    observed.add_to(session);
                    if !self.takes_effect_at_its_rows() {
                        session.observe_commit_ts(as_of);
                    }
                }
                SessionEffect::Causal => observed.add_to(session),
                SessionEffect::Eventual => {
                    session.observe_clock(observed.clock());
                    session.observe_commit_ts(observed.stamps.max(observed.deps.decided_by()));
                }
            }
        }
        session
    }

    /// Whether the session advances only to the newest row or tombstone that was read. The result is the same from then to
    /// the snapshot, and a later session timestamp would be ahead of more replicas.
    ///
    /// In a log-only keyspace the result may differ, because the renewal of a lock leaves no timestamp in its row.
    fn takes_effect_at_its_rows(&self) -> bool {
        self.request.plan.level == Level::Sequential && self.handle.has_streams()
    }

    /// Sets the fields that only a full receipt has.
    fn fill_read_receipt(
        &self,
        receipt: &mut v1::Receipt,
        reader: &Reader<'_>,
        evidence: &ReadEvidence,
        as_of: CommitTimestamp,
        unfolded: Unfolded,
    ) -> Result<(), Error> {
        let meta = reader.meta();
        let at = self.handle.group.applied_in(reader.view()).map_err(|error| {
            match error.downcast::<latitude_storage::Error>() {
                Ok(error) => internal(error.into()),
                Err(error) => {
                    let message = format!("cannot read the applied log position: {error}");
                    Error::new(Reason::Internal, message)
                }
            }
        })?;
        receipt.log = Some(v1::LogPosition { term: at.term, index: at.index });
        receipt.as_of = as_of.time.0;
        receipt.closed = evidence.closed.map_or(0, |closed| closed.0);
        receipt.set_proof(evidence.proof);
        receipt.staleness_ms = evidence.staleness_ms;
        receipt.covers_session = evidence.covers_session;
        receipt.unfolded = unfolded_to_wire(unfolded);
        let waited_for =
            self.request.session.as_ref().and_then(|s| match evidence.session_effect {
                SessionEffect::InLog => Some(s.own()),
                SessionEffect::Causal => Some(&s.deps().seen),
                SessionEffect::Eventual => None,
            });
        receipt.capped = waited_for.map_or_else(Vec::new, |p| capped_to_wire(&meta.origins, p));
        receipt.server_us = self.started.elapsed().as_micros() as u64;
        Ok(())
    }
}

/// The timestamps and dependencies of the rows read. They are added to the session's dependencies.
pub(crate) struct Observed {
    range: RangeId,
    epoch: Epoch,
    stamps: CommitTimestamp,
    deps: Dependencies,
    /// The latest expiry among the keys that were hidden.
    hidden: Timestamp,
}

impl Observed {
    fn new(meta: &RangeMeta) -> Self {
        Self {
            range: meta.id,
            epoch: meta.epoch,
            // An absent key depends on the deletions whose tombstones were dropped (pitfalls 16a, B14).
            stamps: match InjectedBug::DroppedTombstoneIgnored.is_on() {
                true => CommitTimestamp::ZERO,
                false => meta.gc_commit_ts,
            },
            deps: Dependencies::default(),
            hidden: Timestamp::ZERO,
        }
    }

    fn row(&mut self, row: &ValueRow) {
        self.stamps = self.stamps.max(row.commit_ts);
        self.deps.join(&row.deps);
        self.hidden = self.hidden.max(row.hidden_at());
    }

    /// An upper bound of all observed timestamps.
    fn clock(&self) -> Timestamp {
        self.stamps.time.max(self.deps.seen.highest()).max(self.deps.log_highest().time)
    }

    fn into_deps(mut self) -> Dependencies {
        self.deps.add_log(self.range, self.epoch, self.stamps);
        self.deps
    }

    fn add_to(self, session: &mut Token) {
        session.observe_deps(&self.into_deps());
    }
}

/// The deltas that were merged into the result, by origin.
fn unfolded_to_wire(unfolded: Unfolded) -> Vec<v1::Unfolded> {
    unfolded
        .into_iter()
        .map(|(origin, (count, highest))| v1::Unfolded {
            node: origin.0,
            count: count as u64,
            highest: highest.0,
        })
        .collect()
}

/// The origins for which the request waited for less than these origin timestamps.
pub(crate) fn capped_to_wire(
    origins: &[Origin],
    origin_timestamps: &OriginTimestamps,
) -> Vec<v1::Capped> {
    capped(origins, origin_timestamps)
        .map(|(node, last)| v1::Capped { node: node.0, last: last.0 })
        .collect()
}

/// The bound at which a scan resumes after a key. Going forward, that is the smallest key above it.
fn resume_after(key: &[u8], scan: &Scan) -> Bytes {
    if scan.reverse { Bytes::copy_from_slice(key) } else { [key, &[0]].concat().into() }
}

/// The keys from the start of a scan to the key at which it resumes.
fn span_of_page(scan: &Scan, page: &v1::ScanResult) -> Option<KeySpan> {
    match page.resume.as_deref() {
        None => Some(scan.span.clone()),
        Some(resume) if scan.reverse => KeySpan::new(resume, scan.span.end()),
        Some(resume) => KeySpan::new(scan.span.start(), Some(resume)),
    }
}

/// The marks of a page from one range, if its scan requests them.
fn marks_of_page(
    scan: &Scan,
    page: &v1::ScanResult,
    keyspace: KeyspaceId,
    mark: Timestamp,
) -> Vec<v1::SpanMark> {
    if scan.paging != Paging::Marked {
        return Vec::new();
    }
    Vec::from_iter(span_of_page(scan, page).map(|span| v1::SpanMark {
        start: Bytes::copy_from_slice(span.start()),
        end: span.end().map(Bytes::copy_from_slice),
        mark: mark.0,
        keyspace_id: keyspace.0,
    }))
}

/// The keys of a span from the key at which its scan resumes.
pub(super) fn rest_of_span(span: &KeySpan, resume: &[u8], reverse: bool) -> Option<KeySpan> {
    match reverse {
        true => KeySpan::new(span.start(), Some(resume)),
        false => KeySpan::new(resume, span.end()),
    }
}

/// The ranges of a span in the order of its scan.
fn in_scan_order<'a>(
    directory: &'a Directory,
    keyspace: KeyspaceId,
    span: &'a KeySpan,
    reverse: bool,
) -> impl Iterator<Item = &'a Arc<RangeRecord>> {
    let mut ranges = directory.ranges_in(keyspace, span);
    std::iter::from_fn(move || if reverse { ranges.next_back() } else { ranges.next() })
}

/// Inserts, replaces or removes the row of a changed key.
fn apply_change(
    rows: &mut Vec<v1::Row>,
    change: &Change,
    scan: &Scan,
    value_type: ValueType,
    now: Timestamp,
) {
    let key = Bytes::copy_from_slice(change.key.as_bytes());
    let at = rows.partition_point(|row| if scan.reverse { row.key > key } else { row.key < key });
    let replaced = usize::from(rows.get(at).is_some_and(|row| row.key == key));
    let row = change.exists().then(|| {
        let has_value = !scan.keys_only || scan.query.is_some();
        let value = has_value.then(|| change.content.value(value_type));
        let expiry = change.expires.map(|expires| values::expiry(expires, now));
        v1::Row { expiry, ..values::row(key, value, change.version) }
    });
    rows.splice(at..at + replaced, row);
}

/// The bytes of the keys and values.
pub(super) fn size_of_rows(rows: &[v1::Row]) -> usize {
    let typed_len = |row: &v1::Row| row.typed.as_ref().map_or(0, prost::Message::encoded_len);
    rows.iter().map(|row| row.key.len() + row.value.len() + typed_len(row)).sum()
}

/// Ends a page after this many rows. It has at most one mark.
pub(super) fn truncate_page(page: &mut v1::ScanResult, rows_max: usize, scan: &Scan) {
    if page.rows.len() <= rows_max {
        return;
    }
    page.rows.truncate(rows_max);
    page.resume = page.rows.last().map(|last| resume_after(&last.key, scan));
    match page.marks.first_mut().zip(page.resume.clone()) {
        Some((mark, resume)) if scan.reverse => mark.start = resume,
        Some((mark, resume)) => mark.end = Some(resume),
        None => {}
    }
}

/// Reads the part of a scan that lies in one range, and computes the key at which it resumes.
fn read_scan(
    reader: &Reader<'_>,
    scan: &Scan,
    clock: &Clock,
    observed: &mut Observed,
) -> Result<(v1::ScanResult, Unfolded), ApplyError> {
    let (limit, bytes_max) = (scan.rows_max, scan.bytes_max);
    let keys_only = scan.keys_only && scan.query.is_none();
    let (span, reverse) = (scan.span.clone(), scan.reverse);
    let request = ScanRequest { span, reverse, limit, bytes_max, keys_only };
    let page = match scan.query {
        Some(_) => reader.scan_with(&request, query::yielding())?,
        None => reader.scan(&request)?,
    };
    observed.deps.join(&reader.meta().gc_deps);
    observed.deps.join(&page.deps);
    observed.stamps = observed.stamps.max(page.commit_ts);
    observed.hidden = page.hidden;
    let range = &reader.meta().span;
    let resume = if page.more {
        page.reached.map(|key| resume_after(key.as_bytes(), scan))
    } else if scan.reverse {
        // Resume below this range if the scan's span extends there.
        (range.start() > scan.span.start()).then(|| Bytes::copy_from_slice(range.start()))
    } else {
        let next_start =
            range.end().filter(|end| scan.span.end().is_none_or(|wanted| *end < wanted));
        next_start.map(Bytes::copy_from_slice)
    };
    let rows = page.rows.into_iter().map(|row| v1::Row {
        expiry: row.expires.map(|at| values::expiry(at, clock.estimate())),
        ..values::row(row.key, row.value, row.version)
    });
    Ok((
        v1::ScanResult { rows: rows.collect(), resume, ..v1::ScanResult::default() },
        page.unfolded,
    ))
}
