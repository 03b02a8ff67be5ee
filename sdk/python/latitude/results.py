"""The results of calls."""

import dataclasses
from dataclasses import dataclass
from typing import Literal, cast

from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

Level = Literal["strict", "sequential", "causal", "eventual"]
Version = types.Version


@dataclass(slots=True)
class Receipt:
    """How a call was served. `raw` has all fields."""

    raw: types.Receipt

    @property
    def level(self) -> Level:
        """The level that was given. It is weaker than requested only if `accept` listed it."""
        return cast(Level, types.Level.Name(self.raw.level_given).removeprefix("LEVEL_").lower())

    @property
    def node(self) -> int:
        return self.raw.node

    @property
    def region(self) -> str:
        return self.raw.region


class _Stored:
    """The state of a key. The type of its keyspace decides which property has its content."""

    __slots__ = ()
    key: bytes
    raw: pb.GetResult | pb.Row | pb.Event

    @property
    def exists(self) -> bool:
        return self.raw.HasField("version")

    @property
    def value(self) -> bytes | None:
        """The value of a register, or None if the key does not exist."""
        return self.raw.value if self.exists and not self.raw.HasField("typed") else None

    @property
    def version(self) -> Version | None:
        return self.raw.version if self.raw.HasField("version") else None

    @property
    def ttl(self) -> float | None:
        """The seconds until the key expires."""
        return self.raw.expiry.remaining_ms / 1000 if self.raw.HasField("expiry") else None

    @property
    def counter(self) -> int:
        return self.raw.typed.counter

    @property
    def elements(self) -> set[bytes]:
        return set(self.raw.typed.set.elements)

    @property
    def fields(self) -> dict[bytes, bytes]:
        return {field.field: field.value for field in self.raw.typed.map.fields}

    @property
    def flag(self) -> bool:
        return self.raw.typed.flag

    @property
    def siblings(self) -> list[bytes]:
        """The values that were written concurrently."""
        return [sibling.value for sibling in self.raw.typed.siblings.siblings]

    @property
    def context(self) -> bytes:
        """Pass it to `put` or `delete` to replace these siblings."""
        return self.raw.typed.siblings.context


@dataclass(slots=True)
class Entry(_Stored):
    """A key that was read."""

    key: bytes
    raw: pb.GetResult | pb.Row
    receipt: Receipt

    def __bool__(self) -> bool:
        return self.exists


@dataclass(slots=True)
class Event(_Stored):
    """A change of a watched key.

    After "reset", forget the keys from `key` to `end`: those that exist follow. "caught_up" has no key, and ends the
    initial content.
    """

    kind: Literal["put", "delete", "expire", "reset", "caught_up"]
    key: bytes
    raw: pb.Event

    @property
    def exists(self) -> bool:
        return self.kind == "put"

    @property
    def end(self) -> bytes | None:
        return self.raw.end if self.raw.HasField("end") else None


@dataclass(slots=True)
class Written:
    """The result of a write."""

    applied: bool
    """False if a condition or a bound did not hold."""
    version: Version | None
    """The new version. After a failed `compare_and_set`, the current one."""
    receipt: Receipt
    sum: int | None = None
    """The counter after a strict or sequential `add`."""
    failed_condition: int | None = None
    """The index of the first condition of a transaction that did not hold."""

    def __bool__(self) -> bool:
        return self.applied


@dataclass(frozen=True, slots=True)
class Taken:
    """The decision of a rate limit. The times are in seconds."""

    allowed: bool
    remaining: int
    retry_after: float
    reset_after: float

    def __bool__(self) -> bool:
        return self.allowed


@dataclass(slots=True)
class Aggregate:
    """The aggregate of the rows that match a filter. Integers are exact."""

    count: int = 0
    skipped: int = 0
    """The rows that lack a field of the filter, or that match it but lack a number to aggregate."""
    sum: int | float = 0
    min: int | float | None = None
    max: int | float | None = None
    top: list[tuple[bytes, int | float]] = dataclasses.field(default_factory=list)
    """Keys with their numbers, highest first."""


def add_page(total: Aggregate, page: pb.ScanResult, top: int) -> None:
    def number(of: pb.Number) -> int | float:
        return int(of.integer) if of.HasField("integer") else of.real

    part = page.aggregate
    total.count += part.count
    total.skipped += page.skipped
    total.sum += number(part.sum)
    if part.HasField("min"):
        total.min = number(part.min) if total.min is None else min(total.min, number(part.min))
    if part.HasField("max"):
        total.max = number(part.max) if total.max is None else max(total.max, number(part.max))
    ranked = total.top + [(of.key, number(of.number)) for of in part.top]
    total.top = sorted(ranked, key=lambda of: (-of[1], of[0]))[:top]


def written(reply: pb.Reply) -> Written:
    receipt, kind = Receipt(reply.receipt), reply.WhichOneof("result")
    if kind == "write":
        return Written(True, reply.write.version, receipt)
    result = getattr(reply, kind or "")
    outcome = Written(result.applied, result.version if result.HasField("version") else None, receipt)
    if kind == "counter_add" and result.HasField("sum"):
        outcome.sum = result.sum
    if kind == "transact" and not result.applied:
        outcome.failed_condition = result.failed_condition
    return outcome
