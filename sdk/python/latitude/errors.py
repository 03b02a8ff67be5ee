"""The errors of calls."""

import grpc

from .v1 import types_pb2 as types


class LatitudeError(Exception):
    """A call has failed. Unless it is an `UnknownOutcomeError`, it had no effect.

    Test `reason`, such as "KEYSPACE_UNKNOWN", because messages can change.
    """

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(reason, message)
        self.reason = reason
        self.message = message

    def __str__(self) -> str:
        return f"{self.reason}: {self.message}"


class UnknownOutcomeError(LatitudeError):
    """A write may have been applied, or may still be. Another call is another write, so read first."""

    def __str__(self) -> str:
        return f"{super().__str__()} (the write may have been applied)"


class LockLostError(LatitudeError):
    """A lock has expired or was removed, so another client may hold it."""


def invalid(message: str) -> LatitudeError:
    """The error for an argument that is not allowed."""
    return LatitudeError("ARGUMENT_INVALID", message)


def unreachable(message: str, *, was_sent: bool) -> types.Error:
    """The failure of an attempt that got no reply."""
    outcome = types.OUTCOME_UNKNOWN if was_sent else types.OUTCOME_NOT_APPLIED
    code = grpc.StatusCode.UNAVAILABLE.value[0]
    return types.Error(code=code, reason="UNREACHABLE", message=message, outcome=outcome)


def timed_out(message: str) -> types.Error:
    """The failure of an attempt that a live node has not answered by the deadline."""
    code = grpc.StatusCode.DEADLINE_EXCEEDED.value[0]
    return types.Error(code=code, reason="DEADLINE_EXCEEDED", message=message, outcome=types.OUTCOME_UNKNOWN)


def queue_full() -> types.Error:
    """The failure of an attempt that was never sent. It has no status code, so it is not retried."""
    message = "the call has waited too long behind the client's other calls: make fewer at once, or allow more time"
    return types.Error(reason="TOO_MANY_REQUESTS", message=message, outcome=types.OUTCOME_NOT_APPLIED)


_TEMPORARY = frozenset(
    grpc.StatusCode[name].value[0] for name in ("UNAVAILABLE", "ABORTED", "RESOURCE_EXHAUSTED", "DEADLINE_EXCEEDED")
)


def is_temporary(error: types.Error) -> bool:
    """Whether a retry may succeed. Another node may accept a token that is ahead of this one's clock."""
    return error.code in _TEMPORARY or error.reason == "TOKEN_FROM_FUTURE"
