//! Scans, which read rows in key order across ranges.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{Aggregate, Error, KeySpan, KeyspaceId, Level, Reason, Result};
use tokio::time::Instant;

use crate::api::keyspace::{Keyspace, receipt};
use crate::api::run::{Call, Served};
use crate::api::warnings::filter_report;
use crate::model::answer::{Answer, unexpected_reply};
use crate::model::entry::{Entry, Row};
use crate::model::receipt::{Receipt, ReceiptDetail};
use crate::model::session::Session;
use crate::net::routes::{Route, Target};

/// The default number of rows in a page.
const LIMIT_DEFAULT: usize = 1000;
/// The maximum number of rows in one reply.
const PART_ROWS_MAX: usize = 10_000;
/// The maximum size of one reply's keys and values.
const PART_BYTES_MAX: u32 = 8 << 20;

/// The span and options of a scan. Run it with [`Keyspace::scan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    start: Bytes,
    end: Option<Bytes>,
    /// Becomes a bound when the scan starts, because only then is the direction known.
    after: Option<Bytes>,
    limit: Option<usize>,
    page_bytes: usize,
    reverse: bool,
    keys_only: bool,
    filter: Vec<String>,
    timeout_per_request: bool,
    snapshot: bool,
    /// Set if all pages must show one moment. Empty until the first page has named it.
    pub(super) pin: Option<Bytes>,
    /// Whether other scans read the same pin, so that the last page must not release it.
    pub(super) keeps_pin: bool,
    origin: Origin,
}

/// The kind of reply that one request of a scan needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartKind {
    /// It may end at the bound of any range.
    Ordinary,
    /// At strict, it crosses ranges as a snapshot if the node can assemble one.
    Full,
    /// It has all requested rows as a snapshot, or fails.
    Snapshot,
    /// At strict and sequential, it shows the moment of the scan's pin.
    Pinned,
    /// An ordinary one with marks, for the conditions of a transaction.
    Marked,
}

/// The name and id of the keyspace that earlier pages came from, if there were any.
#[derive(Debug, Clone, Default)]
struct Origin(Option<(String, KeyspaceId)>);

/// Scans are equal if they request the same rows, wherever they came from.
impl PartialEq for Origin {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Origin {}

impl Scan {
    /// Scans all keys.
    pub fn all() -> Self {
        Self::of(&KeySpan::all())
    }

    /// Scans the keys that start with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::of(&KeySpan::prefix(prefix.as_ref()))
    }

    /// Scans the keys from `start` (inclusive) to `end` (exclusive). If `end` is not greater than `start`,
    /// the scan fails with [`Reason::ScanSpanEmpty`].
    pub fn span(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        let end = Some(Bytes::copy_from_slice(end.as_ref()));
        Self { start: Bytes::copy_from_slice(start.as_ref()), end, ..Self::all() }
    }

    fn of(span: &KeySpan) -> Self {
        Self {
            start: Bytes::copy_from_slice(span.start()),
            end: span.end().map(Bytes::copy_from_slice),
            after: None,
            limit: None,
            page_bytes: usize::MAX,
            reverse: false,
            keys_only: false,
            filter: Vec::new(),
            timeout_per_request: false,
            snapshot: false,
            pin: None,
            keeps_pin: false,
            origin: Origin::default(),
        }
    }

    /// Sets the maximum number of rows in a page. The minimum is 1. The default is 1000, but all rows for a
    /// [snapshot](Scan::snapshot) and in a [transaction](crate::Tx::scan).
    #[must_use]
    pub fn limit(self, rows: usize) -> Self {
        Self { limit: Some(rows.max(1)), ..self }
    }

    /// Continues behind a key: with greater keys, or in a reverse scan with smaller ones. The key need not exist.
    /// An empty one has no effect, so it can stand for the first page.
    #[must_use]
    pub fn after(self, key: impl AsRef<[u8]>) -> Self {
        Self {
            after: Some(Bytes::copy_from_slice(key.as_ref())).filter(|key| !key.is_empty()),
            ..self
        }
    }

    /// Reads the whole span, or its first [`Scan::limit`] rows, as they were at one moment. It needs the level strict
    /// or sequential. Beyond 10,000 rows or 8 MiB, the scan fails with [`Reason::BatchTooLarge`].
    #[must_use]
    pub fn snapshot(self) -> Self {
        Self { snapshot: true, ..self }
    }

    /// At strict and sequential, reads all pages as they were at one moment, however large the span is.
    ///
    /// Nodes keep that moment for 60 s after each page, or after [`Keyspace::keep_moment`]. If they have lost it, a page
    /// fails with [`Reason::PinLost`], and the scan must begin again. Read to the end or call
    /// [`Keyspace::release_moment`], because a node keeps only 64 moments.
    #[must_use]
    pub fn at_one_moment(self) -> Self {
        Self { pin: Some(Bytes::new()), ..self }
    }

    /// Whether this scan continues [at the moment](Scan::at_one_moment) of its earlier pages.
    pub fn has_moment(&self) -> bool {
        self.pin.as_ref().is_some_and(|pin| !pin.is_empty())
    }

    /// Ends a page once its keys and values reach this size. By default there is no limit.
    ///
    /// The limit is soft: the page includes the whole server reply that crosses it, which adds at most 8 MiB
    /// and one row.
    #[must_use]
    pub fn page_bytes(self, bytes: usize) -> Self {
        Self { page_bytes: bytes.max(1), ..self }
    }

    /// Applies the handle's timeout to each request instead of the whole page, so that a large page passes a slow
    /// link. One request returns about 1 MiB at most.
    #[must_use]
    pub fn timeout_per_request(self) -> Self {
        Self { timeout_per_request: true, ..self }
    }

    /// Scans in descending key order.
    #[must_use]
    pub fn reverse(self) -> Self {
        Self { reverse: true, ..self }
    }

    /// Omits the values. [`Row::value`] is then empty, and [`Row::typed`] is `None`.
    #[must_use]
    pub fn keys_only(self) -> Self {
        Self { keys_only: true, ..self }
    }

    /// Keeps only the rows for which a comparison holds, such as `/total>100`. Up to eight calls add up. Nodes
    /// evaluate them, and reject an invalid one with [`Reason::ArgumentInvalid`].
    ///
    /// A comparison is a field, one of `=`, `!=`, `<`, `<=`, `>` and `>=`, and a constant. The field is a JSON
    /// pointer into a register or a map, or empty for the whole value. The constant is a JSON number, string,
    /// boolean or null, and otherwise plain text.
    ///
    /// The handle's timeout then applies to each request, because a page may need many.
    #[must_use]
    pub fn filter(mut self, comparison: impl Into<String>) -> Self {
        self.filter.push(comparison.into());
        self.timeout_per_request()
    }

    pub(crate) fn bounds(&self) -> (Bytes, Option<Bytes>) {
        (self.start.clone(), self.end.clone())
    }

    pub(crate) fn row_limit(&self) -> Option<usize> {
        self.limit
    }

    pub(crate) fn is_reverse(&self) -> bool {
        self.reverse
    }

    pub(crate) fn has_values(&self) -> bool {
        !self.keys_only
    }

    pub(crate) fn has_filter(&self) -> bool {
        !self.filter.is_empty()
    }

    pub(crate) fn is_snapshot(&self) -> bool {
        self.snapshot
    }

    /// Whether an earlier page returned this scan.
    fn is_continued(&self) -> bool {
        self.origin.0.is_some()
    }

    pub(crate) fn forward(self) -> Self {
        Self { reverse: false, ..self }
    }

    /// Checks the span, and removes its keys up to [`Scan::after`]. `None`: no key is left.
    pub(crate) fn narrowed(mut self) -> Result<Option<Self>> {
        self.key_span()?;
        let Some(key) = self.after.take() else { return Ok(Some(self)) };
        match self.reverse {
            true => self.end = self.end.into_iter().chain([key]).min(),
            false => self.start = self.start.max(successor(&key)),
        }
        Ok(self.key_span().is_ok().then_some(self))
    }

    pub(crate) fn key_span(&self) -> Result<KeySpan> {
        let span = KeySpan::new(&self.start, self.end.as_deref());
        span.ok_or_else(|| empty_span(&self.start, self.end.as_deref().unwrap_or_default()))
    }

    pub(crate) async fn first_route(&self, keyspace: &Keyspace) -> Result<Arc<Route>> {
        let (target, deadline) =
            (Target::At(self.start.clone()), keyspace.deadline(Instant::now()));
        keyspace.client().inner.locate(keyspace.name(), &target, 0, deadline).await
    }

    /// Divides the keys into a forward scan for each range. After a failed lookup, the last scan has all the rest.
    pub(crate) async fn by_range(self, keyspace: &Keyspace) -> Result<Vec<Self>> {
        self.key_span()?;
        let (mut pieces, mut rest) = (Vec::new(), self.forward());
        while let Ok(route) = rest.first_route(keyspace).await
            && let Some(end) =
                route.end.clone().filter(|end| rest.end.as_ref().is_none_or(|last| end < last))
        {
            pieces.push(Self { end: Some(end.clone()), ..rest.clone() });
            rest.start = end;
        }
        pieces.push(rest);
        Ok(pieces)
    }

    /// Reads the next page from the handle's cache. `None` is a miss.
    pub(crate) fn read_cached(&self, keyspace: &Keyspace) -> Option<Answer<Scanned<Entry>>> {
        let cache = keyspace.options().cache.as_ref()?;
        if self.reverse
            || self.keys_only
            || self.snapshot
            || self.has_filter()
            || self.pin.is_some()
        {
            return None;
        }
        let (scan, limit) = (self.clone().narrowed().ok()??, self.limit.unwrap_or(LIMIT_DEFAULT));
        let hit = keyspace.scan_cached(&scan.key_span().ok()?, limit.saturating_add(1))?;
        Some(flag_receipt(hit.map(|(mut rows, level)| {
            let next = rows.split_off(limit.min(rows.len())).pop().map(|first| {
                let origin = Origin(Some((keyspace.name().to_owned(), cache.receipt.keyspace)));
                Self { start: first.key, origin, ..scan }
            });
            let not_closed = level == Level::Causal && (self.is_continued() || next.is_some());
            Scanned { rows, next, report: Aggregate::default(), not_closed }
        })))
    }

    /// Requests up to `rows` rows, or their aggregate, from the range that holds the next ones. Also returns the rest of
    /// the scan.
    pub(crate) async fn read_part(
        &self,
        keyspace: &Keyspace,
        kind: PartKind,
        rows: usize,
        reduce: Option<&v1::Reduction>,
        started: Instant,
    ) -> Result<(Served, v1::ScanResult, Option<Self>)> {
        if kind == PartKind::Snapshot {
            return self.request(keyspace, &|_| self.whole(rows), reduce, started).await;
        }
        let level = |route: &Route| keyspace.options().level.or(route.default_level);
        if kind == PartKind::Pinned {
            let part = |route: &Route| self.pinned_part(route, level(route), rows);
            let (served, page, rest) = self.request(keyspace, &part, reduce, started).await?;
            if self.has_moment() && page.pin.is_empty() {
                return Err(unexpected_reply("scan", false));
            }
            let pin = Some(page.pin.clone()).filter(|pin| !pin.is_empty());
            return Ok((served, page, rest.map(|rest| Self { pin, ..rest })));
        }
        let in_range = |route: &Route| v1::Scan {
            full_page: kind == PartKind::Full && level(route) == Some(Level::Strict),
            report_marks: kind == PartKind::Marked,
            ..self.part(route, rows)
        };
        // A strict or sequential scan requests all its keys, so that the node can read ahead.
        let was_widened = AtomicBool::new(false);
        let widened = |route: &Route| {
            let part = in_range(route);
            if !level(route).is_some_and(Level::writes_through_log) {
                return part;
            }
            was_widened.store(part.start != self.start || part.end != self.end, Ordering::Relaxed);
            v1::Scan { start: self.start.clone(), end: self.end.clone(), ..part }
        };
        match self.request(keyspace, &widened, reduce, started).await {
            Err(error)
                if error.reason == Reason::PermissionDenied
                    && was_widened.load(Ordering::Relaxed) => {}
            result => return result,
        }
        // A scan needs rights only in the ranges that it reaches.
        self.request(keyspace, &in_range, reduce, started).await
    }

    async fn request(
        &self,
        keyspace: &Keyspace,
        part: &(dyn Fn(&Route) -> v1::Scan + Sync),
        reduce: Option<&v1::Reduction>,
        started: Instant,
    ) -> Result<(Served, v1::ScanResult, Option<Self>)> {
        let is_query = reduce.is_some() || self.has_filter();
        let operation = |route: &Route| match part(route) {
            scan if is_query => Wire::Query(v1::Query {
                scan: Some(scan),
                filter: self.filter.clone(),
                reduce: reduce.cloned(),
            }),
            scan => Wire::Scan(scan),
        };
        let call = Call {
            target: self.target(),
            takes_pin: self.pin.as_ref().is_some_and(Bytes::is_empty),
            ..Call::read("scan", keyspace, &self.start, &operation)
        };
        let mut served =
            keyspace.client().inner.run(&call, started, keyspace.deadline(started)).await?;
        let part = part(&served.route);
        let Some(v1::reply::Result::Scan(page)) = served.reply.result.take() else {
            return Err(unexpected_reply("scan", false));
        };
        let rest = self.rest_after(&part, page.resume.clone())?;
        let limit = if part.limit == 0 { usize::MAX } else { part.limit as usize };
        let is_cut_short = rest.is_some() && page.rows.len() < limit;
        let is_no_snapshot = part.snapshot && (is_cut_short || !page.snapshot);
        let lacks_marks = part.report_marks && page.marks.is_empty();
        if page.rows.len() > limit || is_no_snapshot || lacks_marks {
            return Err(unexpected_reply("scan", false));
        }
        Ok((served, page, rest))
    }

    /// The range that holds the next rows.
    pub(crate) fn target(&self) -> Target {
        if self.reverse {
            Target::Below { start: self.start.clone(), end: self.end.clone() }
        } else {
            Target::At(self.start.clone())
        }
    }

    /// The part of the scan that lies in a range.
    fn part(&self, route: &Route, rows: usize) -> v1::Scan {
        let end = match (&self.end, &route.end) {
            (Some(a), Some(b)) => Some(a.min(b).clone()),
            (a, b) => a.clone().or_else(|| b.clone()),
        };
        v1::Scan {
            start: self.start.clone().max(route.start.clone()),
            end,
            limit: rows.min(PART_ROWS_MAX) as u32,
            reverse: self.reverse,
            keys_only: self.keys_only,
            ..v1::Scan::default()
        }
    }

    /// The request for a page at one moment. A node without pins reads the first one as a full page.
    fn pinned_part(&self, route: &Route, level: Option<Level>, rows: usize) -> v1::Scan {
        if !self.has_moment() && level.is_some_and(|level| !level.writes_through_log()) {
            return self.part(route, rows);
        }
        v1::Scan {
            start: self.start.clone(),
            end: self.end.clone(),
            full_page: !self.has_moment() && level == Some(Level::Strict),
            pin: self.pin.clone(),
            keep_pin: self.keeps_pin,
            ..self.part(route, rows)
        }
    }

    /// The kind of request that continues this scan. Without a pin, several parts are no snapshot, so the cheapest kind
    /// is enough.
    pub(crate) fn continuing_kind(&self) -> PartKind {
        if self.has_moment() { PartKind::Pinned } else { PartKind::Ordinary }
    }

    /// Reads at most one key, to renew the pin or else to release it.
    pub(crate) async fn touch_pin(&self, keyspace: &Keyspace, keeps_pin: bool) -> Result<()> {
        let end = if keeps_pin { self.end.clone() } else { Some(successor(&self.start)) };
        let scan = Self { end, keys_only: true, filter: Vec::new(), keeps_pin, ..self.clone() };
        scan.read_part(keyspace, PartKind::Pinned, 1, None, Instant::now()).await.map(drop)
    }

    /// The request for a snapshot of the first `rows` rows.
    fn whole(&self, rows: usize) -> v1::Scan {
        v1::Scan {
            start: self.start.clone(),
            end: self.end.clone(),
            // A higher limit is never reached: either all rows fit, or the scan fails.
            limit: if rows <= PART_ROWS_MAX { rows as u32 } else { 0 },
            reverse: self.reverse,
            keys_only: self.keys_only,
            max_bytes: PART_BYTES_MAX,
            snapshot: true,
            ..v1::Scan::default()
        }
    }

    /// Returns the rest of the scan after the reply to `part`, or `None` if the scan is complete. `resume` is
    /// set if the server stopped before the end of the part.
    ///
    /// # Errors
    /// If `resume` is outside the part, which would repeat or skip rows.
    pub(crate) fn rest_after(
        &self,
        part: &v1::Scan,
        resume: Option<Bytes>,
    ) -> Result<Option<Self>> {
        let is_in_part = |resume: &Bytes| {
            part.start <= *resume && part.end.as_ref().is_none_or(|end| resume <= end)
        };
        if !resume.as_ref().is_none_or(is_in_part) {
            return Err(unexpected_reply("scan", false));
        }
        let mut rest = self.clone();
        if self.reverse {
            let reached = resume.unwrap_or_else(|| part.start.clone());
            // Nothing is left once the scan reaches its lower bound.
            let has_more = reached > self.start;
            rest.end = Some(reached);
            return Ok(has_more.then_some(rest));
        }
        let Some(reached) = resume.or_else(|| part.end.clone()) else { return Ok(None) };
        let has_more = self.end.as_ref().is_none_or(|end| reached < *end);
        rest.start = reached;
        Ok(has_more.then_some(rest))
    }
}

/// One page of a scan's rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The rows in scan order, up to [`Scan::limit`] and [`Scan::page_bytes`].
    pub rows: Vec<Row>,
    /// The scan for the next page, or `None` if the scan is complete. The next page may be empty.
    pub next: Option<Scan>,
}

/// One page, with rows of any form.
pub(crate) struct Scanned<T> {
    pub(crate) rows: Vec<T>,
    pub(crate) next: Option<Scan>,
    /// Reports on the filter, and on whether the page is a snapshot.
    pub(crate) report: Aggregate,
    pub(crate) not_closed: bool,
}

/// Copies a page's `not_closed` to its receipt.
fn flag_receipt<T>(mut answer: Answer<Scanned<T>>) -> Answer<Scanned<T>> {
    if let Some(receipt) = &mut answer.receipt {
        receipt.not_closed = answer.value.not_closed;
    }
    answer
}

/// Whether a part was served at causal. Without a receipt, a fallback is invisible, so an accepted level counts.
fn may_be_causal(keyspace: &Keyspace, served: &Served) -> bool {
    let options = keyspace.options();
    match &served.reply.receipt {
        Some(receipt) => receipt.level_given() == v1::Level::Causal,
        None => {
            options.level.or(served.route.default_level) == Some(Level::Causal)
                || options.accept.contains(&Level::Causal)
        }
    }
}

/// The smallest key above `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The report of a span without keys, which is the same at every moment.
pub(crate) fn empty_report() -> Aggregate {
    let mut report = Aggregate::default();
    report.snapshot = true;
    report
}

/// The error for a span without keys.
pub(crate) fn empty_span(start: &[u8], end: &[u8]) -> Error {
    let (start, end) = (start.escape_ascii(), end.escape_ascii());
    let message = format!("the end \"{end}\" is not greater than the start \"{start}\": swap them");
    Error::new(Reason::ScanSpanEmpty, message)
}

/// Reads range after range until the page is full or the span ends.
pub(crate) async fn run<T>(
    keyspace: &Keyspace,
    scan: Scan,
    convert: impl Fn(Row, Option<v1::Expiry>) -> Result<T>,
) -> Result<Answer<Scanned<T>>> {
    let started = Instant::now();
    let pinned = match &scan.origin.0 {
        Some((name, id)) if name == keyspace.name() => keyspace.for_call().pinned_to(*id),
        _ => keyspace.for_call().pinned(),
    };
    let keyspace = &pinned;
    // The parts are consecutive reads, so they share a session, a temporary one if the handle has none. At
    // the causal level, a part may have dependencies in the next range that this region lacks. The receipt
    // then reports `not_closed`.
    let may_be_local = |level: &Level| matches!(level, Level::Causal | Level::Eventual);
    let options = keyspace.options();
    let own_session = options.session.is_none() && !options.accept.iter().any(may_be_local);
    let mut of_parts = match own_session {
        true => keyspace.clone().with_session(Session::new()),
        false => keyspace.clone(),
    };
    let is_requested = !own_session || keyspace.options().receipt != ReceiptDetail::None;
    let Some(scan) = scan.narrowed()? else {
        let empty =
            Scanned { rows: Vec::new(), next: None, report: empty_report(), not_closed: false };
        return Ok(Answer::without_request(empty));
    };
    let (mut kind, limit_default) = match scan.snapshot {
        true => (PartKind::Snapshot, usize::MAX),
        false if scan.pin.is_some() && options.moment.is_none() => {
            (PartKind::Pinned, LIMIT_DEFAULT)
        }
        false => (PartKind::Full, LIMIT_DEFAULT),
    };
    let (limit, page_bytes) = (scan.limit.unwrap_or(limit_default), scan.page_bytes);
    let mut rows: Vec<T> = Vec::new();
    let mut bytes = 0usize;
    let (mut attempts, mut report) = (0, Aggregate::default());
    let mut so_far: Option<Receipt> = None;
    let (mut has_several_parts, mut not_closed) = (scan.is_continued(), false);
    let mut rest = scan;
    loop {
        let wanted = limit - rows.len();
        let began = if rest.timeout_per_request { Instant::now() } else { started };
        let (served, result, next) = rest.read_part(&of_parts, kind, wanted, None, began).await?;
        report.merge(filter_report(&result));
        report.snapshot = result.snapshot && kind != PartKind::Ordinary;
        attempts += served.attempts;
        // A node sees only the part in its range, and cannot know that the scan has others.
        has_several_parts |= next.is_some();
        not_closed |= served.not_closed || (has_several_parts && may_be_causal(keyspace, &served));
        let level = keyspace.options().level.or(served.route.default_level);
        if own_session && level.is_some_and(|level| may_be_local(&level)) {
            of_parts = keyspace.clone();
        }
        so_far = match (so_far, receipt(served.reply.receipt)) {
            (Some(so_far), Some(part)) => Some(so_far.with_part(part)),
            (_, part) => part,
        };
        let had = rows.len();
        for row in result.rows {
            let expiry = row.expiry;
            let row = Row::from_wire(row)?;
            bytes = bytes.saturating_add(row.key.len() + row.size());
            rows.push(convert(row, expiry)?);
        }
        let page_ends = rows.len() == limit || bytes >= page_bytes || next.is_none();
        if page_ends {
            let origin = Origin(Some((keyspace.name().to_owned(), served.route.keyspace)));
            let next = next.map(|next| Scan { origin, ..next });
            return Ok(flag_receipt(Answer {
                value: Scanned { rows, next, report, not_closed },
                receipt: so_far.filter(|_| is_requested),
                token: if is_requested { served.reply.token } else { Bytes::new() },
                attempts,
                latency: started.elapsed(),
            }));
        }
        let next = next.expect("the page has not ended");
        if next == rest && rows.len() == had {
            // Without progress, the loop would never end.
            return Err(unexpected_reply("scan", false));
        }
        (kind, rest) = (next.continuing_kind(), next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_only_narrows_the_span_in_the_direction_of_the_scan() {
        for (key, forward, reverse) in [
            ("", Some(("d", "m")), Some(("d", "m"))),
            ("a", Some(("d", "m")), None),
            ("d", Some(("d\0", "m")), None),
            ("g", Some(("g\0", "m")), Some(("d", "g"))),
            ("z", None, Some(("d", "m"))),
        ] {
            let (scan, span) =
                (Scan::span("d", "m").after(key), |(start, end)| Scan::span(start, end));
            assert_eq!(scan.clone().narrowed(), Ok(forward.map(span)));
            assert_eq!(scan.reverse().narrowed(), Ok(reverse.map(span).map(Scan::reverse)));
        }
    }

    #[test]
    fn a_scan_resumes_within_its_span_or_fails() {
        let part = v1::Scan { start: "d".into(), end: Some("m".into()), ..v1::Scan::default() };
        let next = |scan: Scan, resume: &'static str| scan.rest_after(&part, Some(resume.into()));
        let (forward, reverse) = (Scan::span("d", "z"), Scan::span("a", "m").reverse());
        assert_eq!(next(forward.clone(), "g"), Ok(Some(Scan::span("g", "z"))));
        assert_eq!(next(reverse.clone(), "g"), Ok(Some(Scan::span("a", "g").reverse())));
        for scan in [forward, reverse] {
            assert!(next(scan.clone(), "c").is_err() && next(scan, "n").is_err());
        }
    }
}
