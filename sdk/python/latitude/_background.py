"""The client's own threads, which leave signals to the application's.

A thread that starts another one can receive a signal that was on its way to the main thread. uWSGI ends Python inside
its handler, where that thread would wait for the main thread forever.
"""

import signal
import sys
import threading
from collections.abc import Callable

from . import _gevent


def thread(target: Callable[[], None], name: str = "latitude") -> threading.Thread:
    """A daemon thread that has not started. The threads that gRPC starts from it inherit its signal mask."""

    def run() -> None:
        # A greenlet would change the mask of the application's thread.
        if sys.platform != "win32" and not _gevent.has_patched_threads():
            signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM))
        target()

    return threading.Thread(target=run, name=name, daemon=True)
