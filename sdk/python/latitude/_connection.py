"""gRPC connections, each with the threads that use it.

gRPC does not survive a fork while a thread is inside it. So all connections are closed before a fork, and their calls
retry on new ones.
"""

import functools
import itertools
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any

import grpc
from google.protobuf import any_pb2, empty_pb2, unknown_fields
from google.protobuf.message import DecodeError

from . import _background, _fork, _gevent, _handshake, _janitor, _wait
from ._sender import Sender
from ._tls import Trust
from ._url import Url
from .errors import unreachable
from .v1 import types_pb2 as types

_OPTIONS = (
    ("grpc.max_receive_message_length", 20 << 20),
    # Otherwise connections to one address share a socket, with its flow control and its backoff.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
)

# The time limit of a handshake that finds the cause of a failed connection.
_EXPLAIN_SECONDS = 2.0
# A connection that is in use reads the revocation list this often.
_RECHECK_SECONDS = 1.0

Outcome = bytes | types.Error

_opening = threading.RLock()
_open: set[Connection] = set()
# The parent's connections. Closing or freeing one would shut down the socket that the parent still uses.
_inherited: list[Connection] = []
_threads: set[threading.Thread] = set()


class _RefusedError(Exception):
    """The connection's node has not passed the check against the revocation list."""


class Stream:
    """Cancels one streaming call, and leaves its connection open.

    A tracer, such as OpenTelemetry's, may wrap the call in a generator without `cancel`. The reader then drops the call
    at its next reply, which cancels it too.
    """

    def __init__(self) -> None:
        self.is_cancelled = False
        self._call: grpc.Call | None = None

    def attach(self, call: grpc.Call | None) -> None:
        self._call = call if hasattr(call, "cancel") else None
        if self.is_cancelled:
            self.cancel()

    def cancel(self) -> None:
        self.is_cancelled = True
        if call := self._call:
            call.cancel()


class Connection:
    def __init__(self, url: Url, address: str) -> None:
        self.address = address
        self._headers = url.headers
        self._tls, self._rechecked_at = url.tls, _wait.now()
        self._trust = trust = url.tls.current() if url.tls else None
        # With a revocation list, the channel opens after the node's check. If that fails, `_refusal` has the cause.
        self._channel: grpc.Channel | None = None
        self._refusal = "the node's certificate was not checked"
        self._checked = threading.Event()
        self._sender = Sender()
        with _opening:
            _keep_grpc_running()
            _gevent.prepare(len(_threads))
            if trust and trust.has_list:
                _background.thread(functools.partial(self._check, trust)).start()
            else:
                self._open_channel(trust.credentials(address) if trust else None)
                self._checked.set()
            _open.add(self)
            _janitor.start()

    def unary(self, method: str, request: bytes, seconds: float, done: Callable[[Outcome], None]) -> None:
        """Passes the reply or the failure to `done`."""
        until = _wait.now() + seconds

        def start() -> grpc.Future[bytes] | None:
            try:
                channel = self._await_channel(min(until - _wait.now(), threading.TIMEOUT_MAX))
                invoke: Any = channel.unary_unary(f"/latitude.v1.{method}")
                # gRPC would add a timeout to `time.time()`, which a test may have frozen in the past.
                future: grpc.Future[bytes] = invoke.future(request, metadata=self._headers)
            except (grpc.RpcError, ValueError, _RefusedError) as error:
                done(self._failure(error))
                return None
            future.add_done_callback(lambda ended: done(self._outcome(ended)))
            return future

        with _opening:
            self._sender.submit(start, until, start_thread)
            if self not in _open:
                self._sender.stop()

    def stream(self, method: str, request: bytes | Iterator[bytes], receive: Callable[[Outcome], None]) -> Stream:
        """Passes each reply to `receive`, and at last a failure. While `receive` blocks, no reply is read."""
        stream = Stream()

        def call() -> None:
            try:
                channel = self._await_channel(None)
                kind = channel.unary_stream if isinstance(request, bytes) else channel.stream_stream
                invoke: Any = kind(f"/latitude.v1.{method}")
                sent = request if isinstance(request, bytes) else self._while_trusted(request)
                replies = invoke(sent, metadata=self._headers)
                stream.attach(replies)
                for reply in self._while_trusted(replies):
                    receive(reply)
                    if stream.is_cancelled:
                        break
                failure = unreachable(f"{self.address} has ended the stream", was_sent=True)
            except (grpc.RpcError, ValueError, DecodeError, _RefusedError) as error:
                failure = self._failure(error)
            stream.attach(None)
            receive(failure)

        start_thread(call)
        return stream

    @property
    def is_closed(self) -> bool:
        _fork.check()
        return self not in _open

    def close(self) -> None:
        """Ends the calls. It does not wait."""
        _fork.check()
        with _opening:
            if self in _open:
                _open.remove(self)
                if not _open:
                    _janitor.stop()
                self._checked.set()
                self._sender.stop()
                if self._channel is not None:
                    start_thread(self._channel.close)

    def _open_channel(self, credentials: grpc.ChannelCredentials | None) -> None:
        target = f"dns:///{self.address}"
        if credentials is None:
            self._channel = grpc.insecure_channel(target, _OPTIONS)
        else:
            self._channel = grpc.secure_channel(target, credentials, _OPTIONS)

    def _check(self, trust: Trust) -> None:
        try:
            credentials = trust.credentials(self.address)
            with _opening:
                if self in _open:
                    self._open_channel(credentials)
        except OSError as error:
            self._refusal = str(error)
        finally:
            self._checked.set()

    def _await_channel(self, seconds: float | None) -> grpc.Channel:
        if not self._checked.wait(seconds):
            raise _RefusedError(f"no reply in time from {self.address}")
        if self._channel is None or not self._recheck():
            raise _RefusedError(f"{self.address}: {self._refusal}")
        return self._channel

    def _while_trusted[T](self, messages: Iterator[T]) -> Iterator[T]:
        return itertools.takewhile(lambda _: self._recheck(), messages) if self._tls else messages

    def _recheck(self) -> bool:
        """Closes the connection after any new revocation, because gRPC does not reveal its node's certificate."""
        if self._tls and self._trust and _wait.now() - self._rechecked_at >= _RECHECK_SECONDS:
            revoked = self._tls.current().revoked
            if revoked is not self._trust.revoked and not revoked <= self._trust.revoked:
                # A fork waits for this thread, and meanwhile `close` would block.
                if not self.is_closed:
                    self.close()
                return False
            self._rechecked_at = _wait.now()
        return True

    def _outcome(self, ended: grpc.Future[bytes]) -> Outcome:
        try:
            return ended.result()
        except grpc.FutureCancelledError:
            return unreachable(f"no reply in time from {self.address}", was_sent=True)
        except (grpc.RpcError, ValueError) as error:
            return self._failure(error)

    def _failure(self, error: Exception) -> types.Error:
        if isinstance(error, _RefusedError) and not self.is_closed:
            return unreachable(str(error), was_sent=False)
        if not isinstance(error, grpc.Call) or self.is_closed:
            return unreachable(f"the connection to {self.address} was closed", was_sent=True)
        for name, value in error.trailing_metadata() or ():
            if name == "grpc-status-details-bin" and isinstance(value, bytes) and (found := _details(value)):
                return found
        return unreachable(f"{self.address}: {self._cause(error.details() or '')}", was_sent=True)

    def _cause(self, details: str) -> str:
        """Repeats a handshake that has failed after TCP had connected, because gRPC's text hides the cause."""
        if details.startswith("failed to connect to all") and "connect to remote host" not in details:
            try:
                if self._trust:
                    self._trust.repeat_handshake(self.address, _EXPLAIN_SECONDS)
                else:
                    _handshake.expect_plaintext(self.address, _EXPLAIN_SECONDS)
            except OSError as error:
                return str(error) if isinstance(error, _handshake.TlsError) else details
        return details


@functools.cache
def _keep_grpc_running() -> grpc.Channel:
    """A channel that never connects. Without any, gRPC shuts down in a thread, and a child forked meanwhile hangs."""
    return grpc.insecure_channel("unix:unused")


def _details(status: bytes) -> types.Error | None:
    """Finds the node's error in a `google.rpc.Status`, whose field 3 has the details."""
    error = types.Error()
    try:
        fields: Any = unknown_fields.UnknownFieldSet(empty_pb2.Empty.FromString(status))
        details = (any_pb2.Any.FromString(field.data) for field in fields if field.field_number == 3)
        return error if any(detail.Unpack(error) for detail in details) else None
    except DecodeError, TypeError:
        return None


def start_thread(target: Callable[[], None]) -> None:
    """Runs code that uses gRPC. A fork waits for it."""

    def run() -> None:
        try:
            target()
        finally:
            _threads.discard(thread)

    thread = _background.thread(run)
    with _opening:
        _threads.add(thread)
        _gevent.prepare(len(_threads))
        thread.start()


def _before_fork() -> None:
    _fork.check()
    _opening.acquire()
    for connection in list(_open):
        connection.close()
    _join(list(_threads))
    _gevent.settle()


def _join(threads: list[threading.Thread]) -> None:
    until = _wait.now() + 2
    for thread in threads:
        thread.join(max(until - _wait.now(), 0))


def close_all(earlier_threads: list[threading.Thread]) -> None:
    """Prepares for a fork that will run no hook.

    Such a fork does not take the GIL, and the child hangs if a thread holds it. So this also waits for the timers and
    for gRPC's own threads: all but those that ran before the client connected.
    """
    threads = threading.enumerate()
    _before_fork()
    _opening.release()
    threads += threading.enumerate()
    _join([thread for thread in threads if thread not in earlier_threads and thread.is_alive()])


def _in_child() -> None:
    global _opening
    _opening = threading.RLock()
    _threads.clear()
    _inherited.extend(_open)
    _open.clear()
    _keep_grpc_running.cache_clear()
    _wait.after_fork()


_fork.in_child(_in_child)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=lambda: _opening.release())
