"""Locks. A thread renews each one, so that neither a busy caller nor a busy event loop lets it expire."""

import contextlib
import dataclasses
import os
import random
import threading
from typing import Self

from . import _background
from ._call import Context
from ._lock_waiter import LockWaiter
from ._session import Session
from ._wait import ThreadWaiter, now, real_wall, run
from .errors import LatitudeError, LockLostError, may_pass
from .ops import Data, Seconds, encode, milliseconds
from .v1 import latitude_pb2 as pb


class Guard:
    """A lock that this process has taken."""

    def __init__(
        self, context: Context, take: pb.Command, result: pb.LockResult, sent: float, sent_wall: float | None = None
    ) -> None:
        if sent_wall is None:
            sent_wall = real_wall() - (now() - sent)
        self.fence = result.fence
        """It is higher for each new holder. Pass it to the protected resource, which rejects lower ones."""
        self._context, self._take, self._pid = context, take, os.getpid()
        self._valid_until = sent + result.valid_ms / 1000
        self._valid_until_wall = sent_wall + result.valid_ms / 1000
        self._ended = threading.Event()
        self._is_released = False
        _background.thread(lambda: self._renew(sent), "latitude lock").start()

    @property
    def held(self) -> bool:
        """Once it is False, it stays so. A forked child does not hold its parent's locks."""
        if os.getpid() != self._pid:
            return False
        # HAZARD: only the wall clock may have counted the pause of a virtual machine.
        if now() >= self._valid_until or real_wall() >= self._valid_until_wall:
            self._ended.set()
        return not self._ended.is_set()

    def check(self) -> None:
        """Raises `LockLostError` unless the lock is held."""
        if not self.held:
            raise LockLostError("LOCK_LOST", f"the lock {self._take.lock.key!r} is no longer held")

    async def release(self) -> None:
        """Frees the lock. If the cluster cannot be reached, the lock expires after its TTL."""
        if self._is_released or os.getpid() != self._pid:
            return
        self._is_released = True
        self._ended.set()
        unlock = pb.Unlock(key=self._take.lock.key, fence=self.fence)
        deadline = min(max(self._valid_until, now() + 1), now() + 10)
        try:
            await self._urgent().execute(pb.Command(keyspace=self._take.keyspace, unlock=unlock), deadline)
        except LatitudeError:
            return

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, failure: object, *_: object) -> None:
        """Releases the lock. Raises `LockLostError` if it was lost during the block."""
        try:
            if failure is None and not self._is_released and os.getpid() == self._pid:
                self.check()
        finally:
            await self.release()

    def _urgent(self) -> Context:
        """A guard's commands pass the client's queue, and outlive a reset of the session."""
        return dataclasses.replace(self._context, is_urgent=True, is_background=True)

    def _renew(self, sent: float) -> None:
        # A renewal must not wait for the writes of the caller's session.
        context = dataclasses.replace(self._urgent(), session=Session(resets=True), waiters=ThreadWaiter)
        lock = self._take.lock
        renew = pb.RenewLock(key=lock.key, fence=self.fence, ttl_ms=lock.ttl_ms)
        command = pb.Command(keyspace=self._take.keyspace, renew_lock=renew)
        while not self._ended.wait(sent + (self._valid_until - sent) / 3 - now()) and self.held:
            sent, sent_wall = now(), real_wall()
            try:
                result = run(context.execute(command, self._valid_until)).lock
            except LatitudeError:
                continue
            if not (result.applied and self.held):
                self._ended.set()
                return
            self._valid_until = sent + result.valid_ms / 1000
            self._valid_until_wall = sent_wall + result.valid_ms / 1000


def command(keyspace: str, name: Data, value: Data, ttl: Seconds) -> pb.Command:
    lock = pb.Lock(key=encode(name), value=encode(value), ttl_ms=milliseconds(ttl, "ttl"))
    return pb.Command(keyspace=keyspace, lock=lock)


async def take(context: Context, request: pb.Command, timeout: float) -> Guard | None:
    sent, sent_wall = now(), real_wall()
    result = (await context.execute(request, sent + timeout)).lock
    if not result.applied:
        return None
    guard = Guard(context, request, result, sent, sent_wall)
    if guard.held:
        return guard
    await guard.release()
    return None


async def wait_for(context: Context, request: pb.Command, wait: float, timeout: float) -> Guard:
    context, deadline, pause = context.pinned(), now() + wait, 0.02
    # However short the wait, a free lock is taken over a slow link.
    seconds = timeout
    with contextlib.closing(LockWaiter(context, request, timeout)) as waiter:
        while True:
            failure = None
            try:
                if guard := await take(context, request, seconds):
                    return guard
            except LatitudeError as error:
                if not may_pass(error) or error.reason == "SESSION_RESET":
                    raise
                failure = error
            if now() >= deadline:
                name = request.lock.key
                if failure is None:
                    raise LatitudeError("DEADLINE_EXCEEDED", f"the lock {name!r} is still held")
                message = f"the lock {name!r} was not taken in time: {failure.reason}: {failure.message}"
                raise type(failure)("DEADLINE_EXCEEDED", message) from failure
            jittered = pause * random.uniform(0.5, 1.5)
            if failure is None:
                await waiter.wait(jittered, deadline)
            else:
                await context.sleep(min(jittered, deadline - now()))
            pause = min(2 * pause, 0.25)
            # An attempt that is cut short may take the lock without anyone knowing, so each gets a second.
            seconds = min(timeout, max(deadline - now(), 1))
