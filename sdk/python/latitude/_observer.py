"""Follows the holder of a lock."""

from typing import Self

from ._call import Context
from ._wait import now
from ._watch import Watch
from .errors import LatitudeError
from .ops import Seconds, time_limit
from .results import Event, Leader
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

# How often an observer checks whether the first lock has created the keyspace `locks`.
_POLL_SECONDS = 0.5
_ABSENT = ("KEYSPACE_UNKNOWN", "KEYSPACE_CHANGED", "POSITION_FOREIGN")


class Observer:
    """The holders of a lock. They may be stale: only a `Guard` proves that a lock is held."""

    def __init__(self, context: Context, keyspace: str, key: bytes, timeout: float) -> None:
        self._context, self._keyspace, self._key, self._timeout = context, keyspace or "locks", key, timeout
        self._watch: Watch | None = None
        self._leader: Leader | None = None
        # False until the watch has reported its initial content.
        self._is_current = False
        # The last result of `next`, if there was one.
        self._reported: list[Leader | None] = []
        self._is_closed = False

    @property
    def stalled(self) -> bool:
        """Whether changes cannot be followed now, as without a quorum."""
        return self._watch is not None and self._watch.stalled

    async def start(self) -> Self:
        """Use `Client.observe` instead."""
        try:
            await self._open().start()
        except LatitudeError as error:
            self._recover(error)
        return self

    async def next(self, timeout: Seconds | None = None) -> Leader | None:
        """The current holder at the first call, and then each change. None means that the lock is free.

        It raises DEADLINE_EXCEEDED if nothing changes within `timeout`, and CLIENT_CLOSED after `close`.
        """
        deadline, is_late = now() + time_limit(timeout), False
        while not (self._is_closed or self._context.nodes.is_closed):
            if self._is_current and self._reported != [self._leader]:
                self._reported = [self._leader]
                return self._leader
            if is_late:
                raise LatitudeError("DEADLINE_EXCEEDED", f"the holder of the lock {self._key!r} has not changed")
            await self._advance(deadline)
            is_late = now() >= deadline
        self.close()
        raise LatitudeError("CLIENT_CLOSED", "the observer is closed")

    def close(self) -> None:
        """Ends the iteration."""
        self._is_closed = True
        self._disconnect()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Leader | None:
        try:
            return await self.next()
        except LatitudeError as error:
            if error.reason == "CLIENT_CLOSED":
                raise StopAsyncIteration from None
            raise

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def _advance(self, deadline: float) -> None:
        if (watch := self._watch) is None:
            await self._context.sleep(min(_POLL_SECONDS, deadline - now()))
            self._open()
            return
        try:
            if event := await watch.next(deadline - now()):
                self._apply(event)
        except LatitudeError as error:
            self._recover(error)

    def _apply(self, event: Event) -> None:
        if event.kind == "caught_up":
            self._is_current = True
        elif event.kind == "reset" and self._is_current:
            # No event marks the end of the content that follows a reset.
            self._open()
        elif event.raw.HasField("typed"):
            raise LatitudeError("TYPE_MISMATCH", f"locks need a keyspace of registers, unlike {self._keyspace!r}")
        else:
            self._leader = Leader(event.raw.value, event.raw.version.time) if event.exists else None

    def _recover(self, error: LatitudeError) -> None:
        """Raises the error, unless a new watch helps, or the keyspace `locks` does not exist and so no lock is held."""
        if error.reason == "SESSION_RESET":
            self._open()
            return
        if self._keyspace != "locks" or error.reason not in _ABSENT or self._context.nodes.is_replaced:
            raise error
        self._disconnect()
        self._leader, self._is_current = None, True

    def _open(self) -> Watch:
        self._disconnect()
        request = pb.WatchRequest(
            keyspace=self._keyspace, start=self._key, end=self._key + b"\0", level=types.LEVEL_STRICT, initial=True
        )
        self._leader, self._is_current = None, False
        watch = self._watch = Watch(self._context, request, None, self._timeout)
        return watch

    def _disconnect(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.close()
