"""Chooses the nodes that a client talks to.

Calls use the *home* link, which is replaced for a fault of its node, or to spread the clients of a region. A call that
this node cannot serve takes the *detour* link to another node, so that it moves no other session out of its region.
"""

import functools
import math
import random
import threading
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from . import _background, _fork
from ._connection import Connection
from ._greeting import Greeted, Limit, Regions, choose, greet
from ._ids import Ids
from ._link import Link, Shared
from ._pool import Pool
from ._retries import Budget
from ._url import Url
from ._wait import Waiter, Waiters, now
from .errors import LatitudeError, unreachable
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

if TYPE_CHECKING:
    from ._trace import Tracer

# How long a client avoids a node or its own region, before it tries that again.
RETURN_SECONDS = 30.0
# How much longer a node that was full attracts no client whose own node works.
_SHUN_SECONDS = 600.0
# The least time with a node that replies.
_STAY_SECONDS = 0.1
# How long calls wait for a detour to open, and the least time between searches that find none.
_DETOUR_SECONDS = 1.0
# The feature level of release 0.6.0.
_FEATURE_LEVEL_MIN = 9

_all: weakref.WeakSet[Nodes] = weakref.WeakSet()


@dataclass(slots=True)
class _Route:
    """A link, and the search for its successor."""

    link: Link | None = None
    # The link stays only if the next search finds no other.
    is_unwanted: bool = False
    # None unless a search is running.
    waiting: list[Waiter[Link | types.Error]] | None = None
    searched_at: float = -math.inf

    def usable_link(self) -> Link | None:
        link = self.link
        return link if link is not None and link.failure is None and not self.is_unwanted else None


class Nodes:
    """The state that all handles of one client share."""

    def __init__(self, url: Url, in_flight_max: int, timeout: float = 10) -> None:
        _fork.check()
        self.url = url
        self.ids = Ids()
        self.budget = Budget()
        self.tracer: Tracer | None = None
        self._in_flight_max = in_flight_max
        self._search_limit = Limit(timeout)
        # Until when each address counts as full.
        self._full_until: dict[str, float] = {}
        # When each address has last failed as the detour.
        self._failed_at: dict[str, float] = {}
        # Whether the nodes did not reach each other at the last try to spread.
        self._was_cut = False
        self.is_closed = False
        # Whether all addresses led to another cluster at the last search.
        self.is_replaced = False
        self._cluster: tuple[bytes, int] | None = None
        self.begin_process()
        _all.add(self)

    def begin_process(self) -> None:
        """A forked process needs its own ids: with its parent's, it would get the results of the parent's writes."""
        self.lock = threading.Lock()
        self.ids.replace_client()
        self.watches = Pool(self.url)
        # The turns of the callers that wait for each lock, by its keyspace and key.
        self.lock_queues: dict[tuple[str, bytes], list[Waiter[bool]]] = {}
        self._regions = Regions(self.url.region)
        # Each process has its own order of preference, even if the application has seeded `random`.
        self._preferred = random.SystemRandom().sample(self.url.seeds, len(self.url.seeds))
        # Until when each kind of call that needs the log begins on the detour.
        self.detour_until: dict[tuple[str, str], float] = {}
        self._home, self._detour = _Route(), _Route()

    @property
    def cluster_id(self) -> bytes:
        return self._cluster[0] if self._cluster else b""

    def usable_link(self) -> Link | None:
        """The home link, if it is open."""
        _fork.check()
        if self.is_closed:
            raise LatitudeError("CLIENT_CLOSED", "the client is closed")
        link = self._home.usable_link()
        is_due = now() - self._home.searched_at > RETURN_SECONDS
        if link and is_due and (self._is_distant(link.region) or link.connection.address != self._preferred[0]):
            self._search(self._home, self._open_home)
        return link

    async def connect(self, waiters: Waiters, deadline: float) -> Link | types.Error:
        """The home link."""
        if link := self.usable_link():
            return link
        waiter: Waiter[Link | types.Error] = waiters()
        self._search(self._home, self._open_home, waiter)
        found = await waiter.wait(deadline - now())
        return found or unreachable(f"no reply in time from {', '.join(self.url.seeds)}", was_sent=False)

    async def detour(self, waiters: Waiters, deadline: float) -> Link | None:
        """The detour link, unless no other node replies soon."""
        route = self._detour
        if not self._prepare_detour():
            waiter: Waiter[Link | types.Error] = waiters()
            with self.lock:
                if route.waiting is None or now() >= route.searched_at + _DETOUR_SECONDS:
                    return route.usable_link()
                route.waiting.append(waiter)
            await waiter.wait(min(deadline, route.searched_at + _DETOUR_SECONDS) - now())
        return route.usable_link()

    def switch(self, link: Link) -> None:
        """Leaves a node that replies but has a fault, unless the client has just come."""
        if link.is_detour or (len(self.url.seeds) > 1 and now() - link.opened > _STAY_SECONDS):
            link.leave()
        elif link is self._home.link and now() - max(link.opened, self._home.searched_at) > _STAY_SECONDS:
            # A balancer may have another node. If there is none, this one may still serve some calls.
            self._home.is_unwanted = True

    def rotate_detour(self, link: Link) -> None:
        """Makes the next detour try another node, if there may be a third one."""
        route, seeds = self._detour, len(self.url.seeds)
        stay = _DETOUR_SECONDS if seeds == 1 else _STAY_SECONDS
        if link is route.link and seeds != 2 and now() - max(link.opened, route.searched_at) > stay:
            route.is_unwanted = True

    def leave_full(self, link: Link) -> bool:
        """Leaves a node without room, but only once in a while, because all may be full. Returns whether it is left."""
        address = link.connection.address
        if len(self.url.seeds) > 1 and not self._is_full(address):
            self._full_until[address] = now() + RETURN_SECONDS
            link.leave()
        return link.failure is not None

    def close(self) -> None:
        _fork.check()
        with self.lock:
            self.is_closed = True
        for route in self._home, self._detour:
            if link := route.link:
                link.leave()
        self.watches.close()
        self._regions.close()

    def _is_full(self, address: str) -> bool:
        return now() < self._full_until.get(address, 0)

    def _is_distant(self, region: str) -> bool:
        return self.url.region not in ("", region)

    def _prepare_detour(self) -> bool:
        """Returns whether the detour is open. Otherwise begins to open it."""
        route, home = self._detour, self._home.link
        if link := route.usable_link():
            if home is None or home.node != link.node:
                return True
            route.is_unwanted = True
        if route.is_unwanted or now() - route.searched_at > _DETOUR_SECONDS:
            self._search(route, self._open_detour)
        return False

    def _has_alternative(self, link: Link) -> bool:
        """Behind one address there may be only one node, which must not get a slow command twice."""
        return link.is_detour or (len(self.url.seeds) > 1 and self._prepare_detour())

    def _search(
        self,
        route: _Route,
        open_link: Callable[[Link | None], Link | types.Error],
        waiter: Waiter[Link | types.Error] | None = None,
    ) -> None:
        with self.lock:
            if route.waiting is None:
                route.waiting, route.searched_at = [], now()
                # In a thread, so that no cancelled caller interrupts it.
                _background.thread(functools.partial(self._replace, route, open_link)).start()
            if waiter is not None:
                route.waiting.append(waiter)

    def _replace(self, route: _Route, open_link: Callable[[Link | None], Link | types.Error]) -> None:
        old = route.link
        result: Link | types.Error = unreachable("cannot open a connection", was_sent=False)
        try:
            result = open_link(old)
        finally:
            with self.lock:
                waiting, route.waiting = route.waiting or [], None
                route.link, route.is_unwanted = result if isinstance(result, Link) else old, False
            if old is not None and old.failure is not None:
                old.leave()
            if self.is_closed:
                self.close()
            for waiter in waiting:
                waiter.set(result)
        if old is None or old.failure is not None:
            return
        if isinstance(result, Link) and result is not old:
            old.leave_when_idle(lambda: self.is_closed)
        elif route is self._home and not waiting:
            # After the search, so that no call waits for a preferred node that hangs.
            self._spread(old)

    def _spread(self, home: Link) -> None:
        """Moves to the most preferred node of the same region, so that a restarted node gets its share of clients."""
        for address in self._preferred[: self._preferred.index(home.connection.address)]:
            was_full = now() < self._full_until.get(address, -math.inf) + _SHUN_SECONDS
            if was_full or not self._regions.may_be_in(home.region, address):
                continue
            own = greet(self.url, home.connection)
            if isinstance(own, types.Error):
                return
            if not own.reachable_neighbours:
                self._was_cut = True
                return
            began, connection = now(), Connection(self.url, address)
            hello = greet(self.url, connection)
            self._regions.record(address, hello)
            if isinstance(hello, types.Error) or self._objection(hello) or hello.region != home.region:
                connection.close()
                continue
            # After a cut, the nodes get one period to exchange their local writes.
            was_cut, self._was_cut = self._was_cut, not _reach_each_other(own, hello)
            if was_cut or self._was_cut:
                connection.close()
            else:
                self._move(home, self._link(Greeted(connection, hello, now() - began), is_detour=False))
            return

    def _move(self, old: Link, new: Link) -> None:
        """Replaces a home link that works, unless a search or a failure has come first. Its calls finish there."""
        with self.lock:
            moves = self._home.usable_link() is old and self._home.waiting is None and not self.is_closed
            if moves:
                old.become_detour()
                self._home.link = new
                self.detour_until.clear()
        (old if moves else new).leave_when_idle(lambda: self.is_closed)

    def _open_home(self, old: Link | None) -> Link | types.Error:
        """Prefers a node other than the last, then one with room, then the own region."""
        if (link := self._home.usable_link()) and not self._is_distant(link.region):
            return link
        last, foreign = old.connection.address if old else None, []

        def objection(hello: pb.HelloReply) -> str | None:
            foreign.append(self._is_foreign(hello))
            return self._objection(hello)

        def penalty(address: str) -> tuple[float, ...]:
            return address == last, self._is_full(address)

        chosen = choose(self.url, self._search_limit, self._regions, self.url.seeds, objection, penalty)
        self.is_replaced = sum(foreign) == len(self.url.seeds)
        if isinstance(chosen, types.Error):
            return old if old is not None and old.failure is None else chosen
        if (link := self._home.usable_link()) and self._is_distant(chosen.hello.region):
            chosen.connection.close()
            return link
        if old is not None:
            # Before the new link sends, so that no late reply replaces a newer token.
            old.leave()
        self.detour_until.clear()
        return self._link(chosen, is_detour=False)

    def _open_detour(self, old: Link | None) -> Link | types.Error:
        """Takes the other nodes in turn, beginning in the own region."""
        home = self._home.link
        assert home is not None, "a call tries the home link first"
        if old is not None:
            self._failed_at[old.connection.address] = now()

        def objection(hello: pb.HelloReply) -> str | None:
            return "it is the client's own node" if hello.node == home.node else self._objection(hello)

        def penalty(address: str) -> tuple[float, ...]:
            avoid_for = max(self._failed_at.get(address, -math.inf) + RETURN_SECONDS - now(), 0)
            return avoid_for, self._is_full(address)

        others = [address for address in self.url.seeds if address != home.connection.address]
        chosen = choose(self.url, self._search_limit, self._regions, others or self.url.seeds, objection, penalty)
        if isinstance(chosen, Greeted):
            return self._link(chosen, is_detour=True)
        if old is not None and old.node == home.node:
            old.leave()
        return chosen

    def _link(self, node: Greeted, *, is_detour: bool) -> Link:
        self._cluster = (node.hello.cluster_id, node.hello.cluster_incarnation)
        with self.lock:
            self.ids.observe(node.hello.clock)
        shared = Shared(self.lock, self.budget, self.ids.observe, self._in_flight_max, self._has_alternative)
        return Link(node, shared, is_detour=is_detour)

    def _is_foreign(self, hello: pb.HelloReply) -> bool:
        return self._cluster is not None and hello.cluster_id not in (b"", self._cluster[0])

    def _objection(self, hello: pb.HelloReply) -> str | None:
        if hello.feature_level < _FEATURE_LEVEL_MIN:
            return f"it runs version {hello.version}, but this SDK needs nodes of 0.6.0 or later: upgrade it"
        if hello.not_serving or not hello.cluster_id:
            return hello.not_serving or "it belongs to no cluster yet: run `latitude init`"
        if self._is_foreign(hello):
            return "it belongs to another cluster than the node that this client has used before"
        if self._cluster is not None and hello.cluster_incarnation < self._cluster[1]:
            return "it has missed a recovery of the cluster"
        return None


def _reach_each_other(one: pb.HelloReply, other: pb.HelloReply) -> bool:
    """HAZARD: a session needs the local writes of its last node, so it would be blocked at a node that is cut off."""
    return one.node in other.reachable_neighbours and other.node in one.reachable_neighbours


def _in_child() -> None:
    for nodes in _all:
        nodes.begin_process()


_fork.in_child(_in_child)
