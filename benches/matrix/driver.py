"""A driver repeats the operations of one interface on one database."""

import contextlib
import json
import subprocess
import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache, partial

from .features import Job
from .stores import Store

# It returns the number of calls, and the sum of their results.
type Round = Callable[[], tuple[int, int]]
type Operations = Mapping[str, Callable[[Job], int]]

# Later rounds reuse the threads, and so their connections.
_threads = cache(ThreadPoolExecutor)


@dataclass(frozen=True)
class Driver:
    store: Store
    operations: Collection[str]
    # Does the work that is not timed.
    prepare: Callable[[Job], Round]
    # Its process, unless that is this one.
    pid: int | None = None


def blocking(store: Store, operations: Operations) -> Driver:
    return Driver(store, operations, lambda job: in_threads(job, partial(operations[job.feature], job)))


def in_threads(job: Job, call: Callable[[], int]) -> Round:
    def repeat(until: float) -> list[int]:
        results = [call()]
        while time.monotonic() < until:
            results.append(call())
        return results

    def run() -> tuple[int, int]:
        results = list(_threads(job.callers).map(repeat, [time.monotonic() + job.seconds] * job.callers))
        return sum(map(len, results)), sum(map(sum, results))

    return run


def external(stack: contextlib.ExitStack, store: Store, command: list[str]) -> Driver:
    """Starts a program that speaks in lines of JSON.

    It first prints the names of its operations. It acknowledges each job, and runs the round after one more line.
    """
    process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    stack.callback(process.kill)

    def receive() -> str:
        assert process.stdout is not None
        if line := process.stdout.readline():
            return str(line)
        raise RuntimeError(f"{' '.join(command)} has ended")

    def ask(message: object) -> str:
        print(json.dumps(message), file=process.stdin, flush=True)
        return receive()

    def run() -> tuple[int, int]:
        calls, total = json.loads(ask("start"))
        return calls, total

    def prepare(job: Job) -> Round:
        ask(vars(job))
        return run

    return Driver(store, json.loads(receive()), prepare, process.pid)
