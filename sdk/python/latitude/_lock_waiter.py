"""Waits until a lock that was refused may be free.

The watch begins with the key's current state, so it cannot miss a release between the refusal and its own start. A
stale replica causes only a needless request.
"""

import dataclasses
import math

from ._call import Context
from ._session import Session
from ._wait import Waiter, now
from ._watch import Watch
from .errors import LatitudeError
from .results import Event
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

# The longest time between requests, and the time until a watch that has ended is replaced.
_WAIT_SECONDS_MAX = 5.0
# How often a waiter checks that its watch works.
_CHECK_SECONDS = 0.25
# The time for further events, which may show that the lock is taken again.
_SETTLE_SECONDS = 0.001


class LockWaiter:
    """Of a client's waiters for one lock, only the first watches it. So a release causes one request."""

    def __init__(self, context: Context, request: pb.Command, timeout: float) -> None:
        self._context, self._timeout = context, timeout
        self._name = (request.keyspace or "locks", request.lock.key)
        self._turn: Waiter[bool] | None = None
        self._watch: Watch | None = None
        self._opens_at = 0.0
        self._is_caught_up = self._is_held = False
        # When the lock is free, according to the last event.
        self._free_at = math.inf

    async def wait(self, pause: float, deadline: float) -> None:
        """Returns when the lock was released or should have expired. Without a working watch, it waits `pause`."""
        deadline = min(deadline, now() + _WAIT_SECONDS_MAX)
        if not await self._enter().wait(deadline - now()):
            return
        if self._watch is None and now() >= self._opens_at:
            self._open()
        blind_until = min(deadline, now() + pause)
        while (watch := self._watch) and not self._context.nodes.is_closed:
            is_working = self._is_caught_up and not watch.stalled
            left = min(self._free_at, deadline if is_working else blind_until) - now()
            if left <= 0:
                if self._free_at <= now():
                    self._free_at = math.inf
                return
            try:
                if event := await watch.next(min(left, _CHECK_SECONDS)):
                    self._apply(event)
            except LatitudeError:
                watch.close()
                self._watch, self._opens_at = None, now() + _WAIT_SECONDS_MAX
        if not self._context.nodes.is_closed:
            await self._context.sleep(blind_until - now())

    def close(self) -> None:
        """Closes the watch, and passes the turn on."""
        if self._turn is None:
            return
        nodes = self._context.nodes
        with nodes.lock:
            # A forked child has none of its parent's queues.
            if self._turn in (queue := nodes.lock_queues.get(self._name, [])):
                was_first = queue[0] is self._turn
                queue.remove(self._turn)
                if not queue:
                    del nodes.lock_queues[self._name]
                elif was_first:
                    queue[0].set(True)
        if self._watch is not None:
            self._watch.close()

    def _enter(self) -> Waiter[bool]:
        nodes = self._context.nodes
        with nodes.lock:
            queue = nodes.lock_queues.setdefault(self._name, [])
            # A greenlet that continues in a forked child enters again.
            if self._turn is None or self._turn not in queue:
                self._turn = self._context.waiters()
                queue.append(self._turn)
                if len(queue) == 1:
                    self._turn.set(True)
            return self._turn

    def _open(self) -> None:
        keyspace, key = self._name
        request = pb.WatchRequest(
            keyspace=keyspace, start=key, end=key + b"\0", level=types.LEVEL_SEQUENTIAL, initial=True
        )
        context = dataclasses.replace(self._context, session=Session())
        self._watch = Watch(context, request, None, self._timeout, is_hint=True)
        self._is_caught_up = self._is_held = False

    def _apply(self, event: Event) -> None:
        if event.kind == "caught_up":
            self._is_caught_up = True
        else:
            self._is_held = event.exists
        if not self._is_held:
            self._free_at = now() + _SETTLE_SECONDS
        elif event.exists:
            # A request for an expired lock succeeds before the cluster has removed the key.
            self._free_at = math.inf if event.ttl is None else now() + event.ttl + _SETTLE_SECONDS
