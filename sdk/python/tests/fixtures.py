"""Tests of `latitude.testing`, and the examples of its guide. They start their nodes from LATITUDE_BIN."""

import asyncio
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import freezegun
import pytest
import time_machine

import latitude
from latitude import _connection, _url, testing

PAGE = (Path(__file__).parents[3] / "docs/guide/testing.md").read_text()
# The forked child outlives the test, in a process group of its own.
KILLED_TEST = """
import latitude.testing, os
with latitude.testing.node() as node:
    if os.fork() == 0:
        os.setsid()
        print(node.address, flush=True)
    os.read(0, 1)
    os._exit(0)
"""


def guide(*, is_fixed: bool) -> dict[str, Any]:
    code, diff = ("".join(re.findall(f"```{kind}\n(.*?)```", PAGE, re.S)) for kind in ("python", "diff"))
    old, new = ("".join(re.findall(f"^[ {sign}](.*\n)", diff, re.M)) for sign in "-+")
    names: dict[str, Any] = {}
    exec(code.replace(old, new) if is_fixed else code, names)
    return names


cluster = guide(is_fixed=True)["cluster"]


@pytest.fixture(autouse=True)
def exported_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "TOKEN", "CA", "CERT", "KEY":
        monkeypatch.setenv(f"LATITUDE_{name}", "example")


@pytest.mark.parametrize("freeze", [freezegun.freeze_time, lambda day: time_machine.travel(day, tick=False)])
def test_calls_and_timeouts_work_with_a_frozen_clock(freeze: Callable[[str], AbstractContextManager[object]]) -> None:
    async def wait_for_lock(url: str) -> None:
        async with await latitude.aio.connect(url, timeout=60) as db:
            with pytest.raises(latitude.LatitudeError, match="DEADLINE_EXCEEDED"):
                await db.lock("job", wait=0.2)

    with freeze("2020-01-01"), testing.node() as node, latitude.connect(f"{node.url}/default", timeout=60) as db:
        db.put("code", "1234", ttl=600, level="causal")
        with db.lock("job", ttl=600), freeze("2040-01-01"):
            asyncio.run(wait_for_lock(node.url))
            assert db.get("code", level="causal").value == b"1234"
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = f"127.0.0.1:{silent.getsockname()[1]}"
            outcomes: SimpleQueue[object] = SimpleQueue()
            connection = _connection.Connection(_url.parse(node.url, None), address)
            connection.unary("Latitude/Hello", b"", 0.05, outcomes.put)
            assert "no reply in time" in str(outcomes.get(timeout=60))
            connection.close()


def test_only_a_running_fixture_needs_no_credentials() -> None:
    with testing.node() as node, pytest.raises(latitude.LatitudeError, match="cannot load"):
        latitude.connect(f"{node.url},{node.address.replace('127.0.0.1', 'localhost')}")
    with pytest.raises(latitude.LatitudeError, match="cannot load"):
        latitude.connect(node.url)


def test_a_killed_test_leaves_no_node_and_no_files(tmp_path: Path) -> None:
    (files := tmp_path / "files").mkdir()
    variables = {**os.environ, "TMPDIR": str(files)}
    command, pipe = [sys.executable, "-c", KILLED_TEST], subprocess.PIPE
    with subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, text=True, start_new_session=True) as test:
        assert test.stdout
        host, port = test.stdout.readline().split(":")
        with socket.create_connection((host, int(port)), timeout=60):
            assert os.listdir(files)
        os.killpg(test.pid, signal.SIGKILL)
        deadline = time.monotonic() + 60
        while os.listdir(files) or listens(host, int(port)):
            assert time.monotonic() < deadline, os.listdir(files)
            time.sleep(0.02)


def listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def test_the_guide_fails_before_its_fix(cluster: testing.Cluster) -> None:
    with pytest.raises(AssertionError):
        # A stall of this process can outlast the adversary's delay.
        for _ in range(3):
            guide(is_fixed=False)["test_a_cart_follows_its_visitor"](cluster)


@pytest.mark.parametrize("name", re.findall(r"def (test_\w+)", PAGE))
def test_the_guide_passes_after_its_fix(cluster: testing.Cluster, name: str) -> None:
    guide(is_fixed=True)[name](cluster)


def test_an_unknown_region_is_rejected(cluster: testing.Cluster) -> None:
    for call in cluster.url, cluster.cut:
        with pytest.raises(latitude.LatitudeError, match="the regions are"):
            call("ap\nheal")


if __name__ == "__main__":
    sys.dont_write_bytecode = True
    # A wait on a frozen clock would never end.
    signal.alarm(600)
    sys.exit(pytest.main([__file__, "-v", "-p", "no:cacheprovider", *sys.argv[1:]]))
