"""The asyncio client. Times are seconds or a `timedelta`, and text is encoded as UTF-8.

If a task is cancelled during a write, that write may still be applied.
"""

import base64
import copy
import dataclasses
import random
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Self, Unpack

from . import _connection, _fork, _homes, _keyspaces, _lock, _options, _scan, _transaction, _unary, _url, ops
from ._call import Call, Context
from ._keyspaces import KeyspaceInfo, KeyspaceSettings, ValueType
from ._lock import Guard
from ._nodes import Nodes
from ._observer import Observer
from ._options import Defaults, Options, check, check_defaults, listed
from ._owner import Owner
from ._scan import Scan
from ._session import Session
from ._span import Span
from ._transaction import Changes, Transaction, View
from ._wait import TaskWaiter, Waiters, now
from ._warn import warn, warn_of_filter
from ._watch import Watch
from ._window import IN_FLIGHT_MAX
from .errors import LatitudeError, UnknownOutcomeError, as_result, invalid
from .ops import Data, Seconds, encode, encode_each, milliseconds, time_limit
from .results import Aggregate, Entry, Level, Part, Receipt, Taken, Version, Written, add_page, part, written
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

__all__ = ["Client", "Defaults", "Guard", "Observer", "Options", "Transaction", "View", "Watch", "connect"]


_TOKEN_CHARACTERS_MAX = 128 << 10
# The commands of a batch that are in flight together.
_BATCH_WINDOW = 256
# The least default timeout for changing a keyspace, which waits for elections.
_ADMIN_SECONDS = 30.0


async def connect(
    url: str, *, token: str | None = None, max_in_flight: int = IN_FLIGHT_MAX, **options: Unpack[Defaults]
) -> Client:
    """Connects to `latitude://[USER[:PASSWORD]@]HOST[:PORT],…[/KEYSPACE][?level=…&region=…&ca=…&cert=…&key=…]`.

    `token` is a login token. Calls beyond `max_in_flight` wait in a queue. `options` become the defaults of all calls,
    and `timeout`, 10 s by default, also limits this one.
    """
    return await Client.open(url, token, options, TaskWaiter, max_in_flight)


class Client:
    """A keyspace and a session. Any number of tasks may share it. The handles that it makes share its connection."""

    def __init__(self, context: Context, keyspace: str, options: Defaults) -> None:
        self._context, self._keyspace, self._options = context, keyspace, options
        # For the access log: the length of the prefix that the handle is deleting.

    @classmethod
    async def open(
        cls,
        text: str,
        token: str | None,
        given: Defaults | Seconds | None = None,
        waiters: Waiters = TaskWaiter,
        max_in_flight: int = IN_FLIGHT_MAX,
        *,
        timeout: Seconds = 10,
    ) -> Self:
        """Use `connect` instead. `given` has the defaults of all calls, or only their timeout."""
        if not isinstance(given, Mapping):
            given = Defaults(timeout=timeout if given is None else given)
        if max_in_flight < 1:
            raise invalid("`max_in_flight` must be at least 1")
        url, options = _url.parse(text, token), Defaults(timeout=timeout)
        if url.level is not None:
            options["level"] = url.level  # type: ignore[typeddict-item]
        options |= check_defaults("connect", given)
        _options.level(options.get("level"))
        earlier_threads = threading.enumerate()
        nodes = Nodes(url, max_in_flight, milliseconds(options["timeout"], "timeout") / 1000)
        client = cls(Context(nodes, Session(resets=True), waiters, owner=Owner(nodes)), url.keyspace, options)
        try:
            await client._context.join([], client._deadline({}))
        except BaseException:
            client.close()
            raise
        if _fork.is_expected():
            _connection.close_all(earlier_threads)
        return client

    def close(self) -> None:
        """Closes the connection of this handle and of all that share it."""
        self._context.nodes.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def keyspace(self, name: str, **options: Unpack[Defaults]) -> Self:
        """A handle to a keyspace in the same session. `options` become its defaults.

        It inherits the other defaults of this handle, but not the `ttl` of another keyspace.
        """
        handle = copy.copy(self)
        inherited = self._options.copy()
        if (name or "default") != (self._keyspace or "default"):
            inherited.pop("ttl", None)
        given = check_defaults("keyspace", options, _options.unrelated(options))
        handle._keyspace, handle._options = name, inherited | given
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
        """Reads a key. The entry is false if the key does not exist."""
        command = pb.Command()
        # Unlike `ops.get`, this copies no message.
        command.get.key = name = encode(key)
        reply = await self._execute(command, check("get", options, _options.READ))
        return Entry(name, reply.get, Receipt(reply.receipt))

    async def get_json(self, key: Data, **options: Unpack[Options]) -> Any:
        """Reads a register as JSON. Returns None if the key does not exist."""
        return (await self.get(key, **options)).json()

    async def get_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Entry]:
        """Reads up to 128 keys. At strict and sequential, the results are those of one moment."""
        names, given = encode_each(keys, "get_many"), check("get_many", options, _options.READ)
        if not names:
            return []
        reply = await self._execute(pb.Command(get_many=pb.GetMany(keys=names)), given)
        results = zip(names, reply.get_many.results, strict=True)
        return [Entry(key, result, Receipt(reply.receipt)) for key, result in results]

    async def get_part(self, key: Data, names: Iterable[Data], **options: Unpack[Options]) -> Part:
        """Reads the size of a set or a map, and up to 1,024 of its elements or fields."""
        return await self._get_part("get_part", key, names, options)

    async def map_get(self, key: Data, field: Data, **options: Unpack[Options]) -> bytes | None:
        """Reads one field of a map. Returns None if it does not exist."""
        return (await self._get_part("map_get", key, [field], options, needs="map")).fields.get(encode(field))

    async def set_contains(self, key: Data, element: Data, **options: Unpack[Options]) -> bool:
        """Whether a set has an element."""
        return bool((await self._get_part("set_contains", key, [element], options, needs="set")).elements)

    async def size(self, key: Data, **options: Unpack[Options]) -> int:
        """The number of elements of a set, or of fields of a map."""
        return (await self._get_part("size", key, [], options)).size

    async def scan(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data | None = None,
        after: Data | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        limit: int | None = None,
        where: str | Sequence[str] = (),
        snapshot: bool = False,
        **options: Unpack[Options],
    ) -> AsyncIterator[Entry]:
        """The keys with a prefix, from `start` and before `end`. `after` continues behind a key, in either direction.

        `where` has comparisons that must all hold, such as "/total>100". Nodes evaluate them.

        Each page is a read of its own. With `snapshot`, all rows are those of one moment, or the scan fails.
        """
        span, given = _scan.select(prefix, start, end, limit), check("scan", options, _options.READ)
        pinned = self._pinned()

        def read(page: pb.Scan) -> Awaitable[pb.Reply]:
            command = pb.Command(query=pb.Query(scan=page, filter=listed(where))) if where else pb.Command(scan=page)
            return pinned._read_page(command, given)

        scan = Scan(span.after(after, reverse=reverse), reverse, keys_only, limit)
        async for reply, is_snapshot in _scan.pages(read, scan, snapshot=snapshot):
            for row in reply.scan.rows:
                yield Entry(row.key, row, Receipt(reply.receipt), snapshot=is_snapshot)

    async def count(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data | None = None,
        where: str | Sequence[str] = (),
        snapshot: bool = False,
        **options: Unpack[Options],
    ) -> int:
        """The number of keys with a prefix, from `start` and before `end`, that match `where`."""
        given = check("count", options, (*_options.READ, "full_receipt"))
        return (await self._reduce(_scan.select(prefix, start, end), where, pb.Reduction(), given, snapshot)).count

    async def aggregate(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data | None = None,
        where: str | Sequence[str] = (),
        sum: str | None = None,
        min: str | None = None,
        max: str | None = None,
        top: int = 0,
        top_by: str = "",
        snapshot: bool = False,
        **options: Unpack[Options],
    ) -> Aggregate:
        """Aggregates the rows of a `scan` on the nodes. A field is a JSON pointer, or "" for the whole value.

        At strict and sequential, the rows are those of one moment.
        """
        if not 0 <= top <= 1000:
            raise invalid("`top` must be from 0 to 1000")
        if top_by and not top:
            warn("`top_by` has no effect on `aggregate` without `top`")
        given = check("aggregate", options, (*_options.READ, "full_receipt"))
        reduce = pb.Reduction(sum=sum, min=min, max=max, top=top, top_by=top_by)
        return await self._reduce(_scan.select(prefix, start, end), where, reduce, given, snapshot)

    async def update(
        self,
        key: Data,
        change: Callable[[bytes | None], Data | ops.Delete],
        *,
        ttl: Seconds | None = None,
        keep_expiry: bool = False,
        timeout: Seconds | None = None,
    ) -> bytes | None:
        """Replaces a value with the result of `change`, and returns that. The result `latitude.DELETE` deletes the key.

        `change` gets None if the key does not exist. It reads and writes at level strict,
        and calls `change` again after a concurrent write. `ttl` and `keep_expiry` are as in `put`.
        """
        options = Defaults(level="strict", accept=(), timeout=self._options["timeout"] if timeout is None else timeout)
        pinned, deadline, pause, call = self._pinned(), self._deadline(options), 0.002, 0
        name = encode(key)
        while True:
            reply = await pinned._execute(pb.Command(get=pb.Get(key=name), contended_call=call), options)
            old = Entry(name, reply.get, Receipt(reply.receipt))
            result = change(old.value)
            new = None if isinstance(result, ops.Delete) else encode(result)
            write = ops.compare_and_set(name, old.version, new, ttl=ttl, keep_expiry=keep_expiry)
            write.checks_reads, write.contended_call = True, call
            if written(await pinned._execute(write, options)).applied:
                return new
            call = call or _transaction.new_call_id()
            if now() >= deadline:
                raise LatitudeError("DEADLINE_EXCEEDED", "other writes changed the key during every attempt")
            await self._context.sleep(pause * random.uniform(0.5, 1))
            pause = min(2 * pause, 0.1)

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Seconds | None = None,
        keep_expiry: bool = False,
        context: bytes = b"",
        **options: Unpack[Options],
    ) -> Written:
        """Writes a register, or replaces the siblings that `context` names.

        With `keep_expiry`, an existing register keeps its expiry or stays without one, and a TTL applies only to a new
        key. That write needs level strict or sequential.
        """
        return await self._write("put", ops.put(key, value, ttl=ttl, keep_expiry=keep_expiry, context=context), options)

    async def put_json(
        self,
        key: Data,
        value: Any,
        *,
        ttl: Seconds | None = None,
        keep_expiry: bool = False,
        **options: Unpack[Options],
    ) -> Written:
        """Writes a register as JSON. Like `json.dumps`, it raises TypeError or ValueError if JSON has no such value."""
        command = ops.put(key, ops.encode_json(value), ttl=ttl, keep_expiry=keep_expiry)
        return await self._write("put_json", command, options)

    async def touch(self, key: Data, ttl: Seconds, **options: Unpack[Options]) -> bool:
        """Makes a key expire after `ttl`, and returns whether it exists. It never undoes a delete."""
        return (await self._write("touch", ops.touch(key, ttl), options)).applied

    async def persist(self, key: Data, **options: Unpack[Options]) -> bool:
        """Removes the expiry of a key, and returns whether the key exists."""
        return (await self._write("persist", ops.persist(key), options)).applied

    async def delete(self, key: Data, *, context: bytes = b"", **options: Unpack[Options]) -> Written:
        """Deletes a key, or the siblings that `context` names. The key need not exist."""
        return await self._write("delete", ops.delete(key, context=context), options)

    async def delete_prefix(self, prefix: Data, *, timeout: Seconds | None = None) -> int:
        """Deletes the keys with a prefix at level strict, and returns their number. Each request has the timeout.

        It is not atomic, and concurrent writes can survive. After an `UnknownOutcomeError`, call it again.
        """
        if not encode(prefix):
            raise invalid("the prefix is empty, so it would match every key: name one, or drop the keyspace")
        strict = self._pinned().keyspace(self._keyspace, level="strict", accept=(), timeout=self._timeout(timeout))
        request, deleted = pb.DeletePrefix(prefix=encode(prefix)), 0
        try:
            while True:
                result = (await strict._execute(pb.Command(delete_prefix=request), {})).delete_prefix
                deleted += result.deleted
                if not result.next_page:
                    return deleted
                request.page = result.next_page
        except LatitudeError as error:
            if deleted:
                raise UnknownOutcomeError(error.reason, f"after {deleted} deleted keys: {error.message}") from None
            raise

    async def compare_and_set(
        self,
        key: Data,
        expected: Data | Version | None,
        new: Data | None,
        *,
        ttl: Seconds | None = None,
        keep_expiry: bool = False,
        **options: Unpack[Options],
    ) -> Written:
        """Writes `new` if the key has the expected value or version. None stands for a key that does not exist."""
        command = ops.compare_and_set(key, expected, new, ttl=ttl, keep_expiry=keep_expiry)
        return await self._write("compare_and_set", command, options)

    async def put_if_absent(
        self, key: Data, value: Data, *, ttl: Seconds | None = None, **options: Unpack[Options]
    ) -> Written:
        """Writes a register unless it exists. The result is false if it does."""
        return await self._write("put_if_absent", ops.compare_and_set(key, None, value, ttl=ttl), options)

    async def add(
        self,
        key: Data,
        amount: int,
        *,
        least: int | None = None,
        most: int | None = None,
        ttl: Seconds | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Adds to a counter or to a register, unless the sum would leave the bounds.

        A register must be absent or hold a decimal 64-bit integer, and needs level strict or sequential. It keeps its
        expiry, unless the call or the handle has a TTL.
        """
        return await self._write("add", ops.add(key, amount, least=least, most=most, ttl=ttl), options)

    async def reset(self, key: Data, **options: Unpack[Options]) -> Written:
        """Sets a counter to zero."""
        return await self._write("reset", ops.reset(key), options)

    async def set_add(
        self, key: Data, element: Data, *, ttl: Seconds | None = None, **options: Unpack[Options]
    ) -> Written:
        """Adds an element to a set. `edit` adds several, and can report whether they were new."""
        return await self._write("set_add", ops.set_add(key, element, ttl=ttl), options)

    async def set_remove(self, key: Data, element: Data, **options: Unpack[Options]) -> Written:
        """Removes an element from a set. A concurrent add wins."""
        return await self._write("set_remove", ops.set_remove(key, element), options)

    async def map_put(
        self, key: Data, field: Data, value: Data, *, ttl: Seconds | None = None, **options: Unpack[Options]
    ) -> Written:
        """Writes a field of a map."""
        return await self._write("map_put", ops.map_put(key, field, value, ttl=ttl), options)

    async def map_remove(self, key: Data, field: Data, **options: Unpack[Options]) -> Written:
        """Removes a field from a map. A concurrent put wins."""
        return await self._write("map_remove", ops.map_remove(key, field), options)

    async def edit(
        self,
        key: Data,
        *,
        add: Iterable[Data] = (),
        put: Mapping[Any, Data] | None = None,
        remove: Iterable[Data] = (),
        report: bool = False,
        ttl: Seconds | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Changes up to 1,024 distinct elements of a set (`add`) or fields of a map (`put`) in one write.

        With `report`, the result's `existed` has an answer for each name of `add`, `put` and `remove`, in that order.
        """
        command = ops.edit(key, add=add, put=put, remove=remove, report=report, ttl=ttl)
        return await self._write("edit", command, options)

    async def enable(self, key: Data, *, ttl: Seconds | None = None, **options: Unpack[Options]) -> Written:
        """Turns a flag on."""
        return await self._write("enable", ops.enable(key, ttl=ttl), options)

    async def disable(self, key: Data, **options: Unpack[Options]) -> Written:
        """Turns a flag off. A concurrent `enable` wins."""
        return await self._write("disable", ops.disable(key), options)

    async def transact(
        self, conditions: Iterable[ops.Condition], writes: Iterable[ops.Operation], **options: Unpack[Defaults]
    ) -> Written:
        """Like `commit`, for the keys of one group."""
        transact = pb.Transact(conditions=conditions, writes=[_transaction.to_write(write) for write in writes])
        _transaction.check_size(transact)
        given = check_defaults("transact", options, _options.CONDITIONAL)
        return written(await self._execute(pb.Command(transact=transact), given))

    async def commit(
        self, changes: Iterable[Changes], *, timeout: Seconds | None = None, traceparent: str | None = None
    ) -> Written:
        """Applies all writes atomically if all conditions and bounds hold. The keys can be in any keyspaces.

        Each item of `changes` has a keyspace handle, its conditions and its writes.
        """
        sender = self._sender(timeout, traceparent)
        return await sender.commit(_transaction.to_commit(sender, changes))

    async def transaction[T](
        self,
        function: Callable[[Transaction], Awaitable[T]],
        *,
        timeout: Seconds | None = None,
        repeatable: bool = False,
        traceparent: str | None = None,
    ) -> T:
        """Runs a function as one strictly serializable transaction, and returns its result.

        The function runs again if another client changes a key that it has read, or if its first run has read a stale
        value. So it must have no other effects. It never runs again after an unknown outcome. If it raises, nothing
        is written.

        `repeatable` declares a nested transaction safe to repeat, so that the enclosing function may run again.
        """
        return await _transaction.run(self._sender(timeout, traceparent), function, is_repeatable=repeatable)

    async def read[T](
        self,
        function: Callable[[View], Awaitable[T]],
        level: Level | None = None,
        *,
        timeout: Seconds | None = None,
        traceparent: str | None = None,
    ) -> T:
        """Runs a function whose reads all show one moment, and returns its result. Writers cause no conflict.

        The level is strict or sequential. A node can make the function run again at a later moment, so it must have no
        other effects.
        """
        if level not in (None, "strict", "sequential"):
            raise invalid(f"`read` needs the level strict or sequential, not {level}")
        sender = self._sender(timeout, traceparent)
        # A moment has no bound on its staleness, but a strict one meets every bound.
        if (level or self._options.get("level")) == "sequential" and "max_staleness" not in self._options:
            sender = dataclasses.replace(sender, level="sequential")
        return await _transaction.read(sender, function)

    async def batch(
        self, operations: Iterable[ops.Operation], **options: Unpack[Defaults]
    ) -> list[Entry | Written | LatitudeError]:
        """Runs independent operations concurrently, in no order. Returns the result or the error of each.

        These errors are false, so `all(results)` means that each write was applied and each key was found.
        """
        given = check_defaults("batch", options)
        commands = [self._complete(copy.copy(operation), given) for operation in operations]
        results: list[Entry | Written | LatitudeError] = []
        pinned = self._pinned()
        for start in range(0, len(commands), _BATCH_WINDOW):
            results += await pinned._run_together(commands[start : start + _BATCH_WINDOW], given)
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
        every_change: bool = False,
        since: Seconds | None = None,
    ) -> Watch:
        """Reports all later changes, or those after a `position`. With `initial`, the existing keys come first.

        `every_change` reports every change with its old value, also after a pause, or else a reset. It needs a keyspace
        with `keep_changes`, and level strict or sequential. Pass it again with a `position`.

        `since` begins this long ago, and implies `every_change`. It excludes `initial`. A `position` overrides it.
        """
        if initial and since is not None:
            raise invalid("a watch cannot have both `initial` and `since`: remove one of them")
        span = Span.select(prefix, start, end)
        chosen = _options.level(level or self._options.get("level"))
        request = pb.WatchRequest(
            keyspace=self._keyspace,
            start=span.start,
            end=span.end,
            level=chosen,
            initial=initial,
            every_change=every_change or since is not None,
            since_ms=0 if since is None else milliseconds(since, "since"),
        )
        if not position:
            # Replaces a token that the cluster no longer accepts.
            await self.join()
        return await Watch(self._context, request, position, self._timeout()).start()

    async def watch_key(
        self,
        key: Data,
        *,
        initial: bool = False,
        position: str | None = None,
        level: Level | None = None,
        every_change: bool = False,
        since: Seconds | None = None,
    ) -> Watch:
        """Like `watch`, for exactly one key."""
        name = _key(key)
        return await self.watch(
            start=name,
            end=name + b"\0",
            initial=initial,
            position=position,
            level=level,
            every_change=every_change,
            since=since,
        )

    async def try_lock(self, name: Data, *, ttl: Seconds = 10, value: Data = b"", keyspace: str = "") -> Guard | None:
        """Takes a lock if it is free. Locks are in the keyspace `locks`, whatever that of the handle is."""
        return await _lock.take(self._context, _lock.command(keyspace, name, value, ttl), self._timeout())

    async def lock(
        self, name: Data, *, ttl: Seconds = 10, wait: Seconds | None = None, value: Data = b"", keyspace: str = ""
    ) -> Guard:
        """Waits for a lock, also through outages: forever, or for `wait`. Waiters are not served in order."""
        command = _lock.command(keyspace, name, value, ttl)
        return await _lock.wait_for(self._context, command, time_limit(wait), self._timeout())

    async def observe(self, name: Data, *, keyspace: str = "") -> Observer:
        """Follows the holder of a lock, such as the winner of an election among callers of `lock(name, value=…)`."""
        key = _key(name)
        # Replaces a token that the cluster no longer accepts.
        await dataclasses.replace(self._context, is_background=True).join([], self._deadline({}))
        return await Observer(self._context, keyspace, key, self._timeout()).start()

    async def take(self, key: Data, count: int, per: Seconds = 1, *, burst: int = 0, tokens: int = 1) -> Taken:
        """Takes tokens from a cluster-wide bucket that gains `count` of them every `per` seconds."""
        rate = types.Rate(count=count, period_ms=milliseconds(per, "per"), burst=burst)
        request = pb.TakeRequest(keyspace=self._keyspace, key=encode(key), rate=rate, tokens=tokens)
        reply = await _unary.take(self._context, request, self._deadline({}))
        return Taken(reply.allowed, reply.remaining, reply.retry_after_ms / 1000, reply.reset_after_ms / 1000)

    async def create_keyspace(
        self,
        name: str,
        type: ValueType = "register",
        *,
        timeout: Seconds | None = None,
        **settings: Unpack[KeyspaceSettings],
    ) -> KeyspaceInfo:
        """Creates a keyspace. It raises KEYSPACE_EXISTS if the name is taken."""
        request = _keyspaces.request(name, type, settings)
        return await _keyspaces.create(self._context, request, self._admin_deadline(timeout))

    async def ensure_keyspace(
        self,
        name: str,
        type: ValueType = "register",
        *,
        timeout: Seconds | None = None,
        **settings: Unpack[KeyspaceSettings],
    ) -> KeyspaceInfo:
        """Creates a keyspace unless it exists.

        It raises KEYSPACE_EXISTS if `type`, `group` or `log_only` differ, or if voters can be outside `place`.
        """
        request = _keyspaces.request(name, type, settings)
        return await _keyspaces.ensure(self._context, request, self._admin_deadline(timeout))

    async def list_keyspaces(self, *, timeout: Seconds | None = None) -> list[KeyspaceInfo]:
        """The keyspaces, as far as the client's node knows them."""
        return await _keyspaces.list_all(self._context, now() + self._timeout(timeout))

    async def drop_keyspace(self, name: str, *, timeout: Seconds | None = None) -> None:
        """Permanently deletes a keyspace and all its keys."""
        await _keyspaces.drop(self._context, name, self._admin_deadline(timeout))

    async def set_home(
        self, prefix: Data, region: str, *, survive: _homes.Survive, timeout: Seconds | None = None
    ) -> None:
        """Gives the keys with a prefix a home region, and waits until their replicas are there. Safe to repeat."""
        keyspace, deadline = self._keyspace or "default", self._admin_deadline(timeout)
        await _homes.set_home(self._context, keyspace, encode(prefix), region, survive, deadline)

    def _name_and_ttl(self, cluster_id: bytes) -> tuple[str, Seconds | None]:
        if cluster_id != self._context.nodes.cluster_id:
            raise invalid("a keyspace handle belongs to another cluster: use handles of the transaction's client")
        return self._keyspace or "default", self._options.get("ttl")

    def _pinned(self) -> Self:
        """The handle for all requests of a call that begins now."""
        handle = copy.copy(self)
        handle._context = self._context.pinned()
        return handle

    def _sender(self, timeout: Seconds | None, traceparent: str | None) -> _transaction.Sender:
        options = self._options if traceparent is None else self._options | Defaults(traceparent=traceparent)
        return _transaction.Sender(self._context.pinned(), options, self._timeout(timeout))

    def _timeout(self, given: Seconds | None = None) -> float:
        return milliseconds(self._options["timeout"] if given is None else given, "timeout") / 1000

    def _deadline(self, options: Options) -> float:
        return now() + self._timeout(options.get("timeout"))

    def _admin_deadline(self, timeout: Seconds | None) -> float:
        return now() + max(self._timeout(timeout), _ADMIN_SECONDS if timeout is None else 0)

    def _complete(self, command: pb.Command, given: Defaults) -> pb.Command:
        command.keyspace, command.region = self._keyspace, self._context.nodes.url.region
        _options.apply(command, self._options, given)
        return command

    def _execute(self, command: pb.Command, given: Defaults) -> Awaitable[pb.Reply]:
        self._complete(command, given)
        return Call(self._context, command, self._deadline(given), names_level="level" in given).result()

    async def _write(self, call: str, command: pb.Command, options: Options) -> Written:
        given = check(call, options, _options.without_effect_on(command)) if options else {}
        return written(await self._execute(command, given))

    async def _get_part(self, call: str, key: Data, names: Iterable[Data], options: Options, needs: str = "") -> Part:
        read = pb.GetPart(key=encode(key), names=encode_each(names, call))
        reply = await self._execute(pb.Command(get_part=read), check(call, options, _options.READ))
        if needs and not reply.get_part.found.HasField(needs):
            raise LatitudeError("TYPE_MISMATCH", f"`{call}` needs a keyspace of the type {needs}")
        return part(read.key, reply)

    async def _read_page(self, command: pb.Command, given: Defaults) -> pb.Reply:
        reply = await self._execute(command, given)
        for text in reply.scan.warnings:
            warn_of_filter(text)
        return reply

    async def _reduce(
        self, span: Span, where: str | Sequence[str], reduce: pb.Reduction, given: Defaults, snapshot: bool
    ) -> Aggregate:
        pinned = self._pinned()

        async def read(page: pb.Scan) -> pb.Reply:
            query = pb.Query(scan=page, filter=listed(where), reduce=reduce)
            try:
                return await pinned._read_page(pb.Command(query=query), given)
            except LatitudeError as error:
                message = f"the keys from {page.start!r} cannot be read: {error.message}"
                raise LatitudeError(error.reason, message) from None

        async def run() -> Aggregate:
            total = Aggregate(snapshot=True)
            async for reply, is_snapshot in _scan.pages(read, Scan(span), snapshot=snapshot, pinned=True):
                add_page(total, reply.scan, reduce.top)
                total.snapshot, total.not_closed = is_snapshot, reply.receipt.not_closed
            return total

        for _ in range(_scan.RUNS_MAX - 1):
            try:
                return await run()
            except LatitudeError as error:
                if error.reason != "PIN_LOST":
                    raise
        return await run()

    async def _run_together(self, commands: list[pb.Command], given: Defaults) -> list[Entry | Written | LatitudeError]:
        deadline = self._deadline(given)
        calls: list[Call | LatitudeError] = []
        results: list[Entry | Written | LatitudeError] = []
        try:
            for command in commands:
                try:
                    call = Call(self._context, command, deadline, names_level="level" in given)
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
                    results.append(as_result(error))
            return results
        finally:
            for sent in calls:
                if isinstance(sent, Call):
                    sent.cancel()


def _key(key: Data) -> bytes:
    if not (name := encode(key)):
        raise LatitudeError("KEY_EMPTY", "a key needs at least one byte")
    return name


def _decode_token(text: str) -> bytes:
    try:
        if len(text) <= _TOKEN_CHARACTERS_MAX:
            return base64.b64decode(text.strip(), validate=True)
    except ValueError:
        pass
    raise LatitudeError("TOKEN_INVALID", "the session token is damaged: begin a new session")
