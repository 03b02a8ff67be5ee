"""The commands of one stream: a bounded number in flight, and a queue for the rest.

It has no threads, and times are arguments. The caller holds the client's lock.
"""

import functools
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from ._session import Session, Slot, Slots
from ._wait import Waiter
from .errors import queue_full, unreachable
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

# A node runs this many commands of a stream at once, and accepts this many in a frame.
IN_FLIGHT_MAX = 1024
_IN_FLIGHT_BYTES = 8 << 20
_COMMAND_BYTES_MAX = 16 << 20
_FRAME_BYTES = 1 << 20
# A node that reads more slowly counts as stuck.
_UPLOAD_BYTES_PER_SECOND_MIN = 8 << 10
# A large command gets time for all bytes in flight, because the links between nodes may be slow too.
_LARGE_BYTES = 16 << 10
_REPLICATED_BYTES_PER_SECOND = 256 << 10


@dataclass(eq=False, slots=True)
class Attempt:
    """One try of a command, from the queue to its reply."""

    command: pb.Command
    session: Session
    # None once the caller has its reply, or has given up.
    waiter: Waiter[pb.Reply] | None
    queued_at: float
    deadline: float
    # How long the node may be silent.
    patience: float
    # How long the node may work on the command, unless the deadline is earlier.
    timeout: float
    # That of the session. After a reset, the command is not sent, and its reply is not used.
    generation: int = 0
    # Completes the command as it leaves the queue. If it returns False, the caller must try again.
    prepare: Callable[[], bool] | None = None
    # Prepares the command for another id, whose birth must be above this clock.
    drop_id: Callable[[int], None] | None = None
    # The number of its frame, from 1. 0: it was not sent.
    frame: int = 0
    size: int = 0
    slot: Slot | None = None
    # sent_at ≤ uploaded_at ≤ upload_deadline. `uploaded_at` advances until the node has read the frame.
    sent_at: float = 0.0
    uploaded_at: float = 0.0
    upload_deadline: float = 0.0
    ended_at: float = 0.0
    # Whether the session still lacks the token of the reply.
    needs_merge: bool = False


class Window:
    def __init__(self, in_flight_max: int, slots: int | None) -> None:
        """A session can use the slots of only one stream, so the detour has none."""
        # By tag. An abandoned command stays until its reply, because the node still works on it.
        self.in_flight: dict[int, Attempt] = {}
        # The moving average of the seconds to a successful reply.
        self.latency = 0.0
        self.fastest = float("inf")
        self._in_flight_max, self._slots = in_flight_max, None if slots is None else Slots(slots)
        self._queued: OrderedDict[Attempt, None] = OrderedDict()
        self._urgent: OrderedDict[Attempt, None] = OrderedDict()
        self._bytes = self._last_tag = 0
        # The first frame of a stream requests progress reports.
        self._frames_sent = 1

    def add(self, attempt: Attempt, *, is_urgent: bool) -> None:
        """An urgent command passes the queue and the limits."""
        (self._urgent if is_urgent else self._queued)[attempt] = None

    def abandon(self, attempt: Attempt) -> None:
        """Ignores the reply. A queued command will never be sent."""
        self._queued.pop(attempt, None)
        self._urgent.pop(attempt, None)
        self._leave_slot(attempt, b"")
        attempt.waiter = None

    def give_up_slots(self) -> None:
        """Leaves the slots to another stream. The tokens of all later replies are merged like those of a detour."""
        self._slots = None

    def is_empty(self) -> bool:
        return not (self.in_flight or self._queued or self._urgent)

    def can_send(self) -> bool:
        return self._ready_queue() is not None

    def next_frame(self, at: float) -> bytes:
        """An encoded `CommandFrame`, which the caller must send unless it is empty."""
        fields: list[bytes] = []
        attempts: list[Attempt] = []
        full = self._bytes + _FRAME_BYTES
        while len(fields) < IN_FLIGHT_MAX and self._bytes < full and (queue := self._ready_queue()):
            attempt, _ = queue.popitem(last=False)
            encoded = self._encode(attempt, at)
            if isinstance(encoded, bytes):
                attempt.frame, attempt.size = self._frames_sent + 1, len(encoded)
                attempt.sent_at = attempt.uploaded_at = at
                self.in_flight[self._last_tag] = attempt
                self._bytes += attempt.size
                fields.append(_field_header(attempt.size) + encoded)
                attempts.append(attempt)
            else:
                self._answer(attempt, pb.Reply(error=encoded), at)
        for attempt in attempts:
            attempt.upload_deadline = at + self._bytes / _UPLOAD_BYTES_PER_SECOND_MIN
        self._frames_sent += bool(fields)
        # Protobuf messages merge when they are concatenated.
        return b"".join(fields)

    def finish(self, reply: pb.Reply, at: float) -> None:
        if attempt := self.in_flight.pop(reply.tag, None):
            self._bytes -= attempt.size
            if not reply.HasField("error"):
                self.latency += (at - attempt.sent_at - self.latency) / 8
                self.fastest = min(self.fastest, at - attempt.sent_at)
            elif reply.error.reason == "ID_BEHIND" and self._resends(attempt, reply.clock, at):
                return
            self._answer(attempt, reply, at)

    def fail(self, failure: types.Error, at: float) -> None:
        """Ends all commands. Those in the queue were never sent."""
        for tag in list(self.in_flight):
            self.finish(pb.Reply(tag=tag, error=failure), at)
        assert self._bytes == 0
        unsent = pb.Reply(error=failure)
        unsent.error.outcome = types.OUTCOME_NOT_APPLIED
        for queue in self._urgent, self._queued:
            while queue:
                self._answer(queue.popitem(last=False)[0], unsent, at)

    def _resends(self, attempt: Attempt, clock: int, at: float) -> bool:
        """Queues a write again with a new id. Its caller would be late, because a batch awaits one call at a time."""
        if attempt.waiter is None or attempt.drop_id is None or not attempt.command.id_replaceable:
            return False
        self._leave_slot(attempt, b"")
        attempt.drop_id(clock)
        attempt.frame, attempt.queued_at = 0, at
        self.add(attempt, is_urgent=True)
        return True

    def _ready_queue(self) -> OrderedDict[Attempt, None] | None:
        slots = self._slots
        if self._urgent and (slots is None or slots.has_room(is_urgent=True)):
            return self._urgent
        has_room = len(self.in_flight) < self._in_flight_max and self._bytes < _IN_FLIGHT_BYTES
        is_ready = self._queued and has_room and (slots is None or slots.has_room(is_urgent=False))
        return self._queued if is_ready else None

    def _encode(self, attempt: Attempt, at: float) -> bytes | types.Error:
        command, left = attempt.command, attempt.deadline - at
        if attempt.generation != attempt.session.generation:
            return types.Error(reason="SESSION_RESET", outcome=types.OUTCOME_NOT_APPLIED)
        # The head of a long queue is always about to expire. Sending it would only waste the node's time.
        if left < min(2 * self.latency, at - attempt.queued_at):
            return queue_full()
        if attempt.prepare is not None and not attempt.prepare():
            return unreachable("the client must read the cluster's clock again", was_sent=False)
        # A node reports why it cannot serve at the timeout, and that reply must arrive before the deadline.
        left -= min(self.latency, left / 10)
        command.tag = self._last_tag = self._last_tag + 1
        command.timeout_ms = _timeout_ms(attempt, left)
        if self._slots is None:
            command.token, command.session_slot, command.slot_reset = attempt.session.token, 0, False
        else:
            attempt.slot = self._slots.enter(attempt.session, command)
        encoded = command.SerializeToString()
        if len(encoded) > _LARGE_BYTES:
            attempt.timeout += (self._bytes + len(encoded)) / _REPLICATED_BYTES_PER_SECOND
            command.timeout_ms = _timeout_ms(attempt, left)
            encoded = command.SerializeToString()
        if len(encoded) > _COMMAND_BYTES_MAX:
            message = "the request has more than 16 MiB: split it"
            return types.Error(reason="VALUE_TOO_LARGE", message=message, outcome=types.OUTCOME_NOT_APPLIED)
        return encoded

    def _answer(self, attempt: Attempt, reply: pb.Reply, at: float) -> None:
        if attempt.generation != attempt.session.generation and not reply.HasField("error"):
            # Its token would block the new session too.
            reply = pb.Reply(error=types.Error(reason="SESSION_RESET", outcome=types.OUTCOME_UNKNOWN))
        self._leave_slot(attempt, reply.token)
        if self._slots is None and attempt.waiter is not None:
            attempt.needs_merge = not attempt.session.adopt(attempt.command.token, reply.token)
        waiter, attempt.waiter, attempt.ended_at = attempt.waiter, None, at
        if waiter is not None:
            waiter.set(reply)

    def _leave_slot(self, attempt: Attempt, token: bytes) -> None:
        if attempt.slot is not None:
            attempt.slot.owner.leave(attempt.session, attempt.slot, token)
            attempt.slot = None


def _timeout_ms(attempt: Attempt, left: float) -> int:
    return max(int(min(attempt.timeout, left) * 1000), 1)


@functools.lru_cache(maxsize=1024)
def _field_header(length: int) -> bytes:
    """The bytes before a command in a `CommandFrame`: field 1, and the length as a varint."""
    header = bytearray(b"\x0a")
    while length >= 0x80:
        header.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*header, length])
