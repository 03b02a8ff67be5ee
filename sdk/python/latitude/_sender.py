"""Starts the unary calls of one connection from one thread, and cancels those that are late.

The application's threads must not enter gRPC: a fork cannot wait for them, and the threads that gRPC starts would
inherit their signal mask.
"""

import contextlib
import heapq
import itertools
import queue
import threading
from collections.abc import Callable

import grpc

from ._wait import now

# The thread ends after this time without a call.
_IDLE_SECONDS = 5.0

# It returns the running call, or None if that has failed at once.
type Start = Callable[[], grpc.Future[bytes] | None]


class Sender:
    def __init__(self) -> None:
        # None ends the thread without its idle time.
        self._queue: queue.SimpleQueue[tuple[Start, float] | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._is_running = False

    def submit(self, start: Start, until: float, start_thread: Callable[[Callable[[], None]], None]) -> None:
        """The call is cancelled at `until`. The caller must not run this concurrently with itself or with `stop`."""
        with self._lock:
            if not self._is_running:
                start_thread(self._run)
                self._is_running = True
            self._queue.put((start, until))

    def stop(self) -> None:
        """Ends the thread once the waiting calls have started. The caller ends the running ones."""
        self._queue.put(None)

    def _run(self) -> None:
        try:
            self._send()
        except BaseException:
            # The next call starts another thread.
            self._is_running = False
            raise

    def _send(self) -> None:
        running: list[tuple[float, int, grpc.Future[bytes]]] = []
        numbers = itertools.count()
        while True:
            while running and (running[0][2].done() or running[0][0] <= now()):
                heapq.heappop(running)[2].cancel()
            seconds = min(running[0][0] - now(), _IDLE_SECONDS) if running else _IDLE_SECONDS
            is_over = not running
            with contextlib.suppress(queue.Empty):
                if task := self._queue.get(timeout=max(seconds, 0)):
                    if (call := task[0]()) is not None:
                        heapq.heappush(running, (task[1], next(numbers), call))
                    continue
                is_over = True
            with self._lock:
                if is_over and self._queue.empty():
                    self._is_running = False
                    return
