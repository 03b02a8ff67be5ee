"""Calls appear in the traces of OpenTelemetry's SDK. It starts its node from LATITUDE_BIN."""

import contextlib
import os
import subprocess
import threading
import time
import unittest
import urllib.request
from asyncio import CancelledError
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from opentelemetry.instrumentation.grpc import GrpcInstrumentorClient
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider, sampling
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind

import latitude
from latitude import LatitudeError, Transaction, aio, ops
from latitude._wait import TaskWaiter
from latitude.otel import instrument

TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


class Traces(unittest.IsolatedAsyncioTestCase):
    node: latitude.testing.Node

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = cls.enterClassContext(latitude.testing.node())

    def setUp(self) -> None:
        self.exporter, self.provider = InMemorySpanExporter(), TracerProvider()
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.db, self.plain = (self.enterContext(latitude.connect(self.node.url, timeout=60)) for _ in range(2))
        instrument(self.db, self.provider)

    @contextlib.contextmanager
    def expect(self, tree: str) -> Iterator[None]:
        with self.provider.get_tracer("shop").start_as_current_span("checkout"):
            yield
        self.spans = self.exporter.get_finished_spans()
        self.assertEqual(self.tree(self.spans[-1]), f"checkout({tree})")
        self.assertNotIn("secret", "".join(span.to_json() for span in self.spans))

    def tree(self, span: ReadableSpan) -> str:
        children = ", ".join(self.tree(child) for child in self.spans if child.parent == span.context)
        failure = "" if span.status.is_ok else f" {(span.attributes or {})['error.type']!s}"
        return span.name + failure + (f"({children})" if children else "")

    def attributes(self, name: str) -> dict[str, Any]:
        return dict(next(span.attributes or {} for span in self.spans if span.name == name))

    def admin(self, *words: str) -> str:
        command = [os.environ["LATITUDE_BIN"], "admin", *words, "--to", self.node.address]
        return subprocess.check_output(command, text=True)

    def open_watches(self) -> int:
        with urllib.request.urlopen(f"http://{self.node.address}/metrics") as metrics:
            return next(int(line.split()[1]) for line in metrics if line.startswith(b"latitude_watches "))

    def test_watches_close_under_the_instrumentation_of_grpc(self) -> None:
        instrumentor = GrpcInstrumentorClient()  # type: ignore[no-untyped-call]
        instrumentor.instrument()
        self.addCleanup(instrumentor.uninstrument)
        failed = self.enterContext(patch.object(threading, "excepthook"))
        # This watch keeps the shared connection open.
        with self.plain.watch("job/") as kept:
            for number in range(3):
                with self.plain.watch_key(f"job/{number}") as watch:
                    self.plain.put(f"job/{number}", "done")
                    self.assertTrue(watch.next(60))
            deadline = time.monotonic() + 60
            while self.open_watches() > 1:
                failed.assert_not_called()
                self.assertLess(time.monotonic(), deadline)
                time.sleep(0.05)
            self.assertTrue(kept.next(60))
        failed.assert_not_called()

    def test_a_request_has_its_levels_node_retries_and_stages(self) -> None:
        self.plain.create_keyspace("likes", "counter")
        with self.expect("put default, delete likes, take default, lock locks, unlock locks"):
            stages = self.db.put("secret", "secret").receipt.stages
            # The node rejects the first attempt, because the delete of a counter needs the log.
            self.db.keyspace("likes", level="causal").delete("secret")
            self.db.take("secret", 9)
            self.db.lock("secret", ttl=60).release()
        put, delete = self.attributes("put default"), self.attributes("delete likes")
        expected = {"db.system.name": "latitude", "db.namespace": "default", "db.operation.name": "put"}
        self.assertEqual(put, put | expected | {"latitude.node": 1, "latitude.level.asked": "strict"})
        for prefix in "server", "network.peer":
            self.assertEqual(f"{put[prefix + '.address']}:{put[prefix + '.port']}", self.node.address)
        self.assertEqual(put["latitude.stage.other_us"] / 1e6, stages["other"])
        self.assertEqual(self.spans[0].kind, SpanKind.CLIENT)
        self.assertEqual((delete["latitude.level.asked"], delete["latitude.level.given"]), ("causal", "strict"))
        self.assertGreater(delete["latitude.retries"], 0)

    def test_a_function_has_a_child_for_each_run(self) -> None:
        def conflict_once(tx: Transaction) -> None:
            if not tx.get(self.db, "secret rival"):
                self.plain.put("secret rival", "v")
            tx.put(self.db, "secret", "v")

        run = "transaction run(get_many default, commit default)"
        with self.expect(f"transaction({run}, {run}), read(read run(get_many default))"):
            self.db.transaction(conflict_once)
            self.db.read(lambda view: view.get(self.db, "secret"))
        self.assertEqual(self.attributes("transaction")["latitude.retries"], 1)

    def test_a_failure_has_only_its_reason(self) -> None:
        def add_twice(tx: Transaction) -> None:
            for amount in 1, 2:
                tx.add(self.db, "secret", amount)

        run = "(transaction run)"
        with self.expect(f"get absent KEYSPACE_UNKNOWN, transaction ARGUMENT_INVALID{run}, transaction _OTHER{run}"):
            self.assertRaises(LatitudeError, self.db.keyspace("absent").get, "secret")
            self.assertRaisesRegex(LatitudeError, "secret", self.db.transaction, add_twice)
            self.assertRaises(ValueError, self.db.transaction, lambda _: int("secret"))

    async def test_a_cancelled_batch_ends_all_its_spans(self) -> None:
        db = await self.enterAsyncContext(await aio.connect(self.node.url, timeout=60))
        instrument(db, self.provider)
        with self.expect("get default, get default CANCELLED, get default CANCELLED"):
            await db.batch([ops.get("secret")])
            # A real cancellation would race with the replies.
            with patch.object(TaskWaiter, "wait", side_effect=CancelledError), self.assertRaises(CancelledError):
                await db.batch([ops.get("a"), ops.get("b")])

    def test_only_a_sampled_span_or_a_full_receipt_requests_stages(self) -> None:
        instrument(self.db, TracerProvider(sampling.ALWAYS_OFF))
        for db in self.db, self.plain:
            self.assertFalse(db.get("k").receipt.stages)
            self.assertTrue(db.get("k", full_receipt=True).receipt.stages)

    def test_the_slow_log_names_the_span_or_the_given_traceparent(self) -> None:
        def write_many(tx: Transaction) -> None:
            for key in range(500):
                tx.put(self.db, str(key), "v")

        self.admin("settings", "--slow-request", "1ms")
        self.plain.transaction(write_many, traceparent=TRACEPARENT)
        with self.expect("transaction(transaction run(commit default))"):
            self.db.transaction(write_many)
        events, commit = self.admin("events", "--kind", "slow"), self.spans[0].context
        self.assertIn(TRACEPARENT, events)
        self.assertIn(f"{commit.trace_id:032x}-{commit.span_id:016x}", events)


unittest.main()
