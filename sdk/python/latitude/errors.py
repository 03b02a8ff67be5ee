"""The errors of calls."""

import grpc

from .v1 import types_pb2 as types

BLOCKS_SESSION = ("REPLICA_BEHIND", "NOT_FOLDED", "TOKEN_FROM_FUTURE", "TOKEN_FOREIGN", "TOKEN_INVALID")


class LatitudeError(Exception):
    """A call has failed. Unless it is an `UnknownOutcomeError`, it had no effect.

    Test `reason`, such as "KEYSPACE_UNKNOWN", because messages can change.
    """

    keyspace_full: bool = False
    """For "VALUE_TOO_LARGE": the keyspace is above its size limit, so a smaller value may fail too."""

    _is_result = False
    _is_temporary = False

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(reason, message)
        self.reason = reason
        self.message = message

    @property
    def blocks_session(self) -> bool:
        """Whether no node could serve the call's session. A new session can continue, but may miss earlier writes."""
        return self.reason in BLOCKS_SESSION or self.reason == "SESSION_RESET"

    def __bool__(self) -> bool:
        """False as a result of `batch`. A raised error is true, because `concurrent.futures` drops a false one."""
        return not self._is_result or self.__traceback__ is not None or self.__cause__ is not None

    def __str__(self) -> str:
        return f"{self.reason}: {self.message}"


class UnknownOutcomeError(LatitudeError):
    """A write may have been applied, or may still be. Another call is another write, so read first."""

    def __str__(self) -> str:
        return f"{super().__str__()} (the write may have been applied)"


class LockLostError(LatitudeError):
    """A lock has expired or was removed, so another client may hold it."""


class LatitudeWarning(UserWarning):
    """A likely mistake, such as an option without effect or a filter that compares text with a number."""


def as_result(error: LatitudeError) -> LatitudeError:
    """The error as a result of a batch."""
    error._is_result = True
    return error.with_traceback(None)


def rejected(failure: types.Error) -> LatitudeError:
    """The error for the last failure of a call."""
    error = LatitudeError(failure.reason, failure.message)
    error.keyspace_full = failure.keyspace_full
    return error


def unknown(last: LatitudeError) -> UnknownOutcomeError:
    """The error of a write of which an attempt may have been applied."""
    error = UnknownOutcomeError(last.reason, last.message)
    error.keyspace_full = last.keyspace_full
    return error


def gave_up(last: types.Error) -> LatitudeError:
    """The error of a call whose time has run out."""
    error = LatitudeError(last.reason, last.message)
    error._is_temporary = True
    return error


def may_pass(error: LatitudeError) -> bool:
    """Whether the same call may succeed later."""
    return error._is_temporary or isinstance(error, UnknownOutcomeError)


def invalid(message: str) -> LatitudeError:
    """The error for an argument that is not allowed."""
    return LatitudeError("ARGUMENT_INVALID", message)


def session_reset() -> LatitudeError:
    """The error of a call that began in a session that the client has given up."""
    cause = "the client has given up the session of this call, because no node could serve it: "
    return LatitudeError("SESSION_RESET", cause + "later calls use a new session, which may miss earlier writes")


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
