"""Watches of every change. It starts its node from LATITUDE_BIN."""

import unittest
from datetime import timedelta
from typing import Any

import latitude
from latitude import Client, Event, LatitudeError, ValueType, Watch, aio, ops


def take(watch: Watch, count: int) -> list[Event]:
    return [event for _ in range(count) if (event := watch.next(60))]


def changes(events: list[Event]) -> list[tuple[str, bytes | None, bytes | None]]:
    return [(event.kind, event.old.value if event.old else None, event.value) for event in events]


class EveryChange(unittest.IsolatedAsyncioTestCase):
    node: latitude.testing.Node

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = cls.enterClassContext(latitude.testing.node())

    def setUp(self) -> None:
        self.db = self.enterContext(latitude.connect(self.node.url, timeout=60))

    def keeping(self, name: str, value_type: ValueType = "register") -> Client:
        created = self.db.create_keyspace(name, value_type, group="/", keep_changes=timedelta(hours=1))
        self.assertEqual(created.keep_changes, 3600)
        return self.db.keyspace(name)

    def test_every_change_survives_a_pause(self) -> None:
        keys = self.keeping("paused")
        with keys.watch("o/", every_change=True) as watch:
            position = watch.position
        first = keys.put("o/1", "1", ttl=3600)
        keys.put("o/1", "2")
        keys.delete("o/1")
        keys.transact([], [ops.put("o/2", "3"), ops.put("o/3", "3")])

        events = take(keys.watch("o/", every_change=True, position=position), 5)
        self.assertEqual(changes(events[:3]), [("put", None, b"1"), ("put", b"1", b"2"), ("delete", b"2", None)])
        self.assertIsNone(events[0].old)
        old = events[1].old
        assert old and old.ttl
        self.assertEqual((old.version, old.json()), (first.version, 1))
        self.assertEqual(events[3].changed, events[4].changed)
        self.assertLess(events[3].index, events[4].index)
        self.assertFalse(any(event.merged or event.partial for event in events))

    def test_the_change_of_a_set_is_partial(self) -> None:
        keys = self.keeping("sets", "set")
        keys.edit("s", add=["a", "b"])
        watch = keys.watch_key("s", every_change=True)
        keys.edit("s", add=["c"], remove=["a"])
        [event] = take(watch, 1)
        assert event.old
        self.assertEqual((event.partial, event.old.elements, event.elements), (True, {b"a"}, {b"c"}))

    def test_since_begins_in_the_past_unless_it_resumes(self) -> None:
        keys, expected = self.keeping("past"), [("put", None, b"1"), ("put", b"1", b"2"), ("put", b"2", b"3")]
        keys.put("k", "1")
        keys.put("k", "2")
        watch = keys.watch_key("k", since=600)
        early = watch.position
        self.assertEqual(changes(take(watch, 2)), expected[:2])
        keys.put("k", "3")
        self.assertEqual(changes(take(keys.watch_key("k", since=600, position=watch.position), 1)), expected[2:])
        self.assertEqual(changes(take(keys.watch_key("k", since=600, position=early), 3)), expected)

    async def test_asyncio_has_the_same_options(self) -> None:
        self.keeping("asyncio").put("k", "1")
        async with await aio.connect(self.node.url, timeout=60) as db:
            keys = db.keyspace("asyncio")
            await keys.delete("k")
            async with await keys.watch(since=timedelta(minutes=10)) as watch:
                events = [event for _ in range(2) if (event := await watch.next(60))]
        self.assertEqual(changes(events), [("put", None, b"1"), ("delete", b"1", None)])

    def test_the_initial_content_is_merged(self) -> None:
        keys = self.keeping("initial")
        keys.put("k", "1")
        events = take(keys.watch(every_change=True, initial=True), 2)
        self.assertEqual(changes(events), [("put", None, b"1"), ("caught_up", None, None)])
        self.assertTrue(events[0].merged)

    def test_refusals(self) -> None:
        keys = self.keeping("refused")
        cases: list[tuple[Client, dict[str, Any]]] = [
            (self.db, {"every_change": True}),
            (keys, {"every_change": True, "level": "causal"}),
            (keys, {"since": 0}),
            (keys, {"since": 600, "initial": True}),
        ]
        for handle, options in cases:
            with self.subTest(options), self.assertRaisesRegex(LatitudeError, "ARGUMENT_INVALID"):
                handle.watch(**options)


unittest.main()
