"""Transactions on any keys.

A transaction's function takes no locks. Each key and each span that it reads becomes a condition of the commit, and its
writes are buffered. It runs again only after a failed condition, which proves that nothing was written.
"""

import contextlib
import inspect
import random
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from . import _options, _scan, ops
from ._call import Call, Context
from ._options import Defaults
from ._scan import Scan
from ._span import Span
from ._wait import now
from ._warn import warn
from .errors import LatitudeError, UnknownOutcomeError, invalid
from .ops import Data, Seconds, encode_each, milliseconds
from .results import Entry, Receipt, Version, Written, written
from .v1 import latitude_pb2 as pb

T = TypeVar("T")
# A keyspace and a key.
_Address = tuple[str, bytes]
# The first and the longest pause before a function runs again.
_PAUSE_MIN_SECONDS, _PAUSE_MAX_SECONDS = 0.002, 0.5
# The most conditions and writes of a transaction.
_ITEMS_MAX = 1024
# The most keys of one GetMany.
_READ_KEYS_MAX = 128
_USED_LATE = "the transaction is used after its function has returned: wait for each read, task and thread"


class Keyspace(Protocol):
    """A handle from `connect` or `keyspace`."""

    def _name_and_ttl(self, cluster_id: bytes) -> tuple[str, Seconds | None]: ...


Changes = tuple[Keyspace, Iterable[ops.Condition], Iterable[ops.Operation]]


def to_write(operation: ops.Operation, default_ttl: Seconds | None = None) -> pb.TransactWrite:
    kind = operation.WhichOneof("operation") or ""
    if kind not in pb.TransactWrite.DESCRIPTOR.fields_by_name:
        advice = "call it separately" if kind in ("touch", "persist") else "use a condition"
        raise invalid(f"a transaction cannot have `{kind}`: {advice}")
    default_ms = None if default_ttl is None else milliseconds(default_ttl, "ttl")
    ttl_ms = operation.ttl_ms if operation.HasField("ttl_ms") else default_ms
    return pb.TransactWrite(ttl_ms=ttl_ms, **{kind: getattr(operation, kind)})


def check_size(transaction: pb.Commit | pb.Transact) -> None:
    """A node stops counting at the limit, so only the client can name the number of items."""
    if (items := len(transaction.conditions) + len(transaction.writes)) > _ITEMS_MAX:
        message = f"the transaction has {items} conditions and writes, but the limit is {_ITEMS_MAX}: split it"
        raise LatitudeError("BATCH_TOO_LARGE", f"{message}. Each read or scan is a condition")


def to_commit(sender: "Sender", changes: Iterable[Changes]) -> pb.Commit:
    commit = pb.Commit()
    for keyspace, conditions, writes in changes:
        name, ttl = sender.name_and_ttl(keyspace)
        commit.conditions.extend(pb.CommitCondition(keyspace=name, condition=condition) for condition in conditions)
        commit.writes.extend(pb.CommitWrite(keyspace=name, write=to_write(write, ttl)) for write in writes)
    return commit


@dataclass(frozen=True, slots=True)
class Sender:
    """Sends the requests of a transaction. Each has the whole timeout: a commit that is cut short would be unknown."""

    context: Context
    options: Defaults
    timeout: float

    def name_and_ttl(self, keyspace: Keyspace) -> tuple[str, Seconds | None]:
        if not hasattr(keyspace, "_name_and_ttl"):
            raise TypeError(f"expected a handle such as `db.keyspace(name)`, not {type(keyspace).__name__}")
        return keyspace._name_and_ttl(self.context.nodes.cluster_id)

    async def commit(self, commit: pb.Commit) -> Written:
        check_size(commit)
        if not (items := commit.conditions or commit.writes):
            raise invalid("the transaction is empty: add a condition or a write")
        return written(await self.send(pb.Command(keyspace=items[0].keyspace, commit=commit)))

    async def send(self, command: pb.Command) -> pb.Reply:
        command.region = self.context.nodes.url.region
        _options.apply(command, self.options, Defaults(level="strict", accept=(), ttl=None))
        return await Call(self.context, command, now() + self.timeout).result()


class Buffer:
    """The reads and writes of one run of a function."""

    def __init__(self, sender: Sender) -> None:
        self.sender = sender
        self.is_open = True
        self.has_nested_writes = False
        # Whether a part of the function was still running when it returned.
        self._is_unfinished = False
        # An item for each read in flight. Unlike a counter, a list needs no lock among threads.
        self._in_flight: list[None] = []
        self._reads: dict[_Address, Entry] = {}
        self._marks: list[tuple[str, pb.SpanMark]] = []
        self._writes: dict[_Address, pb.TransactWrite] = {}

    async def read(self, name: str, keys: list[bytes]) -> list[Entry]:
        with self._reading():
            unread = [key for key in keys if (name, key) not in self._reads]
            for start in range(0, len(unread), _READ_KEYS_MAX):
                chunk = unread[start : start + _READ_KEYS_MAX]
                reply = await self._send(pb.Command(keyspace=name, get_many=pb.GetMany(keys=chunk)))
                for key, result in zip(chunk, reply.get_many.results, strict=True):
                    # A concurrent read may have come first.
                    self._reads.setdefault((name, key), Entry(key, result, Receipt(reply.receipt)))
        return [self._entry((name, key)) for key in keys]

    async def scan(self, name: str, scan: Scan) -> list[Entry]:
        def read(page: pb.Scan) -> Awaitable[pb.Reply]:
            return self._send(pb.Command(keyspace=name, scan=page))

        with self._reading():
            keys = [key for keyspace, key in list(self._writes) if keyspace == name and key in scan.span]
            entries, marks = await _scan.marked(read, scan, {key: self._buffered((name, key)) for key in keys})
            self._marks.extend([(name, mark) for mark in marks])
        return entries

    def write(self, name: str, write: pb.TransactWrite) -> None:
        self._check_open()
        address = (name, getattr(write, write.WhichOneof("operation") or "").key)
        if address in self._writes and not (_replaces(write) and _replaces(self._writes[address])):
            raise invalid(f"the transaction writes {_shown(address)} twice: use one add or one edit")
        self._writes[address] = write

    @property
    def is_empty(self) -> bool:
        return not (self._reads or self._marks or self._writes)

    def close(self) -> None:
        self.is_open = False
        self._is_unfinished |= bool(self._in_flight)

    async def commit(self) -> str | None:
        """Applies the writes, or else names a key or a span that has changed since it was read."""
        # A task that the function has only created can show itself before the commit.
        await self.sender.context.sleep(0)
        if self._is_unfinished:
            raise invalid(_USED_LATE)
        if not self._writes:
            return await self.validate()
        self._announce_writes()
        writes = [pb.CommitWrite(keyspace=name, write=write) for (name, _), write in self._writes.items()]
        commit = pb.Commit(conditions=self._key_conditions() + self._span_conditions(), writes=writes)
        result = await self.sender.commit(commit)
        if result.failed_bound is None:
            return _changed(commit, result)
        # With current values, the function might not have made the add.
        if changed := await self.validate():
            return changed
        counter = _shown(list(self._writes)[result.failed_bound])
        raise LatitudeError("OUT_OF_BOUNDS", f"the add would take {counter} out of bounds: nothing was written")

    async def validate(self) -> str | None:
        """Names a key or a span that has changed since it was read. Without one, all reads agree with each other."""
        commit = pb.Commit(conditions=self._key_conditions() + self._span_conditions())
        try:
            return _changed(commit, await self.sender.commit(commit)) if commit.conditions else None
        except UnknownOutcomeError as error:
            # The request has no writes.
            raise LatitudeError(error.reason, error.message) from None

    def _announce_writes(self) -> None:
        """Keeps the enclosing functions from running again. Fails if these writes would make one of them conflict."""
        for outer in _enclosing():
            shared = list(filter(outer._has_read, self._writes))
            if shared and outer.sender.context.nodes.cluster_id == self.sender.context.nodes.cluster_id:
                key = _shown(min(shared))
                raise invalid(f"a nested transaction writes {key}, which the outer one has read: pass `tx` on instead")
        for outer in _enclosing():
            warn("a nested transaction commits separately from the outer one: pass `tx` on instead")
            outer.has_nested_writes = True

    def _has_read(self, address: _Address) -> bool:
        name, key = address
        spans = (_scan.span_of(mark) for keyspace, mark in self._marks if keyspace == name)
        return address in self._reads or any(key in span for span in spans)

    def _key_conditions(self) -> list[pb.CommitCondition]:
        reads = self._reads.items()
        return [pb.CommitCondition(keyspace=name, condition=ops.unchanged(entry)) for (name, _), entry in reads]

    def _span_conditions(self) -> list[pb.CommitCondition]:
        """The earliest mark of a span also protects its later scans."""
        conditions: dict[tuple[int, Span], pb.CommitCondition] = {}
        for name, mark in sorted(self._marks, key=lambda named: named[1].mark):
            condition = pb.CommitCondition(keyspace=name, condition=pb.Condition(span=mark))
            conditions.setdefault((mark.keyspace_id, _scan.span_of(mark)), condition)
        return list(conditions.values())

    def _entry(self, address: _Address) -> Entry:
        entry = self._reads[address]
        if address not in self._writes:
            return entry
        return Entry(entry.key, self._buffered(address, is_typed=entry.raw.HasField("typed")), entry.receipt)

    def _buffered(self, address: _Address, *, is_typed: bool = False) -> pb.GetResult:
        """The state of a register after the transaction's write."""
        write = self._writes[address]
        if is_typed or not _replaces(write):
            raise invalid(f"the transaction reads {_shown(address)} after writing it, which only registers allow")
        return pb.GetResult(value=write.put.value, version=Version()) if write.HasField("put") else pb.GetResult()

    @contextlib.contextmanager
    def _reading(self) -> Iterator[None]:
        self._check_open()
        self._in_flight.append(None)
        try:
            yield
        finally:
            self._in_flight.pop()

    async def _send(self, read: pb.Command) -> pb.Reply:
        reply = await self.sender.send(read)
        self._check_open()
        return reply

    def _check_open(self) -> None:
        if not self.is_open:
            self._is_unfinished = True
            raise invalid(_USED_LATE)


class Writes:
    """The calls of a transaction that do not wait."""

    def __init__(self, buffer: Buffer) -> None:
        self._buffer = buffer

    def put(self, keyspace: Keyspace, key: Data, value: Data, *, ttl: Seconds | None = None) -> None:
        """Writes a register. It replaces an earlier put or delete of the key in this transaction."""
        self.write(keyspace, ops.put(key, value, ttl=ttl))

    def put_json(self, keyspace: Keyspace, key: Data, value: Any, *, ttl: Seconds | None = None) -> None:
        """Like `put`, and encodes the value as JSON."""
        self.put(keyspace, key, ops.encode_json(value), ttl=ttl)

    def delete(self, keyspace: Keyspace, key: Data) -> None:
        """Deletes a key."""
        self.write(keyspace, ops.delete(key))

    def add(
        self,
        keyspace: Keyspace,
        key: Data,
        amount: int,
        *,
        least: int | None = None,
        most: int | None = None,
        ttl: Seconds | None = None,
    ) -> None:
        """Adds to a counter. The transaction raises OUT_OF_BOUNDS if the sum would leave the bounds."""
        self.write(keyspace, ops.add(key, amount, least=least, most=most, ttl=ttl))

    def write(self, keyspace: Keyspace, operation: ops.Operation) -> None:
        """Adds a write from `ops`. Except for puts and deletes, a key can have only one."""
        name, ttl = self._buffer.sender.name_and_ttl(keyspace)
        self._buffer.write(name, to_write(operation, ttl))


class Transaction(Writes):
    """One run of a transaction's function. Its writes are buffered."""

    async def get(self, keyspace: Keyspace, key: Data) -> bytes | None:
        """Reads a register, or returns the value that this transaction has written. None: the key does not exist."""
        return (await self._get(keyspace, key, "register")).value

    async def get_json(self, keyspace: Keyspace, key: Data) -> Any:
        """Like `get`, and parses the value as JSON."""
        return (await self._get(keyspace, key, "register")).json()

    async def counter(self, keyspace: Keyspace, key: Data) -> int:
        """Reads a counter."""
        return (await self._get(keyspace, key, "counter")).counter

    async def get_many(self, keyspace: Keyspace, keys: Iterable[Data]) -> list[Entry]:
        """Reads keys of any type, 128 in each request. Only a register can be read after it was written."""
        return await self._buffer.read(self._buffer.sender.name_and_ttl(keyspace)[0], encode_each(keys, "get_many"))

    async def scan(
        self,
        keyspace: Keyspace,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data | None = None,
        after: Data | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        limit: int | None = None,
    ) -> list[Entry]:
        """Like `Client.scan`, with this transaction's puts and deletes of registers.

        The function runs again if a key appears, changes or goes in the span, up to the last row within `limit`.
        """
        span = Span.select(prefix, start, end).after(after, reverse=reverse)
        name, _ = self._buffer.sender.name_and_ttl(keyspace)
        return await self._buffer.scan(name, Scan(span, reverse, keys_only, limit))

    async def _get(self, keyspace: Keyspace, key: Data, wanted: str) -> Entry:
        [entry] = await self.get_many(keyspace, [key])
        if (found := entry.raw.typed.WhichOneof("value") or "register") != wanted:
            raise LatitudeError("TYPE_MISMATCH", f"the keyspace's type is {found}, not {wanted}: use `get_many`")
        return entry


# The runs whose functions have called the current code, from the outermost one.
_running: ContextVar[tuple[Buffer, ...]] = ContextVar("latitude_transactions", default=())


async def run(sender: Sender, function: Callable[[Transaction], Awaitable[T]]) -> T:
    deadline, pause = now() + sender.timeout, _PAUSE_MIN_SECONDS
    while True:
        buffer = Buffer(sender)
        try:
            result = await _run_once(function, buffer)
        except Exception:
            if (changed := await buffer.validate()) is None:
                raise
        else:
            if (changed := await buffer.commit()) is None:
                return result
        if buffer.has_nested_writes:
            raise invalid(
                f"{changed} has changed, and another run would repeat the writes of a nested transaction, "
                "which stay: pass `tx` on instead of nesting"
            )
        if now() + pause >= deadline:
            message = f"other writes changed a key during every run of the transaction, last {changed}"
            raise LatitudeError("DEADLINE_EXCEEDED", message)
        await sender.context.sleep(pause * random.uniform(0.5, 1))
        pause = min(2 * pause, _PAUSE_MAX_SECONDS)


async def _run_once(function: Callable[[Transaction], Awaitable[T]], buffer: Buffer) -> T:
    enclosing = _enclosing()
    _running.set((*enclosing, buffer))
    try:
        started = function(Transaction(buffer))
        if not inspect.isawaitable(started):
            _reject_suspended(started, buffer)
            raise TypeError("the client of `latitude.aio` needs an `async def` function: nothing was written")
        result = await started
        _reject_suspended(result, buffer)
        return result
    finally:
        buffer.close()
        _running.set(enclosing)


def _enclosing() -> tuple[Buffer, ...]:
    # A task inherits the variable, and may outlive the function that has started it.
    return tuple(buffer for buffer in _running.get() if buffer.is_open)


def _reject_suspended(result: object, buffer: Buffer) -> None:
    """Rejects a result whose code has not run yet, unless it only processes the values of a finished function."""
    if inspect.isgenerator(result):
        frame, problem = result.gi_frame, "a generator, whose code has not run: remove `yield`, or make a list"
    elif inspect.isasyncgen(result):
        frame, problem = result.ag_frame, "an async generator, whose code has not run: remove `yield`"
    elif inspect.iscoroutine(result):
        frame, problem = result.cr_frame, "a coroutine, whose code has not run: add `await`"
    else:
        return
    if buffer.is_empty or (frame and any(isinstance(value, Writes) for value in frame.f_locals.values())):
        if inspect.iscoroutine(result):
            result.close()
        raise TypeError(f"the transaction's function returned {problem}")


def _replaces(write: pb.TransactWrite) -> bool:
    return write.WhichOneof("operation") in ("put", "delete") and not (write.put.context or write.delete.context)


def _changed(commit: pb.Commit, result: Written) -> str | None:
    """Names the key or the span of the failed condition."""
    if result.applied:
        return None
    failed = commit.conditions[result.failed_condition or 0]
    if failed.condition.HasField("span"):
        return f"the span from {_shown((failed.keyspace, failed.condition.span.start))}"
    return _shown((failed.keyspace, failed.condition.key))


def _shown(address: _Address) -> str:
    return f"{address[1]!r} in keyspace {address[0]!r}"
