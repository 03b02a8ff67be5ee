"""The ids of writes, which make retries safe."""

import os

from ._wait import now
from .v1 import types_pb2 as types

_COUNTER_BITS = 22
# After this many seconds without a reply, the estimate of the cluster's clock may have drifted too far.
_CLOCK_AGE_MAX = 300


class Ids:
    """The ids of one client in one process. The caller holds the client's lock."""

    def __init__(self) -> None:
        self._client = os.urandom(16)
        self._sequence = 0
        self._birth = 0
        self._clock = 0
        self._clock_read = 0.0
        # The sequence numbers that may still be sent, in ascending order.
        self._open: dict[int, None] = {}

    def observe(self, clock: int) -> None:
        """Takes the clock of a reply. Later births are above it."""
        if clock:
            self._clock, self._clock_read, self._birth = clock, now(), max(self._birth, clock + 1)

    def has_clock(self) -> bool:
        return self._clock > 0 and now() - self._clock_read < _CLOCK_AGE_MAX

    def begin(self, into: types.OperationId) -> None:
        elapsed_ms = int((now() - self._clock_read) * 1000)
        self._birth = max(self._birth, self._clock + (elapsed_ms << _COUNTER_BITS))
        self._sequence += 1
        self._open[self._sequence] = None
        into.birth, into.client, into.sequence = self._birth, self._client, self._sequence
        into.answered_below = next(iter(self._open))

    def end(self, sequence: int) -> None:
        self._open.pop(sequence, None)
