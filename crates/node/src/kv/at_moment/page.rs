//! Reads a snapshot or a full page at a moment, over the bounds of ranges.
//!
//! Several ranges are read at once, and their rows are added in the order of the scan. A page reads one row more than it
//! returns, which shows whether the span has more.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use latitude_consistency::Moment;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, RoutingKey};
use tokio::time::timeout_at;

use super::{Parts, Read, moment_of, runs_again};
use crate::kv::deadlines::Wait;
use crate::kv::read::page::SHORT_ROWS_MAX;
use crate::kv::read::{rest_of_span, size_of_rows, truncate_page};
use crate::kv::request::Scan;

/// The most ranges that are read at once.
const CONCURRENT_MAX: usize = 64;
/// A snapshot that asks for more rows than this reads that many ranges from the start.
const WIDE_ROWS_MIN: usize = 1000;
/// A range that is read in advance may return this many bytes, even if that exceeds its share of the page.
const SHARE_MIN: usize = 64 << 10;
/// After a failed part, the wait for those in flight. They then share the next run.
const OTHER_PARTS: Wait = Wait { fixed: Duration::from_millis(100), round_trips: 2 };

/// Keys within one range of the directory, and the most rows and bytes to read there.
struct Piece {
    span: KeySpan,
    rows_max: usize,
    bytes_max: usize,
    /// Whether `bytes_max` is all the room that the page has left.
    has_all_room: bool,
}

/// The rows so far.
struct Page<'a> {
    scan: &'a Scan,
    rows: Vec<v1::Row>,
    bytes: usize,
    /// The number of rows within the limits of the scan.
    fitting: usize,
}

impl Page<'_> {
    fn add(&mut self, rows: Vec<v1::Row>) {
        for row in rows {
            let fits = self.rows.len() < self.scan.rows_max && self.bytes < self.scan.bytes_max;
            self.fitting += usize::from(fits);
            self.bytes += size_of_rows(std::slice::from_ref(&row));
            self.rows.push(row);
        }
    }

    fn has_spare_row(&self) -> bool {
        self.rows.len() > self.fitting
    }

    /// A piece that shares the remaining bytes with others.
    fn piece(&self, span: KeySpan, sharers: usize) -> Piece {
        let left = self.scan.bytes_max.saturating_sub(self.bytes) + 1;
        let rows_max = self.scan.rows_max - self.fitting + 1;
        let bytes_max = (left / sharers).max(left.min(SHARE_MIN));
        Piece { span, rows_max, bytes_max, has_all_room: bytes_max == left }
    }

    fn end(self, resume: Option<Bytes>) -> v1::ScanResult {
        let mut page =
            v1::ScanResult { rows: self.rows, resume, snapshot: true, ..v1::ScanResult::default() };
        truncate_page(&mut page, self.fitting, self.scan);
        page
    }
}

impl Read<'_> {
    /// Reads the page once. There is a result only if its ranges agree on the time.
    pub(super) async fn page(
        &self,
        scan: &Scan,
        moment: &Moment,
        parts: &mut Parts,
    ) -> Result<Option<v1::reply::Result>, Error> {
        let mut page = Page { scan, rows: Vec::new(), bytes: 0, fitting: 0 };
        let (mut unread, mut running) = (Some(scan.span.clone()), FuturesOrdered::new());
        // The page may end in any range, so it reads only as far ahead as it has come.
        let is_long = scan.rows_max > SHORT_ROWS_MAX;
        let mut width = match scan.is_snapshot() && scan.rows_max > WIDE_ROWS_MIN {
            true => CONCURRENT_MAX,
            false => 1 + usize::from(is_long),
        };
        // The range and the resume key of a part that has ended early for no visible reason.
        let mut stalled = None;
        let resume = loop {
            while running.len() < width
                && let Some(span) = unread.take()
            {
                let (first, rest) = self.first_range_of(&span, scan.reverse)?;
                running.push_back(self.read_piece(scan, page.piece(first, width), moment));
                unread = rest;
            }
            let Some(part) = running.next().await else { break None };
            let (piece, reply) = part?;
            if runs_again(&reply) {
                let crosses_regions = lacks_leader(&reply);
                parts.add(reply)?;
                let until = OTHER_PARTS.deadline(&self.kv.cluster.peers);
                while let Ok(Some(Ok((_, reply)))) = timeout_at(until, running.next()).await {
                    // A range that the page may never reach must not take the cut to another region.
                    if crosses_regions || !lacks_leader(&reply) {
                        parts.add(reply)?;
                    }
                }
                return Ok(None);
            }
            let range = reply.receipt.as_ref().map(|receipt| receipt.range_id);
            // After a split, another range has the next keys. Otherwise the part has met too many deleted ones.
            if let Some((_, resume)) = stalled.take().filter(|(earlier, _)| *earlier == range) {
                break Some(resume);
            }
            let Some(v1::reply::Result::Scan(part)) = parts.add(reply)? else { return Ok(None) };
            let is_short = piece.has_all_room
                && part.rows.len() < piece.rows_max.min(scan.rows_max)
                && size_of_rows(&part.rows) < piece.bytes_max.min(scan.bytes_max);
            let widens = is_long || part.rows.is_empty();
            page.add(part.rows);
            if page.has_spare_row() {
                break None;
            }
            match part.resume {
                Some(resume) => {
                    if let Some(rest) = rest_of_span(&piece.span, &resume, scan.reverse) {
                        running.push_front(self.read_piece(scan, page.piece(rest, 1), moment));
                        stalled = is_short.then_some((range, resume));
                    }
                }
                None if widens => width = CONCURRENT_MAX.min(width + 2),
                None => {}
            }
        };
        Ok(parts.agree().then(|| v1::reply::Result::Scan(page.end(resume))))
    }

    /// Splits a span into the keys of its first range and the rest.
    fn first_range_of(
        &self,
        span: &KeySpan,
        reverse: bool,
    ) -> Result<(KeySpan, Option<KeySpan>), Error> {
        let range = self.range_at(start_of(span, reverse))?;
        let first = span.intersection(&range.span).expect("the range has the span's first key");
        Ok((first, span.without(&range.span).next()))
    }

    async fn read_piece(
        &self,
        scan: &Scan,
        piece: Piece,
        moment: &Moment,
    ) -> Result<(Piece, v1::Reply), Error> {
        let wire = v1::Scan {
            start: Bytes::copy_from_slice(piece.span.start()),
            end: piece.span.end().map(Bytes::copy_from_slice),
            limit: piece.rows_max as u32,
            max_bytes: piece.bytes_max as u32,
            reverse: scan.reverse,
            keys_only: scan.keys_only && scan.query.is_none(),
            ..v1::Scan::default()
        };
        let range = self.range_at(start_of(&piece.span, scan.reverse))?;
        let reply = self.send(&range, Some(v1::command::Operation::Scan(wire)), moment).await?;
        Ok((piece, reply))
    }
}

fn start_of(span: &KeySpan, reverse: bool) -> RoutingKey<'_> {
    match reverse {
        true => span.end().map_or(RoutingKey::Last, RoutingKey::Below),
        false => RoutingKey::At(span.start()),
    }
}

/// Whether a part asks for a cut with another leader.
fn lacks_leader(reply: &v1::Reply) -> bool {
    moment_of(reply).is_ok_and(|moment| moment.cut().is_some_and(|cut| !cut.missing().is_empty()))
}
