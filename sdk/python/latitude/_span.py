"""Spans of keys."""

from dataclasses import dataclass

from .ops import Data, encode
from .v1 import latitude_pb2 as pb


@dataclass(frozen=True, slots=True)
class Span:
    """The keys from `start` and before `end`. None: no bound."""

    start: bytes = b""
    end: bytes | None = None

    @staticmethod
    def select(prefix: Data, start: Data, end: Data | None) -> Span:
        """The keys with the prefix that are also between the bounds."""
        stem = encode(prefix).rstrip(b"\xff")
        prefixed = Span(encode(prefix), stem[:-1] + bytes([stem[-1] + 1]) if stem else None)
        return prefixed & Span(encode(start), None if end is None else encode(end))

    def __bool__(self) -> bool:
        return self.end is None or self.start < self.end

    def __contains__(self, key: bytes) -> bool:
        return self.start <= key and (self.end is None or key < self.end)

    def __and__(self, other: Span) -> Span:
        ends = [end for end in (self.end, other.end) if end is not None]
        return Span(max(self.start, other.start), min(ends, default=None))

    def covers(self, other: Span) -> bool:
        return self.start <= other.start and (self.end is None or (other.end is not None and other.end <= self.end))

    def after(self, key: Data | None, *, reverse: bool) -> Span:
        """The part that a scan reads after a key. Without a key, the whole span."""
        if key is None or not (bound := encode(key)):
            return self
        return self & (Span(end=bound) if reverse else Span(start=bound + b"\0"))

    def through(self, key: bytes, *, reverse: bool) -> Span:
        """The part that a scan has read when it returns a key."""
        return self & (Span(start=key) if reverse else Span(end=key + b"\0"))

    def rest(self, page: pb.ScanResult, *, reverse: bool) -> Span:
        """The part that a page has left unread."""
        if not page.HasField("resume"):
            return Span(end=b"")
        return Span(self.start, page.resume) if reverse else Span(page.resume, self.end)
