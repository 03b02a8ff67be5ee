"""A caller that waits for a lock follows its key, and sends few requests. It starts its node from LATITUDE_BIN."""

import asyncio
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import patch

import latitude
from latitude import LatitudeError, _lock, _lock_waiter, aio, testing
from latitude._watch import Watch

SECONDS = 60


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + SECONDS
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.01)


class Waiters(unittest.TestCase):
    node: testing.Node

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = cls.enterClassContext(testing.node())

    def setUp(self) -> None:
        self.threads = self.enterContext(ThreadPoolExecutor(20))
        self.holder, self.db = (self.enterContext(latitude.connect(self.node.url, timeout=SECONDS)) for _ in range(2))
        self.guard = self.holder.lock(self.id(), ttl=600)
        self.requests = self.enterContext(patch.object(_lock, "take", wraps=_lock.take))
        self.watches: list[Watch] = []
        self.enterContext(patch.object(_lock_waiter, "Watch", self.watch))
        # So only the watch can end a wait.
        self.enterContext(patch.object(_lock_waiter, "_WAIT_SECONDS_MAX", 3600))

    def tearDown(self) -> None:
        self.assertTrue(all(watch._is_closed for watch in self.watches))

    def watch(self, *args: Any, **options: Any) -> Watch:
        self.watches.append(watch := Watch(*args, **options))
        return watch

    def take(self) -> None:
        self.db.lock(self.id(), ttl=600).release()

    def is_quiet(self) -> bool:
        """Whether callers wait, and send nothing for longer than any pause."""
        before = self.requests.call_count
        time.sleep(1)
        return bool(0 < before == self.requests.call_count)

    def test_a_free_lock_opens_no_watch(self) -> None:
        self.db.lock("free").release()
        self.assertEqual(self.watches, [])

    def test_waiters_share_a_watch_and_all_get_the_lock(self) -> None:
        waits = [self.threads.submit(self.take) for _ in range(20)]
        until(self.is_quiet)
        self.assertEqual(len(self.watches), 1)
        self.guard.release()
        for wait in waits:
            wait.result(SECONDS)

    def test_a_release_before_the_watch_begins_is_seen(self) -> None:
        def release_first(*args: Any, **options: Any) -> Watch:
            self.guard.release()
            return self.watch(*args, **options)

        with patch.object(_lock_waiter, "Watch", release_first), patch("random.uniform", return_value=1e6):
            self.threads.submit(self.take).result(SECONDS)

    def test_a_lock_that_expires_is_taken(self) -> None:
        self.holder.lock("expires", ttl=3)
        self.holder.close()
        self.threads.submit(self.db.lock, "expires").result(SECONDS).release()

    def test_a_refused_watch_leaves_the_pauses(self) -> None:
        with patch.object(Watch, "next", side_effect=LatitudeError("PERMISSION_DENIED", "no watches")):
            wait = self.threads.submit(self.take)
            until(lambda: self.requests.call_count > 3)
            self.guard.release()
            wait.result(SECONDS)

    def test_the_limit_and_close_end_a_wait(self) -> None:
        self.assertRaisesRegex(LatitudeError, "DEADLINE_EXCEEDED", self.db.lock, self.id(), wait=0.2)
        waits = [self.threads.submit(self.take) for _ in range(3)]
        until(self.is_quiet)
        self.db.close()
        for wait in waits:
            self.assertRaisesRegex(LatitudeError, "CLIENT_CLOSED", wait.result, SECONDS)

    def test_a_cancelled_waiter_passes_its_turn_on(self) -> None:
        async def wait_twice() -> None:
            async with await aio.connect(self.node.url, timeout=SECONDS) as db, asyncio.timeout(SECONDS):
                waits = []
                for _ in range(2):
                    waits.append(asyncio.create_task(db.lock(self.id())))
                    await asyncio.to_thread(until, self.is_quiet)
                waits[0].cancel()
                self.guard.release()
                await (await waits[1]).release()

        asyncio.run(wait_twice())


unittest.main()
