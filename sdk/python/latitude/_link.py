"""The command stream to one node. One thread sends frames, one receives them, and one checks the timers."""

import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from . import _background
from ._connection import Outcome
from ._greeting import Greeted
from ._progress import Progress
from ._retries import Budget
from ._session import Session
from ._wait import now
from ._window import Attempt, Window
from .errors import queue_full, timed_out, unreachable
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

# The first attempt gets this long, and each one that runs out of time doubles it.
PATIENCE_SECONDS = 1.0
_CHECK_SECONDS = 0.05


@dataclass(frozen=True, slots=True)
class Shared:
    """The parts of a client that its links use."""

    # It also guards the sessions, the ids and the budget.
    lock: threading.Lock
    budget: Budget
    on_clock: Callable[[int], None]
    in_flight_max: int
    # Whether another link is ready for the commands that are stuck on this one.
    has_alternative: Callable[[Link], bool]


class Link:
    def __init__(self, node: Greeted, shared: Shared, *, is_detour: bool) -> None:
        connection, hello, self._greeting_seconds = node
        self.connection = connection
        self.node, self.region = hello.node, hello.region
        self.is_detour = is_detour
        self.opened = now()
        self.failure: types.Error | None = None
        self.window = Window(shared.in_flight_max, None if is_detour else hello.session_slots)
        self.progress = Progress()
        self._shared, self._lock = shared, shared.lock
        self._served_at = 0.0
        self._has_sent = threading.Condition(self._lock)
        # The idle sender blocks on it until `_wake_sender` releases it. A condition costs much more.
        self._sender_sleep = threading.Lock()
        self._sender_sleep.acquire()
        self._is_sender_idle = False
        self._unary_calls: set[object] = set()
        self._ended = threading.Event()
        connection.stream("Latitude/Stream", self._frames(), self._receive)
        _background.thread(self._run_timers).start()

    @property
    def round_trip(self) -> float:
        """An upper bound, from the fastest reply."""
        return min(self._greeting_seconds, self.window.fastest)

    @property
    def patience(self) -> float:
        """The least time that an attempt gets at this distance."""
        return max(PATIENCE_SECONDS, 2 * self.round_trip)

    def send(self, attempt: Attempt, *, is_urgent: bool) -> bool:
        """Queues a command. Returns False if the link has failed."""
        with self._lock:
            if self.failure is None:
                self.window.add(attempt, is_urgent=is_urgent)
                self._wake_sender()
            return self.failure is None

    def unary(self, method: str, request: bytes, seconds: float, done: Callable[[Outcome], None]) -> None:
        """Makes a call outside the stream. The link is not idle until it ends."""

        def end(outcome: Outcome) -> None:
            self._unary_calls.discard(end)
            done(outcome)

        self._unary_calls.add(end)
        self.connection.unary(method, request, seconds, end)

    def probe(self) -> None:
        """Makes the link fail soon if the node is silent. Any command in flight has that effect."""
        if not self.window.in_flight:
            join, at, seconds = pb.Command(join=pb.Join()), now(), self.patience
            self.send(Attempt(join, Session(), None, at, at + seconds, seconds, seconds), is_urgent=True)

    def abandon(self, attempt: Attempt) -> types.Error:
        """Ignores the reply to a command. Returns the error for a caller whose time is up."""
        with self._lock:
            self.window.abandon(attempt)
            self._wake_sender()
        is_alive, was_sent = now() - self.progress.heard_at < PATIENCE_SECONDS, attempt.frame > 0
        if is_alive and not was_sent:
            return queue_full()
        if is_alive and self.progress.heard_at > attempt.sent_at:
            return self._late_reply()
        return self._no_reply(was_sent=was_sent)

    def is_serving(self) -> bool:
        """Whether a command has succeeded recently."""
        return now() - self._served_at < PATIENCE_SECONDS + self.window.latency

    def leave(self) -> None:
        self._fail(unreachable(f"the client has left {self.connection.address}", was_sent=True))

    def become_detour(self) -> None:
        """Keeps late replies from replacing the tokens of a new home link. The caller holds the client's lock."""
        self.is_detour = True
        self.window.give_up_slots()
        self._wake_sender()

    def leave_when_idle(self, is_closed: Callable[[], bool]) -> None:
        """Blocks until the calls of the link have ended, or the client is closed."""
        while not self._ended.wait(_CHECK_SECONDS) and not is_closed():
            with self._lock:
                if self.window.is_empty() and not self._unary_calls:
                    break
        self.leave()

    def _late_reply(self) -> types.Error:
        return timed_out(f"{self.connection.address} is reachable, but has not replied in time")

    def _no_reply(self, *, was_sent: bool) -> types.Error:
        return unreachable(f"no reply in time from {self.connection.address}", was_sent=was_sent)

    def _fail(self, failure: types.Error) -> None:
        self._end(failure)
        self.connection.close()

    def _end(self, failure: types.Error) -> None:
        with self._lock:
            self.failure = self.failure or failure
            self.window.fail(failure, now())
            self._wake_sender()
            self._has_sent.notify()
        self._ended.set()

    def _wake_sender(self) -> None:
        if self._is_sender_idle and (self.failure is not None or self.window.can_send()):
            self._is_sender_idle = False
            self._sender_sleep.release()

    def _frames(self) -> Iterator[bytes]:
        yield pb.CommandFrame(report_progress=True).SerializeToString()
        while True:
            with self._lock:
                if self.failure is not None:
                    return
                if frame := self.window.next_frame(now()):
                    self._has_sent.notify()
                self._is_sender_idle = is_idle = not self.window.can_send()
            if frame:
                yield frame
            if is_idle:
                self._sender_sleep.acquire()

    def _receive(self, outcome: Outcome) -> None:
        if not isinstance(outcome, bytes):
            # The error is about the stream, so the node may have executed any command on it. Only a login is
            # checked before the first one.
            if outcome.reason not in ("UNAUTHENTICATED", "RATE_LIMITED") or self.progress.heard_at:
                outcome.outcome = types.OUTCOME_UNKNOWN
            self._end(outcome)
            return
        frame = pb.ReplyFrame.FromString(outcome)
        with self._lock:
            at = now()
            replies = self.progress.receive(frame, at)
            # An error shows the session nothing, and may come from a node whose clock is wrong.
            if clocks := [reply.clock for reply in replies if not reply.HasField("error")]:
                self._served_at = at
                self._shared.on_clock(max(clocks))
                self._shared.budget.earn(len(clocks))
            for reply in replies:
                self.window.finish(reply, at)
            self._wake_sender()

    def _run_timers(self) -> None:
        at = now()
        while True:
            with self._lock:
                while not self.window.in_flight and self.failure is None:
                    self._has_sent.wait()
                    at = now()
            # This process may have been paused, as by a garbage collection. The receiver then gets as much time
            # to read the frames that have arrived.
            pause = min(max(now() - at, _CHECK_SECONDS), PATIENCE_SECONDS)
            at = now() + pause
            if self._ended.wait(pause):
                break
            self._check_timers(at)

    def _check_timers(self, at: float) -> None:
        is_silent, stuck, progress = False, [], self.progress
        with self._lock:
            for tag, attempt in list(self.window.in_flight.items()):
                progress.follow_upload(attempt)
                if progress.is_silent(attempt, at):
                    is_silent = True
                elif progress.is_overdue(attempt, at):
                    if attempt.waiter is not None:
                        stuck.append(tag)
                    else:
                        self.window.finish(pb.Reply(tag=tag, error=self._no_reply(was_sent=True)), at)
            self._wake_sender()
            is_stuck = stuck and not any(map(progress.is_in_slow_transfer, self.window.in_flight.values()))
        if is_silent:
            self._fail(self._no_reply(was_sent=True))
        # On a stream that is known to be alive, a caller keeps waiting unless it can go elsewhere.
        elif is_stuck and self._shared.has_alternative(self):
            with self._lock:
                for tag in stuck:
                    self.window.finish(pb.Reply(tag=tag, error=self._late_reply()), at)
                self._wake_sender()
