"""The command stream to one node, and the session slots on it."""

import functools
import itertools
import threading
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from ._connection import Connection, Outcome
from ._wait import Waiter, now
from .errors import LatitudeError, unreachable
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

_COMMAND_BYTES_MAX = 16 << 20
_FRAME_COMMANDS_MAX = 1024
_FRAME_BYTES = 1 << 20


@dataclass(eq=False, slots=True)
class Slot:
    """A slot that a session has taken. It is free again when the session has no command in flight."""

    link: "Link"
    number: int
    commands: int = 0


@dataclass(eq=False, slots=True)
class Session:
    token: bytes = b""
    # The epoch in which the client's births are known to be above all that the session has seen.
    epoch: int | None = 0
    # A client's own session begins again if no node can serve it.
    resets: bool = False
    # The keyspace and level of calls that no node can serve, and the times of their first and last failure.
    blocked: tuple[tuple[str, int], float, float] | None = None
    slot: Slot | None = None


@functools.lru_cache(maxsize=1024)
def _field_header(length: int) -> bytes:
    """The bytes before a command in a `CommandFrame`: field 1, and the length as a varint."""
    header = bytearray(b"\x0a")
    while length >= 0x80:
        header.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*header, length])


class Link:
    """Sends commands in frames. `lock` is the client's: it also guards the sessions."""

    def __init__(
        self, connection: Connection, hello: pb.HelloReply, lock: threading.Lock, on_clock: Callable[[int], None]
    ) -> None:
        self.connection = connection
        self.region = hello.region
        self.opened = self.heard = now()
        # When the first command was sent that timed out after the last frame.
        self.unanswered_since = 0.0
        self.failure: types.Error | None = None
        self._lock, self._on_clock = lock, on_clock
        self._has_commands = threading.Condition(lock)
        self._unsent: deque[bytes] = deque()
        self._pending: dict[int, tuple[Waiter[pb.Reply], Session, Slot]] = {}
        self._free_slots = list(range(min(hello.session_slots, 1023), 0, -1))
        self._tags = itertools.count(1)
        connection.stream("Latitude/Stream", self._frames(), self._receive)

    def send(self, command: pb.Command, session: Session, waiter: Waiter[pb.Reply]) -> int | None:
        """Returns the tag, or None if the link has failed or has no free slot."""
        with self._lock:
            slot = session.slot
            is_new = slot is None or slot.link is not self
            if self.failure is not None or (is_new and not self._free_slots):
                return None
            if slot is None or is_new:
                slot = session.slot = Slot(self, self._free_slots.pop())
            slot.commands += 1
            command.tag = tag = next(self._tags)
            command.token, command.session_slot, command.slot_reset = session.token, slot.number, is_new
            self._pending[tag] = (waiter, session, slot)
            encoded = command.SerializeToString()
            if len(encoded) > _COMMAND_BYTES_MAX:
                self._finish(tag, b"")
                raise LatitudeError("VALUE_TOO_LARGE", "the request has more than 16 MiB: split it")
            self._unsent.append(_field_header(len(encoded)) + encoded)
            if len(self._unsent) == 1:
                self._has_commands.notify()
            return tag

    def abandon(self, tag: int) -> None:
        """Ignores the reply to a command."""
        with self._lock:
            self._finish(tag, b"")

    def fail(self, failure: types.Error) -> None:
        """Ends the stream. The commands in flight get this error."""
        self._end(failure)
        self.connection.close()

    def leave(self) -> None:
        self.fail(unreachable(f"the client has left {self.connection.address}", was_sent=True))

    def _end(self, failure: types.Error) -> None:
        with self._lock:
            self.failure = self.failure or failure
            waiters = [self._finish(tag, b"") for tag in list(self._pending)]
            self._has_commands.notify()
        for waiter in filter(None, waiters):
            waiter.set(pb.Reply(error=failure))

    def _finish(self, tag: int, token: bytes) -> Waiter[pb.Reply] | None:
        pending = self._pending.pop(tag, None)
        if pending is None:
            return None
        waiter, session, slot = pending
        slot.commands -= 1
        if session.slot is slot:
            # The node has merged the slot's earlier tokens into this one.
            session.token = token or session.token
            session.slot = slot if slot.commands else None
        if not slot.commands:
            self._free_slots.append(slot.number)
        return waiter

    def _frames(self) -> Iterator[bytes]:
        while True:
            with self._lock:
                self._has_commands.wait_for(lambda: self._unsent or self.failure)
                if self.failure is not None:
                    return
                parts: list[bytes] = []
                size = 0
                while self._unsent and len(parts) < _FRAME_COMMANDS_MAX and size < _FRAME_BYTES:
                    parts.append(self._unsent.popleft())
                    size += len(parts[-1])
            # Protobuf messages merge when they are concatenated.
            yield b"".join(parts)

    def _receive(self, outcome: Outcome) -> None:
        if not isinstance(outcome, bytes):
            # The error is about the stream, so the node may have executed any command on it. Only a login is
            # checked before the first one.
            if outcome.reason not in ("UNAUTHENTICATED", "RATE_LIMITED") or self.heard != self.opened:
                outcome.outcome = types.OUTCOME_UNKNOWN
            self._end(outcome)
            return
        replies = list(pb.ReplyFrame.FromString(outcome).replies)
        with self._lock:
            self.heard = now()
            # An error shows the session nothing, and may come from a node whose clock is wrong.
            self._on_clock(max((reply.clock for reply in replies if not reply.HasField("error")), default=0))
            waiters = [self._finish(reply.tag, reply.token) for reply in replies]
        for waiter, reply in zip(waiters, replies, strict=True):
            if waiter is not None:
                waiter.set(reply)
