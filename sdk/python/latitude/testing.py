"""A real node for the tests of an application."""

import contextlib
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from ._blocking import connect

_START_SECONDS = 60
_POLL_SECONDS = 0.02


@dataclass(frozen=True, slots=True)
class Node:
    """A cluster of one node on a free loopback port."""

    address: str

    @property
    def url(self) -> str:
        """The argument for `connect`."""
        return f"latitude://{self.address}"


@contextlib.contextmanager
def node() -> Iterator[Node]:
    """Runs the program in `LATITUDE_BIN`, or else `latitude`, during a `with` block. Then it removes the store."""
    # A setting such as `LATITUDE_JOIN` could make the node a member of a real cluster.
    variables = {name: value for name, value in os.environ.items() if not name.startswith("LATITUDE_")}
    program = os.environ.get("LATITUDE_BIN") or "latitude"
    with tempfile.TemporaryDirectory(prefix="latitude-") as directory:
        command = [program, "start", "--listen=127.0.0.1:0", "--log-format=json", f"--store={directory}/store"]
        log = Path(directory, "log")
        with log.open("wb") as output:
            try:
                process = subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stderr=output)
            except OSError as error:
                raise RuntimeError(f"cannot run {program!r}: {error.strerror}: set LATITUDE_BIN") from None
        try:
            started = Node(_logged_address(process, log))
            with connect(started.url, timeout=_START_SECONDS) as db:
                db.get("ready")
            yield started
        finally:
            process.kill()
            process.wait()


def _logged_address(process: "subprocess.Popen[bytes]", log: Path) -> str:
    deadline = time.monotonic() + _START_SECONDS
    while process.poll() is None and time.monotonic() < deadline:
        # The last line may be incomplete.
        for line in log.read_bytes().split(b"\n")[:-1]:
            if b'"message":"listening"' in line:
                return str(json.loads(line)["address"])
        time.sleep(_POLL_SECONDS)
    raise RuntimeError(f"the node did not start:\n{log.read_text(errors='replace')}")
