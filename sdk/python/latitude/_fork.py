"""Detects a fork by the process id, because a server that forks in C, such as uWSGI, runs none of Python's hooks."""

import os
import sys
import threading
from collections.abc import Callable

_pid = os.getpid()
_resets: list[Callable[[], None]] = []
# By process id, because a thread of the parent may have held its lock at the fork.
_locks: dict[int, threading.RLock] = {}


def in_child(reset: Callable[[], None]) -> None:
    """Runs `reset` once in each child, before its first call."""
    _resets.append(reset)


def is_expected() -> bool:
    """Whether uWSGI is loading the application, and has yet to fork its workers."""
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    return worker_id is not None and worker_id() == 0


def check() -> None:
    """Call it before using a lock, a connection or an id that may be the parent's."""
    global _pid
    pid = os.getpid()
    if pid != _pid:
        with _locks.setdefault(pid, threading.RLock()):
            if pid != _pid:
                for reset in _resets:
                    reset()
                _pid = pid


def _forget_pid() -> None:
    """In a new PID namespace, a child can have the process id of its parent."""
    global _pid
    _pid = 0


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_pid)
