"""The asyncio client. Times are in seconds, and text is encoded as UTF-8.

If a task is cancelled during a write, that write may still be applied.
"""

import base64
import copy
import dataclasses
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Self, TypedDict, Unpack

from . import _connection, _fork, _url, ops
from ._call import Call, Context
from ._lock import Guard
from ._nodes import Nodes
from ._retries import backoff
from ._session import Session
from ._wait import TaskWaiter, Waiters, now
from ._watch import Watch
from ._window import IN_FLIGHT_MAX
from .errors import LatitudeError, invalid, is_temporary
from .ops import Data, encode, milliseconds
from .results import Aggregate, Entry, Level, Receipt, Taken, Version, Written, add_page, written
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

__all__ = ["Client", "Guard", "Options", "Watch", "connect"]

_LEVELS = {
    "strict": types.LEVEL_STRICT,
    "sequential": types.LEVEL_SEQUENTIAL,
    "causal": types.LEVEL_CAUSAL,
    "eventual": types.LEVEL_EVENTUAL,
}
_TOKEN_CHARACTERS_MAX = 128 << 10
# The commands of a batch that are in flight together.
_BATCH_WINDOW = 256
# How long `take` waits for a reply before it checks that the node is alive.
_PROBE_SECONDS = 0.7


class Options(TypedDict, total=False):
    """The options of any call."""

    level: Level
    accept: Sequence[Level]
    """Weaker levels to fall back to. Without it, no call is weakened."""
    timeout: float
    """For all attempts together."""
    max_staleness: float
    ack_replicas: int
    full_receipt: bool


async def connect(
    url: str, *, token: str | None = None, timeout: float = 10, max_in_flight: int = IN_FLIGHT_MAX
) -> "Client":
    """Connects to `latitude://[USER[:PASSWORD]@]HOST[:PORT],…[/KEYSPACE][?level=…&region=…&ca=…&cert=…&key=…]`.

    `token` is a login token. `timeout` is also the default of all calls. Calls beyond `max_in_flight` wait in a
    queue.
    """
    return await Client.open(url, token, timeout, TaskWaiter, max_in_flight)


class Client:
    """A keyspace and a session. Any number of tasks may share it. The handles that it makes share its connection."""

    def __init__(self, context: Context, keyspace: str, options: Options) -> None:
        self._context, self._keyspace, self._options = context, keyspace, options

    @classmethod
    async def open(
        cls, text: str, token: str | None, timeout: float, waiters: Waiters, max_in_flight: int = IN_FLIGHT_MAX
    ) -> Self:
        """Use `connect` instead."""
        if max_in_flight < 1:
            raise invalid("`max_in_flight` must be at least 1")
        url, options = _url.parse(text, token), Options(timeout=timeout)
        client = cls(Context(Nodes(url, max_in_flight), Session(resets=True), waiters), url.keyspace, options)
        if url.level is not None:
            _level(url.level)
            options["level"] = url.level  # type: ignore[typeddict-item]
        try:
            await client._context.join([], client._deadline({}))
        except BaseException:
            client.close()
            raise
        if _fork.is_expected():
            _connection.close_all()
        return client

    def close(self) -> None:
        """Closes the connection of this handle and of all that share it."""
        self._context.nodes.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def keyspace(self, name: str, **options: Unpack[Options]) -> Self:
        """A handle to another keyspace in the same session. `options` become its defaults."""
        handle = copy.copy(self)
        handle._keyspace, handle._options = name, self._options | options
        return handle

    def session(self, token: str | None = None) -> Self:
        """A handle with another session: a new one, or the one that `token` continues."""
        handle = copy.copy(self)
        session = Session(_decode_token(token or ""), epoch=None if token else self._context.nodes.ids.confirmed_epoch)
        handle._context = dataclasses.replace(self._context, session=session)
        return handle

    @property
    def token(self) -> str:
        """The session as text. It covers all calls that have returned."""
        return base64.b64encode(self._context.session.token).decode()

    async def join(self, *tokens: str) -> None:
        """Makes this session see all that up to 16 others have seen."""
        await self._context.join([_decode_token(token) for token in tokens], self._deadline({}))

    async def get(self, key: Data, **options: Unpack[Options]) -> Entry:
        command = pb.Command()
        # Unlike `ops.get`, this copies no message.
        command.get.key = name = encode(key)
        reply = await self._execute(command, options)
        return Entry(name, reply.get, Receipt(reply.receipt))

    async def get_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Entry]:
        """Reads up to 128 keys. At strict and sequential, the results are those of one moment."""
        if isinstance(keys, str | bytes):
            raise invalid("`get_many` needs a list of keys")
        names = [encode(key) for key in keys]
        reply = await self._execute(pb.Command(get_many=pb.GetMany(keys=names)), options)
        return [Entry(key, of, Receipt(reply.receipt)) for key, of in zip(names, reply.get_many.results, strict=True)]

    async def scan(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        limit: int | None = None,
        where: str | Sequence[str] = (),
        **options: Unpack[Options],
    ) -> AsyncIterator[Entry]:
        """The keys with a prefix, from `start` and before `end`. Each page is a read of its own.

        `where` has comparisons that must all hold, such as "/total>100". Nodes evaluate them.
        """
        first, last = _span(prefix, start, end)
        while (limit is None or limit > 0) and (last is None or first < last):
            scan = pb.Scan(start=first, end=last, reverse=reverse, keys_only=keys_only, limit=min(limit or 1000, 1000))
            command = pb.Command(query=pb.Query(scan=scan, filter=_listed(where))) if where else pb.Command(scan=scan)
            reply = await self._execute(command, options)
            for row in reply.scan.rows:
                yield Entry(row.key, row, Receipt(reply.receipt))
            if not reply.scan.HasField("resume"):
                return
            first, last = (first, reply.scan.resume) if reverse else (reply.scan.resume, last)
            limit = None if limit is None else limit - len(reply.scan.rows)

    async def count(self, prefix: Data = b"", *, where: str | Sequence[str] = (), **options: Unpack[Options]) -> int:
        """The number of keys with a prefix that match `where`."""
        return (await self.aggregate(prefix, where=where, **options)).count

    async def aggregate(
        self,
        prefix: Data = b"",
        *,
        where: str | Sequence[str] = (),
        sum: str | None = None,
        min: str | None = None,
        max: str | None = None,
        top: int = 0,
        top_by: str = "",
        **options: Unpack[Options],
    ) -> Aggregate:
        """Aggregates on the nodes, page by page. A field is a JSON pointer, or "" for the whole value."""
        if not 0 <= top <= 1000:
            raise invalid("`top` must be from 0 to 1000")
        (first, last), total = _span(prefix, b"", None), Aggregate()
        reduce = pb.Reduction(sum=sum, min=min, max=max, top=top, top_by=top_by)
        while True:
            query = pb.Query(scan=pb.Scan(start=first, end=last), filter=_listed(where), reduce=reduce)
            try:
                page = (await self._execute(pb.Command(query=query), options)).scan
            except LatitudeError as error:
                raise LatitudeError(error.reason, f"the keys from {first!r} cannot be read: {error.message}") from None
            add_page(total, page, top)
            if not page.HasField("resume"):
                return total
            first = page.resume

    async def update(
        self,
        key: Data,
        change: Callable[[bytes | None], Data | ops.Delete],
        *,
        ttl: float | None = None,
        timeout: float | None = None,
    ) -> bytes | None:
        """Replaces a value with the result of `change`, and returns that. The result `latitude.DELETE` deletes the key.

        `change` gets None if the key does not exist. It reads and writes at level strict,
        and calls `change` again after a concurrent write.
        """
        options = Options(level="strict", accept=(), timeout=self._options["timeout"] if timeout is None else timeout)
        deadline, pause = self._deadline(options), 0.002
        while True:
            old = await self.get(key, **options)
            result = change(old.value)
            new = None if isinstance(result, ops.Delete) else encode(result)
            if (await self.compare_and_set(key, old.version, new, ttl=ttl, **options)).applied:
                return new
            if now() >= deadline:
                raise LatitudeError("DEADLINE_EXCEEDED", "other writes changed the key during every attempt")
            await self._context.sleep(pause * random.uniform(0.5, 1))
            pause = min(2 * pause, 0.1)

    async def put(
        self, key: Data, value: Data, *, ttl: float | None = None, context: bytes = b"", **options: Unpack[Options]
    ) -> Written:
        """Writes a register, or replaces the siblings that `context` names."""
        return written(await self._execute(ops.put(key, value, ttl=ttl, context=context), options))

    async def delete(self, key: Data, *, context: bytes = b"", **options: Unpack[Options]) -> Written:
        return written(await self._execute(ops.delete(key, context=context), options))

    async def compare_and_set(
        self,
        key: Data,
        expected: Data | Version | None,
        new: Data | None,
        *,
        ttl: float | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Writes `new` if the key has the expected value or version. None stands for a key that does not exist."""
        return written(await self._execute(ops.compare_and_set(key, expected, new, ttl=ttl), options))

    async def put_if_absent(
        self, key: Data, value: Data, *, ttl: float | None = None, **options: Unpack[Options]
    ) -> Written:
        return await self.compare_and_set(key, None, value, ttl=ttl, **options)

    async def add(
        self,
        key: Data,
        amount: int,
        *,
        least: int | None = None,
        most: int | None = None,
        ttl: float | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Adds to a counter, unless the sum would leave the bounds."""
        return written(await self._execute(ops.add(key, amount, least=least, most=most, ttl=ttl), options))

    async def reset(self, key: Data, **options: Unpack[Options]) -> Written:
        """Sets a counter to zero."""
        return written(await self._execute(ops.reset(key), options))

    async def set_add(
        self, key: Data, element: Data, *, ttl: float | None = None, **options: Unpack[Options]
    ) -> Written:
        return written(await self._execute(ops.set_add(key, element, ttl=ttl), options))

    async def set_remove(self, key: Data, element: Data, **options: Unpack[Options]) -> Written:
        return written(await self._execute(ops.set_remove(key, element), options))

    async def map_put(
        self, key: Data, field: Data, value: Data, *, ttl: float | None = None, **options: Unpack[Options]
    ) -> Written:
        return written(await self._execute(ops.map_put(key, field, value, ttl=ttl), options))

    async def map_remove(self, key: Data, field: Data, **options: Unpack[Options]) -> Written:
        return written(await self._execute(ops.map_remove(key, field), options))

    async def enable(self, key: Data, *, ttl: float | None = None, **options: Unpack[Options]) -> Written:
        """Turns a flag on."""
        return written(await self._execute(ops.enable(key, ttl=ttl), options))

    async def disable(self, key: Data, **options: Unpack[Options]) -> Written:
        return written(await self._execute(ops.disable(key), options))

    async def transact(
        self, conditions: Iterable[ops.Condition], writes: Iterable[ops.Operation], **options: Unpack[Options]
    ) -> Written:
        """Applies all writes atomically if all conditions hold. All keys must be in one group."""
        transact = pb.Transact(conditions=conditions)
        for write in writes:
            kind = write.WhichOneof("operation") or ""
            if kind not in pb.TransactWrite.DESCRIPTOR.fields_by_name:
                raise invalid(f"a transaction cannot have `{kind}`: use a condition")
            ttl_ms = write.ttl_ms if write.HasField("ttl_ms") else None
            transact.writes.add(ttl_ms=ttl_ms, **{kind: getattr(write, kind)})
        return written(await self._execute(pb.Command(transact=transact), options))

    async def batch(
        self, operations: Iterable[ops.Operation], **options: Unpack[Options]
    ) -> list[Entry | Written | LatitudeError]:
        """Runs independent operations concurrently, in no order. Returns the result or the error of each."""
        commands = [self._complete(copy.copy(operation), options) for operation in operations]
        results: list[Entry | Written | LatitudeError] = []
        for start in range(0, len(commands), _BATCH_WINDOW):
            results += await self._run_together(commands[start : start + _BATCH_WINDOW], self._deadline(options))
        return results

    async def watch(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data | None = None,
        initial: bool = False,
        position: str | None = None,
        level: Level | None = None,
    ) -> Watch:
        """Reports all later changes, or those after a `position`. With `initial`, the existing keys come first."""
        first, last = _span(prefix, start, end)
        chosen = _level(level or self._options.get("level"))
        request = pb.WatchRequest(keyspace=self._keyspace, start=first, end=last, level=chosen, initial=initial)
        if not position:
            # Replaces a token that the cluster no longer accepts.
            await self.join()
        return await Watch(self._context, request, position, self._options["timeout"]).start()

    async def try_lock(self, name: Data, *, ttl: float = 10, value: Data = b"", keyspace: str = "") -> Guard | None:
        """Takes a lock if it is free. Locks are in the keyspace `locks`, whatever that of the handle is."""
        lock = pb.Lock(key=encode(name), value=encode(value), ttl_ms=milliseconds(ttl, "ttl"))
        command, sent = pb.Command(keyspace=keyspace, lock=lock), now()
        result = (await self._context.execute(command, self._deadline({}))).lock
        if not result.applied:
            return None
        guard = Guard(self._context, command, result, sent)
        if guard.held:
            return guard
        await guard.release()
        return None

    async def lock(
        self, name: Data, *, ttl: float = 10, wait: float | None = None, value: Data = b"", keyspace: str = ""
    ) -> Guard:
        """Waits for a lock, without end or for `wait` seconds. Waiters are not served in order."""
        deadline, pause = now() + (float("inf") if wait is None else wait), 0.02
        while not (guard := await self.try_lock(name, ttl=ttl, value=value, keyspace=keyspace)):
            if now() >= deadline:
                raise LatitudeError("DEADLINE_EXCEEDED", f"the lock {name!r} is still held")
            await self._context.sleep(min(pause * random.uniform(0.5, 1.5), deadline - now()))
            pause = min(2 * pause, 0.25)
        return guard

    async def take(self, key: Data, count: int, per: float = 1, *, burst: int = 0, tokens: int = 1) -> Taken:
        """Takes tokens from a cluster-wide bucket that gains `count` of them every `per` seconds."""
        rate = types.Rate(count=count, period_ms=milliseconds(per, "per"), burst=burst)
        request = pb.TakeRequest(keyspace=self._keyspace, key=encode(key), rate=rate, tokens=tokens)
        nodes, deadline, failures = self._context.nodes, self._deadline({}), 0
        while True:
            outcome = link = await nodes.connect(self._context.waiters, deadline)
            if not isinstance(link, types.Error):
                waiter = self._context.waiters()
                # The call outlasts the deadline, so that its timeout is not mistaken for a broken connection.
                link.connection.unary("Limiter/Take", request.SerializeToString(), deadline + 1 - now(), waiter.set)
                while (found := await waiter.wait(min(deadline - now(), _PROBE_SECONDS))) is None:
                    link.probe()
                    if now() >= deadline:
                        raise LatitudeError("UNREACHABLE", f"no reply in time from {link.connection.address}")
                if not isinstance(found, types.Error):
                    reply = pb.TakeReply.FromString(found)
                    times = reply.retry_after_ms / 1000, reply.reset_after_ms / 1000
                    return Taken(reply.allowed, reply.remaining, *times)
                if found.reason in ("UNREACHABLE", "SHUTTING_DOWN"):
                    link.leave()
                outcome = found
            assert isinstance(outcome, types.Error)
            failures += 1
            pause = backoff(failures, outcome.retry_after_ms, first=0.05, most=0.25)
            if not is_temporary(outcome) or now() + pause >= deadline:
                raise LatitudeError(outcome.reason, outcome.message)
            await self._context.sleep(pause)

    def _deadline(self, options: Options) -> float:
        return now() + milliseconds(options.get("timeout", self._options["timeout"]), "timeout") / 1000

    def _complete(self, command: pb.Command, given: Options) -> pb.Command:
        options = self._options | given
        if not given.keys() <= Options.__optional_keys__:
            raise TypeError(f"unknown options: {', '.join(given.keys() - Options.__optional_keys__)}")
        command.keyspace, command.region = self._keyspace, self._context.nodes.url.region
        # Conditions need the log, so they ignore a weaker default of the handle.
        kind = command.WhichOneof("operation")
        is_conditional = kind in ("compare_and_set", "transact") or (
            kind == "counter_add" and (command.counter_add.HasField("least") or command.counter_add.HasField("most"))
        )
        command.level = _level(given.get("level", "strict") if is_conditional else options.get("level"))
        if "accept" in options and not is_conditional:
            command.accept.extend(_level(level) for level in _listed(options["accept"]))
        if "max_staleness" in options:
            command.max_staleness_ms = min(milliseconds(options["max_staleness"], "max_staleness"), 2**32 - 1)
        if "ack_replicas" in options:
            command.ack_replicas = options["ack_replicas"]
        if options.get("full_receipt"):
            command.receipt = types.RECEIPT_DETAIL_FULL
        return command

    def _execute(self, command: pb.Command, options: Options) -> Awaitable[pb.Reply]:
        return Call(self._context, self._complete(command, options), self._deadline(options)).result()

    async def _run_together(self, commands: list[pb.Command], deadline: float) -> list[Entry | Written | LatitudeError]:
        calls: list[Call | LatitudeError] = []
        results: list[Entry | Written | LatitudeError] = []
        try:
            for command in commands:
                try:
                    call = Call(self._context, command, deadline)
                    await call.send()
                    calls.append(call)
                except LatitudeError as error:
                    calls.append(error)
            for command, sent in zip(commands, calls, strict=True):
                try:
                    if isinstance(sent, LatitudeError):
                        raise sent
                    reply = await sent.result()
                    is_get = reply.HasField("get")
                    results.append(
                        Entry(command.get.key, reply.get, Receipt(reply.receipt)) if is_get else written(reply)
                    )
                except LatitudeError as error:
                    results.append(error)
            return results
        finally:
            for sent in calls:
                if isinstance(sent, Call):
                    sent.close()


def _listed(texts: str | Sequence[str]) -> Sequence[str]:
    return [texts] if isinstance(texts, str) else texts


def _level(name: str | None) -> types.Level:
    if name is not None and name not in _LEVELS:
        raise invalid("the levels are strict, sequential, causal and eventual")
    return types.LEVEL_UNSPECIFIED if name is None else _LEVELS[name]


def _decode_token(text: str) -> bytes:
    try:
        if len(text) <= _TOKEN_CHARACTERS_MAX:
            return base64.b64decode(text.strip(), validate=True)
    except ValueError:
        pass
    raise LatitudeError("TOKEN_INVALID", "the session token is damaged: begin a new session")


def _span(prefix: Data, start: Data, end: Data | None) -> tuple[bytes, bytes | None]:
    """The keys with the prefix that are also between the bounds."""
    stem = encode(prefix).rstrip(b"\xff")
    ends = [stem[:-1] + bytes([stem[-1] + 1])] if stem else []
    return max(encode(prefix), encode(start)), min(ends + ([] if end is None else [encode(end)]), default=None)
