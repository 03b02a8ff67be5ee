"""Keeps the reads of one run of a function at one moment. `MomentReply` in `latitude.proto` has the protocol."""

import threading
from collections.abc import Awaitable, Callable

from ._wait import Waiter, Waiters
from .errors import invalid
from .v1 import latitude_pb2 as pb

# Sends reads in parallel: at a moment, or as ordinary ones for None.
Send = Callable[[list[pb.Command], bytes | None], Awaitable[list[pb.Reply]]]


class Moment:
    """A function that only reads requires its moment.

    A transaction uses one only while all replies are exact. It then continues with ordinary reads, and is checked.
    """

    def __init__(self, waiters: Waiters, opaque: bytes = b"", *, is_required: bool) -> None:
        self.is_required = is_required
        # Empty until a node has chosen the moment.
        self.opaque = opaque
        # Whether the run cannot continue at this moment. `opaque` then belongs to the next run.
        self.is_lost = False
        self._waiters, self._lock = waiters, threading.Lock()
        # The reads that wait while another lets a node choose the moment. None: no read does that.
        self._held: list[Waiter[bool]] | None = None

    def abandon(self) -> None:
        """Continues a transaction with ordinary reads."""
        with self._lock:
            self.is_lost |= not self.is_required

    async def read(self, send: Send, commands: list[pb.Command]) -> list[pb.Reply]:
        if not await self._takes_turn():
            return await self._read(send, commands)
        try:
            first = await self._read(send, commands[:1])
        finally:
            with self._lock:
                held, self._held = self._held or [], None
            for waiter in held:
                waiter.set(True)
        return first + await self._read(send, commands[1:])

    async def _takes_turn(self) -> bool:
        """Waits for the moment, or returns True if the caller's read must choose it."""
        while not (self.opaque or self.is_lost):
            with self._lock:
                if self._held is None:
                    self._held = []
                    return True
                self._held.append(waiter := self._waiters())
            await waiter.wait(60)
        return False

    async def _read(self, send: Send, commands: list[pb.Command]) -> list[pb.Reply]:
        if not self.is_lost and all(map(self._accepts, replies := await send(commands, self.opaque))):
            return replies
        if self.is_required:
            raise invalid("this run of the function is discarded, and another one follows: pass this error on")
        self.abandon()
        return await send(commands, None)

    def _accepts(self, reply: pb.Reply) -> bool:
        """Takes the moment of a reply, and returns whether the function may see its result."""
        echo = reply.moment
        has_result = not echo.run_again
        # A transaction can still use an inexact result, because its commit checks it.
        needs_check = not self.is_required and not echo.exact
        with self._lock:
            # The reply that loses the moment names the next one, so later replies must not replace it.
            if not self.is_lost:
                self.opaque, self.is_lost = echo.moment, needs_check or not has_result
            is_run_discarded = self.is_required and self.is_lost
        return has_result and not is_run_discarded
