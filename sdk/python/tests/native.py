"""Tests of the behaviour that only the Python SDK has, against real nodes.

Usage: native.py URL FREE_PORT LATITUDE_BINARY [TEST...]
"""

import contextlib
import inspect
import shutil
import subprocess
import sys
import tempfile
import time
import unittest
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import latitude
from latitude import _connection, ops
from latitude._span import Span

URL, ADDRESS, BINARY = sys.argv.pop(1), f"127.0.0.1:{sys.argv.pop(1)}", sys.argv.pop(1)
HOUR = timedelta(hours=1)


class Calls(unittest.TestCase):
    def setUp(self) -> None:
        self.db = self.enterContext(latitude.connect(URL, timeout=60))

    def hours_left(self, *keys: str) -> list[int]:
        return [round((entry.ttl or 0) / 3600) for entry in self.db.get_many(keys)]

    def test_times_may_be_timedeltas_and_data_may_be_buffers(self) -> None:
        self.db.put(bytearray(b"buffer"), memoryview(b"v"), ttl=HOUR, timeout=HOUR)
        self.assertEqual((self.db.get("buffer").value, self.hours_left("buffer")), (b"v", [1]))
        self.assertTrue(self.db.take("buffer", 100, per=HOUR))
        with self.db.lock("buffer", ttl=HOUR, wait=HOUR), self.db.watch_key("buffer") as watch:
            self.assertIsNone(watch.next(timedelta(milliseconds=1)))

    def test_takes_share_a_thread_which_ends_when_it_is_idle(self) -> None:
        def has_sender() -> bool:
            return any(connection._sender._is_running for connection in list(_connection._open))

        self.enterContext(patch("latitude._sender._IDLE_SECONDS", 0.5))
        with patch.object(_connection, "start_thread", wraps=_connection.start_thread) as started:
            for _ in range(2):
                before = started.call_count
                self.assertTrue(all(self.db.take("threads", 1000) for _ in range(100)))
                self.assertLess(started.call_count - before, 10)
                deadline = time.monotonic() + 60
                while has_sender():
                    self.assertLess(time.monotonic(), deadline)
                    time.sleep(0.02)

    def test_a_unix_time_as_a_ttl_is_named_as_the_cause(self) -> None:
        self.assertRaisesRegex(latitude.LatitudeError, "looks like a Unix time", self.db.put, "k", "v", ttl=1.8e9)
        self.assertRaisesRegex(latitude.LatitudeError, "must be a positive", self.db.put, "k", "v", ttl=-1)

    def test_results_print_on_one_line(self) -> None:
        written = self.db.put("short", "a\nb"), self.db.put("long", "v" * 1000)
        self.assertNotIn("\n", repr(written))
        self.assertEqual(repr(self.db.get("short")), r"Entry(key=b'short', value=b'a\nb')")
        self.assertEqual(repr(self.db.get("none")), "Entry(key=b'none', exists=False)")
        self.assertLess(len(repr(self.db.get("long"))), 250)

    def test_an_error_of_a_batch_is_false_until_it_is_raised(self) -> None:
        [error] = self.db.batch([ops.put("", "v")])
        assert isinstance(error, latitude.LatitudeError)
        self.assertFalse(error)

        def fail() -> None:
            raise error

        with ThreadPoolExecutor() as threads:
            self.assertRaises(latitude.LatitudeError, threads.submit(fail).result)

    def test_an_option_is_rejected_by_name_or_warns_once(self) -> None:
        db: Any = self.db
        self.assertRaisesRegex(TypeError, "`keyspace`.*`levl`.*`level`", db.keyspace, "default", levl="causal")
        self.assertRaisesRegex(TypeError, "`least`", db.keyspace, "default", least=0)
        self.assertWarnsRegex(latitude.LatitudeWarning, "`pool_size`", db.keyspace, "default", pool_size=4)
        self.assertRaisesRegex(TypeError, "`add`.*`min`.*`least`", db.add, "k", -1, min=0)
        self.assertRaisesRegex(latitude.LatitudeError, "`add` needs a list", db.edit, "k", add="word")
        with warnings.catch_warnings(record=True, action="always") as given:
            db.keyspace("default", max_staleness=5).put("k", "v")
            for _ in range(2):
                db.get("k", ack_replicas=1)
        shown = [(str(warning.message), warning.filename) for warning in given]
        self.assertEqual(shown, [("`ack_replicas` has no effect on `get`", __file__)])

    def test_the_nearest_ttl_wins_and_stays_in_its_keyspace(self) -> None:
        cache = self.db.keyspace("default", ttl=3600)
        cache.update("t1", lambda _: "v")
        cache.batch([ops.put("t2", "v"), ops.put("t3", "v", ttl=3 * 3600)], ttl=2 * 3600)
        self.db.keyspace("other", ttl=HOUR).keyspace("default").put("t0", "v")
        self.assertEqual(self.hours_left("t0", "t1", "t2", "t3"), [0, 1, 2, 3])

    def test_a_write_that_needs_the_log_overrides_only_the_level_of_its_handle(self) -> None:
        self.db.ensure_keyspace("likes", "counter")
        likes = self.db.keyspace("likes", level="causal")
        self.assertEqual(likes.delete("k").receipt.level, "strict")
        self.assertTrue(all(likes.batch([ops.delete("k"), ops.reset("other")])))
        self.assertRaisesRegex(latitude.LatitudeError, "LEVEL_NOT_FOR_CONDITION", likes.delete, "k", level="causal")

    def test_watches_share_connections_and_an_unread_one_delays_no_other(self) -> None:
        self.enterContext(patch("latitude._pool._WATCHES_MAX", 3))
        unread, closed, read, further = (self.db.watch(prefix) for prefix in ("large/", "w", "w", "w"))
        self.assertEqual([pooled.watches for pooled in self.db._inner._context.nodes.watches._open], [3, 1])
        frames = read._inner._frames
        closed.close()
        self.assertTrue(all(self.db.batch(ops.put(f"large/{number}", bytes(1 << 20)) for number in range(12))))
        self.db.put("w", "v")
        self.assertTrue(read.next(60) and further.next(60) and unread.next(60))
        self.assertIs(read._inner._frames, frames, "the watch had to reconnect")

    def test_a_transaction_does_not_compare_the_spans_of_one_scan(self) -> None:
        self.db.create_keyspace("spans", ranges=4)
        spans = self.db.keyspace("spans")
        covers = self.enterContext(patch.object(Span, "covers", autospec=True, side_effect=Span.covers))

        def scan_twice(tx: latitude.Transaction) -> None:
            covers.reset_mock()
            tx.scan(spans)
            covers.assert_not_called()
            tx.scan(spans)
            self.assertEqual(len(tx._buffer._marks), 4)

        self.db.transaction(scan_twice)

    def test_an_observer_times_out_and_ends(self) -> None:
        with self.db.observe("election") as observer:
            self.assertIsNone(next(observer))
            self.assertRaisesRegex(latitude.LatitudeError, "DEADLINE_EXCEEDED", observer.next, 0.01)
            with self.db.lock("election", value="ada", ttl=60) as guard:
                self.assertEqual(observer.next(60), latitude.Leader(b"ada", guard.fence))
            self.assertIsNone(observer.next(60))
        self.assertEqual(list(observer), [])


class Interface(unittest.TestCase):
    def test_every_public_method_is_documented(self) -> None:
        owners = [getattr(module, name) for module in (latitude, latitude.aio) for name in module.__all__]
        undocumented = [
            f"{owner.__name__}.{name}"
            for owner in owners
            if (inspect.isclass(owner) or inspect.ismodule(owner)) and owner is not latitude.Version
            for name, member in inspect.getmembers(owner)
            if (inspect.isfunction(member) or isinstance(member, property)) and name[0] != "_" and not member.__doc__
            if owner is not latitude.aio or name in latitude.aio.__all__
        ]
        self.assertEqual(undocumented, [])

    def test_both_clients_have_the_same_calls(self) -> None:
        different = set(dir(latitude.Client)) ^ set(dir(latitude.aio.Client))
        self.assertEqual([name for name in different if name[0] != "_"], ["open"])


class Certificates(unittest.TestCase):
    @contextlib.contextmanager
    def node_with_new_ca(self, home: Path) -> Iterator[None]:
        for name in "certs", "node":
            shutil.rmtree(home / name, ignore_errors=True)
        for words in "init", "node 127.0.0.1 --out node", "client root":
            subprocess.run([BINARY, "certs", *words.split()], cwd=home, check=True, capture_output=True)
        start = [BINARY, "start", "--store=store", "--certs=node", "--listen", ADDRESS]
        with subprocess.Popen(start, cwd=home) as node:
            try:
                yield
            finally:
                node.kill()

    def test_a_new_connection_uses_the_last_valid_files(self) -> None:
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        url = f"latitude://{ADDRESS}?ca={home}/certs/ca.crt&cert={home}/certs/client.root.crt"
        with self.node_with_new_ca(home):
            db = self.enterContext(latitude.connect(url, timeout=30))
            db.put("k", "v")
        with self.node_with_new_ca(home):
            self.assertEqual(db.get("k").value, b"v")
            (home / "certs/client.root.key").write_text("half written")
            db.watch("k").close()


unittest.main()
