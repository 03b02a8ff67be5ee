"""A cluster of real processes on loopback, driven through the command line and HTTP."""

import os
import shutil
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

# With small budgets, the caches and the logs reach their limits in the first rounds.
SETTINGS = ["--memory=128MiB", "--snapshot-log-bytes=1MiB", "--round-trip-max=100ms"]
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("LATITUDE_")}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
TIMEOUT_SECONDS = 300


class StepFailed(Exception):
    """A command or a request has failed."""


@dataclass
class Node:
    address: str
    store: Path
    process: subprocess.Popen[bytes]

    def request(self, path: str, session: str = "", value: bytes | None = None) -> str:
        """Gets a key, or puts `value`. Returns the session's new token."""
        url, headers = f"http://{self.address}/v1/kv/{path}", {"Latitude-Session": session} if session else {}
        request = urllib.request.Request(url, value, headers, method="GET" if value is None else "PUT")
        try:
            with HTTP.open(request, timeout=TIMEOUT_SECONDS) as response:
                return str(response.headers["Latitude-Session"])
        except urllib.error.HTTPError as error:
            raise StepFailed(f"{url}: {error.read().decode()}") from error

    def metrics(self) -> dict[str, float]:
        with HTTP.open(f"http://{self.address}/metrics", timeout=TIMEOUT_SECONDS) as response:
            lines = response.read().decode().splitlines()
        samples = (line.rsplit(" ", 1) for line in lines if line and not line.startswith("#"))
        return {name: float(value) for name, value in samples}

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(TIMEOUT_SECONDS)


class Cluster:
    """The nodes by id. Node 1 founds the cluster, and the others join in the order of their ids."""

    def __init__(self, program: str, directory: Path, port: int, flags: Sequence[str] = ()) -> None:
        self.program, self.directory, self.port, self.flags = program, directory, port, [*SETTINGS, *flags]
        self.nodes: dict[int, Node] = {}

    def start(self, node_id: int) -> None:
        address, store = f"127.0.0.1:{self.port + node_id}", self.directory / f"n{node_id}"
        command = [self.program, "start", f"--listen={address}", f"--store={store}", f"--region=r{min(node_id, 3)}"]
        command.append(f"--join=127.0.0.1:{self.port + 1}")
        log = store.with_suffix(".log")
        with log.open("wb") as output:
            process = subprocess.Popen(command + self.flags, stdout=output, stderr=output, env=ENVIRONMENT)
        self.nodes[node_id] = Node(address, store, process)
        # A reply from the port would prove nothing, because another cluster may own it.
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while "the console is at" not in log.read_text():
            if process.poll() is not None or time.monotonic() > deadline:
                raise StepFailed(f"n{node_id} has not started: {log.read_text()}")
            time.sleep(0.1)
        if node_id == 1:
            subprocess.run(
                [self.program, "init", f"--to={address}"], stdout=subprocess.DEVNULL, env=ENVIRONMENT, check=True
            )
        self.run("scan -n 1", node_id=node_id)

    def decommission(self, node_id: int) -> None:
        self.run(f"admin node decommission n{node_id}")
        self.nodes[node_id].stop()
        shutil.rmtree(self.nodes.pop(node_id).store)

    def wait_until_healthy(self) -> None:
        self.run("admin status --wait 4m")

    def run(self, line: str, stdin: str = "", node_id: int = 1) -> str:
        """Runs a client command against a node, and returns its output."""
        words, separator, handler = line.partition(" -- ")
        arguments = f"{words} --to {self.nodes[node_id].address} --timeout 30s{separator}{handler}".split()
        result = subprocess.run(
            [self.program, *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            cwd=self.directory,
            env=ENVIRONMENT,
            timeout=TIMEOUT_SECONDS,
        )
        if result.returncode != 0:
            raise StepFailed(f"latitude {line}: {result.stdout}{result.stderr}")
        return result.stdout

    def close(self) -> None:
        for node in self.nodes.values():
            node.process.kill()
            node.process.wait()
