//! Reading the base of a range from one snapshot: what every level that reads base has in common, and
//! strict reads.

mod causal;
mod sequential;
mod staleness;

use bytes::Bytes;
use latitude_consensus::Base;
use latitude_consistency::Token;
use latitude_range::{ApplyError, Origin, Reader, ScanRequest, Unfolded, ValueRow, capped};
use latitude_rpc::pb::v1;
use latitude_types::{
    CommitTimestamp, Dependencies, Epoch, Error, OriginTimestamps, RangeId, Reason, Timestamp,
};

use crate::kv::quorum;
use crate::kv::request::{Operation, Scan};
use crate::kv::serve::{Answer, Serving, internal};
use crate::kv::values;

/// What proves an answer, and how fresh it is known to be.
pub(crate) struct ReadEvidence {
    pub(crate) proof: v1::Proof,
    pub(crate) staleness_ms: Option<u64>,
    /// Up to when the replica knows everything, where that is what proves it.
    pub(crate) closed: Option<Timestamp>,
    pub(crate) session_effect: SessionEffect,
    /// Whether all the session follows was here before the read looked.
    pub(crate) covers_session: bool,
    /// For a causal scan: how far the streams of the range's origins were shown before it looked.
    pub(crate) visible_to: OriginTimestamps,
}

impl ReadEvidence {
    /// By the log alone, which has all that the session follows of it.
    pub(crate) fn in_log(proof: v1::Proof) -> Self {
        Self {
            proof,
            staleness_ms: None,
            closed: None,
            session_effect: SessionEffect::InLog,
            covers_session: true,
            visible_to: OriginTimestamps::default(),
        }
    }
}

/// What a read does to its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SessionEffect {
    /// The session has met what was read, and stands where the snapshot does.
    InLog,
    /// The session has met what was read.
    Causal,
    /// The session has met nothing but a clock.
    Eventual,
}

impl Serving<'_> {
    /// A linearizable read: after it arrived a quorum confirms, or the lease shows, that no other node leads.
    pub(crate) async fn strict_read(&self) -> Result<Answer, Error> {
        let session_ts = self.request.session.as_ref().map_or(CommitTimestamp::ZERO, Token::stood);
        let barrier = self.handle.strict_read_barrier(session_ts);
        let proof = tokio::select! {
            biased;
            proof = barrier => proof?,
            missing = quorum::lost(&self.kv.cluster, self.handle, self.give_up_at()) => {
                return Err(missing.unwrap_or_else(|| self.timeout_error()));
            }
        };
        // What is applied while own local writes are folded does no harm: the quorum's word stays true.
        if let Some(own) = self.request.session.as_ref().map(Token::own) {
            self.wait_until_folded(own).await?;
        }
        let base = self.base();
        let reader = base.reader().map_err(internal)?;

        self.read_from(
            &reader,
            ReadEvidence { staleness_ms: Some(0), ..ReadEvidence::in_log(proof) },
        )
    }

    /// A snapshot of what the request reads of the base.
    pub(crate) fn base(&self) -> Base<'_> {
        self.handle.group.base(match &self.request.operation {
            Operation::Get { key } => Some(key),
            Operation::Scan(_) | Operation::Write { .. } => None,
        })
    }

    /// The answer of a snapshot. The session then stands where the snapshot does, if it did not stand above.
    pub(crate) fn read_from(
        &self,
        reader: &Reader<'_>,
        evidence: ReadEvidence,
    ) -> Result<Answer, Error> {
        let mut session = self.session();
        let mut receipt = self.receipt();
        let (range, meta) = (self.handle.id(), reader.meta());
        // In this snapshot, after the read index: the child of a split may have taken writes since.
        if !self.request.routing_key().is_in(&meta.span) {
            return Err(latitude_range::Refusal::Moved.into_error());
        }
        let mut observed = Observed {
            range,
            epoch: meta.epoch,
            stamps: CommitTimestamp::ZERO,
            past: Dependencies::default(),
        };
        // What is not there follows the deletions that have been forgotten (pitfalls 16a, B14); and so does what is
        // there, if it was written after one of them.
        observed.dropped(meta.gc_stamp, &meta.gc_past);
        let (result, unfolded) = match &self.request.operation {
            Operation::Get { key } => {
                let row = reader.get(key).map_err(internal)?;
                row.iter().for_each(|row| observed.row(row));
                let state = row.as_ref().map(ValueRow::state).unwrap_or_default();
                let result = values::get_result(state.value(meta.value_type), state.version);
                receipt.version.clone_from(&result.version);
                (v1::reply::Result::Get(result), reader.unfolded())
            }
            Operation::Scan(scan) => {
                let (page, unfolded) = read_scan(reader, scan, &mut observed).map_err(internal)?;
                // Of what other ranges hold of what these rows follow nothing is known here.
                // And of what this one holds what was shown when it was read counts, not what is by now.
                let was_visible = |origin: &Origin| {
                    let shown = evidence.visible_to.of(origin.node).max(origin.folded);
                    origin.capped(observed.past.seen.of(origin.node)) <= shown
                };
                receipt.not_closed = evidence.session_effect == SessionEffect::Causal
                    && (page.resume.is_some() || !meta.origins.iter().all(was_visible));
                (v1::reply::Result::Scan(page), unfolded)
            }
            Operation::Write { .. } => {
                return Err(Error::new(Reason::Internal, "a write was planned as a read"));
            }
        };
        let stood = self.request.session.as_ref().map_or(CommitTimestamp::ZERO, Token::stood);
        let stands_at = stood.max(meta.last_stamp);
        if let Some(session) = &mut session {
            match evidence.session_effect {
                SessionEffect::InLog => {
                    observed.add_to(session);
                    session.stand_at(stands_at);
                }
                SessionEffect::Causal => observed.add_to(session),
                SessionEffect::Eventual => session.meet_clock(observed.clock()),
            }
        }
        if self.wants_full_receipt() {
            let at = self.handle.group.applied_in(reader.view()).map_err(|error| {
                Error::new(
                    Reason::Internal,
                    format!("cannot read the applied log position: {error}"),
                )
            })?;
            receipt.log = Some(v1::LogPosition { term: at.term, index: at.index });
            let as_of = if evidence.session_effect == SessionEffect::InLog {
                stands_at
            } else {
                meta.last_stamp
            };
            receipt.as_of = as_of.time.0;
            receipt.closed = evidence.closed.map_or(0, |closed| closed.0);
            receipt.set_proof(evidence.proof);
            receipt.staleness_ms = evidence.staleness_ms;
            receipt.covers_session = evidence.covers_session;
            receipt.unfolded = unfolded_to_wire(unfolded);
            let waited_for =
                self.request.session.as_ref().and_then(|s| match evidence.session_effect {
                    SessionEffect::InLog => Some(s.own()),
                    SessionEffect::Causal => Some(&s.past().seen),
                    SessionEffect::Eventual => None,
                });
            receipt.capped = waited_for.map_or_else(Vec::new, |p| capped_to_wire(&meta.origins, p));
            receipt.server_us = self.started.elapsed().as_micros() as u64;
        }
        Ok(Answer { result, receipt, session })
    }
}

/// What a read has met: it goes into the session's dependency set.
pub(crate) struct Observed {
    range: RangeId,
    epoch: Epoch,
    stamps: CommitTimestamp,
    past: Dependencies,
}

impl Observed {
    fn row(&mut self, row: &ValueRow) {
        self.stamps = self.stamps.max(row.stamp);
        self.past.join(&row.past);
    }

    fn dropped(&mut self, stamp: CommitTimestamp, past: &Dependencies) {
        self.stamps = self.stamps.max(stamp);
        self.past.join(past);
    }

    /// Above all of it.
    fn clock(&self) -> Timestamp {
        self.stamps.time.max(self.past.seen.highest()).max(self.past.log_highest().time)
    }

    fn add_to(mut self, session: &mut Token) {
        self.past.add_log(self.range, self.epoch, self.stamps);
        session.meet_past(&self.past);
    }
}

/// The deltas that were merged into what was read, by origin.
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

/// The origins of which less than these origin timestamps was waited for.
pub(crate) fn capped_to_wire(origins: &[Origin], positions: &OriginTimestamps) -> Vec<v1::Capped> {
    capped(origins, positions)
        .map(|(node, last)| v1::Capped { node: node.0, last: last.0 })
        .collect()
}

/// A scan's part in one range, and where it goes on.
fn read_scan(
    reader: &Reader<'_>,
    scan: &Scan,
    observed: &mut Observed,
) -> Result<(v1::ScanResult, Unfolded), ApplyError> {
    let page = reader.scan(&ScanRequest {
        span: scan.span.clone(),
        reverse: scan.reverse,
        limit: scan.limit,
        bytes_max: scan.bytes_max,
        keys_only: scan.keys_only,
    })?;
    observed.past.join(&page.past);
    observed.stamps = observed.stamps.max(page.stamp);
    let range = &reader.meta().span;
    let resume = if page.more {
        page.reached.map(|key| {
            if scan.reverse {
                Bytes::copy_from_slice(key.as_bytes())
            } else {
                // The least key above the last one looked at.
                [key.as_bytes(), &[0]].concat().into()
            }
        })
    } else if scan.reverse {
        // The range ends here; does the span go on below it?
        (range.start() > scan.span.start()).then(|| Bytes::copy_from_slice(range.start()))
    } else {
        let next_start =
            range.end().filter(|end| scan.span.end().is_none_or(|wanted| *end < wanted));
        next_start.map(Bytes::copy_from_slice)
    };
    let rows = page.rows.into_iter().map(|row| values::row(row.key, row.value, row.version));
    Ok((v1::ScanResult { rows: rows.collect(), resume }, page.unfolded))
}
