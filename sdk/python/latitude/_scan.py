"""Reads a span page by page: for a scan, an aggregate or a transaction."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, replace

from ._span import Span
from ._warn import warn
from .errors import LatitudeError, invalid
from .ops import Data
from .results import Entry, Receipt
from .v1 import latitude_pb2 as pb

ReadPage = Callable[[pb.Scan], Awaitable[pb.Reply]]

# The most times that an aggregate begins, if nodes lose its moment.
RUNS_MAX = 3
_PAGE_ROWS = 1000
# The most rows of a snapshot, and of a scan in a transaction.
_ROWS_MAX = 10_000
# The most bytes of keys and values that a range checks for a transaction.
_BYTES_MAX = 4 << 20


@dataclass(frozen=True, slots=True)
class Scan:
    """The rows that a caller requests."""

    span: Span
    reverse: bool = False
    keys_only: bool = False
    limit: int | None = None

    @property
    def is_done(self) -> bool:
        return not self.span or (self.limit is not None and self.limit <= 0)

    def request(self, rows: int) -> pb.Scan:
        span = self.span
        return pb.Scan(start=span.start, end=span.end, reverse=self.reverse, keys_only=self.keys_only, limit=rows)

    def rest(self, page: pb.ScanResult, rows: int) -> Scan:
        limit = None if self.limit is None else self.limit - rows
        return replace(self, span=self.span.rest(page, reverse=self.reverse), limit=limit)


def select(prefix: Data, start: Data, end: Data | None, limit: int | None = None) -> Span:
    """The span of a scan, a count or an aggregate. It warns if the arguments allow no row."""
    if limit is not None and limit < 0:
        warn("a negative `limit` selects no key: omit it to read all keys")
    span = Span.select(prefix, start, end)
    if span.end == b"":
        warn("an empty `end` selects no key: omit it to read to the last key")
    elif span.end is not None and span.start > span.end:
        warn("the bounds select no key: `start` must be below `end`, also in reverse, and both include the prefix")
    return span


async def pages(
    read: ReadPage, scan: Scan, *, snapshot: bool, pinned: bool = False
) -> AsyncIterator[tuple[pb.Reply, bool]]:
    """Yields each page, and whether the whole scan is a snapshot.

    With `snapshot`, it fails unless one page has all rows. With `pinned`, the nodes keep one moment for all pages.
    """
    is_first, not_closed = True, False
    pin = b"" if pinned and not snapshot else None
    while not scan.is_done:
        # A snapshot with the limit 0 has all rows.
        most, default = (_ROWS_MAX, 0) if snapshot else (_PAGE_ROWS, _PAGE_ROWS)
        request = scan.request(scan.limit if scan.limit and scan.limit <= most else default)
        # Without a pin, two pages are never one snapshot, so later ones need not be full.
        request.snapshot, request.full_page = snapshot, is_first and not snapshot
        if pin is not None:
            request.pin = pin
        reply = await read(request)
        pin = reply.scan.pin or None
        scan = scan.rest(reply.scan, len(reply.scan.rows))
        if snapshot and not scan.is_done:
            raise LatitudeError("BATCH_TOO_LARGE", "the snapshot does not fit one page: read fewer keys")
        # A node cannot know that a last page had others before it.
        if not_closed or (not is_first and Receipt(reply.receipt).level == "causal"):
            reply.receipt.not_closed = True
        yield reply, pin is not None or (is_first and reply.scan.snapshot and scan.is_done)
        is_first, not_closed = False, reply.receipt.not_closed


async def marked(
    read: ReadPage, scan: Scan, buffered: Mapping[bytes, pb.GetResult], *, needs_marks: bool
) -> tuple[list[Entry], list[pb.SpanMark]]:
    """The rows that a transaction sees, and the marks that protect them. `buffered` has its writes in the span."""
    entries: list[Entry] = []
    marks: list[pb.SpanMark] = []
    if scan.is_done:
        return entries, marks

    # Rows that the transaction has deleted do not count, so the merged rows end within the part that was read.
    deleted = {key for key, state in buffered.items() if not state.HasField("version")}
    unread, size = scan, 0
    while not unread.is_done:
        request = unread.request(min((unread.limit or _PAGE_ROWS) + len(deleted), _PAGE_ROWS))
        request.report_marks = needs_marks
        reply = await read(request)
        page, receipt = reply.scan, Receipt(reply.receipt)
        if buffered and any(row.HasField("typed") for row in page.rows):
            raise invalid("the transaction scans a key after writing it, which only registers allow")
        stored = [Entry(row.key, row, receipt) for row in page.rows if row.key not in deleted][: unread.limit]
        unwritten = [entry for entry in stored if entry.key not in buffered]
        entries += unwritten
        marks += page.marks
        size += sum(len(entry.key) + len(entry.raw.value) + entry.raw.typed.ByteSize() for entry in unwritten)
        _check_size(len(entries), size)
        unread = unread.rest(page, len(stored))

    for key, state in buffered.items():
        if state.HasField("version"):
            entries.append(Entry(key, pb.GetResult(version=state.version) if scan.keys_only else state, receipt))
    entries = sorted(entries, key=lambda entry: entry.key, reverse=scan.reverse)[: scan.limit]

    # A change beyond the limit cannot affect the result, so it must not cause a conflict.
    seen = scan.span.through(entries[-1].key, reverse=scan.reverse) if len(entries) == scan.limit else scan.span
    return entries, [
        pb.SpanMark(start=part.start, end=part.end, mark=mark.mark, keyspace_id=mark.keyspace_id)
        for mark in marks
        if (part := span_of(mark) & seen)
    ]


def span_of(mark: pb.SpanMark) -> Span:
    return Span(mark.start, mark.end if mark.HasField("end") else None)


def _check_size(rows: int, size: int) -> None:
    if rows > _ROWS_MAX or size > _BYTES_MAX:
        limits = f"the limits in a function are {_ROWS_MAX} and {_BYTES_MAX}"
        raise LatitudeError("BATCH_TOO_LARGE", f"the scan has read {rows} rows and {size} bytes, but {limits}")
