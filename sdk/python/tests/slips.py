"""Ordinary mistakes end in an error or a warning. It starts its nodes from LATITUDE_BIN."""

import asyncio
import functools
import http.client
import math
import os
import tempfile
import unittest
import warnings
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any
from unittest.mock import patch

import latitude
from latitude import LatitudeError, LatitudeWarning, Transaction, _greeting, aio, ops
from latitude._wait import TaskWaiter

HOUR = 3600


class Slips(unittest.IsolatedAsyncioTestCase):
    node: latitude.testing.Node

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = cls.enterClassContext(latitude.testing.node())

    async def asyncSetUp(self) -> None:
        self.db = self.enterContext(latitude.connect(self.node.url, timeout=60))
        self.aio = await self.enterAsyncContext(await aio.connect(self.node.url, timeout=60))

    def tearDown(self) -> None:
        self.assertFalse(self.db.get("never"))

    def append(self, handle: latitude.Client, key: str) -> None:
        self.db.transaction(lambda tx: tx.put(handle, key, (tx.get(handle, key) or b"") + b"x"))

    def state(self, key: str) -> tuple[bytes | None, int]:
        """The value of a key, and the hours until its expiry. 0: it has none."""
        entry = self.db.get(key)
        return entry.value, math.ceil((entry.ttl or 0) / HOUR - 0.1)

    async def test_a_write_can_keep_the_expiry(self) -> None:
        # The level and the TTL of the handle must not apply.
        weak = self.db.keyspace("default", level="causal", accept=["eventual"], ttl=9 * HOUR)
        put = functools.partial(ops.put, value="1", keep_expiry=True)
        writes: list[Callable[[str], object]] = [
            lambda key: weak.put(key, "1", keep_expiry=True),
            lambda key: weak.put_json(key, 1, keep_expiry=True),
            lambda key: weak.compare_and_set(key, self.db.get(key).version, "1", keep_expiry=True),
            lambda key: weak.update(key, lambda _: "1", keep_expiry=True),
            lambda key: weak.batch([put(key)]),
            lambda key: weak.transact([], [put(key)]),
            lambda key: self.db.commit([(weak, [], [put(key)])]),
            lambda key: self.db.transaction(lambda tx: tx.put_json(weak, key, 1, keep_expiry=True)),
        ]
        for number, write in enumerate(writes):
            self.db.batch([ops.put(f"{number}/expiring", "", ttl=2 * HOUR), ops.put(f"{number}/lasting", "")])
            for key, hours in (f"{number}/expiring", 2), (f"{number}/lasting", 0), (f"{number}/new", 9):
                write(key)
                self.assertEqual(self.state(key), (b"1", hours), key)
        await self.aio.put("0/expiring", "2", keep_expiry=True)
        await self.aio.update("0/new", lambda _: latitude.DELETE, keep_expiry=True)
        self.assertEqual([self.state("0/expiring"), self.state("0/new")], [(b"2", 2), (None, 0)])

        with self.assertRaisesRegex(LatitudeError, "LEVEL_NOT_FOR_CONDITION"):
            self.db.put("never", "v", keep_expiry=True, level="causal")
        mistakes: list[Any] = [
            (self.db.put_if_absent, "never", "v"),
            (self.db.add, "never", 1),
            (self.db.batch, [put("never")]),
            (self.db.transact, [], [put("never")]),
            (self.db.keyspace, "default"),
        ]
        for call in mistakes:
            self.assertRaisesRegex(TypeError, "no option `keep_expiry`", *call, keep_expiry=True)

    def test_a_transaction_keeps_the_expiry_of_its_earlier_write(self) -> None:
        def write_twice(key: str, earlier: ops.Operation, tx: Transaction) -> None:
            tx.write(self.db, earlier)
            tx.put(self.db, key, "last", keep_expiry=True, ttl=9 * HOUR)
            self.assertEqual([tx.get(self.db, key), tx.scan(self.db, key)[0].value], [b"last"] * 2)

        for key, earlier, hours in [
            ("expiring", ops.put("expiring", "", ttl=3 * HOUR), 3),
            ("lasting", ops.put("lasting", ""), 0),
            ("deleted", ops.delete("deleted"), 9),
            ("kept", ops.put("kept", "", keep_expiry=True, ttl=3 * HOUR), 2),
            ("new", ops.put("new", "", keep_expiry=True, ttl=3 * HOUR), 3),
        ]:
            if key != "new":
                self.db.put(key, "", ttl=2 * HOUR)
            self.db.transaction(functools.partial(write_twice, key, earlier))
            self.assertEqual(self.state(key), (b"last", hours), key)

    def test_an_add_changes_the_integer_in_a_register(self) -> None:
        self.db.put("coins", "5", ttl=2 * HOUR)
        self.assertEqual(self.db.keyspace("default", level="causal").add("coins", -7).sum, -2)
        self.assertEqual(self.state("coins"), (b"-2", 2))
        self.assertRaisesRegex(LatitudeError, "LEVEL_NOT_FOR_CONDITION", self.db.add, "coins", 1, level="causal")
        numbers = {str(number): number for number in (-(2**63), 2**63 - 1, 42)}
        for text in *numbers, str(2**63), "07", "+7", "7 ", "-", "":
            self.db.put("text", text)
            self.assertEqual(self.db.get("text").counter, numbers.get(text, 0))

    def test_only_handles_of_the_same_cluster_work(self) -> None:
        with latitude.testing.node() as node, latitude.connect(node.url, timeout=60) as foreign:
            self.assertRaisesRegex(LatitudeError, "another cluster", self.append, foreign, "never")
            with self.assertRaisesRegex(LatitudeError, "another cluster"):
                self.db.commit([(foreign, [], [ops.put("never", "v")])])
        with latitude.connect(self.node.url, timeout=60) as same:
            self.append(same, "shared")

    async def test_a_function_that_leaves_a_task_behind_fails(self) -> None:
        tasks = []

        async def creates(tx: aio.Transaction) -> None:
            tx.put(self.aio, "never", "v")
            tasks.append(asyncio.create_task(tx.get(self.aio, "k")))

        async def starts(tx: aio.Transaction) -> None:
            await creates(tx)
            # With its node's reply already there, the read would not suspend.
            with patch("latitude._link.Link._wake_sender"):
                await asyncio.sleep(0)

        for function in creates, starts:
            with self.assertRaisesRegex(LatitudeError, "has returned"):
                await self.aio.transaction(function)
        await self.aio.get("k")
        await asyncio.gather(*tasks, return_exceptions=True)
        leaked = self.db.transaction(lambda tx: tx)
        self.assertRaisesRegex(LatitudeError, "has returned", leaked.put, self.db, "never", "v")

    async def test_the_wrong_kind_of_function_fails(self) -> None:
        def plain(tx: Any) -> None:
            tx.put(self.db, "never", "v")

        def generator(tx: Any) -> Iterator[None]:
            yield

        def lazy(tx: Any) -> Any:
            plain(tx)
            return (tx.delete(self.db, key) for key in "ab")

        async def async_generator(tx: Any) -> AsyncIterator[None]:
            yield

        async def lacks_await(tx: Any) -> Any:
            plain(tx)
            return lacks_await(tx)

        wrong: list[Any] = [generator, lazy, async_generator, lacks_await]
        for function in wrong:
            self.assertRaises(TypeError, self.db.transaction, function)
        wrong.append(plain)
        for function in wrong:
            with self.assertRaisesRegex(TypeError, "has not run|async def"):
                await self.aio.transaction(function)
        keys = self.db.transaction(lambda tx: (entry.key for entry in tx.get_many(self.db, ["a"])))
        self.assertEqual(list(keys), [b"a"])
        self.assertEqual(list(self.db.transaction(lambda tx: (entry.key for entry in tx.get_many(self.db, [])))), [])
        self.assertRaises(TypeError, self.db.read, generator)

    async def test_concurrent_reads_share_the_first_moment(self) -> None:
        async def overwrite(view: aio.View, key: str, other: str) -> bytes | None:
            value = await view.get(self.aio, key)
            await self.aio.put(other, "v")
            return value

        values = await self.aio.read(lambda view: asyncio.gather(overwrite(view, "x", "y"), overwrite(view, "y", "x")))
        self.assertEqual(list(values), [None, None])

    def test_an_impossible_scan_warns(self) -> None:
        def scan(**options: Any) -> list[latitude.Entry]:
            return list(self.db.scan(**options))

        def scan_in_transaction(**options: Any) -> list[latitude.Entry]:
            return self.db.transaction(lambda tx: tx.scan(self.db, **options))

        # As an error, a warning is given every time.
        self.enterContext(warnings.catch_warnings(action="error", category=LatitudeWarning))
        calls: list[Any] = [scan, scan_in_transaction, self.db.count, self.db.aggregate]
        for call in calls:
            for bounds in {"start": "9", "end": "1"}, {"end": ""}, {"prefix": "room/", "end": "9"}:
                self.assertRaisesRegex(LatitudeWarning, "no key", call, **bounds)
        for call in scan, scan_in_transaction:
            self.assertRaisesRegex(LatitudeWarning, "negative", call, limit=-1)
            self.assertEqual(call(limit=0) + call(prefix="a", after="b") + call(start="a", end="a"), [])

    def test_nested_writes_are_not_repeated(self) -> None:
        def nest(read: str, nested: str) -> None:
            def outer(tx: Transaction) -> None:
                tx.get(self.db, read)
                self.append(self.db, nested)
                self.db.put("hot", "v")

            self.db.transaction(outer)

        self.assertRaisesRegex(LatitudeError, "the outer one has read", nest, "never", "never")
        self.assertWarnsRegex(LatitudeWarning, "separately", nest, "cold", "log")
        self.assertRaisesRegex(LatitudeError, "would repeat.*repeatable=True", nest, "hot", "log")
        self.assertEqual(self.db.get("log").value, b"xx")

    def test_a_lost_transaction_names_the_key(self) -> None:
        self.db.ensure_keyspace("second")

        def in_two_ranges(tx: latitude.View) -> None:
            tx.get(self.db.keyspace("second"), "k")
            tx.get_many(self.db, ["warm", "hot"])
            self.db.put("hot", "v")
            # A read of its own write keeps a transaction from using one moment.
            tx.get(self.db, "hot")

        self.db.read(in_two_ranges)
        with self.assertRaisesRegex(LatitudeError, "'hot' in keyspace.*use `read`"):
            self.db.transaction(in_two_ranges, timeout=3)

    def test_another_placement_warns_or_fails_outside_its_regions(self) -> None:
        place = {self.db.get("k").receipt.region: 1}
        with warnings.catch_warnings(action="error"):
            for wanted in place, place, {}:
                self.db.ensure_keyspace("placed", place=wanted)
        with self.assertWarnsRegex(LatitudeWarning, "placement.*'mars': 3"):
            self.assertEqual(self.db.ensure_keyspace("placed", place=place | {"mars": 3}).place, place)
        for name, wanted in ("placed", {"mars": 3}), ("default", place):
            with self.assertRaisesRegex(LatitudeError, "KEYSPACE_EXISTS.*placement"):
                self.db.ensure_keyspace(name, place=wanted)

    def test_a_handle_allows_the_levels_that_it_accepts(self) -> None:
        handle = self.db.keyspace("default", accept=["causal"])
        self.assertEqual(handle.get("k", level="causal").receipt.level, "causal")
        self.assertEqual(handle.get("k", level="eventual").receipt.level, "eventual")
        self.assertRaisesRegex(LatitudeError, "weaker", handle.get, "k", level="causal", accept=["strict"])

    def test_a_version_has_the_text_of_http(self) -> None:
        web = http.client.HTTPConnection(self.node.address)
        self.addCleanup(web.close)
        for level in "strict", "causal":
            text = str(self.db.put("tagged", "v", level=level).version)
            self.db.get("tagged", level="strict")
            web.request("GET", "/v1/kv/default/tagged")
            with web.getresponse() as response:
                self.assertEqual((response.read(), response.headers["ETag"]), (b"v", f'"{text}"'))
            self.assertTrue(self.db.compare_and_set("tagged", latitude.parse_version(text), "w"))
        self.assertWarnsRegex(LatitudeWarning, "parse_version", ops.equals, "tagged", text)
        highest = "4398046511103.4194303@n4294967295#18446744073709551615"
        self.assertEqual(str(latitude.parse_version(highest)), highest)
        for text in "", "1.0@n1", "4398046511104.0@n1#0", "1.4194304@n1#0", "1.0@n4294967296#0", f"1.0@n1#{2**64}":
            self.assertRaisesRegex(LatitudeError, "not a version", latitude.parse_version, text)

    def test_a_sliding_login_leaves_the_session_as_it_is(self) -> None:
        logins, key = self.db.keyspace("default", level="causal"), "login"
        user = logins.session()
        user.put(key, "ada")
        before = user.token
        self.assertTrue(logins.session(user.token).touch(key, 1800))
        self.assertEqual(user.token, before)

    async def test_open_takes_the_parameters_of_every_release(self) -> None:
        for opening in (
            aio.Client.open(self.node.url, None, 50, TaskWaiter),
            aio.Client.open(self.node.url, None, timeout=50, waiters=TaskWaiter),
            aio.Client.open(self.node.url, None, given={"timeout": 50}, waiters=TaskWaiter),
        ):
            async with await opening as db:
                self.assertEqual(db._timeout(), 50)

    def test_searches_wait_longer_after_silence(self) -> None:
        limit, waits = _greeting.Limit(15), []
        for elapsed in 0, 5, 10, 15, 0:
            waits.append(limit.begin())
            limit.end(None, elapsed)
        self.assertEqual(waits, [15, 5, 10, 15, 15])

    def test_the_fixture_leaves_no_files_and_explains_failures(self) -> None:
        directory = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(patch("tempfile.tempdir", directory))
        with patch.dict(os.environ, LATITUDE_MEMORY="invalid"), latitude.testing.node():
            self.assertTrue(os.listdir(directory))
        for program, words in (f"{directory}/none", "set LATITUDE_BIN"), ("false", "did not start"):
            with patch.dict(os.environ, LATITUDE_BIN=program), self.assertRaisesRegex(RuntimeError, words):
                self.enterContext(latitude.testing.node())
        self.assertEqual(os.listdir(directory), [])


unittest.main()
