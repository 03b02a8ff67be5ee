//! Scans, which read rows in key order across ranges.

use bytes::Bytes;
use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, KeyspaceId, Level, Reason, Result, WriteTime};
use tokio::time::Instant;

use crate::answer::{Answer, unexpected_reply};
use crate::keyspace::{Keyspace, receipt};
use crate::receipt::{Receipt, ReceiptDetail};
use crate::routes::{Route, Target};
use crate::run::Call;
use crate::session::Session;
use crate::typed::TypedValue;

/// The default number of rows in a page.
const LIMIT_DEFAULT: usize = 1000;
/// The maximum number of rows in one reply.
const PART_ROWS_MAX: usize = 10_000;

/// The span and options of a scan. Run it with [`Keyspace::scan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    start: Bytes,
    end: Option<Bytes>,
    limit: usize,
    page_bytes: usize,
    reverse: bool,
    keys_only: bool,
    origin: Origin,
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
            limit: LIMIT_DEFAULT,
            page_bytes: usize::MAX,
            reverse: false,
            keys_only: false,
            origin: Origin::default(),
        }
    }

    /// Sets the maximum number of rows in a page. The default is 1000, and the minimum is 1.
    #[must_use]
    pub fn limit(self, rows: usize) -> Self {
        Self { limit: rows.max(1), ..self }
    }

    /// Ends a page once its keys and values reach this size. By default there is no limit.
    ///
    /// The limit is soft: the page includes the whole server reply that crosses it, which adds at most 8 MiB
    /// and one row.
    #[must_use]
    pub fn page_bytes(self, bytes: usize) -> Self {
        Self { page_bytes: bytes.max(1), ..self }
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

    /// The range that holds the next rows.
    pub(crate) fn target(&self) -> Target {
        if self.reverse {
            Target::Below { start: self.start.clone(), end: self.end.clone() }
        } else {
            Target::At(self.start.clone())
        }
    }

    /// The part of the scan that a range holds.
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
            max_bytes: 0,
        }
    }

    /// Returns the rest of the scan after the reply to `part`, or `None` if the scan is complete. `resume` is
    /// set if the server stopped before the end of the part.
    ///
    /// # Errors
    /// If `resume` is outside the part, which would repeat or skip rows.
    pub(crate) fn after(&self, part: &v1::Scan, resume: Option<Bytes>) -> Result<Option<Self>> {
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

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The key.
    pub key: Bytes,
    /// The value in a register keyspace. Empty with [`Scan::keys_only`].
    pub value: Bytes,
    /// The value in a keyspace of any other type. `None` with [`Scan::keys_only`].
    pub typed: Option<TypedValue>,
    /// The value's version.
    pub version: WriteTime,
}

impl FromWire<v1::Row> for Row {
    fn from_wire(wire: v1::Row) -> Result<Self> {
        let version = wire.version.as_ref().ok_or_else(|| unexpected_reply("scan", false))?;
        let version = WriteTime::from_wire(version)?;
        let typed = wire.typed.map(TypedValue::from_wire).transpose()?;
        Ok(Self { key: wire.key, value: wire.value, typed, version })
    }
}

impl Row {
    /// The approximate size of the value, in bytes.
    fn size(&self) -> usize {
        self.value.len() + self.typed.as_ref().map_or(0, TypedValue::size)
    }
}

/// The error for a span without keys.
pub(crate) fn empty_span(start: &[u8], end: &[u8]) -> Error {
    let (start, end) = (start.escape_ascii(), end.escape_ascii());
    let message = format!("the end \"{end}\" is not greater than the start \"{start}\": swap them");
    Error::new(Reason::ScanSpanEmpty, message)
}

/// Reads range after range until the page is full or the span ends. One deadline applies to the whole page.
/// Returns the converted rows, and the scan for the next page.
pub(crate) async fn run<T>(
    keyspace: &Keyspace,
    scan: Scan,
    convert: impl Fn(Row, Option<v1::Expiry>) -> Result<T>,
) -> Result<Answer<(Vec<T>, Option<Scan>)>> {
    let client = &keyspace.client().inner;
    let started = Instant::now();
    let deadline = keyspace.deadline(started);
    let pinned = match &scan.origin.0 {
        Some((name, id)) if name == keyspace.name() => keyspace.clone().pinned_to(*id),
        _ => keyspace.clone().pinned(),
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
    if KeySpan::new(&scan.start, scan.end.as_deref()).is_none() {
        return Err(empty_span(&scan.start, &scan.end.unwrap_or_default()));
    }
    let (limit, page_bytes) = (scan.limit, scan.page_bytes);
    let mut rows: Vec<T> = Vec::new();
    let mut bytes = 0usize;
    let mut attempts = 0;
    let mut so_far: Option<Receipt> = None;
    let mut rest = scan;
    loop {
        let wanted = limit - rows.len();
        let call = Call {
            name: "scan",
            keyspace: &of_parts,
            target: rest.target(),
            write: false,
            conditional: false,
            ttl_ms: None,
            creates_keyspace: false,
            unsettled: None,
            operation: &|route| v1::command::Operation::Scan(rest.part(route, wanted)),
        };
        let served = client.run(&call, started, deadline).await?;
        attempts += served.attempts;
        let level = keyspace.options().level.or(served.route.default_level);
        if own_session && level.is_some_and(|level| may_be_local(&level)) {
            of_parts = keyspace.clone();
        }
        let Some(v1::reply::Result::Scan(result)) = served.reply.result else {
            return Err(unexpected_reply("scan", false));
        };
        if result.rows.len() > wanted {
            return Err(unexpected_reply("scan", false));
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
        let next = rest.after(&rest.part(&served.route, wanted), result.resume)?;
        let page_ends = rows.len() == limit || bytes >= page_bytes || next.is_none();
        if page_ends {
            let origin = Origin(Some((keyspace.name().to_owned(), served.route.keyspace)));
            let next = next.map(|next| Scan { origin, ..next });
            return Ok(Answer {
                value: (rows, next),
                receipt: so_far.filter(|_| is_requested),
                token: if is_requested { served.reply.token } else { Bytes::new() },
                attempts,
                latency: started.elapsed(),
            });
        }
        let next = next.expect("the page has not ended");
        if next == rest && rows.len() == had {
            // Without progress, the loop would never end.
            return Err(unexpected_reply("scan", false));
        }
        rest = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_resumes_within_its_span_or_fails() {
        let part = v1::Scan { start: "d".into(), end: Some("m".into()), ..v1::Scan::default() };
        let next = |scan: Scan, resume: &'static str| scan.after(&part, Some(resume.into()));
        let (forward, reverse) = (Scan::span("d", "z"), Scan::span("a", "m").reverse());
        assert_eq!(next(forward.clone(), "g"), Ok(Some(Scan::span("g", "z"))));
        assert_eq!(next(reverse.clone(), "g"), Ok(Some(Scan::span("a", "g").reverse())));
        for scan in [forward, reverse] {
            assert!(next(scan.clone(), "c").is_err() && next(scan, "n").is_err());
        }
    }
}
