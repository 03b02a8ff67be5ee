//! Assembles a full page: the rows of several ranges at one moment. `docs/internals/scans.md` has an example.
//!
//! ```text
//!   draft ─▶ confirm the moment T in all ranges at once ─▶ verdict ─ snapshot ─▶ rows at T ─▶ current and full?
//!     ▲        ▲                                             │                                   │ no
//!     │        └──────── raise T to the latest change ◀──────┘                                   │
//!     └──────────────────────────────────────────────────────────────────────────────────────────┘
//! ```

mod drafts;
pub(in crate::kv) mod messages;
mod parts;
pub(crate) mod source;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use latitude_range::EXPIRE_KEYS_MAX;
use latitude_rpc::pb::v1;
use latitude_types::{
    CommitTimestamp, Error, Key, Kind, Level, NodeId, RangeId, Reason, Timestamp,
};
use tokio::time::{Instant, sleep, timeout_at};

use self::messages::{Barrier, Confirm};
use self::parts::{Parts, Verdict};
use self::source::{Source, outdated};
use crate::cluster::replica_choice::ReplicaChoice;
use crate::kv::deadlines::Wait;
use crate::kv::expiry;
use crate::kv::request::Scan;
use crate::kv::serve::{Answer, Serving};

/// A full page gives way to an ordinary one after this time, or after a third of the request's remaining time.
const FULL_PAGE_TIMEOUT: Wait = Wait { fixed: Duration::from_secs(2), round_trips: 8 };
/// With less time than this, a full page is not attempted.
const FULL_PAGE_TIME_MIN: Wait = Wait { fixed: Duration::ZERO, round_trips: 2 };
/// The most ranges that one call drafts, and the most calls at once.
const RANGES_MAX: usize = 128;
/// A page starts again if its keys change by more than this while it is assembled.
const CHANGED_BYTES_MAX: usize = 16 << 20;
/// The most rows that a draft has beyond the limit of its page.
const SPARE_ROWS_MAX: usize = 4096;
const RESTART_PAUSE: Duration = Duration::from_millis(1);

/// The state that outlasts the attempts at one page.
struct Assembly<'a> {
    serving: &'a Serving<'a>,
    scan: &'a Scan,
    until: Instant,
    /// Keys that become due later may stay, or a scan of steadily expiring keys would never end.
    due_by_ms: u64,
    /// The first spare row shows whether the span has more. The others replace deleted rows.
    spare_rows: usize,
    /// The first confirmed mark of each range. It covers all writes from before the request.
    first_marks: BTreeMap<RangeId, Timestamp>,
    choices: BTreeMap<RangeId, ReplicaChoice>,
}

/// Assembles the page of a strict scan. Boxed, so that the future of a short scan stays small.
pub(super) fn assemble<'a>(
    serving: &'a Serving<'a>,
    scan: &'a Scan,
) -> BoxFuture<'a, Result<Answer, Error>> {
    Box::pin(async move {
        let mut cause = "a range did not reply".to_string();
        let Some(until) = deadline(serving) else { return Err(timed_out(&cause)) };
        let mut assembly = Assembly {
            serving,
            scan,
            until,
            due_by_ms: serving.kv.host.clock.estimate().unix_ms(),
            spare_rows: 1,
            first_marks: BTreeMap::new(),
            choices: BTreeMap::new(),
        };
        while Instant::now() < until {
            match timeout_at(until, assembly.attempt()).await {
                Ok(Err(error)) if !is_final(&error) => cause = error.message,
                Ok(result) => return result,
                Err(_) => break,
            }
            sleep(RESTART_PAUSE).await;
        }
        Err(timed_out(&cause))
    })
}

/// The end of the assembly. `None` if the ordinary pages need all the time.
fn deadline(serving: &Serving<'_>) -> Option<Instant> {
    let (now, peers) = (Instant::now(), &serving.kv.cluster.peers);
    let share = serving.give_up_at().saturating_duration_since(now) / 3;
    (share >= FULL_PAGE_TIME_MIN.duration(peers))
        .then(|| now + share.min(FULL_PAGE_TIMEOUT.duration(peers)))
}

fn timed_out(cause: &str) -> Error {
    let message = format!("the deadline passed before the span was read at one moment: {cause}");
    Error::new(Reason::DeadlineExceeded, message)
}

/// Whether another attempt on this node is useless.
fn is_final(error: &Error) -> bool {
    !matches!(error.kind(), Kind::Redirect | Kind::Unavailable | Kind::Deadline)
        || matches!(error.reason, Reason::NoQuorum | Reason::NotFolded | Reason::ClockUnsynced)
}

impl<'a> Assembly<'a> {
    async fn attempt(&mut self) -> Result<Answer, Error> {
        let mut parts = self.draft().await?;
        let is_snapshot = self.find_moment(&mut parts).await?;
        let drafted_rows = parts.drafted_rows();
        let now = self.serving.kv.host.clock.estimate();
        let mut page = parts.take_page(self.scan, self.serving.handle.record.value_type, now);
        page.snapshot = is_snapshot;
        self.check_renewals(&parts, &page)?;
        self.remove_due_registers(&mut parts, &page).await?;
        self.check_filled(drafted_rows, &page)?;
        Ok(self.answer(&parts, page))
    }

    /// Confirms the parts until their rows can be returned. Returns whether they are a snapshot.
    async fn find_moment(&mut self, parts: &mut Parts) -> Result<bool, Error> {
        let mut is_fresh = self.serving.needs_open_transactions();
        let mut rounds = 0;
        loop {
            parts.raise_moment();
            self.confirm(parts, 0..parts.len(), is_fresh, &[]).await?;
            rounds += 1;
            // Without locks of its own, a read of busy ranges cannot have both whole transactions and the scan order.
            let keeps_order = !parts.have_met_a_transaction();
            match parts.verdict(rounds, keeps_order) {
                Verdict::Snapshot => return Ok(true),
                // Only the proof of the order needs the writes after the first round.
                Verdict::Again => is_fresh = keeps_order,
                Verdict::InScanOrder => {
                    self.confirm_in_scan_order(parts).await;
                    if !parts.have_met_a_transaction() {
                        return Ok(false);
                    }
                }
            }
        }
    }

    /// Brings the parts up to date like separate strict reads, one after the other. Unchanged parts share a round,
    /// because they show their state at its start. A failure ends the page.
    async fn confirm_in_scan_order(&mut self, parts: &mut Parts) {
        let mut next = 1;
        while next < parts.len() && !parts.have_met_a_transaction() {
            let round = next..parts.len().min(next + RANGES_MAX);
            parts.raise_moment();
            let until = self.until;
            match timeout_at(until, self.confirm(parts, round.clone(), true, &[])).await {
                Ok(Ok(())) => next = parts.end_of_ordered(round),
                _ => parts.truncate(next),
            }
        }
        parts.raise_moment();
    }

    /// One round: the parts get all their changes up to the moment. A fresh round also finds every write that took
    /// effect before it began. The leaders first remove the `due` keys.
    async fn confirm(
        &mut self,
        parts: &mut Parts,
        mut indexes: Range<usize>,
        is_fresh: bool,
        due: &[Key],
    ) -> Result<(), Error> {
        let (source, mut running, mut result) = (self.source(), FuturesUnordered::new(), Ok(()));
        loop {
            for index in indexes.by_ref().take(RANGES_MAX - running.len()) {
                let (node, draft) = (parts[index].node, &parts[index].draft);
                let due = due.iter().filter(|key| draft.span.contains(key.as_bytes()));
                let due = due.take(EXPIRE_KEYS_MAX).cloned().collect();
                let confirm = Confirm {
                    barrier: Barrier { range: draft.range, moment: parts.moment(), due },
                    epoch: draft.epoch,
                    span: draft.span.clone(),
                    mark: parts[index].mark,
                    is_fresh,
                };
                running.push(async move { (index, source.confirm_at(node, confirm).await) });
            }
            let Some((index, confirmed)) = running.next().await else { return result };
            let (node, range) = (parts[index].node, parts[index].draft.range);
            match confirmed {
                Ok(confirmed) => {
                    self.first_marks.entry(range).or_insert(confirmed.mark);
                    parts.add(index, confirmed);
                }
                Err(error) if is_final(&error) || error.reason == Reason::RangeMoved => {
                    return Err(error);
                }
                // The round goes on, so that the next attempt avoids all replicas that fail.
                Err(error) => {
                    self.avoid(range, node);
                    result = Err(error);
                }
            }
            if parts.changed_bytes() > CHANGED_BYTES_MAX {
                return Err(outdated("the keys change too fast"));
            }
        }
    }

    /// The renewal of a lock is in no change buffer, so a page with locks needs drafts that were not stale.
    fn check_renewals(&self, parts: &Parts, page: &v1::ScanResult) -> Result<(), Error> {
        let may_have_locks =
            self.serving.handle.record.log_only && page.rows.iter().any(|row| row.expiry.is_some());
        let was_stale =
            parts.iter().any(|part| part.draft.mark < self.first_marks[&part.draft.range]);
        if may_have_locks && was_stale {
            return Err(outdated("a lock may have been renewed"));
        }
        Ok(())
    }

    /// A strict page has no key that was due at its start. Only the log may remove one, so the page starts again.
    async fn remove_due_registers(
        &mut self,
        parts: &mut Parts,
        page: &v1::ScanResult,
    ) -> Result<(), Error> {
        let Serving { kv, handle, request, .. } = *self.serving;
        if request.plan.level != Level::Strict
            || !expiry::applies_to_reads(kv, handle.record.value_type)
        {
            return Ok(());
        }
        if page.rows.iter().any(|row| row.expiry.is_some()) && kv.cluster.peers.is_unsynced() {
            let message = "this node's clock differs from those of most nodes, so it cannot check TTLs: try another node";
            return Err(Error::new(Reason::ClockUnsynced, message));
        }
        let due = due_keys(page, self.due_by_ms);
        if due.is_empty() {
            return Ok(());
        }
        self.confirm(parts, 0..parts.len(), false, &due).await?;
        Err(outdated("keys have expired"))
    }

    /// Starts again with more spare rows if deletions have used them up.
    fn check_filled(&mut self, drafted_rows: usize, page: &v1::ScanResult) -> Result<(), Error> {
        let Scan { rows_max, bytes_max, .. } = *self.scan;
        let has_room = page.rows.len() < rows_max && messages::size(&page.rows) < bytes_max;
        if page.snapshot && page.resume.is_some() && has_room && drafted_rows > rows_max {
            self.spare_rows = SPARE_ROWS_MAX.min(16 * self.spare_rows);
            return Err(outdated("keys are being deleted"));
        }
        Ok(())
    }

    /// As in any page, the receipt has the range and the log position of the first part.
    fn answer(&self, parts: &Parts, page: v1::ScanResult) -> Answer {
        let serving = self.serving;
        let (mut session, mut receipt) = (serving.session(), serving.receipt());
        if let Some(session) = &mut session {
            session.observe_deps(&parts.dependencies());
            let time = parts.moment();
            session.observe_commit_ts(CommitTimestamp { time, ..CommitTimestamp::ZERO });
        }
        if serving.wants_full_receipt() {
            let evidence = || parts.iter().filter_map(|part| part.evidence.as_deref());
            if let Some(first) = evidence().next() {
                (receipt.log, receipt.proof) = (first.log, first.proof);
            }
            receipt.capped = evidence().flat_map(|part| part.capped.clone()).collect();
            receipt.capped.sort_by_key(|capped| (capped.node, capped.last));
            receipt.capped.dedup();
            receipt.as_of = if page.snapshot { parts.moment().0 } else { parts[0].mark.0 };
            receipt.staleness_ms = serving.needs_open_transactions().then_some(0);
            receipt.covers_session = true;
            receipt.server_us = serving.started.elapsed().as_micros() as u64;
        }
        Answer {
            result: v1::reply::Result::Scan(page),
            receipt,
            session,
            extent: None,
            moment: None,
        }
    }

    fn avoid(&mut self, range: RangeId, node: NodeId) {
        self.choices.entry(range).or_insert_with(ReplicaChoice::new).failed(node, Instant::now());
    }

    fn source(&self) -> Source<'a> {
        let Serving { kv, handle, request, .. } = *self.serving;
        Source { kv, keyspace: handle.record.keyspace, request, scan: self.scan }
    }
}

fn due_keys(page: &v1::ScanResult, by_ms: u64) -> Vec<Key> {
    let is_due = |row: &&v1::Row| row.expiry.is_some_and(|expiry| expiry.at_unix_ms <= by_ms);
    page.rows.iter().filter(is_due).filter_map(|row| Key::new(&row.key).ok()).collect()
}
