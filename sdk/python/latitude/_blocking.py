"""The blocking client: the calls of `aio`, with waiters that block their thread."""

import functools
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, Self, Unpack

from . import aio
from ._transaction import Run, Writes
from ._wait import ThreadWaiter, run
from ._window import IN_FLIGHT_MAX
from .ops import Seconds
from .results import Event, Leader, Level


class _Handle:
    _inner: Any


def _then[**P, T, U](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]], convert: Callable[[T], U]
) -> Callable[Concatenate[Any, P], U]:
    @functools.wraps(method)
    def call(self: _Handle, /, *args: P.args, **kwargs: P.kwargs) -> U:
        return convert(run(method(self._inner, *args, **kwargs)))

    return call


def _blocking[**P, T](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, P], T]:
    return _then(method, lambda result: result)


def _iterating[**P, T](
    method: Callable[Concatenate[Any, P], AsyncIterator[T]],
) -> Callable[Concatenate[Any, P], Iterator[T]]:
    async def step(items: AsyncIterator[T]) -> T | None:
        return await anext(items, None)

    @functools.wraps(method)
    def call(self: _Handle, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        items = method(self._inner, *args, **kwargs)
        while (item := run(step(items))) is not None:
            yield item

    return call


class Watch(_Handle):
    """The changes of some keys. It resumes after failures, at any node. Read it in one thread at a time."""

    _inner: aio.Watch

    def __init__(self, inner: aio.Watch) -> None:
        self._inner = inner

    next = _blocking(aio.Watch.next)

    @property
    def position(self) -> str:
        """Resumes after the events that were returned, or shortly before. Store it once they are handled."""
        return self._inner.position

    @property
    def stalled(self) -> bool:
        """Whether the changes of some keys cannot be followed now."""
        return self._inner.stalled

    def close(self) -> None:
        """Ends the iteration."""
        self._inner.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        if event := self.next():
            return event
        raise StopIteration

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Observer(_Handle):
    """The holders of a lock. They may be stale: only a `Guard` proves that a lock is held."""

    _inner: aio.Observer

    def __init__(self, inner: aio.Observer) -> None:
        self._inner = inner

    next = _blocking(aio.Observer.next)

    @property
    def stalled(self) -> bool:
        """Whether changes cannot be followed now, as without a quorum."""
        return self._inner.stalled

    def close(self) -> None:
        """Ends the iteration."""
        self._inner.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Leader | None:
        try:
            return run(self._inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Guard(_Handle):
    """A lock that this process has taken. A `with` block raises `LockLostError` if the lock was lost during it."""

    _inner: aio.Guard

    def __init__(self, inner: aio.Guard) -> None:
        self._inner = inner
        self.fence = inner.fence
        """It is higher for each new holder. Pass it to the protected resource, which rejects lower ones."""

    release = _blocking(aio.Guard.release)

    @property
    def held(self) -> bool:
        """Once it is False, it stays so. A forked child does not hold its parent's locks."""
        return self._inner.held

    def check(self) -> None:
        """Raises `LockLostError` unless the lock is held."""
        self._inner.check()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        run(self._inner.__aexit__(failure))


class View(_Handle, Run):
    """The reads of one run of a function, in `read` or in a transaction."""

    _inner: aio.View

    def __init__(self, inner: aio.View) -> None:
        super().__init__(inner._buffer)
        self._inner = inner

    get = _blocking(aio.View.get)
    counter = _blocking(aio.View.counter)
    get_many = _blocking(aio.View.get_many)
    get_json = _blocking(aio.View.get_json)
    scan = _blocking(aio.View.scan)


class Transaction(View, Writes):
    """One run of a transaction's function. Its writes are buffered."""


async def _call_blocking[U, T](function: Callable[[U], T], argument: U) -> T:
    result = function(argument)
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("an async function needs the client of `latitude.aio`")
    return result


class Client(_Handle):
    """A keyspace and a session. Any number of threads may share it. The handles that it makes share its connection."""

    _inner: aio.Client

    def __init__(self, inner: aio.Client) -> None:
        self._inner = inner

    join = _blocking(aio.Client.join)
    get = _blocking(aio.Client.get)
    get_json = _blocking(aio.Client.get_json)
    get_many = _blocking(aio.Client.get_many)
    get_part = _blocking(aio.Client.get_part)
    map_get = _blocking(aio.Client.map_get)
    set_contains = _blocking(aio.Client.set_contains)
    size = _blocking(aio.Client.size)
    scan = _iterating(aio.Client.scan)
    count = _blocking(aio.Client.count)
    aggregate = _blocking(aio.Client.aggregate)
    update = _blocking(aio.Client.update)
    put = _blocking(aio.Client.put)
    put_json = _blocking(aio.Client.put_json)
    touch = _blocking(aio.Client.touch)
    persist = _blocking(aio.Client.persist)
    delete = _blocking(aio.Client.delete)
    delete_prefix = _blocking(aio.Client.delete_prefix)
    compare_and_set = _blocking(aio.Client.compare_and_set)
    put_if_absent = _blocking(aio.Client.put_if_absent)
    add = _blocking(aio.Client.add)
    reset = _blocking(aio.Client.reset)
    set_add = _blocking(aio.Client.set_add)
    set_remove = _blocking(aio.Client.set_remove)
    map_put = _blocking(aio.Client.map_put)
    map_remove = _blocking(aio.Client.map_remove)
    edit = _blocking(aio.Client.edit)
    enable = _blocking(aio.Client.enable)
    disable = _blocking(aio.Client.disable)
    transact = _blocking(aio.Client.transact)
    commit = _blocking(aio.Client.commit)
    batch = _blocking(aio.Client.batch)
    take = _blocking(aio.Client.take)
    create_keyspace = _blocking(aio.Client.create_keyspace)
    ensure_keyspace = _blocking(aio.Client.ensure_keyspace)
    list_keyspaces = _blocking(aio.Client.list_keyspaces)
    drop_keyspace = _blocking(aio.Client.drop_keyspace)
    set_home = _blocking(aio.Client.set_home)
    watch = _then(aio.Client.watch, Watch)
    watch_key = _then(aio.Client.watch_key, Watch)
    observe = _then(aio.Client.observe, Observer)
    lock = _then(aio.Client.lock, Guard)
    try_lock = _then(aio.Client.try_lock, lambda guard: Guard(guard) if guard else None)

    def transaction[T](
        self,
        function: Callable[[Transaction], T],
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

        async def call(inner: aio.Transaction) -> T:
            return await _call_blocking(function, Transaction(inner))

        return run(self._inner.transaction(call, timeout=timeout, repeatable=repeatable, traceparent=traceparent))

    def read[T](
        self,
        function: Callable[[View], T],
        level: Level | None = None,
        *,
        timeout: Seconds | None = None,
        traceparent: str | None = None,
    ) -> T:
        """Runs a function whose reads all show one moment, and returns its result. Writers cause no conflict.

        The level is strict or sequential. A node can make the function run again at a later moment, so it must have no
        other effects.
        """

        async def call(inner: aio.View) -> T:
            return await _call_blocking(function, View(inner))

        return run(self._inner.read(call, level, timeout=timeout, traceparent=traceparent))

    def keyspace(self, name: str, **options: Unpack[aio.Defaults]) -> Client:
        """A handle to a keyspace in the same session. `options` become its defaults.

        It inherits the other defaults of this handle, but not the `ttl` of another keyspace.
        """
        return Client(self._inner.keyspace(name, **options))

    def session(self, token: str | None = None) -> Client:
        """A handle with another session: a new one, or the one that `token` continues."""
        return Client(self._inner.session(token))

    @property
    def token(self) -> str:
        """The session as text. It covers all calls that have returned."""
        return self._inner.token

    def close(self) -> None:
        """Closes the connection of this handle and of all that share it."""
        self._inner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _name_and_ttl(self, cluster_id: bytes) -> tuple[str, Seconds | None]:
        return self._inner._name_and_ttl(cluster_id)


def connect(
    url: str, *, token: str | None = None, max_in_flight: int = IN_FLIGHT_MAX, **options: Unpack[aio.Defaults]
) -> Client:
    """Connects to `latitude://[USER[:PASSWORD]@]HOST[:PORT],…[/KEYSPACE][?level=…&region=…&ca=…&cert=…&key=…]`.

    `token` is a login token. Calls beyond `max_in_flight` wait in a queue. `options` become the defaults of all calls,
    and `timeout`, 10 s by default, also limits this one.
    """
    return Client(run(aio.Client.open(url, token, options, ThreadWaiter, max_in_flight)))
