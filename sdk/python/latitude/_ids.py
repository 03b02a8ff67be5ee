"""The ids of writes, which make retries safe. `docs/internals/clocks.md` explains the estimate of the clock."""

import os

from ._wait import now, wall
from .v1 import types_pb2 as types

_COUNTER_BITS = 22
# After this long without a usable reading, the client reads the clock before it writes.
_AGE_MS_MAX = 300_000
# If the wall clock gains this much on the monotonic one, the machine may have been paused.
_PAUSE_SECONDS = 0.1
# A reading further below the estimate comes from a late reply or a wrong clock.
_BEHIND_MS_MAX = 500
# Any other lowers the estimate by at most this share of the elapsed time, and by at most this step.
_SLEW, _STEP_MS_MAX = 1 / 32, 50
# The most by which this machine's clock runs fast.
_DRIFT = 1 / 2000


class Ids:
    """The ids of one client. The caller holds the client's lock."""

    def __init__(self) -> None:
        self._client = os.urandom(16)
        self._sequence = 0
        self._birth = 0
        # The estimate of the cluster's clock, and the time at which it held.
        self._clock_ms, self._at = 0.0, now()
        # The wall clock minus the monotonic one, at the last check.
        self._wall_offset = wall() - self._at
        # The sequence numbers that may still be sent, in ascending order.
        self._open: dict[int, None] = {}
        self._epoch = 0
        # The last epoch in which any session has read the clock.
        self.confirmed_epoch = 0

    def observe(self, clock: int) -> None:
        """Takes the clock of a reply. Later births are above it."""
        if not clock:
            return
        self._birth = max(self._birth, clock + 1)
        self.epoch()
        at = now()
        elapsed_ms = (at - self._at) * 1000
        estimate_ms, reading_ms = self._clock_ms + elapsed_ms, clock >> _COUNTER_BITS
        if reading_ms >= estimate_ms - _BEHIND_MS_MAX:
            self._clock_ms, self._at = max(reading_ms, estimate_ms - min(elapsed_ms * _SLEW, _STEP_MS_MAX)), at

    def epoch(self) -> int:
        """Increases when the estimate is old or discarded, or after a pause. Sessions then read the clock to write."""
        at = now()
        last_offset, self._wall_offset = self._wall_offset, wall() - at
        elapsed_ms = (at - self._at) * 1000
        if elapsed_ms > _AGE_MS_MAX or self._wall_offset - last_offset > _PAUSE_SECONDS:
            self._clock_ms, self._at = self._clock_ms + elapsed_ms * (1 - _DRIFT), at
            self._epoch += 1
        return self._epoch

    def begin(self, into: types.OperationId) -> None:
        self._birth = max(self._birth, int(self._clock_ms + (now() - self._at) * 1000) << _COUNTER_BITS)
        self._sequence += 1
        self._open[self._sequence] = None
        into.birth, into.client, into.sequence = self._birth, self._client, self._sequence
        into.answered_below = next(iter(self._open))

    def reserve(self) -> types.OperationId:
        """An id for a write that may be sent much later. This client's later births are above its birth.

        It has a client id of its own, because the births of one never decrease, and an open id holds `answered_below`.
        """
        reserved = types.OperationId()
        self.begin(reserved)
        self.end(reserved.sequence)
        self._birth += 1
        reserved.client, reserved.answered_below = os.urandom(16), reserved.sequence
        return reserved

    def end(self, sequence: int) -> None:
        self._open.pop(sequence, None)

    def replace_client(self) -> None:
        """Takes a new client id. Writes in flight keep the old one."""
        self._client, self._open = os.urandom(16), {}

    def expire_clock(self) -> None:
        """Makes each session read the clock before it writes, because the estimate is behind."""
        self._epoch += 1

    def discard_clock(self, rejected: types.OperationId) -> None:
        """Discards an estimate that is ahead. The births of one client id never decrease, so the id changes too."""
        if rejected.client == self._client:
            self.replace_client()
            self._birth, self._clock_ms = 0, 0.0
            self._epoch += 1
