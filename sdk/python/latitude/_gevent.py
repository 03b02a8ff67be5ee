"""Under gevent, the client's threads are greenlets, and one that waited inside gRPC would block all others."""

import functools
import importlib
import sys

# The default size of gevent's pool of real threads, which also resolves names for the application.
_SPARE_THREADS = 10
# How long a fork waits for the pool, which may also have tasks of the application.
_SETTLE_SECONDS = 0.1


def has_patched_threads() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def prepare(waits: int) -> None:
    """If gevent has patched threads, makes gRPC wait in gevent's pool, with room for this many waits."""
    if has_patched_threads():
        _init_grpc()
        pool = sys.modules["gevent"].get_hub().threadpool
        pool.maxsize = max(pool.maxsize, waits + _SPARE_THREADS)


def settle() -> None:
    """Closing the last channel wakes a task of gRPC in the pool. A child hangs if that holds its lock at the fork."""
    if _init_grpc.cache_info().currsize:
        gevent = sys.modules["gevent"]
        with gevent.Timeout(_SETTLE_SECONDS, False):
            gevent.get_hub().threadpool.join()


@functools.cache
def _init_grpc() -> None:
    importlib.import_module("grpc.experimental.gevent").init_gevent()
