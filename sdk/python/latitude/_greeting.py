"""Greets several addresses at once, and chooses a node by the replies."""

import contextlib
import functools
import queue
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from google.protobuf.message import DecodeError

from . import _background
from ._connection import Connection, Outcome
from ._url import Url
from ._wait import now
from .errors import unreachable
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

_HELLO_SECONDS = 5.0
# How long a usable node waits for the reply of a better one.
_CHOICE_SECONDS = 0.5
# How long a greeting continues after the choice, if the region of its address is unknown.
_LEARN_SECONDS = 2.0
# The most further connections of one search to silent addresses. Behind a balancer, each may reach another node.
_REDIALS_MAX = 9

_Replies = queue.SimpleQueue[tuple[Connection, Outcome]]


class Greeted(NamedTuple):
    connection: Connection
    hello: pb.HelloReply
    # The time of the handshakes and the call.
    seconds: float


@dataclass(slots=True)
class Limit:
    """How long a search waits for silent addresses, which may only be distant."""

    client_timeout: float
    seconds: float = _HELLO_SECONDS
    is_first: bool = True

    @property
    def pause(self) -> float:
        """The time before each further connection."""
        return min(max(self.client_timeout / (_REDIALS_MAX + 1), 0.25), 1)

    def begin(self) -> float:
        """The limit until an address fails. The first search knows no distance, so it may use the whole timeout."""
        is_first, self.is_first = self.is_first, False
        return max(self.seconds, self.client_timeout if is_first else 0)

    def end(self, best: Greeted | None, elapsed: float) -> None:
        if best is not None:
            self.seconds = max(_HELLO_SECONDS, 2 * best.seconds)
        elif elapsed >= self.seconds:
            self.seconds = max(self.seconds, min(2 * self.seconds, self.client_timeout))


class Regions:
    """The region that each address has last reported. With it, a search need not wait for distant nodes."""

    def __init__(self, own: str) -> None:
        self._own = own
        self._of: dict[str, str] = {}
        self._learning: set[Connection] = set()

    def may_be_near(self, address: str) -> bool:
        return not self._own or self.may_be_in(self._own, address)

    def may_be_in(self, region: str, address: str) -> bool:
        return self._of.get(address, region) == region

    def record(self, address: str, hello: pb.HelloReply | types.Error) -> None:
        if isinstance(hello, pb.HelloReply):
            self._of[address] = hello.region

    def learn(self, unanswered: set[Connection], replies: _Replies) -> set[Connection]:
        """Takes over the greetings of unknown addresses, and returns them. Distant nodes reply after the choice."""
        unknown = {connection for connection in unanswered if self._own and connection.address not in self._of}
        if unknown:
            self._learning.update(unknown)
            _background.thread(functools.partial(self._await_replies, set(unknown), replies)).start()
        return unknown

    def close(self) -> None:
        for connection in self._learning.copy():
            self._release(connection)

    def _await_replies(self, unanswered: set[Connection], replies: _Replies) -> None:
        until = now() + _LEARN_SECONDS
        with contextlib.suppress(queue.Empty):
            while unanswered:
                connection, outcome = replies.get(timeout=max(until - now(), 0))
                self.record(connection.address, _parse(connection.address, outcome))
                unanswered.discard(connection)
                self._release(connection)
        for connection in unanswered:
            self._release(connection)

    def _release(self, connection: Connection) -> None:
        self._learning.discard(connection)
        # During a fork, all connections are closed, and `close` would block.
        if not connection.is_closed:
            connection.close()


def greet(url: Url, connection: Connection) -> pb.HelloReply | types.Error:
    replies: _Replies = queue.SimpleQueue()
    _send_hello(url, connection, _HELLO_SECONDS, replies)
    try:
        return _parse(connection.address, replies.get(timeout=_HELLO_SECONDS + 1)[1])
    except queue.Empty:
        return unreachable(f"no reply in time from {connection.address}", was_sent=False)


def choose(
    url: Url,
    limit: Limit,
    regions: Regions,
    addresses: Sequence[str],
    objection: Callable[[pb.HelloReply], str | None],
    penalty: Callable[[str], tuple[float, ...]],
) -> Greeted | types.Error:
    """The node without an objection that has the lowest penalty, then the own region, then the earliest reply."""

    def rank(connection: Connection) -> tuple[float, ...]:
        return *penalty(connection.address), not regions.may_be_near(connection.address)

    replies: _Replies = queue.SimpleQueue()
    began, seconds = now(), limit.begin()
    opened_at: dict[Connection, float] = {}

    def dial(address: str) -> Connection:
        at, connection = now(), Connection(url, address)
        opened_at[connection] = at
        _send_hello(url, connection, began + seconds - at, replies)
        return connection

    # The first connection to each silent address. It stays open, because the address may only be distant.
    unanswered = {address: dial(address) for address in addresses}
    best: Greeted | None = None
    failures: list[types.Error] = []
    until, dialed_at, redials = began + seconds + 1, now(), 0
    while any(best is None or rank(other) < rank(best.connection) for other in unanswered.values()):
        dial_at = dialed_at + limit.pause
        will_dial = best is None and redials < _REDIALS_MAX and dial_at < until - 1
        try:
            connection, outcome = replies.get(timeout=max((dial_at if will_dial else until) - now(), 0))
        except queue.Empty:
            if not will_dial:
                break
            # One at a time, because the cause of the silence may be overload.
            dial(list(unanswered)[redials % len(unanswered)])
            dialed_at, redials = now(), redials + 1
            continue
        address = connection.address
        hello = _parse(address, outcome)
        # An overloaded node may refuse a later connection, and still answer the first.
        is_inconclusive = isinstance(hello, types.Error) and hello.reason != "UNAUTHENTICATED"
        if address not in unanswered or (is_inconclusive and connection is not unanswered[address]):
            continue
        del unanswered[address]
        # A node that has failed may soon be usable, and so deserves the next search.
        if best is None:
            until = began + limit.seconds + 1
        regions.record(address, hello)
        if isinstance(hello, types.Error):
            failures.append(hello)
        elif why := objection(hello):
            failures.append(unreachable(f"{address}: {why}", was_sent=False))
        elif best is None:
            best, until = Greeted(connection, hello, now() - opened_at[connection]), now() + _CHOICE_SECONDS
        elif rank(connection) < rank(best.connection):
            best = Greeted(connection, hello, now() - opened_at[connection])
    limit.end(best, now() - began)
    kept = {best.connection, *regions.learn(set(unanswered.values()), replies)} if best else set()
    for connection in opened_at:
        if connection not in kept:
            connection.close()
    if best is not None:
        return best
    summary = unreachable("; ".join(failure.message for failure in failures) or "no node replies", was_sent=False)
    return next((failure for failure in failures if failure.reason == "UNAUTHENTICATED"), summary)


def _send_hello(url: Url, connection: Connection, seconds: float, replies: _Replies) -> None:
    request = pb.HelloRequest(region=url.region).SerializeToString()
    connection.unary("Latitude/Hello", request, seconds, lambda outcome: replies.put((connection, outcome)))


def _parse(address: str, outcome: Outcome) -> pb.HelloReply | types.Error:
    if isinstance(outcome, types.Error):
        outcome.outcome = types.OUTCOME_NOT_APPLIED
        return outcome
    try:
        return pb.HelloReply.FromString(outcome)
    except DecodeError:
        return unreachable(f"{address} is not a Latitude node", was_sent=False)
