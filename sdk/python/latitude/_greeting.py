"""Greets several addresses at once, and chooses a node by the replies."""

import contextlib
import functools
import queue
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from google.protobuf.message import DecodeError

from ._connection import Connection, Outcome
from ._url import Url
from ._wait import now
from .errors import unreachable
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

_HELLO_SECONDS = 5.0
# How long a usable node waits for the reply of a better one.
_CHOICE_SECONDS = 0.5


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

    def begin(self) -> float:
        """The limit until an address fails. The first search knows no distance, so it may use the whole timeout."""
        is_first, self.is_first = self.is_first, False
        return max(self.seconds, self.client_timeout if is_first else 0)

    def end(self, best: Greeted | None, elapsed: float) -> None:
        if best is not None:
            self.seconds = max(_HELLO_SECONDS, 2 * best.seconds)
        elif elapsed >= self.seconds:
            self.seconds = max(self.seconds, min(2 * self.seconds, self.client_timeout))


def choose(
    url: Url,
    limit: Limit,
    addresses: Sequence[str],
    objection: Callable[[pb.HelloReply], str | None],
    rank: Callable[[Greeted], tuple[float, ...]],
) -> Greeted | types.Error:
    """The node without an objection that has the lowest rank, and then the earliest reply. No rank is below zeros."""
    replies: queue.SimpleQueue[tuple[Connection, Outcome]] = queue.SimpleQueue()
    began, seconds = now(), limit.begin()
    connections = [Connection(url, address) for address in addresses]
    request = pb.HelloRequest(region=url.region).SerializeToString()
    for connection in connections:
        done = functools.partial(lambda source, outcome: replies.put((source, outcome)), connection)
        connection.unary("Latitude/Hello", request, seconds, done)

    usable: list[Greeted] = []
    failures: list[types.Error] = []
    until = began + seconds + 1
    with contextlib.suppress(queue.Empty):
        for _ in connections:
            connection, outcome = replies.get(timeout=max(until - now(), 0))
            # A node that has failed may soon be usable, and so deserves the next search.
            if not usable:
                until = began + limit.seconds + 1
            hello = _parse(connection.address, outcome)
            if isinstance(hello, types.Error):
                failures.append(hello)
            elif why := objection(hello):
                failures.append(unreachable(f"{connection.address}: {why}", was_sent=False))
            else:
                usable.append(Greeted(connection, hello, now() - began))
                until = began + usable[0].seconds + _CHOICE_SECONDS
                if not any(rank(usable[-1])):
                    break
    best = min(usable, key=rank, default=None)
    limit.end(best, now() - began)
    for connection in connections:
        if best is None or connection is not best.connection:
            connection.close()
    if best is not None:
        return best
    summary = unreachable("; ".join(failure.message for failure in failures) or "no node replies", was_sent=False)
    return next((failure for failure in failures if failure.reason == "UNAUTHENTICATED"), summary)


def _parse(address: str, outcome: Outcome) -> pb.HelloReply | types.Error:
    if isinstance(outcome, types.Error):
        outcome.outcome = types.OUTCOME_NOT_APPLIED
        return outcome
    try:
        return pb.HelloReply.FromString(outcome)
    except DecodeError:
        return unreachable(f"{address} is not a Latitude node", was_sent=False)
