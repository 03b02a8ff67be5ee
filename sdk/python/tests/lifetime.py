"""A dropped client frees its threads and connections, but not while anything can still make a call.

Usage: lifetime.py URL FREE_PORT [TEST...]
"""

import asyncio
import gc
import subprocess
import sys
import threading
import time
import unittest
import warnings
from collections.abc import Callable
from typing import Any

import latitude
from latitude import _connection, aio

URL, _ = sys.argv.pop(1), sys.argv.pop(1)


def connect() -> latitude.Client:
    return latitude.connect(URL, timeout=60)


class Lifetime(unittest.TestCase):
    def setUp(self) -> None:
        self.caught = self.enterContext(warnings.catch_warnings(record=True))
        warnings.simplefilter("always", ResourceWarning)

    def warned(self) -> int:
        gc.collect()
        return sum("unclosed Latitude client" in str(warning.message) for warning in self.caught)

    def assert_freed(self, warned: int) -> None:
        deadline = time.monotonic() + 60
        while self.warned() < warned or threading.active_count() > 1 or _connection._open:
            self.assertLess(time.monotonic(), deadline, threading.enumerate())
            time.sleep(0.02)
        self.assertEqual(self.warned(), warned)

    def test_only_an_unclosed_client_warns(self) -> None:
        connect().close()
        self.assert_freed(warned=0)
        for _ in range(3):
            connect().put("dropped", "v")
        self.assert_freed(warned=3)

    def test_anything_that_can_make_a_call_keeps_the_client(self) -> None:
        with connect() as db:
            db.put("kept/a", "v")
            db.lock("kept", ttl=60).release()
        holders: list[tuple[Callable[[latitude.Client], Any], Callable[[Any], object]]] = [
            (lambda db: db.keyspace("default"), lambda handle: handle.get("kept/a")),
            (lambda db: db.session(), lambda session: session.get("kept/a")),
            (lambda db: db.scan("kept/"), next),
            (lambda db: db.watch("kept/", initial=True), lambda watch: watch.next(60)),
            (lambda db: db.observe("kept"), lambda observer: observer.next(60) is None),
            (lambda db: db.lock("kept", ttl=60), lambda guard: guard.held and guard.release() is None),
        ]
        for number, (make, use) in enumerate(holders):
            holder = make(connect())
            self.assertEqual(self.warned(), number)
            self.assertTrue(use(holder), number)
            del holder
            self.assert_freed(warned=number + 1)

    def test_a_running_call_keeps_the_client(self) -> None:
        async def main() -> None:
            call = asyncio.create_task((await aio.connect(URL, timeout=60)).put("running", "v"))
            await asyncio.sleep(0)
            self.assertEqual(self.warned(), 0)
            self.assertTrue(await call)

        asyncio.run(main())
        self.assert_freed(warned=1)

    def test_the_finalizers_run_in_a_thread_that_holds_the_locks(self) -> None:
        watch = connect().watch("locked/")
        nodes = watch._inner._context.nodes
        with nodes.lock, nodes.watches._lock, _connection._opening:
            del watch
            self.assertEqual(self.warned(), 1)
        self.assert_freed(warned=1)

    def test_nothing_happens_in_a_forked_child_or_at_the_exit(self) -> None:
        program = f"""
import gc, os, latitude
db = latitude.connect({URL!r}, timeout=60)
if not (child := os.fork()):
    del db
    gc.collect()
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
db.put("forked", "v")
"""
        command = [sys.executable, "-W", "error::ResourceWarning", "-c", program]
        errors = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stderr
        self.assertNotIn("ResourceWarning", errors)
        self.assertNotIn("Exception ignored", errors)


if __name__ == "__main__":
    unittest.main()
