"""The spans of requests and transactions, by OpenTelemetry's conventions for database clients.

OpenTelemetry is optional, so only `otel` imports this module at run time. A span has no error message, because a
message can quote a key.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator

from opentelemetry import trace

from ._link import Link
from .errors import LatitudeError
from .results import level_name
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

# Opens the span of the next run of a function.
NextRun = Callable[[], contextlib.AbstractContextManager[object]]

# The client sends these on its own.
_UNTRACED = ("join", "renew_lock")


class Tracer:
    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer

    def command(self, command: pb.Command) -> Request | None:
        operation = command.WhichOneof("operation") or ""
        keyspace = command.keyspace or ("locks" if operation in ("lock", "unlock") else "")
        return None if operation in _UNTRACED else self.request(operation, keyspace, command)

    def request(self, operation: str, keyspace: str, command: pb.Command | None = None) -> Request:
        keyspace = keyspace or "default"
        attributes = _attributes(operation) | {"db.namespace": keyspace}
        span = self._tracer.start_span(f"{operation} {keyspace}", kind=trace.SpanKind.CLIENT, attributes=attributes)
        return Request(span, command or pb.Command())

    @contextlib.contextmanager
    def function(self, operation: str) -> Iterator[NextRun]:
        runs = 0

        def next_run() -> contextlib.AbstractContextManager[object]:
            nonlocal runs
            runs += 1
            return _current(self._tracer.start_span(f"{operation} run", attributes={"latitude.run": runs}))

        with _current(self._tracer.start_span(operation, attributes=_attributes(operation))) as span:
            try:
                yield next_run
            except BaseException as error:
                _record_failure(span, error)
                raise
            finally:
                span.set_attribute("latitude.retries", runs - 1)


class Request:
    """The span of one request. Until it ends, the command carries its context."""

    def __init__(self, span: trace.Span, command: pb.Command) -> None:
        self._span, self._command = span, command
        self._level_asked, self._given_traceparent = command.level, command.traceparent
        self._attempts = 0
        self._link: Link | None = None
        command.report_stages = span.is_recording()
        if not command.traceparent and (context := span.get_span_context()).is_valid:
            command.traceparent = f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"

    def on_attempt(self, link: Link) -> None:
        self._attempts += 1
        self._link = link

    def end(self, receipt: types.Receipt | None = None, error: BaseException | None = None) -> None:
        """Only the first call has an effect."""
        # The wait for a lock sends its command again.
        self._command.traceparent = self._given_traceparent
        if not self._span.is_recording():
            return
        self._span.set_attributes(dict(self._facts(receipt)))
        if error is not None:
            _record_failure(self._span, error)
        self._span.end()

    def cancel(self) -> None:
        self.end(error=asyncio.CancelledError())

    def _facts(self, receipt: types.Receipt | None) -> Iterator[tuple[str, str | int]]:
        yield "latitude.retries", max(self._attempts - 1, 0)
        if self._link:
            host, _, port = self._link.connection.address.rpartition(":")
            for prefix in "server", "network.peer":
                yield f"{prefix}.address", host.strip("[]")
                yield f"{prefix}.port", int(port)
            yield "latitude.node", receipt.node if receipt else self._link.node
        # After the fallback of a write, the receipt knows only the weaker level.
        if asked := receipt.level_asked if receipt and not self._command.level else self._level_asked:
            yield "latitude.level.asked", level_name(asked)
        if receipt:
            yield "latitude.level.given", level_name(receipt.level_given)
            yield "latitude.region", receipt.region
            for stage, microseconds in receipt.stages.ListFields():
                yield f"latitude.stage.{stage.name}", microseconds


def _attributes(operation: str) -> dict[str, str]:
    return {"db.system.name": "latitude", "db.operation.name": operation}


def _current(span: trace.Span) -> contextlib.AbstractContextManager[trace.Span]:
    return trace.use_span(span, end_on_exit=True, record_exception=False, set_status_on_exception=False)


def _record_failure(span: trace.Span, error: BaseException) -> None:
    span.set_status(trace.StatusCode.ERROR)
    if isinstance(error, LatitudeError):
        span.set_attributes({"error.type": error.reason, "db.response.status_code": error.reason})
    else:
        span.set_attribute("error.type", "_OTHER" if isinstance(error, Exception) else "CANCELLED")
