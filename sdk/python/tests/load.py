"""Tests of the queue, the timers and the retries, which need control of time. The conformance suite runs them."""

import unittest
from unittest.mock import patch

from latitude import _call, _retries, _url
from latitude._nodes import Nodes
from latitude._progress import Progress
from latitude._session import Session
from latitude._wait import ThreadWaiter, run
from latitude._window import Attempt, Window
from latitude.errors import unreachable
from latitude.v1 import latitude_pb2 as pb
from latitude.v1 import types_pb2 as types


def add(window, key=b"k", *, size=1, at=0, deadline=10, timeout=10, is_urgent=False, prepare=None):
    """Queues a put of a new session. Returns its attempt, and a function that returns its error."""
    command, waiter = pb.Command(put=pb.Put(key=key, value=b"v" * size)), ThreadWaiter()
    attempt = Attempt(command, Session(), waiter, at, deadline, patience=1, timeout=timeout, prepare=prepare)
    window.add(attempt, is_urgent=is_urgent)
    return attempt, lambda: run(waiter.wait(0)).error


def send(window, at=0):
    commands = []
    while window.can_send():
        commands += pb.CommandFrame.FromString(window.next_frame(at)).commands
    return commands


def keys(commands):
    return [command.put.key for command in commands]


class Queue(unittest.TestCase):
    def test_commands_bytes_and_slots_are_bounded_except_for_renewals(self):
        for limit, size, in_flight in (3, 1, 3), (1024, 1 << 20, 8), (1024, 9 << 20, 1), (1024, 1, 1007):
            window = Window(limit, 1023)
            for _ in range(in_flight + 1):
                add(window, size=size)
            self.assertEqual(len(send(window)), in_flight)
            add(window, b"renewal", is_urgent=True)
            self.assertEqual(keys(send(window)), [b"renewal"])

    def test_a_command_gets_its_timeout_and_its_id_when_it_leaves_the_queue(self):
        window, prepared = Window(1, 1023), []
        add(window)
        add(window, prepare=lambda: prepared.append("id") is None)
        [first] = send(window)
        self.assertEqual(prepared, [])
        window.finish(pb.Reply(tag=first.tag), 3)
        self.assertEqual((send(window, 3)[0].timeout_ms, prepared), (7000 - window.latency * 1000, ["id"]))

    def test_a_large_command_gets_more_time(self):
        window = Window(3, 1023)
        for size in 512 << 10, 512 << 10, 15 << 10:
            add(window, size=size, timeout=1)
        self.assertEqual([command.timeout_ms for command in send(window)], [3000, 5000, 1000])

    def test_an_abandoned_command_keeps_its_room_or_is_never_sent(self):
        window = Window(1, 1023)
        attempts = [add(window, key)[0] for key in (b"sent", b"queued", b"wanted")]
        [first] = send(window)
        window.abandon(attempts[0])
        window.abandon(attempts[1])
        self.assertEqual(send(window), [])
        window.finish(pb.Reply(tag=first.tag), 0)
        self.assertEqual(keys(send(window)), [b"wanted"])

    def test_a_command_that_would_expire_after_its_wait_is_refused(self):
        window = Window(8, 1023)
        window.latency = 1
        _, error = add(window, b"old", at=0, deadline=10)
        add(window, b"younger", at=5, deadline=15)
        add(window, b"new", at=9, deadline=9.1)
        self.assertEqual(keys(send(window, 9)), [b"younger", b"new"])
        self.assertEqual((error().reason, error().outcome), ("TOO_MANY_REQUESTS", types.OUTCOME_NOT_APPLIED))

    def test_a_broken_stream_leaves_only_sent_commands_unknown(self):
        window = Window(1, 1023)
        errors = [add(window)[1] for _ in range(2)]
        send(window)
        window.fail(unreachable("broken", was_sent=True), 0)
        self.assertEqual([error().outcome for error in errors], [types.OUTCOME_UNKNOWN, types.OUTCOME_NOT_APPLIED])


class Timers(unittest.TestCase):
    def setUp(self):
        window, self.progress = Window(1, 1023), Progress()
        self.attempt, _ = add(window, size=80 << 10, timeout=1)
        send(window)

    def is_overdue_after_frame(self, at, **fields):
        self.progress.receive(pb.ReplyFrame(**fields), at)
        self.progress.follow_upload(self.attempt)
        return self.progress.is_overdue(self.attempt, at)

    def test_any_frame_is_a_sign_of_life(self):
        self.assertTrue(self.progress.is_silent(self.attempt, 1.3))
        self.progress.receive(pb.ReplyFrame(frames_read=1), 1)
        self.assertEqual([self.progress.is_silent(self.attempt, at) for at in (2.2, 2.3)], [False, True])

    def test_the_timer_starts_after_the_upload(self):
        self.assertFalse(self.is_overdue_after_frame(5, frames_read=1))
        self.assertTrue(self.progress.is_in_slow_transfer(self.attempt))
        self.assertEqual([self.is_overdue_after_frame(at, frames_read=2) for at in (6, 7)], [False, True])
        self.assertFalse(self.progress.is_in_slow_transfer(self.attempt))

    def test_a_node_that_stops_reading_is_stuck(self):
        self.assertEqual([self.is_overdue_after_frame(at, frames_read=1) for at in (10, 12)], [False, True])

    def test_parts_stop_the_timer_and_are_joined(self):
        replies = [pb.Reply(tag=7, token=b"token")]
        encoded = pb.ReplyFrame(replies=replies).SerializeToString()
        for at in 5, 10:
            self.assertFalse(self.is_overdue_after_frame(at, frames_read=2, part=encoded[:3]))
            last = pb.ReplyFrame(frames_read=2, part=encoded[3:], last_part=True)
            self.assertEqual(self.progress.receive(last, at), replies)


class Retries(unittest.TestCase):
    def setUp(self):
        self.now = self.enterContext(patch.object(_retries, "now", return_value=0))

    def drain(self, budget):
        return sum(budget.take() for _ in range(2000))

    def test_successes_and_time_refill_the_budget(self):
        budget = _retries.Budget()
        self.assertEqual(self.drain(budget), 1000)
        budget.earn(50)
        budget.refund()
        self.assertEqual(self.drain(budget), 6)
        self.now.return_value = 2
        self.assertEqual(self.drain(budget), 20)
        self.now.return_value = 3600
        self.assertEqual([budget.take(5000) for _ in range(3)], [True, True, False])

    def test_an_empty_budget_stops_only_the_retries_that_need_it(self):
        self.enterContext(patch.object(_call, "now", self.now))
        nodes = Nodes(_url.parse("latitude://unused.invalid", None), 1)
        self.drain(nodes.budget)
        for needs_budget in True, False:
            call = _call.Call(_call.Context(nodes, Session(), ThreadWaiter), pb.Command(), deadline=0.05)
            self.assertEqual(run(call._back_off(types.Error(), needs_budget=needs_budget)), not needs_budget)

    def test_backoff_doubles_with_jitter_and_respects_the_hint(self):
        for failures, hint_ms, least in (1, 0, 0.01), (4, 0, 0.08), (10_000, 0, 1), (1, 3000, 3):
            waits = [_retries.backoff(failures, hint_ms, first=0.01, most=1) for _ in range(20)]
            self.assertTrue(least <= min(waits) < max(waits) <= 1.5 * least, waits)


unittest.main()
