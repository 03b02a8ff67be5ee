//! Aggregates, which nodes compute page by page, in several ranges at once.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Aggregate, Error, Level, Reason, Result};
use tokio::time::Instant;

use crate::api::keyspace::{Keyspace, receipt};
use crate::api::scan::{PartKind, Scan, empty_report};
use crate::api::warnings::{filter_report, log_once};
use crate::model::answer::{Answer, unexpected_reply};
use crate::model::receipt::Receipt;
use crate::model::session::{Sent, Session};

/// The most ranges that are read at a time.
const RANGES_AT_ONCE: usize = 8;
/// The same in a cluster of several regions, where a read mostly waits for the network.
const RANGES_AT_ONCE_IN_REGIONS: usize = 32;
/// The most times that an aggregate begins, if nodes lose its moment.
const RUNS_MAX: u32 = 3;
/// The longest wait for the release of a pin. One that stays ends by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The fields to aggregate. Rows are always counted.
///
/// A field is a JSON pointer into a register or a map, such as `/total`, or empty for the whole value.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Reduce(v1::Reduction);

impl Reduce {
    /// Only counts rows.
    pub fn count() -> Self {
        Self::default()
    }

    /// Adds up a field.
    pub fn sum(self, field: impl Into<String>) -> Self {
        Self(v1::Reduction { sum: Some(field.into()), ..self.0 })
    }

    /// Finds the minimum of a field.
    pub fn min(self, field: impl Into<String>) -> Self {
        Self(v1::Reduction { min: Some(field.into()), ..self.0 })
    }

    /// Finds the maximum of a field.
    pub fn max(self, field: impl Into<String>) -> Self {
        Self(v1::Reduction { max: Some(field.into()), ..self.0 })
    }

    /// Finds up to 1,000 keys with the highest numbers in a field.
    pub fn top(self, keys: u32, field: impl Into<String>) -> Self {
        Self(v1::Reduction { top: keys, top_by: field.into(), ..self.0 })
    }
}

/// Keys that [`Keyspace::aggregate_partial`] could not read.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Missing {
    /// The start of the span, inclusive.
    pub start: Bytes,
    /// The end of the span, exclusive. `None`: no upper bound.
    pub end: Option<Bytes>,
    /// The cause. Its message names the span.
    pub error: Error,
}

/// The merged result of some pages.
#[derive(Default)]
struct Gathered {
    aggregate: Aggregate,
    missing: Vec<Missing>,
    receipt: Option<Receipt>,
    attempts: u32,
}

/// The first page of an aggregate, and the keys that it has left unread.
#[derive(Default)]
struct Beginning {
    gathered: Gathered,
    /// One scan for each range.
    pieces: Vec<Scan>,
    /// The reason why a partial aggregate has no moment.
    unpinned_by: Option<Error>,
}

impl Gathered {
    /// Lists the keys of a failed read as missing, unless the error is permanent.
    fn of_failure(unread: &Scan, error: Error) -> Result<Self> {
        if !error.is_retryable() && error.reason != Reason::DeadlineExceeded {
            return Err(error);
        }
        Ok(Self { missing: vec![missing(unread, error)], ..Self::default() })
    }

    fn merge(&mut self, other: Self, reduce: &Reduce) -> Result<()> {
        self.aggregate.try_merge(other.aggregate)?;
        self.aggregate.keep_top(reduce.0.top as usize);
        self.missing.extend(other.missing);
        self.receipt =
            self.receipt.take().into_iter().chain(other.receipt).reduce(Receipt::with_part);
        self.attempts += other.attempts;
        Ok(())
    }
}

impl Keyspace {
    /// Counts the keys of a scan that match its [filter](Scan::filter). Logs the filter's warnings.
    pub async fn count(&self, scan: Scan) -> Result<Answer<u64>> {
        let answer = self.aggregate(scan, Reduce::count()).await?;
        answer.value.warnings.iter().for_each(log_once);
        Ok(answer.map(|aggregate| aggregate.count))
    }

    /// Aggregates the rows of a scan on the nodes. The scan's limit has no effect.
    ///
    /// At strict and sequential, the rows are those of one moment, which [`Aggregate::snapshot`] confirms. At the other
    /// levels, each page of rows is a separate read, and each key counts at most once. At causal, see
    /// [`Receipt::not_closed`]. Each page has the handle's timeout.
    ///
    /// ```no_run
    /// # async fn example(shop: latitude_client::Keyspace) -> latitude_client::Result<()> {
    /// use latitude_client::{Reduce, Scan};
    ///
    /// let open = Scan::prefix("orders/").filter("/status=open");
    /// let total = shop.aggregate(open, Reduce::count().sum("/total")).await?.value;
    /// println!("{} orders are worth {}", total.count, total.sum);
    /// # Ok(()) }
    /// ```
    pub async fn aggregate(&self, scan: Scan, reduce: Reduce) -> Result<Answer<Aggregate>> {
        Ok(self.gather(scan, &reduce, false).await?.map(|(aggregate, _)| aggregate))
    }

    /// Like [`Keyspace::aggregate`], but leaves out the ranges that are unavailable, and returns their keys. The
    /// other ranges then need not be at one moment.
    pub async fn aggregate_partial(
        &self,
        scan: Scan,
        reduce: Reduce,
    ) -> Result<Answer<(Aggregate, Vec<Missing>)>> {
        self.gather(scan, &reduce, true).await
    }

    async fn gather(
        &self,
        scan: Scan,
        reduce: &Reduce,
        is_partial: bool,
    ) -> Result<Answer<(Aggregate, Vec<Missing>)>> {
        self.check()?;
        let (started, keyspace, seen) = (Instant::now(), self.for_call().pinned(), Session::new());
        let Some(scan) = scan.narrowed()? else {
            return Ok(Answer::without_request((empty_report(), Vec::new())));
        };
        let (scan, mut runs) = (scan.forward(), 1);
        let mut all = loop {
            match Box::pin(keyspace.run_once(&scan, reduce, &seen, is_partial)).await {
                Err(error) if error.reason == Reason::PinLost && runs < RUNS_MAX => runs += 1,
                result => break result?,
            }
        };
        let token = seen.to_send().token;
        if let Some(session) = keyspace.options().session.as_ref().filter(|_| !token.is_empty()) {
            session.observe(&Sent::default(), &token, None)?;
        }
        if let Some(receipt) = &mut all.receipt {
            // The counted rows may depend on the missing ones.
            receipt.not_closed |=
                receipt.level_given == Some(Level::Causal) && !all.missing.is_empty();
        }
        all.missing.sort_by(|a, b| a.start.cmp(&b.start));
        Ok(Answer {
            value: (all.aggregate, all.missing),
            receipt: all.receipt,
            token,
            attempts: all.attempts,
            latency: started.elapsed(),
        })
    }

    fn ranges_at_once(&self) -> usize {
        let routes = self.client().inner.routes.lock();
        let mut regions = routes.places().map(|place| &place.region);
        let first = regions.next();
        match regions.all(|region| Some(region) == first) {
            true => RANGES_AT_ONCE,
            false => RANGES_AT_ONCE_IN_REGIONS,
        }
    }

    /// Reads all pages once.
    async fn run_once(
        &self,
        scan: &Scan,
        reduce: &Reduce,
        seen: &Session,
        is_partial: bool,
    ) -> Result<Gathered> {
        let Beginning { gathered, mut pieces, unpinned_by } =
            Box::pin(self.first_page(scan, reduce, seen, is_partial)).await?;
        let pinned = pieces.first().filter(|piece| piece.has_moment()).cloned();
        let shares_pin = pieces.len() > 1;
        pieces.iter_mut().for_each(|piece| piece.keeps_pin = shares_pin);
        let all = self.add_pieces(gathered, pieces, reduce, seen, is_partial).await;
        if let Some(pinned) = pinned.as_ref().filter(|_| shares_pin) {
            let keyspace = self.clone().without_session().with_timeout(RELEASE_TIMEOUT);
            drop(Box::pin(pinned.touch_pin(&keyspace, false)).await);
        }
        let mut all = all?;
        if let Some(error) = unpinned_by.filter(|_| all.missing.is_empty()) {
            // A result without missing keys would pass for one moment.
            let message =
                format!("the nodes could not keep the moment of this read: {}", error.message);
            return Err(Error::new(Reason::PinLost, message));
        }
        all.aggregate.snapshot |= pinned.is_some() && all.missing.is_empty();
        Ok(all)
    }

    /// Requests the first page of the whole span, unless the level reads each range separately.
    async fn first_page(
        &self,
        scan: &Scan,
        reduce: &Reduce,
        seen: &Session,
        is_partial: bool,
    ) -> Result<Beginning> {
        if scan.is_snapshot() {
            let (gathered, _) = self.reduce_page(scan, PartKind::Snapshot, reduce, seen).await?;
            return Ok(Beginning { gathered, ..Beginning::default() });
        }
        let mut pieces = scan.clone().by_range(self).await?;
        if pieces.len() > 1 {
            let default_level =
                scan.first_route(self).await.ok().and_then(|route| route.default_level);
            let level = self.options().level.or(default_level);
            if level.is_some_and(|level| !level.writes_through_log()) {
                return Ok(Beginning { pieces, ..Beginning::default() });
            }
        }
        let whole = scan.clone().at_one_moment();
        let gathered = match self.reduce_page(&whole, PartKind::Pinned, reduce, seen).await {
            Ok((gathered, None)) => gathered,
            Ok((gathered, Some(rest))) => {
                pieces = rest.by_range(self).await?;
                return Ok(Beginning { gathered, pieces, unpinned_by: None });
            }
            Err(error) => Gathered::of_failure(scan, error)?,
        };
        Ok(match gathered.missing.first().filter(|_| is_partial && pieces.len() > 1) {
            // Only separate reads show which ranges are available.
            Some(Missing { error, .. }) => {
                Beginning { pieces, unpinned_by: Some(error.clone()), ..Beginning::default() }
            }
            None => Beginning { gathered, ..Beginning::default() },
        })
    }

    /// Reads several pieces at a time.
    async fn add_pieces(
        &self,
        mut all: Gathered,
        pieces: Vec<Scan>,
        reduce: &Reduce,
        seen: &Session,
        is_partial: bool,
    ) -> Result<Gathered> {
        let pieces = futures::stream::iter(pieces).map(|piece| self.reduce(piece, reduce, seen));
        let mut pieces = pieces.buffer_unordered(self.ranges_at_once());
        loop {
            if let Some(missing) = all.missing.first().filter(|_| !is_partial) {
                return Err(missing.error.clone());
            }
            let Some(piece) = pieces.next().await else { return Ok(all) };
            all.merge(piece?, reduce)?;
        }
    }

    /// Reads the pages of a scan one after another.
    async fn reduce(&self, scan: Scan, reduce: &Reduce, seen: &Session) -> Result<Gathered> {
        let (mut gathered, mut next) = (Gathered::default(), Some(scan));
        while let Some(rest) = next {
            let (page, following) =
                match self.reduce_page(&rest, rest.continuing_kind(), reduce, seen).await {
                    Ok(read) => read,
                    Err(error) => (Gathered::of_failure(&rest, error)?, None),
                };
            gathered.merge(page, reduce)?;
            next = following;
        }
        Ok(gathered)
    }

    /// Reads one page, and returns the rest of the scan. It starts from the handle's session, and is added to `seen`.
    async fn reduce_page(
        &self,
        scan: &Scan,
        kind: PartKind,
        reduce: &Reduce,
        seen: &Session,
    ) -> Result<(Gathered, Option<Scan>)> {
        let session =
            self.options().session.as_ref().map_or_else(|| Ok(Session::new()), Session::branch)?;
        let (keyspace, started) = (self.clone().with_session(session.clone()), Instant::now());
        let (served, page, rest) =
            scan.read_part(&keyspace, kind, usize::MAX, Some(&reduce.0), started).await?;
        seen.join(&session)?;
        let report = filter_report(&page);
        let aggregate = page.aggregate.filter(|_| rest.as_ref() != Some(scan));
        let mut aggregate =
            Aggregate::from_wire(aggregate.ok_or_else(|| unexpected_reply("aggregate", false))?)?;
        aggregate.try_merge(report)?;
        aggregate.keep_top(reduce.0.top as usize);
        aggregate.snapshot = page.snapshot;
        let (receipt, attempts) = (receipt(served.reply.receipt), served.attempts);
        Ok((Gathered { aggregate, missing: Vec::new(), receipt, attempts }, rest))
    }
}

fn missing(rest: &Scan, error: Error) -> Missing {
    let (start, end) = rest.bounds();
    let until = end.as_ref().map_or("the end".into(), |end| format!("\"{}\"", end.escape_ascii()));
    let message = format!(
        "the keys from \"{}\" to {until} cannot be read: {}",
        start.escape_ascii(),
        error.message
    );
    Missing { start, end, error: Error { message, ..error } }
}
