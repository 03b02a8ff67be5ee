"""The results of calls."""

import dataclasses
import json
import math
import re
from dataclasses import dataclass
from typing import Any, Literal, cast

from .errors import LatitudeError, invalid
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

Level = Literal["strict", "sequential", "causal", "eventual"]
Version = types.Version

# A printed entry shows this many characters of its content.
_SHOWN_MAX = 200
_INTEGER = re.compile(rb"-?[1-9][0-9]{0,18}")
_PROPERTIES = {"set": "elements", "map": "fields"}


@dataclass(slots=True)
class Receipt:
    """How a call was served. `raw` has all fields."""

    raw: types.Receipt

    @property
    def level(self) -> Level:
        """The level that was given. It is weaker than requested only if `accept` listed it."""
        return level_name(self.raw.level_given)

    @property
    def node(self) -> int:
        """The node that served the call."""
        return self.raw.node

    @property
    def region(self) -> str:
        """The region of that node."""
        return self.raw.region

    @property
    def role(self) -> str:
        """The role of that node's replica, such as "leader" or "follower"."""
        return _name(types.Role, self.raw.role)

    @property
    def not_closed(self) -> bool:
        """Whether a causal `scan` or `get_many` may show a write without its dependencies."""
        return self.raw.not_closed

    @property
    def superseded(self) -> bool:
        """Whether a causal or eventual remove has left a younger add.

        With `full_receipt`, also whether a put is known to lose to a later write.
        """
        return self.raw.superseded

    @property
    def proof(self) -> str | None:
        """With `full_receipt`: the mechanism that guaranteed the level, such as "committed"."""
        return _name(types.Proof, self.raw.proof) if self.raw.proof else None

    @property
    def durable_on(self) -> list[int]:
        """With `full_receipt`: the nodes that were known to have persisted a write."""
        return list(self.raw.durable_on)

    @property
    def stages(self) -> dict[str, float]:
        """With `full_receipt`: the seconds that the call spent in each stage on the nodes, such as "sync"."""
        return {stage.name.removesuffix("_us"): spent / 1e6 for stage, spent in self.raw.stages.ListFields()}

    def __repr__(self) -> str:
        return f"Receipt({_shown(self, 'level', 'node', 'region', 'role', 'proof')})"


class _Stored:
    """The state of a key. The type of its keyspace decides which property has its content."""

    __slots__ = ()
    key: bytes
    raw: pb.GetResult | pb.Row | pb.Event | pb.OldValue

    @property
    def exists(self) -> bool:
        """Whether the key exists."""
        return self.raw.HasField("version")

    @property
    def value(self) -> bytes | None:
        """The value of a register, or None if the key does not exist."""
        return self.raw.value if self.exists and not self.raw.HasField("typed") else None

    @property
    def version(self) -> Version | None:
        """Identifies the write of this value, for `compare_and_set`."""
        return self.raw.version if self.raw.HasField("version") else None

    @property
    def ttl(self) -> float | None:
        """The seconds until the key expires."""
        return self.raw.expiry.remaining_ms / 1000 if self.raw.HasField("expiry") else None

    @property
    def counter(self) -> int:
        """The sum of a counter, or the integer in a register, or else 0. Only in an event can it exceed 64 bits."""
        if _INTEGER.fullmatch(self.raw.value) and -(2**63) <= (number := int(self.raw.value)) < 2**63:
            return number
        return int(self.raw.typed.exact_counter or self.raw.typed.counter)

    @property
    def elements(self) -> set[bytes]:
        """The elements of a set."""
        return set(self.raw.typed.set.elements)

    @property
    def fields(self) -> dict[bytes, bytes]:
        """The fields of a map."""
        return {field.field: field.value for field in self.raw.typed.map.fields}

    @property
    def flag(self) -> bool:
        """Whether a flag is on."""
        return self.raw.typed.flag

    @property
    def siblings(self) -> list[bytes]:
        """The values that were written concurrently."""
        return [sibling.value for sibling in self.raw.typed.siblings.siblings]

    @property
    def context(self) -> bytes:
        """Pass it to `put` or `delete` to replace these siblings."""
        return self.raw.typed.siblings.context

    def json(self) -> Any:
        """The value of a register, parsed as JSON. None if the key does not exist."""
        if self.exists and self.raw.HasField("typed"):
            raise LatitudeError("TYPE_MISMATCH", f"{self.key!r} is not a register, so it has no JSON value")
        try:
            return json.loads(self.raw.value) if self.exists else None
        except ValueError as error:
            raise invalid(f"the value of {self.key!r} is not JSON: {error}") from None

    def _content_name(self) -> str:
        kind = self.raw.typed.WhichOneof("value") or "value"
        return _PROPERTIES.get(kind, kind)


@dataclass(slots=True)
class Entry(_Stored):
    """A key that was read."""

    key: bytes
    raw: pb.GetResult | pb.Row
    receipt: Receipt
    snapshot: bool = dataclasses.field(default=False, kw_only=True, compare=False)
    """In `Client.scan`: whether all rows of the scan are those of one moment."""

    def __bool__(self) -> bool:
        return self.exists

    def __repr__(self) -> str:
        return f"Entry({_shown(self, 'key', self._content_name() if self.exists else 'exists', 'ttl')})"


@dataclass(slots=True)
class Part(Entry):
    """Some `elements` of a set or `fields` of a map."""

    size: int
    """The number of all elements or fields of the key."""

    def __repr__(self) -> str:
        return f"Part({_shown(self, 'key', self._content_name(), 'size', 'ttl')})"


@dataclass(slots=True)
class OldValue(_Stored):
    """The state of a key before a change."""

    key: bytes
    raw: pb.OldValue

    @property
    def exists(self) -> bool:
        """Always true: the change of a new key has no old value."""
        return True

    def __repr__(self) -> str:
        return f"OldValue({_shown(self, self._content_name(), 'ttl')})"


@dataclass(slots=True)
class Event(_Stored):
    """A change of a watched key.

    After "reset", forget the keys from `key` to `end`: those that exist follow. "caught_up" has no key, and ends the
    initial content.

    `old`, `partial` and `index` need a watch with `every_change`, and have no meaning in a reset or a `merged` event.
    """

    kind: Literal["put", "delete", "expire", "reset", "caught_up"]
    key: bytes
    raw: pb.Event

    @property
    def exists(self) -> bool:
        """Whether the key exists."""
        return self.kind == "put"

    @property
    def end(self) -> bytes | None:
        """The end of the keys of a reset, exclusive. None: no bound."""
        return self.raw.end if self.raw.HasField("end") else None

    @property
    def merged(self) -> bool:
        """Whether this is the key's newest state and may omit earlier changes, as in the initial content."""
        return self.raw.merged

    @property
    def changed(self) -> int:
        """The commit timestamp of the change. The writes of a transaction share it."""
        return self.raw.changed

    @property
    def old(self) -> OldValue | None:
        """The state before the change, or None if the key did not exist."""
        return OldValue(self.key, self.raw.detail.old) if self.raw.detail.HasField("old") else None

    @property
    def partial(self) -> bool:
        """Whether both states of a set or a map have only the elements or fields that the write has named.

        Those that only `old` has were removed.
        """
        return self.raw.detail.partial

    @property
    def index(self) -> int:
        """The place of the change in its log entry. With `key` and `changed`, it identifies the change."""
        return self.raw.detail.index

    def __repr__(self) -> str:
        partial = ["partial"] if self.partial else []
        return f"Event({_shown(self, 'kind', 'key', self._content_name(), 'ttl', 'end', 'old', *partial)})"


@dataclass(frozen=True, slots=True)
class Leader:
    """The holder of a lock."""

    value: bytes
    """The `value` that it passed to `lock`."""
    fence: int


@dataclass(slots=True)
class Written:
    """The result of a write."""

    applied: bool
    """False if a condition or a bound did not hold."""
    version: Version | None
    """The new version. After a failed `compare_and_set`, the current one."""
    receipt: Receipt
    sum: int | None = None
    """The new number after a strict or sequential `add`."""
    failed_condition: int | None = None
    """The index of a condition of a transaction that did not hold."""
    existed: list[bool] | None = None
    """After edits with `report`: whether each name existed before. None if a retry has made that unknown."""
    failed_bound: int | None = None
    """The index, among the writes of a `commit`, of an add that would have left its bounds."""

    def __bool__(self) -> bool:
        return self.applied

    def __repr__(self) -> str:
        return f"Written({_shown(self, 'applied', 'sum', 'failed_condition', 'failed_bound', 'existed', 'receipt')})"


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
    incomparable: int = 0
    """The rows in which a field has another type than the filter's constant, such as text and a number."""
    warnings: list[str] = dataclasses.field(default_factory=list)
    """Likely mistakes in the filter."""
    snapshot: bool = dataclasses.field(default=False, kw_only=True, compare=False)
    """Whether all rows were those of one moment."""
    not_closed: bool = dataclasses.field(default=False, kw_only=True, compare=False)
    """Whether this causal aggregate may include a write without its dependencies."""


def add_page(total: Aggregate, page: pb.ScanResult, top: int) -> None:
    def number(of: pb.Number) -> int | float:
        return int(of.integer) if of.HasField("integer") else of.real

    part = page.aggregate
    total.count += part.count
    total.skipped += page.skipped
    total.incomparable += page.incomparable
    total.warnings = list(dict.fromkeys([*total.warnings, *page.warnings]))
    total.sum += number(part.sum)
    if not math.isfinite(total.sum):
        raise LatitudeError("OVERFLOW", "the sum is beyond the range of 64-bit floats: add up fewer rows")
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
    if kind == "edit":
        return Written(True, reply.edit.version, receipt, existed=list(reply.edit.existed) or None)
    if kind == "touch":
        return Written(reply.touch.exists, None, receipt)
    result = getattr(reply, kind or "")
    outcome = Written(result.applied, result.version if result.HasField("version") else None, receipt)
    if kind == "counter_add" and result.HasField("sum"):
        outcome.sum = result.sum
    if kind == "transact" and not result.applied:
        outcome.failed_condition = result.failed_condition
    if kind == "transact":
        outcome.existed = list(result.existed) or None
    if kind == "commit" and (cause := result.WhichOneof("failed")):
        setattr(outcome, cause, getattr(result, cause))
    return outcome


def part(key: bytes, reply: pb.Reply) -> Part:
    result = reply.get_part
    version = result.version if result.HasField("version") else None
    expiry = result.expiry if result.HasField("expiry") else None
    found = pb.GetResult(typed=result.found, version=version, expiry=expiry)
    return Part(key, found, Receipt(reply.receipt), result.size)


def level_name(level: types.Level) -> Level:
    return cast(Level, _name(types.Level, level))


def _name(enum: Any, number: int) -> str:
    """A newer node may send a number that has no name here."""
    value = enum.DESCRIPTOR.values_by_number.get(number)
    return str(value.name.partition("_")[2].lower() if value else number)


def _shown(result: object, *names: str) -> str:
    """The attributes that are not None, on one line."""
    texts = (f"{name}={value!r}" for name in names if (value := getattr(result, name)) is not None)
    return ", ".join(text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}..." for text in texts)
