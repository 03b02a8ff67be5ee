"""The servers, and the untimed calls that prepare their data and read it back."""

import base64
import contextlib
import http.client
import itertools
import json
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Protocol

import redis

import latitude
from latitude import ops

from .features import Effect, Feature, Job

TTL_SECONDS = 3600
ETCD_OPERATIONS_MAX = 1000
# A node closes an idle connection after 75 s.
_IDLE_SECONDS = 60


class Store(Protocol):
    @property
    def server(self) -> Server: ...

    def fill(self, feature: Feature, job: Job) -> str:
        """Writes the data that a job needs. Returns the position of a watch before those writes."""

    def values(self, feature: Feature, job: Job) -> list[str]:
        """The values of the keys that exist, or the elements of a set. It omits a key that has lost its expiry."""


class Server:
    def __init__(self, stack: contextlib.ExitStack, directory: Path, command: Callable[[int], list[str]]) -> None:
        directory.mkdir()
        self.directory, self.port, self._local = directory, free_port(), threading.local()
        self.address = f"127.0.0.1:{self.port}"
        arguments, log = command(self.port), directory / "log"
        with log.open("w") as output:
            process = stack.enter_context(subprocess.Popen(arguments, cwd=directory, stdout=output, stderr=output))
        stack.callback(process.kill)
        self.program, self.pid = Path(arguments[0]), process.pid
        for _ in range(600):
            with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", self.port)):
                return
            if process.poll() is not None:
                break
            time.sleep(0.1)
        raise SystemExit(f"{self.program} has not started:\n{log.read_text()}")

    def request(self, method: str, path: str, body: bytes | None = None) -> http.client.HTTPResponse:
        """Each thread has one connection. The status 412 is not an error."""
        if time.monotonic() > getattr(self._local, "usable_until", 0):
            self._local.connection = http.client.HTTPConnection(self.address, timeout=60)
        self._local.usable_until = time.monotonic() + _IDLE_SECONDS
        connection: http.client.HTTPConnection = self._local.connection
        connection.request(method, path, body, {"Content-Type": "application/json"} if method == "POST" else {})
        response = connection.getresponse()
        if response.status not in (200, 412):
            raise RuntimeError(f"{method} {path} has failed with {response.status}: {response.read()!r}")
        return response

    def post(self, path: str, body: object) -> Any:
        return json.load(self.request("POST", path, json.dumps(body).encode()))

    def disconnect(self) -> None:
        """Ends a response that is a stream."""
        self._local.connection.close()


class Latitude:
    def __init__(self, stack: contextlib.ExitStack, directory: Path, program: str) -> None:
        def command(port: int) -> list[str]:
            return [program, "start", "--listen", f"127.0.0.1:{port}"]

        self.server = Server(stack, directory / "latitude", command)
        self.url = f"latitude://{self.server.address}"
        self.db = stack.enter_context(latitude.connect(self.url, timeout=60))

    def fill(self, feature: Feature, job: Job) -> str:
        db, position = self.db.keyspace(job.keyspace), ""
        if feature.keeps_changes:
            db.ensure_keyspace(job.keyspace, keep_changes=TTL_SECONDS)
            with db.watch(job.prefix, every_change=True) as watch:
                position = watch.position
        else:
            db.ensure_keyspace(job.keyspace, feature.type)
        if feature.type == "register":
            ttl = TTL_SECONDS if feature.expires else None
            db.batch(ops.put(key, job.value, ttl=ttl) for key in job.keys)
        else:
            db.delete(job.key)
        if feature.effect is not Effect.INSERTS:
            for elements in itertools.batched(job.elements, 1000, strict=False):
                db.edit(job.key, add=elements)
        return position

    def values(self, feature: Feature, job: Job) -> list[str]:
        rows = [row for row in self.db.keyspace(job.keyspace).scan(job.prefix) if row.ttl or not feature.expires]
        if feature.type == "set":
            return sorted(element.decode() for row in rows for element in row.elements)
        return [str(row.counter) if row.value is None else row.value.decode() for row in rows]


class Redis:
    def __init__(self, stack: contextlib.ExitStack, directory: Path, program: str) -> None:
        def command(port: int) -> list[str]:
            durable = ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"]
            return [program, "--bind", "127.0.0.1", "--port", str(port), "--save", "", *durable]

        self.server = Server(stack, directory / "redis", command)
        self.url = f"redis://{self.server.address}"
        self._db: Any = redis.Redis.from_url(self.url, decode_responses=True)

    def fill(self, feature: Feature, job: Job) -> str:
        pipeline = self._db.pipeline().delete(job.key, f"{job.prefix}changes")
        if feature.type != "set":
            pipeline.zadd(job.prefix, dict.fromkeys(job.keys, 0))
            for key in job.keys:
                pipeline.set(key, job.value, ex=TTL_SECONDS if feature.expires else None)
                if job.feature in ("watch", "every_change"):
                    pipeline.xadd(f"{job.prefix}changes", {key: job.value})
        elif feature.effect is not Effect.INSERTS:
            pipeline.sadd(job.key, *job.elements)
        pipeline.execute()
        return ""

    def values(self, feature: Feature, job: Job) -> list[str]:
        if feature.type == "set":
            return sorted(self._db.smembers(job.key))
        if feature.expires and self._db.ttl(job.key) < 0:
            return []
        return [value for value in self._db.mget(job.keys) if value is not None]


class Etcd:
    def __init__(self, stack: contextlib.ExitStack, directory: Path, program: str) -> None:
        def command(port: int) -> list[str]:
            client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
            urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}"]
            cluster = [f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"]
            return [program, *urls, *cluster, f"--max-txn-ops={ETCD_OPERATIONS_MAX}"]

        self.server = Server(stack, directory / "etcd", command)

    def fill(self, feature: Feature, job: Job) -> str:
        batches = itertools.batched(job.keys, ETCD_OPERATIONS_MAX, strict=False)
        first, *_ = (self.transact(etcd_puts(keys, job.value)) for keys in batches)
        return str(first["header"]["revision"])

    def values(self, feature: Feature, job: Job) -> list[str]:
        rows = self.server.post("/v3/kv/range", etcd_span(job)).get("kvs", [])
        return [base64.b64decode(row["value"]).decode() for row in rows]

    def transact(self, requests: Sequence[object], conditions: Sequence[object] = ()) -> Any:
        return self.server.post("/v3/kv/txn", {"compare": conditions, "success": requests})


def etcd_text(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def etcd_span(job: Job) -> dict[str, str]:
    return {"key": etcd_text(job.prefix), "range_end": etcd_text(f"{job.prefix}~")}


def etcd_puts(keys: Sequence[str], value: str) -> list[object]:
    return [{"request_put": {"key": etcd_text(key), "value": etcd_text(value)}} for key in keys]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])
