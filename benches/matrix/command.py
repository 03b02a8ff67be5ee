"""The command line, which uses the Rust SDK, beside etcdctl and redis-cli. Each call starts a process."""

import json
import os
import subprocess
import uuid
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from .driver import Driver, Round, in_threads
from .features import Job
from .python import RATE
from .stores import Etcd, Latitude, Redis, Store


@dataclass(frozen=True)
class _Line:
    arguments: list[str]
    # The text that the output has once for each key. Without it, the exit code decides.
    shows: str | None = None
    stdin: str = ""


type _Run = Callable[[Job, _Line], str]


def _runner(program: list[str], settings: Callable[[Job], dict[str, str]] = lambda _: {}) -> _Run:
    inherited = dict(os.environ)

    def run(job: Job, line: _Line) -> str:
        command, environment = program + line.arguments, inherited | settings(job)
        ended = subprocess.run(command, input=line.stdin, env=environment, capture_output=True, text=True, timeout=60)
        if ended.returncode:
            raise RuntimeError(f"{' '.join(command[:8])} has exited with {ended.returncode}: {ended.stderr}")
        return ended.stdout

    return run


def _driver(store: Store, run: _Run, lines: Mapping[str, Callable[[Job], _Line]]) -> Driver:
    def prepare(job: Job) -> Round:
        line = lines[job.feature](job)

        def call() -> int:
            output = run(job, line)
            return len(job.keys) if line.shows is None else output.count(line.shows)

        return in_threads(job, call)

    return Driver(store, lines, prepare)


def _each(job: Job, template: str) -> str:
    return "".join(template.format(key=key, value=job.value) + "\n" for key in job.keys)


def _resp(words: Iterable[str]) -> str:
    parts = [f"${len(word)}\r\n{word}\r\n" for word in words]
    return f"*{len(parts)}\r\n{''.join(parts)}"


def ours(store: Latitude) -> Driver:
    server = store.server
    run = _runner([str(server.program)], lambda job: {"LATITUDE_TO": server.address, "LATITUDE_KEYSPACE": job.keyspace})

    def transaction(job: Job) -> _Line:
        return _Line(["txn", *_each(job, "--if-exists {key} --put {key}={value}").split()])

    def watch(job: Job, *flags: str) -> _Line:
        return _Line(["watch", job.prefix, *flags, "--count", str(len(job.keys))], job.value)

    def consume(job: Job) -> _Line:
        return _Line(["consume", uuid.uuid4().hex, job.prefix, "--from-start", "--until-idle", "--", "cat"], job.value)

    def backup(job: Job) -> _Line:
        return _Line(["backup", "create", "--keyspace", job.keyspace, str(server.directory / uuid.uuid4().hex)])

    def restore(job: Job) -> _Line:
        run(job, saved := backup(job))
        store.db.drop_keyspace(job.keyspace)
        return _Line(["restore", *saved.arguments[2:]])

    def merge(job: Job) -> _Line:
        split = run(job, _Line(["admin", "range", "split", job.keys[len(job.keys) // 2], "--output", "json"]))
        return _Line(["admin", "range", "merge", f"r{json.loads(split)['left']}"])

    return _driver(
        store,
        run,
        {
            "get": lambda job: _Line(["get", job.key], job.value),
            "put": lambda job: _Line(["put", job.key, "-"], stdin=job.value),
            "keep_expiry": lambda job: _Line(["put", job.key, "-", "--keep-expiry"], stdin=job.value),
            "get_many": lambda job: _Line(["get", *job.keys], job.value),
            "scan": lambda job: _Line(["scan", "--prefix", job.prefix, "--all"], job.value),
            "transaction": transaction,
            "counter_add": lambda job: _Line(["add", job.key, "1"]),
            "register_add": lambda job: _Line(["add", job.key, "1"]),
            "contains": lambda job: _Line(["set", "contains", job.key, job.elements[-1]]),
            "set_add": lambda job: _Line(["set", "add", job.key, *job.elements]),
            "lock": lambda job: _Line(["lock", job.key, "--", "echo", "held"], "held"),
            "rate_limit": lambda job: _Line(["limit", "take", job.key, "--rate", f"{RATE}/s"]),
            "watch": lambda job: watch(job, "--initial"),
            "every_change": lambda job: watch(job, "--every-change", "--from", job.position),
            "consume": consume,
            "delete_prefix": lambda job: _Line(["delete", "--prefix", job.prefix, "--yes"]),
            "shell": lambda job: _Line(["shell"], job.value, _each(job, "get {key}")),
            "import": lambda job: _Line(["import", "--format", "tsv", "-"], stdin=_each(job, "{key}\t{value}")),
            "export": lambda job: _Line(["export"], job.value),
            "backup": backup,
            "restore": restore,
            "merge": merge,
        },
    )


def etcdctl(store: Etcd) -> Driver:
    def transaction(job: Job) -> _Line:
        exists, puts = _each(job, 'version("{key}") > "0"'), _each(job, "put {key} {value}")
        return _Line(["txn"], "OK", f"{exists}\n{puts}\n\n")

    def scan(job: Job) -> _Line:
        return _Line(["get", "--prefix", job.prefix], job.value)

    run = _runner([str(store.server.program.with_name("etcdctl")), "--endpoints", store.server.address])
    return _driver(
        store,
        run,
        {
            "get": lambda job: _Line(["get", job.key], job.value),
            "put": lambda job: _Line(["put", job.key], stdin=job.value),
            "get_many": lambda job: _Line(["txn"], job.value, f"\n{_each(job, 'get {key}')}\n\n"),
            "scan": scan,
            "transaction": transaction,
            "lock": lambda job: _Line(["lock", f"lock-{job.key}", "echo", "held"], "held"),
            "delete_prefix": lambda job: _Line(["del", "--prefix", job.prefix]),
            "export": scan,
        },
    )


def redis_cli(store: Redis) -> Driver:
    def watch(job: Job) -> _Line:
        return _Line(["xrange", f"{job.prefix}changes", "-", "+"], job.value)

    def take(job: Job) -> _Line:
        return _Line([], "OK", f"multi\nincr {job.prefix}taken\nexpire {job.prefix}taken 1 nx\nexec\n")

    run = _runner([str(store.server.program.with_name("redis-cli")), "-e", "-u", store.url])
    return _driver(
        store,
        run,
        {
            "keep_expiry": lambda job: _Line(["-X", "VALUE", "set", job.key, "VALUE", "keepttl"], stdin=job.value),
            "counter_add": lambda job: _Line(["incr", job.key]),
            "register_add": lambda job: _Line(["incr", job.key]),
            "contains": lambda job: _Line(["sismember", job.key, job.elements[-1]], "1"),
            "set_add": lambda job: _Line(["sadd", job.key, *job.elements]),
            "rate_limit": take,
            "watch": watch,
            "every_change": watch,
            "shell": lambda job: _Line([], job.value, _each(job, "get {key}")),
            "import": lambda job: _Line(["--pipe"], stdin="".join(_resp(["set", key, job.value]) for key in job.keys)),
        },
    )
