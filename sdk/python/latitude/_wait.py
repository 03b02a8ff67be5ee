"""Waiting, which is all that differs between the blocking client and the asyncio client.

The logic is written once, as coroutines that await only a `Waiter`. A blocking waiter never suspends its coroutine, so
`run` finishes it in one step.
"""

import asyncio
import contextlib
import functools
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from types import BuiltinFunctionType
from typing import Any, Protocol


def _clock(platform: str) -> Callable[[], float]:
    """`time.monotonic` stops while Linux or macOS sleeps. On macOS, `CLOCK_MONOTONIC` does not."""
    clock = getattr(time, "CLOCK_MONOTONIC" if platform == "darwin" else "CLOCK_BOOTTIME", None)
    return time.monotonic if clock is None else functools.partial(time.clock_gettime, clock)


# Monotonic seconds, including the time that the machine sleeps.
now = _clock(sys.platform)
# The time of day. It may be the only clock that counts the pause of a virtual machine.
wall = time.time if sys.platform == "win32" else functools.partial(time.clock_gettime, time.CLOCK_REALTIME)
_LINUX_REALTIME_COARSE = 5
# The time of day from a clock that time-machine does not fake in tests. Without such a clock, it is `now`.
real_wall = functools.partial(time.clock_gettime, _LINUX_REALTIME_COARSE) if sys.platform == "linux" else now
# The wait for a reply ends at a multiple of this time, so that calls share timers.
_TICK_SECONDS = 0.02


class Waiter[T](Protocol):
    """A value that any thread sets once."""

    def set(self, value: T) -> None: ...

    async def wait(self, seconds: float) -> T | None:
        """The value, or None if it is not set in time."""


Waiters = Callable[[], Waiter[Any]]


class ThreadWaiter[T]:
    def __init__(self) -> None:
        self._value: T | None = None
        self._unset = threading.Lock()
        self._unset.acquire()

    def set(self, value: T) -> None:
        self._value = value
        self._unset.release()

    async def wait(self, seconds: float) -> T | None:
        if self._value is None:
            self._unset.acquire(timeout=min(max(seconds, 0), threading.TIMEOUT_MAX))
        return self._value


class _Wakeups(threading.local):
    """The tasks to wake in this thread's event loop. The replies of a frame share one system call."""

    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self.due: deque[asyncio.Future[None]] = deque()
        # The sleepers of each tick that has a timer.
        self.ticks: dict[int, set[asyncio.Future[None]]] = {}


_wakeups = _Wakeups()
_wakeup_lock = threading.Lock()


class TaskWaiter[T]:
    def __init__(self) -> None:
        self._value: T | None = None
        self._sleeper: tuple[asyncio.Future[None], deque[asyncio.Future[None]]] | None = None

    def set(self, value: T) -> None:
        self._value = value
        if sleeper := self._sleeper:
            future, due = sleeper
            with _wakeup_lock:
                due.append(future)
                is_first = len(due) == 1
            if is_first:
                with contextlib.suppress(RuntimeError):  # The loop is closed.
                    future.get_loop().call_soon_threadsafe(_wake_all, due)

    async def wait(self, seconds: float) -> T | None:
        loop = asyncio.get_running_loop()
        if _wakeups.loop is not loop:
            _wakeups.loop, _wakeups.due, _wakeups.ticks = loop, deque(), {}
        future = loop.create_future()
        self._sleeper = (future, _wakeups.due)
        if self._value is not None:
            return self._value
        # A test that replaces this clock, as freezegun does, stops the timers of the loop.
        has_timers = isinstance(time.monotonic, BuiltinFunctionType)
        # A timer for each call would cost as much as the rest of the call.
        if has_timers and 1 <= seconds < 120:
            tick, ticks = int((loop.time() + seconds) / _TICK_SECONDS) + 1, _wakeups.ticks
            sleepers = ticks.get(tick)
            if sleepers is None:
                sleepers = ticks[tick] = set()
                loop.call_at(tick * _TICK_SECONDS, _wake_tick, ticks, tick)
            sleepers.add(future)
            try:
                await future
            finally:
                sleepers.discard(future)
            return self._value
        timer = loop.call_later(seconds, _wake, future) if has_timers else _wake_from_thread(seconds, future)
        try:
            await future
        finally:
            timer.cancel()
        return self._value


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def _wake_from_thread(seconds: float, future: asyncio.Future[None]) -> threading.Timer:
    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            future.get_loop().call_soon_threadsafe(_wake, future)

    timer = threading.Timer(min(seconds, threading.TIMEOUT_MAX), wake)
    timer.daemon = True
    timer.start()
    return timer


def _wake_each(futures: Iterable[asyncio.Future[None]]) -> None:
    for future in futures:
        _wake(future)


def _wake_tick(ticks: dict[int, set[asyncio.Future[None]]], tick: int) -> None:
    _wake_each(ticks.pop(tick))


def _wake_all(due: deque[asyncio.Future[None]]) -> None:
    with _wakeup_lock:
        futures = list(due)
        due.clear()
    _wake_each(futures)


def after_fork() -> None:
    """Replaces the state that a thread of the parent may have held."""
    global _wakeup_lock
    _wakeup_lock, _wakeups.loop = threading.Lock(), None


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that awaits only `ThreadWaiter`s."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise RuntimeError("a blocking call has suspended")
