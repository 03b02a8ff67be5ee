"""Tests of the clock that need control of time. The conformance suite runs them."""

import sys
import time
import unittest
from unittest.mock import Mock, patch

from latitude import _ids, _lock, _wait
from latitude.v1.latitude_pb2 import Command, LockResult
from latitude.v1.types_pb2 import OperationId

START = 1_000_000


class Clock(unittest.TestCase):
    def test_a_lower_reading_moves_the_estimate_only_a_little(self):
        for after, behind, lowered in (320, 500, 10), (60_000, 500, 50), (60_000, 501, 0), (400_000, 60_000, 200):
            with patch.object(_ids, "now", return_value=0) as now, patch.object(_ids, "wall", now):
                ids, write = _ids.Ids(), OperationId()
                ids.observe(START << 22)
                now.return_value = after / 1000
                ids.observe((START + after - behind) << 22)
                ids.begin(write)
                self.assertEqual((write.birth >> 22, ids.epoch()), (START + after - lowered, int(after > 300_000)))

    def test_a_jump_of_the_wall_clock_only_makes_sessions_read_the_clock(self):
        for jump, epoch in (0.099, 0), (0.101, 1), (3600, 1):
            with patch.object(_ids, "now", return_value=0), patch.object(_ids, "wall", return_value=0) as wall:
                ids, write = _ids.Ids(), OperationId()
                ids.observe(START << 22)
                wall.return_value = jump
                # This reply has waited through the pause.
                ids.observe(START << 22)
                ids.begin(write)
                self.assertEqual((write.birth >> 22, ids.epoch()), (START, epoch))

    def test_a_pause_that_only_the_wall_clock_shows_ends_a_guard_forever(self) -> None:
        with patch.object(_lock, "real_wall") as wall, patch.object(_lock.Guard, "_renew"):
            guard = _lock.Guard(Mock(), Command(), LockResult(valid_ms=3_600_000), _wait.now(), START)
            for pause, is_held in (3599, True), (3600, False), (0, False):
                wall.return_value = START + pause
                self.assertEqual(guard.held, is_held)

    def test_a_guard_that_is_given_no_wall_time_derives_it(self) -> None:
        with patch.object(_lock, "real_wall", return_value=START) as wall, patch.object(_lock.Guard, "_renew"):
            guard = _lock.Guard(Mock(), Command(), LockResult(valid_ms=3_600_000), _wait.now() - 600)
            for pause, is_held in (2900, True), (3001, False):
                wall.return_value = START + pause
                self.assertEqual(guard.held, is_held)

    @unittest.skipUnless(sys.platform == "linux", "other systems have no such clock")
    def test_the_second_clock_of_a_guard_is_the_time_of_day(self) -> None:
        self.assertAlmostEqual(_wait.real_wall(), time.time(), delta=60)

    def test_macos_gets_the_clock_that_counts_sleep(self):
        with patch.object(time, "clock_gettime") as read:
            _wait._clock("darwin")()
        read.assert_called_once_with(time.CLOCK_MONOTONIC)


unittest.main()
