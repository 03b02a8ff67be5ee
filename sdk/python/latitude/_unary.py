"""Calls outside the command stream. They go to the home node."""

from typing import TYPE_CHECKING

from google.protobuf.message import Message

from ._call import Context
from ._retries import backoff
from ._wait import Waiter, now
from .errors import LatitudeError, UnknownOutcomeError, is_temporary, unreachable
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

if TYPE_CHECKING:
    from ._trace import Request

# How long a call waits for a reply before it checks that the node is alive.
_PROBE_SECONDS = 0.7


async def take(context: Context, request: pb.TakeRequest, deadline: float) -> pb.TakeReply:
    trace = tracer.request("take", request.keyspace) if (tracer := context.nodes.tracer) else None
    try:
        reply = await call(context, "Limiter/Take", request, deadline, may_repeat=True, trace=trace)
    except BaseException as error:
        if trace:
            trace.end(error=error)
        raise
    if trace:
        trace.end()
    return pb.TakeReply.FromString(reply)


async def call(
    context: Context,
    method: str,
    request: Message,
    deadline: float,
    *,
    may_repeat: bool,
    trace: Request | None = None,
) -> bytes:
    """Retries until the deadline. Unless it `may_repeat`, it ends at an attempt that may have been applied."""
    failures = 0
    while isinstance(outcome := await _attempt(context, method, request, deadline, trace), types.Error):
        if not may_repeat and outcome.outcome != types.OUTCOME_NOT_APPLIED:
            raise UnknownOutcomeError(outcome.reason, outcome.message)
        failures += 1
        pause = backoff(failures, outcome.retry_after_ms, first=0.05, most=0.25)
        if not is_temporary(outcome) or now() + pause >= deadline:
            raise LatitudeError(outcome.reason, outcome.message)
        await context.sleep(pause)
    return outcome


async def _attempt(
    context: Context, method: str, request: Message, deadline: float, trace: Request | None
) -> bytes | types.Error:
    link = await context.nodes.connect(context.waiters, deadline)
    if isinstance(link, types.Error):
        return link
    if trace:
        trace.on_attempt(link)
    waiter: Waiter[bytes | types.Error] = context.waiters()
    # The call outlasts the deadline, so that its timeout is not mistaken for a broken connection.
    link.unary(method, request.SerializeToString(), deadline + 1 - now(), waiter.set)
    while (outcome := await waiter.wait(min(deadline - now(), _PROBE_SECONDS))) is None:
        link.probe()
        if now() >= deadline:
            return unreachable(f"no reply in time from {link.connection.address}", was_sent=True)
    if isinstance(outcome, types.Error) and outcome.reason == "SHUTTING_DOWN":
        link.leave()
    elif isinstance(outcome, types.Error) and outcome.reason == "UNREACHABLE":
        # The node may only be cut off from the others.
        link.probe()
    return outcome
