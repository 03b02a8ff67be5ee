"""Runs the program with `--fixture`. It then prints lines of JSON, and removes itself at the end of its input."""

import contextlib
import json
import os
import selectors
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from typing import IO, Any

# Above the program's own limits, whose errors are more precise.
_REPLY_SECONDS = 120

_inputs: set[IO[bytes]] = set()


class Fixture:
    def __init__(self, process: subprocess.Popen[bytes], errors: IO[bytes]) -> None:
        assert process.stdin and process.stdout
        self._input, self._output, self._errors = process.stdin, process.stdout, errors
        self._lock = threading.Lock()
        self.ready = self._receive("the fixture did not start")

    def execute(self, command: str) -> None:
        with self._lock:
            if self._input.closed:
                raise RuntimeError("the fixture has stopped, or belongs to the parent process")
            with contextlib.suppress(BrokenPipeError):
                self._input.write(f"{command}\n".encode())
            try:
                reply = self._receive(f"the fixture did not reply to `{command}`")
            except BaseException:
                # The next command would receive this reply.
                self._input.close()
                raise
        if "error" in reply:
            raise RuntimeError(f"`{command}` failed: {reply['error']}")

    def _receive(self, failure: str) -> Any:
        with selectors.DefaultSelector() as selector:
            selector.register(self._output, selectors.EVENT_READ)
            line = self._output.readline() if selector.select(_REPLY_SECONDS) else b""
        with contextlib.suppress(ValueError):
            return json.loads(line)
        self._errors.seek(0)
        output = (line + self._errors.read()).decode(errors="replace")
        raise RuntimeError(f"{failure}:\n{output}")


@contextlib.contextmanager
def run(*command: str) -> Iterator[Fixture]:
    # A setting such as `LATITUDE_JOIN` could make a node a member of a real cluster.
    variables = {name: value for name, value in os.environ.items() if not name.startswith("LATITUDE_")}
    variables["TMPDIR"] = tempfile.gettempdir()
    pipe, owner = subprocess.PIPE, os.getpid()
    with tempfile.TemporaryFile() as errors:
        try:
            # In its own session, it can remove its files after the test's whole process group was killed.
            process = subprocess.Popen(
                command, bufsize=0, env=variables, stdin=pipe, stdout=pipe, stderr=errors, start_new_session=True
            )
        except OSError as error:
            raise RuntimeError(f"cannot run {command[0]!r}: {error.strerror}: set LATITUDE_BIN") from None
        with process:
            assert process.stdin
            _inputs.add(process.stdin)
            try:
                yield Fixture(process, errors)
            finally:
                _inputs.discard(process.stdin)
                if os.getpid() == owner:
                    process.terminate()


def _close_inputs() -> None:
    """A forked child must not keep a fixture running after its parent's death."""
    while _inputs:
        _inputs.pop().close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inputs)
