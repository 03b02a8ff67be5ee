//! Extends an ordinary page of a strict or sequential scan with the following ranges on this node. Between regions
//! they share one round trip. Within a region they close in groups of doubling size, so that short scans wake few.
//!
//! ```text
//!   note each range's last entry ─▶ T: close a timestamp in all at once ─▶ read them in order
//! ```
//!
//! Each part has the guarantees of a separate request with the previous part's token. If a part needs more than a closed
//! timestamp, the page ends before it, and the client's next request takes the usual path.
//!
//! Strict parts must also take effect in the order of the scan. A range without a newer entry than the noted one shows
//! its state at T. Any other shows a later state, so it ends the page. Otherwise one client could write z, another
//! then write a at a slower clock, and the scan return the new a with the old z.
//!
//! If one of its ranges has had a lock, all parts must also hold at one moment. Otherwise the page could have half of
//! a transaction.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use latitude_consensus::Transport;
use latitude_consistency::{Closed, ReplicaState, SequentialRead, Token};
use latitude_directory::RangeRecord;
use latitude_range::Reader;
use latitude_rpc::pb::v1;
use latitude_types::{CommitTimestamp, Error, KeyspaceId, Level};
use prost::Message as _;
use tokio::time::{Instant, timeout_at};

use super::locks::Extent;
use super::{ReadEvidence, in_scan_order, rest_of_span};
use crate::kv::deadlines::Wait;
use crate::kv::request::{Operation, Paging, Request, Scan};
use crate::kv::serve::{Answer, Serving, internal};
use crate::kv::{Kv, meters};
use crate::replica::handle::Replica;

/// The most ranges that a page reads after its first.
const RANGES_MAX: usize = 64;
/// How long a page waits for closed timestamps.
const CLOSE_TIMEOUT: Wait = Wait { fixed: Duration::from_millis(100), round_trips: 2 };

/// The result of reading one more range.
enum Part {
    /// The answer, and the last entry of its snapshot.
    Read(Box<Answer>, CommitTimestamp),
    NeedsClosedTimestamp,
    NeedsOwnRequest,
}

impl Scan {
    /// The most ranges that its page reads after the first.
    pub(crate) fn ranges_max(&self) -> usize {
        match self.paging {
            Paging::Ordinary | Paging::Marked => RANGES_MAX,
            Paging::Full | Paging::Snapshot { .. } => usize::MAX,
        }
    }
}

/// The ranges of a scan after the first, in order.
pub(crate) fn following_ranges(
    kv: &Kv,
    keyspace: KeyspaceId,
    scan: &Scan,
    count_max: usize,
) -> Vec<Arc<RangeRecord>> {
    let directory = kv.cluster.catalog.current();
    let ranges = in_scan_order(&directory, keyspace, &scan.span, scan.reverse);
    ranges.skip(1).take(count_max).cloned().collect()
}

impl Serving<'_> {
    /// Whether a sequential read must wait for a closed timestamp at a replica.
    pub(super) fn is_behind_session(&self, replica: &Replica) -> bool {
        let session = self.request.session.as_ref();
        session.is_some_and(|session| !replica.has_entries_up_to(session.session_ts()))
    }

    /// Brings the following ranges of a sequential scan up to its session.
    pub(super) async fn close_ahead(&self) {
        let (mut replicas, _) = self.following_replicas();
        replicas.retain(|replica| self.is_behind_session(replica));
        let closes: Vec<_> = replicas.iter().map(|replica| close(self.kv, replica)).collect();
        drop(timeout_at(self.close_by(), futures::future::join_all(closes)).await);
    }

    /// Adds the rows of the following ranges to a page. A failure only ends the page.
    pub(crate) async fn read_ahead(&self, answer: &mut Answer) {
        let is_strict = self.request.plan.level == Level::Strict;
        let (replicas, distant) = self.following_replicas();
        // With a wrong clock, this node cannot tell whether a key is due.
        if replicas.is_empty() || (is_strict && self.kv.cluster.peers.is_unsynced()) {
            return;
        }
        let Some(first) = answer.extent.take() else { return };
        let mut extents = vec![(*first, self.handle)];
        let noted: Vec<_> =
            replicas.iter().map(|replica| replica.group.applied_position().1).collect();
        let mut until = self.close_by();
        let mut closes = FuturesOrdered::new();
        let mut rest = rest_of(self.request, answer);
        for (index, handle) in replicas.iter().enumerate() {
            let Some(request) = rest.filter(|rest| rest.routing_key().is_in(&handle.group.span()))
            else {
                return;
            };
            let serving = Serving { handle, request: &request, ..*self };
            let mut part = match is_strict || !closes.is_empty() {
                true => Part::NeedsClosedTimestamp,
                false => serving.read_part().await,
            };
            if matches!(part, Part::NeedsClosedTimestamp) {
                if closes.is_empty() {
                    until = self.close_by();
                    let group_end = distant.max(2 * index + 1).min(replicas.len());
                    for replica in &replicas[index..group_end] {
                        closes.push_back(close(self.kv, replica));
                    }
                }
                let Ok(Some(true)) = timeout_at(until, closes.next()).await else { return };
                part = serving.read_part().await;
            }
            let Part::Read(mut part, last_commit_ts) = part else { return };
            let Some(extent) = part.extent.take() else { return };
            extents.push((*extent, handle));
            if may_split_a_transaction(&extents) {
                return;
            }
            meters::count(self.kv, handle, &request);
            rest = rest_of(&request, &part);
            append(answer, *part);
            if is_strict && last_commit_ts != noted[index] {
                return;
            }
        }
    }

    /// The replicas of the following ranges, up to the first that this node lacks or serves faster under a lease.
    /// Also returns the number of leading ranges for which a separate request would cross regions.
    pub(super) fn following_replicas(&self) -> (Vec<Replica>, usize) {
        let Self { kv, handle, request, .. } = *self;
        let Some(scan) = request.scan() else { return (Vec::new(), 0) };
        let ranges = following_ranges(kv, handle.record.keyspace, scan, RANGES_MAX);
        let is_client_remote =
            !request.region.is_empty() && request.region != kv.host.config.region;
        let crosses_regions = |range: &&Arc<RangeRecord>| {
            is_client_remote
                || range.voters.iter().any(|voter| kv.cluster.peers.is_in_other_region(voter.node))
        };
        let distant = ranges.iter().take_while(crosses_regions).count();
        let uses_leases = request.plan.level == Level::Strict && handle.leases.are_in_use();
        let replicas = ranges.iter().map_while(|range| kv.replicas.get(range.id));
        (replicas.take_while(|replica| !(uses_leases && replica.leads())).collect(), distant)
    }

    /// The time at which to reply with the rows so far.
    pub(super) fn close_by(&self) -> Instant {
        let now = Instant::now();
        let wait = CLOSE_TIMEOUT.duration(&self.kv.cluster.peers);
        now + wait.min(self.give_up_at().saturating_duration_since(now) / 2)
    }

    async fn read_part(&self) -> Part {
        if self.request.plan.level == Level::Sequential {
            self.handle.closed_timestamps.record_read();
            self.handle.group.wake();
        }
        // Only a check before the snapshot finds all stable causes.
        if self.request.plan.level == Level::Strict && self.needs_fold() {
            return Part::NeedsOwnRequest;
        }
        // Read the applied position first, so that the snapshot contains everything up to it.
        let (applied, _) = self.handle.group.applied_position();
        let closed = self.handle.closed_timestamps.reached(applied);
        if let Some(closed) = closed {
            self.handle.group.rely_on_closed(closed.time);
        }
        let read = self.read_base(move |serving, pass| {
            let base = serving.base(pass);
            serving.part_from(&base.reader().map_err(internal)?, closed)
        });
        read.await.unwrap_or(Part::NeedsOwnRequest)
    }

    /// Reads a part from a snapshot that has all entries up to `closed`.
    fn part_from(&self, reader: &Reader<'_>, closed: Option<Closed>) -> Result<Part, Error> {
        if self.missing_in(reader).is_some() {
            return Ok(Part::NeedsOwnRequest);
        }
        let last_commit_ts = reader.meta().last_commit_ts;
        let staleness = match self.request.plan.level {
            Level::Strict => Some(Duration::ZERO),
            _ => closed.map(|closed| closed.age(self.kv.host.started.elapsed())),
        };
        let session_ts =
            self.request.session.as_ref().map_or(CommitTimestamp::ZERO, Token::session_ts);
        let state = ReplicaState { last_commit_ts, closed, staleness };
        let verdict = state.sequential_read(session_ts, self.request.staleness_max);
        if !matches!(verdict, SequentialRead::Serve { .. }) {
            return Ok(Part::NeedsClosedTimestamp);
        }
        let staleness_ms = staleness.map(|bound| bound.as_micros().div_ceil(1000) as u64);
        let evidence = ReadEvidence { staleness_ms, ..ReadEvidence::in_log(v1::Proof::ClosedTime) };
        let answer = self.read_from(reader, evidence)?;
        let must_wait = answer.may_be_locked() && self.needs_open_transactions();
        if must_wait || !self.due_keys(&answer, &mut None).is_empty() {
            return Ok(Part::NeedsOwnRequest);
        }
        Ok(Part::Read(Box::new(answer), last_commit_ts))
    }
}

/// Whether the parts of a page may have some writes of a transaction without the others.
fn may_split_a_transaction(parts: &[(Extent, &Replica)]) -> bool {
    let moment = parts.iter().map(|(extent, _)| extent.moment).max().unwrap_or_default();
    parts.iter().any(|(extent, _)| extent.has_had_locks)
        && !parts.iter().all(|(extent, replica)| extent.holds_at(moment, replica))
}

/// Waits until the replica has all entries that were committed before the first poll. Returns whether it has.
async fn close(kv: &Kv, replica: &Replica) -> bool {
    replica.has_live_leader(&kv.cluster) && replica.catch_up().await.is_ok()
}

/// The request that continues a scan after its answer. `None`: the scan is complete, or the page is full.
fn rest_of(request: &Request, answer: &Answer) -> Option<Request> {
    let (Operation::Scan(scan), v1::reply::Result::Scan(page)) =
        (&request.operation, &answer.result)
    else {
        return None;
    };
    let span = rest_of_span(&scan.span, page.resume.as_deref()?, scan.reverse)?;
    let left = |budget: usize, used: usize| budget.checked_sub(used).filter(|left| *left > 0);
    let rows_max = left(scan.rows_max, page.rows.len())?;
    let bytes_max = left(scan.bytes_max, page.rows.iter().map(v1::Row::encoded_len).sum())?;
    let mut rest = request.clone();
    rest.operation = Operation::Scan(Scan { span, rows_max, bytes_max, ..scan.clone() });
    if answer.session.is_some() {
        rest.session.clone_from(&answer.session);
    }
    Some(rest)
}

/// Adds a part to a page. The receipt keeps the range, the log position and the timestamps of the first part.
fn append(answer: &mut Answer, part: Answer) {
    let (v1::reply::Result::Scan(page), v1::reply::Result::Scan(more)) =
        (&mut answer.result, part.result)
    else {
        unreachable!("the result of a scan is a page");
    };
    page.rows.extend(more.rows);
    page.resume = more.resume;
    page.marks.extend(more.marks);
    answer.session = part.session;
    let receipt = &mut answer.receipt;
    receipt.staleness_ms =
        receipt.staleness_ms.zip(part.receipt.staleness_ms).map(|(one, other)| one.max(other));
    receipt.server_us = part.receipt.server_us;
    for capped in part.receipt.capped {
        if !receipt.capped.contains(&capped) {
            receipt.capped.push(capped);
        }
    }
}
