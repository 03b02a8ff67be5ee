"""gRPC connections, each with the threads that use it.

gRPC does not survive a fork while a thread is inside it. So all connections are closed before a fork, and their calls
retry on new ones.
"""

import functools
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any

import grpc
from google.protobuf import any_pb2, empty_pb2, unknown_fields
from google.protobuf.message import DecodeError

from . import _background, _fork, _gevent, _janitor, _wait
from ._url import Url
from .errors import unreachable
from .v1 import types_pb2 as types

_OPTIONS = (
    ("grpc.max_receive_message_length", 20 << 20),
    # Otherwise connections to one address share a socket, with its flow control and its backoff.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
)

Outcome = bytes | types.Error

_opening = threading.RLock()
_open: set["Connection"] = set()
# The parent's connections. Closing or freeing one would shut down the socket that the parent still uses.
_inherited: list["Connection"] = []
_threads: set[threading.Thread] = set()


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
        target = f"dns:///{address}"
        with _opening:
            _keep_grpc_running()
            _gevent.prepare(len(_threads))
            if url.tls is None:
                self._channel = grpc.insecure_channel(target, _OPTIONS)
            else:
                self._channel = grpc.secure_channel(target, url.tls.credentials(), _OPTIONS)
            _open.add(self)
            _janitor.start()

    def unary(self, method: str, request: bytes, seconds: float, done: Callable[[Outcome], None]) -> None:
        """Passes the reply or the failure to `done`."""

        def call() -> None:
            try:
                invoke: Any = self._channel.unary_unary(f"/latitude.v1.{method}")
                # gRPC would add a timeout to `time.time()`, which a test may have frozen in the past.
                future, ended = invoke.future(request, metadata=self._headers), threading.Event()
                future.add_done_callback(lambda _: ended.set())
                if not ended.wait(min(seconds, threading.TIMEOUT_MAX)):
                    future.cancel()
                outcome = future.result()
            except grpc.FutureCancelledError:
                outcome = unreachable(f"no reply in time from {self.address}", was_sent=True)
            except (grpc.RpcError, ValueError) as error:
                outcome = self._failure(error)
            done(outcome)

        start_thread(call)

    def stream(self, method: str, request: bytes | Iterator[bytes], receive: Callable[[Outcome], None]) -> Stream:
        """Passes each reply to `receive`, and at last a failure. While `receive` blocks, no reply is read."""
        stream = Stream()

        def call() -> None:
            try:
                kind = self._channel.unary_stream if isinstance(request, bytes) else self._channel.stream_stream
                invoke: Any = kind(f"/latitude.v1.{method}")
                replies = invoke(request, metadata=self._headers)
                stream.attach(replies)
                for reply in replies:
                    receive(reply)
                    if stream.is_cancelled:
                        break
                failure = unreachable(f"{self.address} has ended the stream", was_sent=True)
            except (grpc.RpcError, ValueError, DecodeError) as error:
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
                start_thread(self._channel.close)

    def _failure(self, error: Exception) -> types.Error:
        if not isinstance(error, grpc.Call) or self.is_closed:
            return unreachable(f"the connection to {self.address} was closed", was_sent=True)
        for name, value in error.trailing_metadata() or ():
            if name == "grpc-status-details-bin" and isinstance(value, bytes) and (found := _details(value)):
                return found
        return unreachable(f"{self.address}: {error.details()}", was_sent=True)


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
    except (DecodeError, TypeError):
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
