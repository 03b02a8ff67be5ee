//! Applies a filter or an aggregate to one page of a scan.
//!
//! The page is read like that of any scan, so it has the same guarantees. Both steps run on the engine's background
//! threads, few at a time, and yield the core often, so that they do not delay gets.

use std::sync::Arc;
use std::time::Duration;

use latitude_range::{Query, Value};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::typed_value::Value as Typed;
use latitude_types::{Aggregate, Error, KeyspaceId, Level, Reason};
use tokio::time::{Instant, timeout_at};

use crate::kv::Kv;
use crate::kv::request::{Operation, Scan};
use crate::kv::serve::{Answer, Serving};

/// The most rows and bytes that one page reads, whatever it returns.
pub(super) const PAGE_ROWS: usize = 2048;
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// A query yields the core after this many bytes of rows, which take about 0.1 ms. Each row counts as
/// [`ROW_BYTES`] more than it has.
const SLICE_BYTES: usize = 64 << 10;
const ROW_BYTES: usize = 1 << 10;
/// Longer than a get takes, and shorter than a time slice.
const LONG_WAIT: Duration = Duration::from_millis(1);

/// Returns a function to call with the bytes of each row, which lets waiting threads run.
///
/// Linux lets a running thread finish its time slice of milliseconds, even at the lowest nice value. A get wakes
/// several threads, and could wait for a slice each time. `SCHED_IDLE` avoids that too, but would starve queries on a
/// busy machine, possibly while they hold a lock of the store.
///
/// A thread that is always busy keeps the core for a whole slice. So after a [`LONG_WAIT`], the query works for as
/// long as it has waited.
pub(super) fn yielding() -> impl FnMut(usize) {
    let (mut since_yield, mut works_until) = (0, Instant::now());
    move |bytes| {
        since_yield += ROW_BYTES + bytes;
        if since_yield < SLICE_BYTES {
            return;
        }
        since_yield = 0;
        let start = Instant::now();
        if start >= works_until {
            std::thread::yield_now();
            let waited = start.elapsed();
            if waited >= LONG_WAIT {
                works_until = start + 2 * waited;
            }
        }
    }
}

impl Serving<'_> {
    /// The request's scan and its query, if it has one.
    pub(super) fn query(&self) -> Option<(&Scan, &Arc<Query>)> {
        let Operation::Scan(scan) = &self.request.operation else { return None };
        Some((scan, scan.query.as_ref()?))
    }

    /// Runs a step of a query when it is its turn.
    pub(super) async fn in_background<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        in_background(self.kv, self.handle.record.keyspace, self.give_up_at(), step).await
    }

    /// Replaces the rows of a page with the result of the request's query, if it has one.
    pub(super) async fn apply_query(&self, answer: &mut Answer) -> Result<(), Error> {
        let (Some((scan, _)), v1::reply::Result::Scan(page)) = (self.query(), &mut answer.result)
        else {
            return Ok(());
        };
        apply(self.kv, self.handle.record.keyspace, self.give_up_at(), scan, page).await?;
        answer.receipt.not_closed |=
            self.request.plan.level == Level::Causal && page.resume.is_some();
        Ok(())
    }
}

/// Runs a step of a query or of a long read when it is the turn of its keyspace.
pub(super) async fn in_background<T: Send + 'static>(
    kv: &Kv,
    keyspace: KeyspaceId,
    until: Instant,
    step: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let done = kv.host.heavy_work.run(keyspace, step);
    timeout_at(until, done).await.map_err(|_| {
        let message =
            "the deadline passed while the query waited for others: retry, or use a longer timeout";
        Error::new(Reason::DeadlineExceeded, message)
    })
}

/// Replaces the rows of a page with the result of its scan's query, if it has one.
pub(super) async fn apply(
    kv: &Kv,
    keyspace: KeyspaceId,
    until: Instant,
    scan: &Scan,
    page: &mut v1::ScanResult,
) -> Result<(), Error> {
    let Some(query) = scan.query.clone() else { return Ok(()) };
    let (read, limit, reverse) = (std::mem::take(page), scan.limit, scan.reverse);
    let evaluated = move || evaluate(read, &query, limit, reverse);
    *page = in_background(kv, keyspace, until, evaluated).await??;
    for row in page.rows.iter_mut().filter(|_| scan.keys_only) {
        (row.value, row.typed) = Default::default();
    }
    Ok(())
}

fn evaluate(
    mut page: v1::ScanResult,
    query: &Query,
    limit: usize,
    reverse: bool,
) -> Result<v1::ScanResult, Error> {
    let (read, mut aggregate) = (std::mem::take(&mut page.rows), Aggregate::default());
    page.bytes_read = read.iter().map(|row| prost::Message::encoded_len(row) as u64).sum();
    let mut on_row = yielding();
    for row in read {
        on_row(row.value.len());
        if let Some(last) = page.rows.last().filter(|_| page.rows.len() == limit) {
            page.resume = Some(if reverse {
                last.key.clone()
            } else {
                [&last.key[..], &[0]].concat().into()
            });
            break;
        }
        if query.visit(&row.key, &value_of(&row), &mut aggregate)? && !query.aggregates() {
            page.rows.push(row);
        }
    }
    query.finish(&mut aggregate);
    page.skipped = aggregate.skipped;
    page.aggregate = query.aggregates().then(|| aggregate.to_wire());
    (page.incomparable, page.warnings) = (aggregate.incomparable, aggregate.warnings);
    Ok(page)
}

fn value_of(row: &v1::Row) -> Value {
    let Some(v1::TypedValue { value, exact_counter }) = &row.typed else {
        return Value::Register(Some(row.value.clone()));
    };
    match value {
        Some(Typed::Counter(sum)) => {
            Value::Counter(Some(exact_counter.parse().unwrap_or(i128::from(*sum))))
        }
        Some(Typed::Flag(on)) => Value::Flag(*on),
        Some(Typed::Map(map)) => {
            Value::Map(map.fields.iter().map(|of| (of.field.clone(), of.value.clone())).collect())
        }
        // These types have no fields.
        Some(Typed::Set(_) | Typed::Siblings(_)) | None => Value::Register(None),
    }
}
