"""Watches. Each has its own connection, so that unread events cannot hold up commands."""

import dataclasses
import sys
import threading
from collections import deque
from typing import Any, Self

from . import _position
from ._call import OVERLOAD, Context
from ._connection import Connection, Outcome
from ._link import Link
from ._retries import backoff
from ._wait import Waiter, now
from .errors import LatitudeError, is_temporary, unreachable
from .results import Event
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

# A node sends a frame at least once a second.
_SILENCE_SECONDS = 4.0
# How long a watch stays with a node that cannot reach some of its keys.
_STALLED_SECONDS = 5.0
_KINDS: dict[int, Any] = {
    pb.EVENT_KIND_PUT: "put",
    pb.EVENT_KIND_DELETE: "delete",
    pb.EVENT_KIND_EXPIRE: "expire",
    pb.EVENT_KIND_RESET: "reset",
}


class _Frames:
    """One call of `Watch`. It reads a frame only when one is wanted."""

    def __init__(self, context: Context, link: Link, request: pb.WatchRequest) -> None:
        self.link = link
        self.connection = Connection(context.nodes.url, link.connection.address)
        # The later of the times when a frame was wanted and when a part arrived.
        self._quiet_since = now()
        self.flowed_at = now()
        self._parts: list[bytes] = []
        self._waiters = context.waiters
        self._next: Waiter[pb.WatchFrame | types.Error] = context.waiters()
        self._is_taken = False
        self._wanted = threading.Semaphore()
        self.connection.stream("Latitude/Watch", request.SerializeToString(), self._receive)

    def _receive(self, outcome: Outcome) -> None:
        frame = pb.WatchFrame.FromString(outcome) if isinstance(outcome, bytes) else outcome
        if isinstance(frame, pb.WatchFrame) and (part := frame.part):
            self._parts.append(part)
            self._quiet_since = now()
            if not frame.last_part:
                return
            frame, self._parts = pb.WatchFrame.FromString(b"".join(self._parts)), []
        while not self._wanted.acquire(timeout=0.2):
            if self.connection.is_closed:
                return
        self._next.set(frame)

    async def next(self, deadline: float) -> pb.WatchFrame | types.Error | None:
        """Returns None at the deadline, and an error if the node is silent."""
        if self._is_taken:
            self._next, self._is_taken, self._quiet_since = self._waiters(), False, now()
            self._wanted.release()
        while (outcome := await self._next.wait(min(deadline, self._quiet_since + _SILENCE_SECONDS) - now())) is None:
            if now() >= self._quiet_since + _SILENCE_SECONDS:
                return unreachable(f"{self.connection.address} sends no frames", was_sent=False)
            if now() >= deadline:
                return None
        self._is_taken = True
        return outcome


class Watch:
    """The changes of some keys. It resumes after failures, at any node. Use it from one task at a time."""

    _frames: _Frames | None = None

    def __init__(self, context: Context, request: pb.WatchRequest, position: str | None, timeout: float) -> None:
        # A watch has one join in flight at most, and its events must not wait for the client's queue.
        self._context = dataclasses.replace(context, is_urgent=True)
        self._request, self._timeout = request, timeout
        self._failures = 0
        request.report_progress = True
        request.token, request.position = _position.decode(position) if position else (context.session.token, b"")
        self._handled = (request.token, request.position)
        self._events: deque[Event] = deque()
        self._frame: pb.WatchFrame | None = None
        self._failure = unreachable("no reply in time", was_sent=False)
        self._owes_caught_up = request.initial
        # A position without marks is from before the end of the first initial content.
        request.initial |= bool(position)
        # Until its first event, a new watch has only the session's token, which may be reset meanwhile.
        self._follows_session = not position
        self._is_closed = False
        self.stalled = False
        """Whether the changes of some keys cannot be followed now."""

    @property
    def position(self) -> str:
        """Resumes after the events that were returned, or shortly before. Store it once they are handled."""
        return _position.encode(*self._handled)

    async def start(self) -> Self:
        """Returns once later writes are certain to be reported."""
        deadline, request = now() + self._timeout, self._request
        needs_caught_up = not (request.initial or request.position)
        try:
            while True:
                frame = await self._read(deadline)
                if frame is None:
                    raise LatitudeError(self._failure.reason, self._failure.message)
                if frame.caught_up or not needs_caught_up:
                    return self
        except BaseException:
            self.close()
            raise

    async def next(self, timeout: float | None = None) -> Event | None:
        """The next event. None if there is none within `timeout` seconds, or the watch is closed."""
        deadline = now() + (float("inf") if timeout is None else timeout)
        while not self._events:
            if await self._read(deadline) is None:
                return None
        event = self._events.popleft()
        if not self._events:
            self._handled = (self._request.token, self._request.position)
        return event

    def close(self) -> None:
        self._is_closed = True
        self._disconnect()

    def __del__(self) -> None:
        # Closing starts a thread, which would never run while the interpreter exits.
        if not sys.is_finalizing():
            self._disconnect()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        if event := await self.next():
            return event
        raise StopAsyncIteration

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def _disconnect(self) -> None:
        frames, self._frames = self._frames, None
        if frames is not None:
            frames.connection.close()

    async def _read(self, deadline: float) -> pb.WatchFrame | None:
        while self._frame is None:
            if self._is_closed or self._context.nodes.is_closed:
                self.close()
                return None
            outcome = await self._receive(deadline)
            if isinstance(outcome, pb.WatchFrame):
                self._frame, self._failures = outcome, 0
                continue
            if outcome is not None:
                self._disconnect()
                self._failure, self.stalled = outcome, True
                if outcome.reason == "TOKEN_FOREIGN" and self._request.token and self._request.position:
                    # The cluster was recovered. The node answers the old position with a reset.
                    self._request.token = b""
                elif not is_temporary(outcome):
                    raise LatitudeError(outcome.reason, outcome.message)
                self._failures += 1
                pause = backoff(self._failures, outcome.retry_after_ms, first=0.05, most=0.5)
                await self._context.sleep(min(pause, deadline - now()))
            if now() >= deadline:
                return None
        frame = self._frame
        # A read after an event must not be older than that event.
        if frame.events and (token := frame.token or self._request.token):
            try:
                await self._context.join([token], min(now() + self._timeout, max(deadline, now() + 1)))
            except LatitudeError as error:
                self._failure = unreachable(error.message, was_sent=False)
                # If the join was only slow, the frame is kept.
                if error.reason not in OVERLOAD:
                    # The events come again, and the call reports what is wrong.
                    self._disconnect()
                    self._frame = None
                if error.reason in ("TOKEN_FOREIGN", "TOKEN_INVALID"):
                    # Resets the client's own session, and fails for any other.
                    await self._context.join([], now() + self._timeout)
                await self._context.sleep(min(0.1, deadline - now()))
                return pb.WatchFrame() if now() < deadline else None
        self._frame = None
        self._accept(frame)
        return frame

    async def _receive(self, deadline: float) -> pb.WatchFrame | types.Error | None:
        nodes, frames = self._context.nodes, self._frames
        if frames is None or frames.connection.is_closed:
            link = await nodes.connect(self._context.waiters, min(deadline, now() + self._timeout))
            if isinstance(link, types.Error):
                return link
            frames = self._frames = _Frames(self._context, link, self._request)
        outcome = await frames.next(deadline)
        if isinstance(outcome, types.Error) and is_temporary(outcome) and not frames.connection.is_closed:
            nodes.switch(frames.link)
        return outcome

    def _accept(self, frame: pb.WatchFrame) -> None:
        request, frames = self._request, self._frames
        if frame.position:
            request.position = request.position + frame.position if frame.position_continues else frame.position
        request.token = frame.token or request.token
        self._events.extend(Event(_KINDS[of.kind], of.key, of) for of in frame.events if of.kind in _KINDS)
        if frame.caught_up and self._owes_caught_up:
            self._owes_caught_up = False
            self._events.append(Event("caught_up", b"", pb.Event()))
        if not self._events:
            self._handled = (request.token, request.position)
        self.stalled = bool(frame.stalled)
        self._follows_session &= not frame.events
        if frames is not None and not frame.stalled:
            frames.flowed_at = now()
        elif frames is not None and now() - frames.flowed_at > _STALLED_SECONDS:
            self._context.nodes.switch(frames.link)
            self._disconnect()
            if self._follows_session:
                request.token = self._context.session.token
