"""The second run of a transaction sees the plain writes of its session, and keeps its moment beside other writes.

It starts its node from LATITUDE_BIN.
"""

import asyncio
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import latitude
from latitude import Client, Transaction, UnknownOutcomeError, aio, ops
from latitude._span import Span
from latitude._written_keys import _RECORD_BYTES_MAX, WrittenKeys

# The runs of a transaction whose second run has kept its moment, or has been checked.
KEPT, CHECKED = 2, 3


def second_run[T](keys: Client, write: Callable[[], object], read: Callable[[Transaction], T]) -> tuple[T, int]:
    """Runs a transaction whose first two runs conflict. Its second run calls `write` and then `read`.

    Returns the result of `read`, and the number of runs.
    """
    runs, seen = 0, []

    def function(tx: Transaction) -> None:
        nonlocal runs
        runs += 1
        [hot] = tx.get_many(keys, ["hot"])
        if runs <= 2:
            keys.session().batch([ops.add("hot", 1) if hot.raw.HasField("typed") else ops.put("hot", "v")])
        if runs == 2:
            write()
            seen.append(read(tx))

    keys.transaction(function)
    return seen[0], runs


class OwnWrites(unittest.IsolatedAsyncioTestCase):
    node: latitude.testing.Node

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = cls.enterClassContext(latitude.testing.node())

    def setUp(self) -> None:
        self.db = self.enterContext(latitude.connect(self.node.url, timeout=60))
        self.db.ensure_keyspace("counters", type="counter")
        self.counters = self.db.keyspace("counters")

    def tearDown(self) -> None:
        self.assertFalse(self.db._inner._context.session.records)

    def sees(self, keys: Client, key: str, write: Callable[[], object]) -> None:
        with self.subTest(key):
            self.assertEqual(second_run(keys, write, lambda tx: tx.get(keys, key)), (b"v", CHECKED))

    def test_each_kind_of_write_is_seen(self) -> None:
        db, threads = self.db, self.enterContext(ThreadPoolExecutor())
        self.sees(db, "put", lambda: db.put_if_absent("put", "v"))
        self.sees(db, "causal", lambda: db.keyspace("default").put("causal", "v", level="causal"))
        self.sees(db, "batch", lambda: db.batch([ops.put("a", "v"), ops.put("batch", "v")]))
        self.sees(db, "g/c", lambda: db.commit([(db, [ops.absent("g/a")], [ops.put("g/b", "v"), ops.put("g/c", "v")])]))
        self.sees(db, "transact", lambda: db.transact([], [ops.put("transact", "v")]))
        self.sees(db, "taken", lambda: (db.session().put("taken", "v"), db.put_if_absent("taken", "late")))
        self.sees(db, "thread", lambda: threads.submit(db.put, "thread", "v").result())
        self.enterContext(db.lock("creates the keyspace", ttl=60))
        self.sees(db.keyspace("locks"), "job", lambda: self.enterContext(db.lock("job", value="v", ttl=60)))

    def test_a_write_with_an_unknown_outcome_is_seen(self) -> None:
        def write() -> None:
            with patch("latitude._call.Call._retry", loses_reply), self.assertRaises(UnknownOutcomeError):
                self.db.put("unknown", "v")

        async def loses_reply(call: latitude._call.Call) -> None:
            await retry(call)
            raise UnknownOutcomeError("DEADLINE_EXCEEDED", "the reply is lost")

        retry = latitude._call.Call._retry
        self.db.put("reads the clock", "v")
        self.sees(self.db, "unknown", write)

    def test_each_kind_of_read_sees_it(self) -> None:
        db, counters = self.db, self.counters
        self.assertEqual(
            second_run(db, lambda: db.put("row/1", "v"), lambda tx: len(tx.scan(db, "row/"))), (1, CHECKED)
        )
        total = second_run(counters, lambda: counters.add("sum", 7), lambda tx: tx.counter(counters, "sum"))
        self.assertEqual(total, (7, CHECKED))

        # The run keeps the value of its first read, so it must be checked.
        def reads_a_scanned_row(tx: Transaction) -> None:
            tx.scan(db, "row/")
            db.delete("row/1")
            tx.get(db, "row/1")

        self.assertEqual(second_run(db, lambda: None, reads_a_scanned_row)[1], CHECKED)
        self.assertEqual(second_run(db, lambda: db.put("hot", "v"), lambda tx: tx.get(db, "hot"))[1], CHECKED)

    def test_other_writes_keep_the_moment(self) -> None:
        db = self.db

        def write() -> None:
            # These exceed the memory of the run's record.
            self.assertTrue(all(db.batch(ops.put(f"log/{n:04000}", "v") for n in range(300))))
            db.put("cold0", "v")
            self.counters.add("cold", 1)
            db.commit([(db, [ops.absent("cold")], [ops.put("checked", "v")])])
            db.session().put("cold", "v")

        self.assertEqual(
            second_run(db, write, lambda tx: (tx.scan(db, "cold/"), tx.get(db, "cold"))), (([], None), KEPT)
        )

    def test_a_call_commits_although_each_run_meets_a_local_write(self) -> None:
        db = self.db

        def disturb(_: object) -> str:
            db.session().put("steady", "local", level="causal")
            time.sleep(0.1)  # The fold takes less.
            return "v"

        db.transaction(lambda tx: tx.put(db, "report", disturb(tx.get(db, "steady"))))
        self.assertEqual((db.get("report").value, db.update("steady", disturb)), (b"v", b"v"))

    async def test_asyncio_sees_a_write_that_began_before_the_run(self) -> None:
        db = await self.enterAsyncContext(await aio.connect(self.node.url, timeout=60))
        may_send, runs = asyncio.Event(), 0
        send = latitude._call.Call._send

        async def queued(call: latitude._call.Call) -> None:
            if call._command.put.key == b"queued":
                await may_send.wait()
            await send(call)

        async def function(tx: aio.Transaction) -> bytes | None:
            nonlocal runs
            runs += 1
            await tx.get(db, "hot")
            if runs == 1:
                await db.session().put("hot", "v")
                return None
            may_send.set()
            await write
            return await tx.get(db, "queued")

        with patch("latitude._call.Call._send", queued):
            write = asyncio.create_task(db.put("queued", "v"))
            self.assertEqual((await db.transaction(function), runs), (b"v", 2))


class Record(unittest.TestCase):
    def test_a_record_with_room_is_exact(self) -> None:
        written = WrittenKeys()
        written.add([b"b\0k"])
        self.assertEqual(
            [written.has_key(*at) for at in [("b", b"k"), ("b", b"kk"), ("a", b"k")]], [True, False, False]
        )
        spans = [Span(), Span(b"k", b"k\0"), Span(end=b"k"), Span(b"k\0")]
        self.assertEqual([written.has_key_in("b", span) for span in spans], [True, True, False, False])
        self.assertFalse(written.has_key_in("a", Span()))

    def test_a_full_record_misses_no_key_and_still_excludes_distant_ones(self) -> None:
        written, keys = WrittenKeys(), [f"{'az'[n % 2]}/{n:06}".encode() for n in range(30_000)]
        written.add([b"rows\0" + key for key in keys])
        self.assertLessEqual(written._bytes, _RECORD_BYTES_MAX)
        self.assertTrue(
            all(written.has_key("rows", k) and written.has_key_in("rows", Span(k, k + b"\0")) for k in keys)
        )
        self.assertFalse(written.has_key("rows", b"day") or written.has_key_in("rows", Span(b"b", b"z")))


unittest.main()
