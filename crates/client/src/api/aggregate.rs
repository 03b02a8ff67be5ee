//! Aggregates, which nodes compute page by page, in several ranges at once.

use bytes::Bytes;
use futures::StreamExt;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Aggregate, Error, Reason, Result};
use tokio::time::Instant;

use crate::api::keyspace::{Keyspace, receipt};
use crate::api::scan::Scan;
use crate::api::warnings::{filter_report, log_once};
use crate::model::answer::{Answer, unexpected_reply};
use crate::model::receipt::Receipt;
use crate::model::session::Session;

/// The most ranges that are read at a time.
const RANGES_AT_ONCE: usize = 8;
/// The same in a cluster of several regions, where a read mostly waits for the network.
const RANGES_AT_ONCE_IN_REGIONS: usize = 32;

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

impl Gathered {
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
    /// Each page of rows is a read at the handle's level, with the handle's timeout. Each key counts at most once,
    /// but the whole is not a snapshot. If a range cannot be read, the error names its keys.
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

    /// Like [`Keyspace::aggregate`], but leaves out the ranges that are unavailable, and returns their keys.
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
        let (started, keyspace, seen) = (Instant::now(), self.clone().pinned(), Session::new());
        let pieces = scan.by_range(&keyspace).await?;
        let pieces =
            futures::stream::iter(pieces).map(|piece| keyspace.reduce(piece, reduce, &seen));
        let (mut pieces, mut all) =
            (pieces.buffer_unordered(self.ranges_at_once()), Gathered::default());
        while let Some(piece) = pieces.next().await {
            let piece = piece?;
            if let Some(missing) = piece.missing.first().filter(|_| !is_partial) {
                return Err(missing.error.clone());
            }
            all.merge(piece, reduce)?;
        }
        self.options().session.iter().try_for_each(|session| session.join(&seen))?;
        all.missing.sort_by(|a, b| a.start.cmp(&b.start));
        Ok(Answer {
            value: (all.aggregate, all.missing),
            receipt: all.receipt,
            token: seen.to_send().token,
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

    /// Reads the pages of a scan one after another. Each starts from the handle's session, and is added to `seen`.
    async fn reduce(&self, scan: Scan, reduce: &Reduce, seen: &Session) -> Result<Gathered> {
        let (mut gathered, mut next) = (Gathered::default(), Some(scan));
        while let Some(rest) = next {
            let (own, session) = (self.options().session.as_ref(), Session::new());
            own.iter().try_for_each(|own| session.join(own))?;
            let (keyspace, started) = (self.clone().with_session(session.clone()), Instant::now());
            let page = rest.read_part(&keyspace, usize::MAX, Some(&reduce.0), started).await;
            let (served, page, following) = match page {
                Ok(page) => page,
                Err(error) if error.is_retryable() || error.reason == Reason::DeadlineExceeded => {
                    gathered.missing.push(missing(&rest, error));
                    break;
                }
                Err(error) => {
                    if let (Some(own), Reason::TokenForeign) = (own, error.reason) {
                        own.refused(&own.to_send(), &error);
                    }
                    return Err(error);
                }
            };
            seen.join(&session)?;
            let report = filter_report(&page);
            next = following;
            let aggregate = page.aggregate.filter(|_| next.as_ref() != Some(&rest));
            let mut aggregate = Aggregate::from_wire(
                aggregate.ok_or_else(|| unexpected_reply("aggregate", false))?,
            )?;
            aggregate.merge(report);
            let (receipt, attempts) = (receipt(served.reply.receipt), served.attempts);
            gathered
                .merge(Gathered { aggregate, missing: Vec::new(), receipt, attempts }, reduce)?;
        }
        Ok(gathered)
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
