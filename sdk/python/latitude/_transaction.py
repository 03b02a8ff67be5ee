"""Transactions on any keys.

A transaction's function takes no locks. Each key and each span that it reads becomes a condition of the commit, and its
writes are buffered. It runs again only after a failed condition, which proves that nothing was written.

The first run reads keys without a round, so their values may be stale. Nothing leaves that run until a commit has
checked them: no result, no error, and no write of a nested transaction.

After a conflict, a function without writes runs at one moment. If all replies are exact, they show one position of one
log, so that run needs no commit. It abandons the moment when it reads a key that its session has written meanwhile.
The function of `read` always runs at one moment, and never commits.
"""

import bisect
import contextlib
import copy
import functools
import inspect
import random
import secrets
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Protocol

from . import _options, _scan, ops
from ._call import Call, Context
from ._moment import Moment
from ._options import Defaults
from ._scan import Scan
from ._span import Span
from ._wait import now
from ._warn import warn
from ._written_keys import WrittenKeys
from .errors import LatitudeError, UnknownOutcomeError, invalid
from .ops import Data, Seconds, encode_each, milliseconds
from .results import Entry, Level, Receipt, Version, Written, written
from .v1 import latitude_pb2 as pb

if TYPE_CHECKING:
    from ._trace import NextRun

# A keyspace and a key.
_Address = tuple[str, bytes]
# The first and the longest pause before a function runs again.
_PAUSE_MIN_SECONDS, _PAUSE_MAX_SECONDS = 0.002, 0.5
# The most conditions and writes of a transaction.
_ITEMS_MAX = 1024
# The most keys of one GetMany.
_READ_KEYS_MAX = 128
_USED_LATE = "the transaction is used after its function has returned: wait for each read, task and thread"
# The refusals of a commit that depend on its writes, and so on the values that the function has read.
_REFUSED_WRITES = (
    "ARGUMENT_INVALID",
    "BATCH_TOO_LARGE",
    "KEY_EMPTY",
    "KEY_TOO_LONG",
    "KEYSPACE_UNKNOWN",
    "OVERFLOW",
    "PERMISSION_DENIED",
    "TYPE_MISMATCH",
    "VALUE_TOO_LARGE",
)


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
        hint = "Each read or scan is a condition for each of its ranges, even an empty one, so give scans a lower bound"
        raise LatitudeError("BATCH_TOO_LARGE", f"{message}. {hint}")


def new_call_id() -> int:
    """Names a call after its first conflict, so that folds of local writes do not fail it again."""
    return secrets.randbits(63) + 1


def to_commit(sender: Sender, changes: Iterable[Changes]) -> pb.Commit:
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
    level: Level = "strict"
    # Whether the conditions of its commits check its own reads.
    checks_reads: bool = False
    contended_call: int = 0

    def name_and_ttl(self, keyspace: Keyspace) -> tuple[str, Seconds | None]:
        if not hasattr(keyspace, "_name_and_ttl"):
            raise TypeError(f"expected a handle such as `db.keyspace(name)`, not {type(keyspace).__name__}")
        return keyspace._name_and_ttl(self.context.nodes.cluster_id)

    async def commit(self, commit: pb.Commit) -> Written:
        check_size(commit)
        if not (items := commit.conditions or commit.writes):
            raise invalid("the transaction is empty: add a condition or a write")
        command = pb.Command(keyspace=items[0].keyspace, commit=commit, checks_reads=self.checks_reads)
        return written(await self._call(command, now() + self.timeout).result())

    async def read(self, deadline: float, reads: list[pb.Command], moment: bytes | None) -> list[pb.Reply]:
        """Sends all reads before it waits for the first."""
        calls = []
        try:
            for command in map(copy.copy, reads):
                if moment is not None:
                    command.moment = moment
                calls.append(call := self._call(command, deadline))
                await call.send()
            return [await call.result() for call in calls]
        finally:
            for call in calls:
                call.cancel()

    def _call(self, command: pb.Command, deadline: float) -> Call:
        command.region, command.contended_call = self.context.nodes.url.region, self.contended_call
        _options.apply(command, self.options, Defaults(level=self.level, accept=(), ttl=None))
        command.ClearField("max_staleness_ms")
        return Call(self.context, command, deadline)


class Buffer:
    """The reads and writes of one run of a function."""

    def __init__(self, sender: Sender, moment: Moment | None) -> None:
        self.sender, self._moment = sender, moment
        self._has_commit = not (moment and moment.is_required)
        # Whether its reads of keys need no round. Only the first run of a transaction names no call.
        self._may_be_stale = not (moment or sender.contended_call)
        self.is_open = True
        self.has_nested_writes = False
        # Whether a read has returned the result of an earlier one.
        self._has_reused_read = False
        # Whether a part of the function was still running when it returned.
        self._is_unfinished = False
        # An item for each read in flight. Unlike a counter, a list needs no lock among threads.
        self._in_flight: list[None] = []
        self._reads: dict[_Address, Entry] = {}
        # The rows that scans have returned with their values. The marks protect them.
        self._scanned: dict[_Address, Entry] = {}
        self._marks: list[tuple[str, Span, pb.SpanMark]] = []
        self._writes: dict[_Address, pb.TransactWrite] = {}
        # The written keys of each keyspace, in order.
        self._written: dict[str, list[bytes]] = {}
        # For a transaction at a moment: the keys that its session has written since the run began.
        self._session_writes = WrittenKeys() if moment and self._has_commit else None

    def open(self) -> None:
        if self._session_writes:
            with self.sender.context.nodes.lock:
                self.sender.context.session.records.add(self._session_writes)

    async def read(self, name: str, keys: list[bytes]) -> list[Entry]:
        """It reads scanned rows again, because they lack the time of their last change."""
        with self._reading():
            self._abandon_moment_if(lambda written: any(written.has_key(name, key) for key in keys))
            self._has_reused_read |= any((name, key) in self._reads for key in keys)
            for together in _chunks([key for key in keys if (name, key) not in self._reads], _ITEMS_MAX):
                chunks = _chunks(together, _READ_KEYS_MAX)
                command = functools.partial(pb.Command, keyspace=name, may_be_stale=self._may_be_stale)
                reads = [command(get_many=pb.GetMany(keys=chunk)) for chunk in chunks]
                for chunk, reply in zip(chunks, await self._send(reads), strict=True):
                    for key, result in zip(chunk, reply.get_many.results, strict=True):
                        # A concurrent read may have come first.
                        self._reads.setdefault((name, key), Entry(key, result, Receipt(reply.receipt)))
        return [self._with_own_write(name, self._reads[name, key]) for key in keys]

    async def read_value(self, name: str, key: bytes) -> Entry:
        self._check_open()
        if (name, key) in self._scanned and (name, key) not in self._reads:
            self._abandon_moment_if(lambda written: written.has_key(name, key))
            self._has_reused_read = True
            return self._with_own_write(name, self._scanned[name, key])
        return (await self.read(name, [key]))[0]

    async def scan(self, name: str, scan: Scan) -> list[Entry]:
        async def read(page: pb.Scan) -> pb.Reply:
            return (await self._send([pb.Command(keyspace=name, scan=page)]))[0]

        with self._reading():
            self._abandon_moment_if(lambda written: written.has_key_in(name, scan.span))
            buffered = self._writes_in(name, scan)
            entries, marks = await _scan.marked(read, scan, buffered, needs_marks=self._has_commit)
            self._protect(name, marks)
            for entry in entries:
                if not scan.keys_only and entry.key not in buffered:
                    # The caller may change its entry.
                    self._scanned.setdefault((name, entry.key), Entry(entry.key, entry.raw, entry.receipt))
        return entries

    def write(self, name: str, write: pb.TransactWrite) -> None:
        self._check_open()
        address = (name, getattr(write, write.WhichOneof("operation") or "").key)
        earlier = self._writes.get(address)
        if earlier and not (_replaces(write) and _replaces(earlier)):
            raise invalid(f"the transaction writes {_shown(address)} twice: use one add or one edit")
        self._writes[address] = _combined(earlier, write) if earlier else write
        if not earlier:
            bisect.insort(self._written.setdefault(name, []), address[1])

    @property
    def only_reads(self) -> bool:
        return not self._writes

    @property
    def is_empty(self) -> bool:
        return not (self._reads or self._scanned or self._marks or self._writes)

    def close(self) -> None:
        self.is_open = False
        self._is_unfinished |= bool(self._in_flight)
        if self._session_writes:
            with self.sender.context.nodes.lock:
                self.sender.context.session.records.discard(self._session_writes)

    async def check_finished(self) -> None:
        # A task that the function has only created can show itself before the commit.
        await self.sender.context.sleep(0)
        if self._is_unfinished:
            raise invalid(_USED_LATE)

    def check_repeatable(self, changed: str) -> None:
        if self.has_nested_writes:
            raise invalid(
                f"{changed} has changed, and another run would repeat the writes of a nested transaction, which stay: "
                "pass `tx` on instead of nesting, or nest with `repeatable=True` if repeating is safe"
            )

    async def commit(self, *, is_repeatable: bool) -> str | None:
        """Applies the writes, or else names a key or a span that has changed since it was read."""
        await self.check_finished()
        if self.only_reads:
            return await self.validate()
        writes = [pb.CommitWrite(keyspace=name, write=write) for (name, _), write in self._writes.items()]
        commit = pb.Commit(conditions=self._key_conditions() + self._span_conditions(), writes=writes)
        try:
            await self._announce_writes(is_repeatable=is_repeatable)
            result = await self._send_commit(commit)
        except LatitudeError as error:
            if error.reason in _REFUSED_WRITES and not isinstance(error, UnknownOutcomeError):
                # If the check fails too, the first refusal explains more.
                with contextlib.suppress(LatitudeError):
                    if changed := await self.validate():
                        return changed
            raise
        if result.failed_bound is None:
            return _changed(commit, result)
        # With current values, the function might not have made the add.
        if changed := await self.validate():
            return changed
        counter = _shown(list(self._writes)[result.failed_bound])
        raise LatitudeError("OUT_OF_BOUNDS", f"the add would take {counter} out of bounds: nothing was written")

    async def validate(self) -> str | None:
        """Names a key or a span that has changed since it was read. Without one, all reads agree with each other."""
        if self.only_reads and self._moment and not self._moment.is_lost:
            return None
        commit = pb.Commit(conditions=self._key_conditions() + self._span_conditions())
        try:
            return _changed(commit, await self._send_commit(commit)) if commit.conditions else None
        except UnknownOutcomeError as error:
            # The request has no writes.
            raise LatitudeError(error.reason, error.message) from None
        except LatitudeError as error:
            # With current values, the function might have read fewer keys.
            if self._may_be_stale and self._reads and error.reason == "BATCH_TOO_LARGE":
                return _shown(next(iter(self._reads)))
            raise

    async def _send_commit(self, commit: pb.Commit) -> Written:
        """After a reused read, the commit must check even the session's latest writes. So it names no call."""
        call = 0 if self._has_reused_read else self.sender.contended_call
        return await replace(self.sender, checks_reads=True, contended_call=call).commit(commit)

    async def _announce_writes(self, *, is_repeatable: bool) -> None:
        """Keeps the enclosing functions from running again. Fails if these writes would make one of them conflict."""
        for outer in _enclosing():
            shared = list(filter(outer._has_read, self._writes)) if outer._has_commit else []
            if shared and outer.sender.context.nodes.cluster_id == self.sender.context.nodes.cluster_id:
                key = _shown(min(shared))
                raise invalid(f"a nested transaction writes {key}, which the outer one has read: pass `tx` on instead")
        for outer in _enclosing():
            await outer._require_current()
        for outer in _enclosing():
            # The later reads of a transaction must see these writes.
            if outer._moment:
                outer._moment.abandon()
            if not is_repeatable:
                warn("a nested transaction commits separately from the outer one: pass `tx` on instead")
                outer.has_nested_writes = True

    async def _require_current(self) -> None:
        """Fails if the run has read a stale value. The writes of a nested transaction stay, whatever becomes of it."""
        if self._may_be_stale and self._reads and await self.validate():
            message = "a key that the outer transaction has read has changed, so it must run again"
            raise LatitudeError("CONFLICT", message)
        self._may_be_stale = False

    def _abandon_moment_if(self, is_written: Callable[[WrittenKeys], bool]) -> None:
        """Abandons a transaction's moment before a read that includes a write of its own session.

        That also holds for a key that the run has read already: only the check notices that its value is old.
        """
        if self._moment and self._session_writes:
            with self.sender.context.nodes.lock:
                must_abandon = is_written(self._session_writes)
            if must_abandon:
                self._moment.abandon()

    def _has_read(self, address: _Address) -> bool:
        name, key = address
        spans = (span for keyspace, span, _ in self._marks if keyspace == name)
        return address in self._reads or any(key in span for span in spans)

    def _key_conditions(self) -> list[pb.CommitCondition]:
        reads = self._reads.items()
        return [pb.CommitCondition(keyspace=name, condition=ops.unchanged(entry)) for (name, _), entry in reads]

    def _span_conditions(self) -> list[pb.CommitCondition]:
        return [pb.CommitCondition(keyspace=name, condition=pb.Condition(span=mark)) for name, _, mark in self._marks]

    def _protect(self, name: str, marks: list[pb.SpanMark]) -> None:
        """Adds the conditions of one scan, except those that an earlier scan implies.

        So a repeated scan does not count against the limits. The spans of one scan are disjoint, and are not compared
        with each other.
        """
        earlier = self._marks.copy()
        for mark in marks:
            span = _scan.span_of(mark)
            covering = (known for _, known_span, known in earlier if known_span.covers(span))
            if not any(known.keyspace_id == mark.keyspace_id and known.mark <= mark.mark for known in covering):
                self._marks.append((name, span, mark))

    def _writes_in(self, name: str, scan: Scan) -> dict[bytes, pb.GetResult]:
        """The writes that can affect the result of a scan. Once puts fill its limit, further ones cannot."""
        # Another thread may write meanwhile.
        keys, span = self._written.get(name, []).copy(), scan.span
        end = None if span.end is None else bisect.bisect_left(keys, span.end)
        inside, buffered, puts = keys[bisect.bisect_left(keys, span.start) : end], {}, 0
        for key in reversed(inside) if scan.reverse else inside:
            if puts == scan.limit:
                break
            buffered[key] = self._buffered((name, key))
            puts += buffered[key].HasField("version")
        return buffered

    def _with_own_write(self, name: str, entry: Entry) -> Entry:
        address = (name, entry.key)
        if address not in self._writes:
            return entry
        return Entry(entry.key, self._buffered(address, is_typed=entry.raw.HasField("typed")), entry.receipt)

    def _buffered(self, address: _Address, *, is_typed: bool = False) -> pb.GetResult:
        """The state of a register after the transaction's write."""
        write = self._writes[address]
        if is_typed or not _replaces(write):
            problem = f"the transaction reads {_shown(address)} after writing it"
            raise invalid(f"{problem}, which only a put or a delete of a register allows: read it first")
        return pb.GetResult() if write.HasField("delete") else pb.GetResult(value=_put(write).value, version=Version())

    @contextlib.contextmanager
    def _reading(self) -> Iterator[None]:
        self._check_open()
        self._in_flight.append(None)
        try:
            yield
        finally:
            self._in_flight.pop()

    async def _send(self, reads: list[pb.Command]) -> list[pb.Reply]:
        send = functools.partial(self.sender.read, now() + self.sender.timeout)
        replies = await (self._moment.read(send, reads) if self._moment else send(reads, None))
        self._check_open()
        return replies

    def _check_open(self) -> None:
        if not self.is_open:
            self._is_unfinished = True
            raise invalid(_USED_LATE)


class Run:
    """The argument of a function."""

    def __init__(self, buffer: Buffer) -> None:
        self._buffer = buffer


class Writes(Run):
    """The calls of a transaction that do not wait."""

    def put(
        self, keyspace: Keyspace, key: Data, value: Data, *, ttl: Seconds | None = None, keep_expiry: bool = False
    ) -> None:
        """Writes a register. It replaces an earlier put or delete of the key in this transaction."""
        self.write(keyspace, ops.put(key, value, ttl=ttl, keep_expiry=keep_expiry))

    def put_json(
        self, keyspace: Keyspace, key: Data, value: Any, *, ttl: Seconds | None = None, keep_expiry: bool = False
    ) -> None:
        """Like `put`, and encodes the value as JSON."""
        self.put(keyspace, key, ops.encode_json(value), ttl=ttl, keep_expiry=keep_expiry)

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
        """Adds to a counter or to a register. The transaction raises OUT_OF_BOUNDS if the sum would leave the bounds.

        The function cannot read the key afterwards, and cannot have another write of it.
        """
        self.write(keyspace, ops.add(key, amount, least=least, most=most, ttl=ttl))

    def write(self, keyspace: Keyspace, operation: ops.Operation) -> None:
        """Adds a write from `ops`. Except for puts and deletes, a key can have only one."""
        name, ttl = self._buffer.sender.name_and_ttl(keyspace)
        self._buffer.write(name, to_write(operation, ttl))


class View(Run):
    """The reads of one run of a function, in `read` or in a transaction."""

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
        """Reads keys of any type in parallel. After a write, only a put or a delete of a register can be read."""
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

        A transaction runs again if a key appears, changes or goes in the span, up to the last row within `limit`.
        """
        span = _scan.select(prefix, start, end, limit).after(after, reverse=reverse)
        name, _ = self._buffer.sender.name_and_ttl(keyspace)
        return await self._buffer.scan(name, Scan(span, reverse, keys_only, limit))

    async def _get(self, keyspace: Keyspace, key: Data, wanted: str) -> Entry:
        entry = await self._buffer.read_value(self._buffer.sender.name_and_ttl(keyspace)[0], ops.encode(key))
        if (found := entry.raw.typed.WhichOneof("value") or "register") != wanted:
            raise LatitudeError("TYPE_MISMATCH", f"the keyspace's type is {found}, not {wanted}: use `get_many`")
        return entry


class Transaction(View, Writes):
    """One run of a transaction's function. Its writes are buffered."""


# The runs whose functions have called the current code, from the outermost one.
_running: ContextVar[tuple[Buffer, ...]] = ContextVar("latitude_transactions", default=())


async def run[T](sender: Sender, function: Callable[[Transaction], Awaitable[T]], *, is_repeatable: bool) -> T:
    deadline, pause = now() + sender.timeout, _PAUSE_MIN_SECONDS
    moment: Moment | None = None
    with _traced(sender, "transaction") as next_run:
        while True:
            buffer = Buffer(sender, moment)
            with next_run():
                try:
                    result = await _run_once(function, Transaction(buffer))
                except Exception:
                    if (changed := await buffer.validate()) is None:
                        raise
                else:
                    if (changed := await buffer.commit(is_repeatable=is_repeatable)) is None:
                        return result
            buffer.check_repeatable(changed)
            if now() + pause >= deadline:
                message = f"other writes changed a key during every run of the transaction, last {changed}"
                advice = ": use `read`, which has no conflicts" if buffer.only_reads else ""
                raise LatitudeError("DEADLINE_EXCEEDED", message + advice)
            await sender.context.sleep(pause * random.uniform(0.5, 1))
            pause = min(2 * pause, _PAUSE_MAX_SECONDS)
            sender = replace(sender, contended_call=sender.contended_call or new_call_id())
            # The rows of a moment are older, so they fail a check more often. Every other run reads current ones.
            moment = Moment(sender.context.waiters, is_required=False) if buffer.only_reads and not moment else None


async def read[T](sender: Sender, function: Callable[[View], Awaitable[T]]) -> T:
    deadline, opaque = now() + sender.timeout, b""
    with _traced(sender, "read") as next_run:
        while True:
            moment = Moment(sender.context.waiters, opaque, is_required=True)
            buffer = Buffer(sender, moment)
            with next_run():
                try:
                    result = await _run_once(function, View(buffer))
                    await buffer.check_finished()
                    # The function may have caught the error of a discarded run.
                    if not moment.is_lost:
                        return result
                except Exception:
                    if not moment.is_lost:
                        raise
            buffer.check_repeatable("the moment")
            if now() >= deadline:
                message = "no run of the function could finish at one moment: make it shorter, or raise the timeout"
                raise LatitudeError("DEADLINE_EXCEEDED", message)
            opaque = moment.opaque


def _traced(sender: Sender, operation: str) -> contextlib.AbstractContextManager[NextRun]:
    tracer = sender.context.nodes.tracer
    return tracer.function(operation) if tracer else contextlib.nullcontext(contextlib.nullcontext)


async def _run_once[R: Run, T](function: Callable[[R], Awaitable[T]], argument: R) -> T:
    buffer, enclosing = argument._buffer, _enclosing()
    _running.set((*enclosing, buffer))
    try:
        buffer.open()
        started = function(argument)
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
    lacks_await = buffer.is_empty and inspect.iscoroutine(result)
    if lacks_await or (frame and any(isinstance(value, Run) for value in frame.f_locals.values())):
        if inspect.iscoroutine(result):
            result.close()
        raise TypeError(f"the transaction's function returned {problem}")


def _chunks(keys: list[bytes], size: int) -> list[list[bytes]]:
    return [keys[start : start + size] for start in range(0, len(keys), size)]


def _replaces(write: pb.TransactWrite) -> bool:
    kind = write.WhichOneof("operation")
    return kind in ("put", "put_keeping_expiry", "delete") and not getattr(write, kind).context


def _put(write: pb.TransactWrite) -> pb.Put:
    return write.put_keeping_expiry if write.HasField("put_keeping_expiry") else write.put


def _combined(earlier: pb.TransactWrite, later: pb.TransactWrite) -> pb.TransactWrite:
    """One write with the effect of two. A put that keeps the expiry must keep that of the earlier write."""
    if not later.HasField("put_keeping_expiry"):
        return later
    if earlier.HasField("delete"):
        combined = copy.copy(later)
        combined.put.CopyFrom(later.put_keeping_expiry)
    else:
        combined = copy.copy(earlier)
        _put(combined).value = later.put_keeping_expiry.value
    return combined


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
