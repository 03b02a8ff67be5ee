"""A thread that closes what the application has dropped. It runs while any connection is open.

The garbage collector can run a finalizer in a thread that holds a lock of this package or of gRPC. So a finalizer takes
no lock, and only submits its work here.
"""

import contextlib
import threading
from collections import deque
from collections.abc import Callable

from . import _background, _fork

_tasks: deque[Callable[[], None]] = deque()
# Releasing it wakes the thread. Unlike setting an event, that acquires nothing. None: no thread is running.
_wakeup: threading.Lock | None = None


def submit(task: Callable[[], None]) -> None:
    """Safe in a finalizer. Without a thread there is nothing to close, and the task waits for the next one."""
    _tasks.append(task)
    _wake(_wakeup)


def start() -> None:
    """The caller must not run it concurrently with itself or with `stop`."""
    global _wakeup
    if _wakeup is None:
        wakeup = _wakeup = threading.Lock()
        _background.thread(lambda: _run(wakeup), "latitude janitor").start()


def stop() -> None:
    global _wakeup
    wakeup, _wakeup = _wakeup, None
    _wake(wakeup)


def _wake(wakeup: threading.Lock | None) -> None:
    if wakeup is not None:
        with contextlib.suppress(RuntimeError):  # A wakeup is already pending.
            wakeup.release()


def _run(wakeup: threading.Lock) -> None:
    while _wakeup is wakeup:
        wakeup.acquire()
        while _tasks:
            # The previous thread may take the last task. And closing starts a thread, which fails during the exit.
            with contextlib.suppress(IndexError, RuntimeError):
                _tasks.popleft()()


def _in_child() -> None:
    global _wakeup
    _wakeup = None
    _tasks.clear()


_fork.in_child(_in_child)
