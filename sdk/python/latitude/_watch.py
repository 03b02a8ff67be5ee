"""Watches."""

import dataclasses
import sys
import threading
from collections import deque
from typing import Any, Self

from . import _janitor, _position
from ._call import NODE_FAULTS, OVERLOAD, Context
from ._connection import Outcome, start_thread
from ._link import Link
from ._retries import backoff
from ._wait import Waiter, now
from .errors import LatitudeError, is_temporary, session_reset, unreachable
from .ops import Seconds, time_limit
from .results import Event
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

# A node sends a frame at least once a second.
_SILENCE_SECONDS = 4.0
# The wait for the first frame. It takes four round trips on a new connection with TLS.
_OPENING_ROUND_TRIPS = 6
# How long a watch waits while the frames of others arrive. They may fill a slow link, or this watch may be stuck.
_CROWDED_SECONDS = 40.0
# How long a watch stays with a node that cannot reach some of its keys.
_STALLED_SECONDS = 5.0
_REPLACED = "the nodes now belong to another cluster: connect again, and watch with the initial content"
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
        self._pool = context.nodes.watches
        self.pooled = self._pool.enter(link.connection.address)
        self._is_cancelled = False
        # The later of the times when a frame was wanted and when a part arrived.
        self._quiet_since = now()
        self._silence = max(_SILENCE_SECONDS, _OPENING_ROUND_TRIPS * link.round_trip)
        self.flowed_at = now()
        self._parts: list[bytes] = []
        self._waiters = context.waiters
        self._next: Waiter[pb.WatchFrame | types.Error] = context.waiters()
        self._is_taken = False
        self._wanted = threading.Semaphore()
        self._stream = self.pooled.connection.stream("Latitude/Watch", request.SerializeToString(), self._receive)

    @property
    def is_closed(self) -> bool:
        return self._is_cancelled or self.pooled.connection.is_closed

    def close(self) -> None:
        if not self.is_closed:
            self._is_cancelled = True
            # A fork must wait for any thread that is inside gRPC.
            start_thread(self._cancel)

    def _cancel(self) -> None:
        self._stream.cancel()
        self._pool.leave(self.pooled)

    def _receive(self, outcome: Outcome) -> None:
        if isinstance(outcome, bytes):
            self.pooled.heard_at = now()
        frame = pb.WatchFrame.FromString(outcome) if isinstance(outcome, bytes) else outcome
        if isinstance(frame, pb.WatchFrame) and (part := frame.part):
            self._parts.append(part)
            self._quiet_since = now()
            if not frame.last_part:
                return
            frame, self._parts = pb.WatchFrame.FromString(b"".join(self._parts)), []
        while not self._wanted.acquire(timeout=0.2):
            if self.is_closed:
                return
        self._next.set(frame)

    async def next(self, deadline: float) -> pb.WatchFrame | types.Error | None:
        """Returns None at the deadline, and an error if the node is silent."""
        if self._is_taken:
            self._next, self._is_taken, self._quiet_since = self._waiters(), False, now()
            self._wanted.release()
        while (outcome := await self._next.wait(min(deadline, self._silent_at()) - now())) is None:
            if now() >= self._silent_at():
                return unreachable(f"{self.link.connection.address} sends no frames", was_sent=False)
            if now() >= deadline:
                return None
        self._is_taken, self._silence = True, _SILENCE_SECONDS
        return outcome

    def _silent_at(self) -> float:
        heard_at = max(self._quiet_since, self.pooled.heard_at)
        return min(heard_at + self._silence, self._quiet_since + _CROWDED_SECONDS)


class Watch:
    """The changes of some keys. It resumes after failures, at any node. Use it from one task at a time."""

    _frames: _Frames | None = None

    def __init__(
        self, context: Context, request: pb.WatchRequest, position: str | None, timeout: float, *, is_hint: bool = False
    ) -> None:
        # No read depends on the events of a hint, so it sends no commands. It never outlasts the timeout of `next`.
        self._is_hint = is_hint
        # A watch has one join in flight at most, and its events must not wait for the client's queue.
        self._context = dataclasses.replace(context, is_urgent=True, is_background=True)
        self._request, self._timeout = request, timeout
        self._failures = 0
        # While this is the home link, the watch takes the detour.
        self._failed_link: Link | None = None
        request.report_progress = True
        request.token, request.position = _position.decode(position) if position else (context.session.token, b"")
        self._handled = (request.token, request.position)
        self._events: deque[Event] = deque()
        self._frame: pb.WatchFrame | None = None
        self._failure = unreachable("no reply in time", was_sent=False)
        self._owes_caught_up = request.initial
        # A position without marks is from a watch that had not passed its first frame, so it begins again.
        request.initial |= bool(position) and not request.since_ms
        # Until its first event, a new watch has only the session's token, which may be reset meanwhile.
        self._follows_session, self._earlier_blockages = not position, context.session.blockages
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
        needs_caught_up = not (request.initial or request.position or request.since_ms)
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

    async def next(self, timeout: Seconds | None = None) -> Event | None:
        """The next event. None if there is none within `timeout` seconds, or the watch is closed."""
        deadline = now() + time_limit(timeout)
        while not self._events:
            if await self._read(deadline) is None:
                return None
        event = self._events.popleft()
        if not self._events:
            self._handled = (self._request.token, self._request.position)
        return event

    def close(self) -> None:
        """Ends the iteration."""
        self._is_closed = True
        self._disconnect()

    def __del__(self) -> None:
        if not sys.is_finalizing() and (frames := self._frames):
            _janitor.submit(frames.close)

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

    def _blockages(self) -> int:
        """How often the client has given up a blocked session since the watch began."""
        return self._context.session.blockages - self._earlier_blockages

    def _disconnect(self) -> None:
        frames, self._frames = self._frames, None
        if frames is not None:
            frames.close()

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
        if frame.events and not self._is_hint and (token := frame.token or self._request.token):
            # The token includes the watch's first one, which may block every new session.
            if self._blockages() > 1:
                raise session_reset()
            least = self._frames.link.patience if self._frames else 1
            try:
                await self._context.join([token], min(now() + self._timeout, max(deadline, now() + least)))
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
        if frames is None or frames.is_closed:
            self._disconnect()
            link = await nodes.connect(self._context.waiters, min(deadline, now() + self._timeout))
            if isinstance(link, types.Error):
                return types.Error(reason="POSITION_FOREIGN", message=_REPLACED) if nodes.is_replaced else link
            if link is self._failed_link and len(nodes.url.seeds) > 1:
                until = deadline if self._is_hint else max(deadline, now() + 1)
                link = await nodes.detour(self._context.waiters, until) or link
            if self._request.position:
                self._request.since_ms = 0
            frames = self._frames = _Frames(self._context, link, self._request)
        outcome = await frames.next(deadline)
        if isinstance(outcome, pb.WatchFrame) and self._lacks_details(outcome):
            message = f"{frames.link.connection.address} is too old to report every change: upgrade it"
            return types.Error(reason="NOT_ENABLED", message=message)
        if isinstance(outcome, types.Error) and is_temporary(outcome) and not frames.is_closed:
            if outcome.reason in NODE_FAULTS:
                nodes.switch(frames.link)
            self._avoid(frames)
        return outcome

    def _lacks_details(self, frame: pb.WatchFrame) -> bool:
        return self._request.every_change and not all(event.HasField("detail") for event in frame.events)

    def _avoid(self, frames: _Frames) -> None:
        """Moves this watch to another node. The client's commands follow only if this one is silent."""
        self._failed_link, frames.pooled.is_retired = frames.link, True
        if not self._is_hint:
            frames.link.probe()
        self._context.nodes.rotate_detour(frames.link)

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
            self._avoid(frames)
            self._disconnect()
            if self._follows_session and self._blockages() > 0:
                raise session_reset()
