//! Chooses how the page of a scan is read.
//!
//! ```text
//!   read the first range ─┬─ it fills the page ───────────────────────────────┬─▶ filter or aggregate
//!                         ├─ a snapshot or a full page: read it at a moment ──┤
//!                         └─ otherwise, or if a full page fails: read ahead ──┘
//! ```

use std::time::Duration;

use latitude_consensus::Transport;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, Level, Reason};
use tokio::time::Instant;

use super::{Observed, cut, read_scan};
use crate::kv::at_moment::single::{self, Shown};
use crate::kv::deadlines::Wait;
use crate::kv::request::{Paging, Scan};
use crate::kv::serve::{Answer, Serving, internal};
use crate::replica::closed_timestamps::gone;

/// A scan of at most this many rows usually ends in its first range, so it does no work in advance.
pub(in crate::kv) const SHORT_ROWS_MAX: usize = 100;
/// With less time than this, a full page is not attempted.
const FULL_PAGE_TIME_MIN: Wait = Wait { fixed: Duration::ZERO, round_trips: 4 };

impl Serving<'_> {
    /// Serves one page of a scan or a query.
    pub(crate) async fn serve_scan(&self) -> Result<Answer, Error> {
        let scan = self.request.scan().expect("the request is a scan");
        let mut answer = match self.request.plan.level {
            Level::Strict | Level::Sequential => self.page_from_log(scan).await,
            Level::Causal => self.causal_page(scan.report_folded).await,
            Level::Eventual => self.eventual_read().await,
        }?;
        self.apply_query(&mut answer).await?;
        check_snapshot(scan, answer.page())?;
        Ok(answer)
    }

    async fn page_from_log(&self, scan: &Scan) -> Result<Answer, Error> {
        let is_strict = self.request.plan.level == Level::Strict;
        let is_full = scan.is_snapshot() || scan.paging == Paging::Full && is_strict;
        let first = async {
            if is_strict { self.strict_read().await } else { self.sequential_read().await }
        };
        let following = async {
            Ok(match scan.rows_max > SHORT_ROWS_MAX {
                true => Box::pin(self.share_first_round_trip(scan, is_full)).await,
                false => None,
            })
        };
        let (mut answer, assembled) = futures::future::try_join(first, following).await?;
        if is_full {
            if !needs_assembly(scan, answer.page(), &self.handle.group.span()) {
                answer.page().snapshot = true;
                return Ok(answer);
            }
            let assembled = match assembled {
                Some(assembled) => assembled,
                None => Box::pin(self.assemble(scan)).await,
            };
            match assembled {
                Err(error) if !scan.is_snapshot() => tracing::debug!(%error, "no full page"),
                result => return result,
            }
        }
        if answer.page().resume.is_some() && answer.page().rows.len() < scan.rows_max {
            Box::pin(self.read_ahead(&mut answer)).await;
        }
        Ok(answer)
    }

    /// Reads a full page or a snapshot from all its ranges.
    async fn assemble(&self, scan: &Scan) -> Result<Answer, Error> {
        let until = if scan.is_snapshot() { self.give_up_at() } else { self.full_page_deadline()? };
        let Self { kv, handle, request, started } = *self;
        let directory = kv.cluster.catalog.current();
        let keyspace = directory.keyspaces().find(|record| record.id == handle.record.keyspace);
        let (command, keyspace) = (v1::Command::default(), keyspace.ok_or_else(gone)?);
        let Shown { result, time, observed, receipt: first } =
            single::read(kv, &command, Box::new(request.clone()), keyspace, until).await?;

        let (mut session, mut receipt) = (self.session(), self.receipt());
        if let Some(session) = &mut session {
            session.join(&observed)?;
        }
        if self.wants_full_receipt() {
            (receipt.log, receipt.proof, receipt.capped) = (first.log, first.proof, first.capped);
            receipt.as_of = time.0;
            receipt.staleness_ms = self.needs_open_transactions().then_some(0);
            receipt.covers_session = true;
            receipt.server_us = started.elapsed().as_micros() as u64;
        }
        Ok(Answer { result, receipt, session, extent: None, moment: None })
    }

    /// Leaves time for the ordinary pages. They return the rows before a range that does not reply.
    fn full_page_deadline(&self) -> Result<Instant, Error> {
        // Without a cut, a moment could show the second of two writes without the first, and ordinary pages cannot.
        if !cut::is_enabled(self.kv) {
            return Err(Error::new(
                Reason::LevelUnimplemented,
                "a full page needs feature level 10",
            ));
        }
        let (now, peers) = (Instant::now(), &self.kv.cluster.peers);
        let share = self.give_up_at().saturating_duration_since(now) * 2 / 3;
        if share < FULL_PAGE_TIME_MIN.duration(peers) {
            return Err(Error::new(
                Reason::DeadlineExceeded,
                "the timeout is too short for a full page",
            ));
        }
        Ok(now + share)
    }

    /// Starts on the following ranges while the first one waits for another region. Returns the full page, if it has
    /// tried to assemble one.
    async fn share_first_round_trip(
        &self,
        scan: &Scan,
        is_full: bool,
    ) -> Option<Result<Answer, Error>> {
        let may_share = match self.request.plan.level {
            Level::Strict => is_full && !self.handle.leases.are_in_use(),
            _ => self.is_behind_session(self.handle),
        };
        let peers = &self.kv.cluster.peers;
        let crosses_regions =
            || self.handle.group.voters().iter().any(|voter| peers.is_in_other_region(voter.node));
        if !(may_share && crosses_regions() && self.probably_leaves_range(scan).await) {
            return None;
        }
        if is_full {
            return Some(Box::pin(self.assemble(scan)).await);
        }
        self.close_ahead().await;
        None
    }

    /// Whether the first range cannot fill the page in its current state.
    async fn probably_leaves_range(&self, scan: &Scan) -> bool {
        if scan.span.without(&self.handle.group.span()).next().is_none() {
            return false;
        }
        let scan = scan.clone();
        let leaves = self.read_base(move |serving, pass| {
            let base = serving.base(pass);
            let reader = base.reader().map_err(internal)?;
            let (clock, mut observed) = (&serving.kv.host.clock, Observed::new(reader.meta()));
            let (page, _) = read_scan(&reader, &scan, clock, &mut observed).map_err(internal)?;
            Ok(ends_at_bound(&scan, &page, &reader.meta().span))
        });
        leaves.await.unwrap_or(false)
    }
}

impl Answer {
    /// The result of a scan.
    pub(super) fn page(&mut self) -> &mut v1::ScanResult {
        let v1::reply::Result::Scan(page) = &mut self.result else {
            unreachable!("the result of a scan is a page");
        };
        page
    }
}

/// Whether a scan continues in the range after the one with this span.
pub(super) fn ends_at_bound(scan: &Scan, page: &v1::ScanResult, range: &KeySpan) -> bool {
    let bound = if scan.reverse { Some(range.start()) } else { range.end() };
    page.resume.is_some() && page.resume.as_deref() == bound
}

/// Whether the page from the first range is less than a full page.
fn needs_assembly(scan: &Scan, page: &v1::ScanResult, range: &KeySpan) -> bool {
    let is_at_bound = ends_at_bound(scan, page, range);
    match page.rows.len() < scan.rows_max {
        // A transaction may have deleted rows while the page waited for it.
        true => is_at_bound || scan.is_snapshot() && page.resume.is_some(),
        // The span fits in the page if the other ranges are empty.
        false => is_at_bound && scan.rows_max > SHORT_ROWS_MAX,
    }
}

/// Rejects a snapshot that would need a second page.
fn check_snapshot(scan: &Scan, page: &v1::ScanResult) -> Result<(), Error> {
    let Paging::Snapshot { rows } = scan.paging else { return Ok(()) };
    assert!(page.snapshot, "a snapshot never falls back to an ordinary page");
    if page.resume.is_none() || rows == Some(page.rows.len()) {
        return Ok(());
    }
    let message = format!(
        "a snapshot reads at most {} rows and {} bytes, and this span has more, or too many deleted keys: \
         read a smaller span. A count, an aggregate or an export shows one moment without this option",
        scan.rows_max, scan.bytes_max
    );
    Err(Error::new(Reason::BatchTooLarge, message))
}
