"""Chooses the node that a client talks to, and another one when that fails."""

import contextlib
import functools
import queue
import threading
import weakref

from google.protobuf.message import DecodeError

from . import _fork
from ._connection import Connection, Outcome
from ._ids import Ids
from ._link import Link, Shared
from ._retries import Budget
from ._url import Url
from ._wait import Waiter, Waiters, now
from .errors import LatitudeError, unreachable
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

_HELLO_SECONDS = 5.0
# How long a usable node waits for the reply of a better one.
_CHOICE_SECONDS = 0.5
# How often a client that uses another region tries its own again.
_RETURN_SECONDS = 30.0

_all: "weakref.WeakSet[Nodes]" = weakref.WeakSet()


class Nodes:
    """The state that all handles of one client share."""

    def __init__(self, url: Url, in_flight_max: int) -> None:
        _fork.check()
        self.url = url
        self.ids = Ids()
        self.budget = Budget()
        self._in_flight_max = in_flight_max
        # Until when each address counts as full.
        self._full_until: dict[str, float] = {}
        self.is_closed = False
        self._cluster: tuple[bytes, int] | None = None
        self.begin_process()
        _all.add(self)

    def begin_process(self) -> None:
        """A forked process needs its own ids: with its parent's, it would get the results of the parent's writes."""
        self.lock = threading.Lock()
        self.ids.replace_client()
        self.link: Link | None = None
        self._waiting: list[Waiter[Link | types.Error]] | None = None
        self._searched = 0.0

    def usable_link(self) -> Link | None:
        _fork.check()
        if self.is_closed:
            raise LatitudeError("CLIENT_CLOSED", "the client is closed")
        link = self.link
        if link is None or link.failure is not None:
            return None
        if self.url.region not in ("", link.region) and now() - self._searched > _RETURN_SECONDS:
            self._search(None)
        return link

    async def connect(self, waiters: Waiters, deadline: float) -> Link | types.Error:
        if link := self.usable_link():
            return link
        waiter: Waiter[Link | types.Error] = waiters()
        self._search(waiter)
        found = await waiter.wait(deadline - now())
        return found or unreachable(f"no reply in time from {', '.join(self.url.seeds)}", was_sent=False)

    def switch(self, link: Link) -> None:
        """Leaves a node that replies but cannot serve, unless there is no other or the client has just come."""
        if len(self.url.seeds) > 1 and now() - link.opened > 0.1:
            link.leave()

    def leave_full(self, link: Link) -> bool:
        """Leaves a node without room, but only once in a while, because all may be full. Returns whether it is left."""
        address = link.connection.address
        if len(self.url.seeds) > 1 and not self._is_full(address):
            self._full_until[address] = now() + _RETURN_SECONDS
            link.leave()
        return link.failure is not None

    def _is_full(self, address: str) -> bool:
        return now() < self._full_until.get(address, 0)

    def close(self) -> None:
        _fork.check()
        with self.lock:
            self.is_closed = True
        if self.link is not None:
            self.link.leave()

    def _search(self, waiter: Waiter[Link | types.Error] | None) -> None:
        with self.lock:
            if self._waiting is None:
                self._waiting, self._searched = [], now()
                # In a thread, so that no cancelled caller interrupts it.
                threading.Thread(target=self._replace_link, name="latitude", daemon=True).start()
            if waiter is not None:
                self._waiting.append(waiter)

    def _replace_link(self) -> None:
        old = self.link
        result: Link | types.Error = unreachable("cannot open a connection", was_sent=False)
        try:
            result = self._open_link(old)
        finally:
            with self.lock:
                waiting, self._waiting = self._waiting or [], None
                self.link = result if isinstance(result, Link) else old
            if old is not None and (old is not self.link or old.failure is not None):
                old.leave()
            if self.is_closed:
                self.close()
            for waiter in waiting:
                waiter.set(result)

    def _open_link(self, old: Link | None) -> Link | types.Error:
        if old is not None and old.failure is None and self.url.region in ("", old.region):
            return old
        chosen = self._choose(old.connection.address if old else None)
        if isinstance(chosen, types.Error):
            return old if old is not None and old.failure is None else chosen
        connection, hello = chosen
        if old is not None and old.failure is None and hello.region != self.url.region:
            connection.close()
            return old
        self._cluster = (hello.cluster_id, hello.cluster_incarnation)
        if old is not None:
            # Before the new link sends, so that no late reply replaces a newer token.
            old.leave()
        with self.lock:
            self.ids.observe(hello.clock)
        shared = Shared(self.lock, self.budget, self.ids.observe, self._in_flight_max, len(self.url.seeds) > 1)
        return Link(connection, hello, shared)

    def _choose(self, last: str | None) -> tuple[Connection, pb.HelloReply] | types.Error:
        """Greets all seeds. Prefers a node other than the last, then one with room, the own region, an early reply."""
        replies: queue.SimpleQueue[tuple[Connection, Outcome]] = queue.SimpleQueue()
        connections = [Connection(self.url, address) for address in self.url.seeds]
        request = pb.HelloRequest(region=self.url.region).SerializeToString()
        for connection in connections:
            done = functools.partial(lambda of, outcome: replies.put((of, outcome)), connection)
            connection.unary("Latitude/Hello", request, _HELLO_SECONDS, done)

        def rank(candidate: tuple[Connection, pb.HelloReply]) -> tuple[bool, bool, bool]:
            address = candidate[0].address
            return address == last, self._is_full(address), self.url.region not in ("", candidate[1].region)

        usable: list[tuple[Connection, pb.HelloReply]] = []
        failures: list[types.Error] = []
        until = now() + _HELLO_SECONDS + 1
        with contextlib.suppress(queue.Empty):
            for _ in connections:
                connection, outcome = replies.get(timeout=max(until - now(), 0))
                hello = self._check(connection.address, outcome)
                if isinstance(hello, types.Error):
                    failures.append(hello)
                    continue
                usable.append((connection, hello))
                until = min(until, now() + _CHOICE_SECONDS)
                if not any(rank(usable[-1])):
                    break
        best = min(usable, key=rank, default=None)
        for connection in connections:
            if best is None or connection is not best[0]:
                connection.close()
        if best is not None:
            return best
        failure = unreachable("; ".join(of.message for of in failures) or "no node replies", was_sent=False)
        return next((of for of in failures if of.reason == "UNAUTHENTICATED"), failure)

    def _check(self, address: str, outcome: Outcome) -> pb.HelloReply | types.Error:
        if isinstance(outcome, types.Error):
            outcome.outcome = types.OUTCOME_NOT_APPLIED
            return outcome
        try:
            hello = pb.HelloReply.FromString(outcome)
        except DecodeError:
            return unreachable(f"{address} is not a Latitude node", was_sent=False)
        cluster, incarnation = self._cluster or (hello.cluster_id, 0)
        if hello.not_serving or not hello.cluster_id:
            why = hello.not_serving or "it belongs to no cluster yet: run `latitude init`"
        elif not hello.session_slots:
            why = f"its version {hello.version} is too old for this client: upgrade it"
        elif hello.cluster_id != cluster:
            why = "it belongs to another cluster than the node that this client has used before"
        elif hello.cluster_incarnation < incarnation:
            why = "it has missed a recovery of the cluster"
        else:
            return hello
        return unreachable(f"{address}: {why}", was_sent=False)


def _in_child() -> None:
    for nodes in _all:
        nodes.begin_process()


_fork.in_child(_in_child)
