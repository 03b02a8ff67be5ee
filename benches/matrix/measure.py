"""Times the cells of the matrix, and checks the result of every round."""

import contextlib
import random
import resource
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from . import aio, build, cache, command, python, web
from .driver import Driver, external
from .features import FEATURES, Effect, Input, Job, operation
from .stores import Etcd, Latitude, Redis, Store

_ROUNDS, _ROUND_SECONDS = 5, 0.04
# A cell ends after three rounds once it has taken this long.
_CELL_SECONDS = 1.0
# A new driver process first runs for this many rounds, because Node.js compiles only hot code.
_COLD_ROUNDS = 25


class Cost(NamedTuple):
    """The seconds for each call, or their ratio."""

    wall: float
    client: float
    server: float


@dataclass(frozen=True)
class Cell:
    feature: str
    interface: str
    input: Input
    ours: Cost
    # A peer, or a feature of our own.
    beside: str | None
    ratio: Cost | None


def cells(
    program: str, redis: str | None, etcd: str | None, features: list[str], interfaces: list[str], *, quick: bool
) -> Iterator[Cell]:
    with contextlib.ExitStack() as stack:
        # The usual directory for temporary files may be in memory, where a sync is free.
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=build.CACHE)))
        stores = (
            Latitude(stack, directory, program),
            Redis(stack, directory, redis) if redis else None,
            Etcd(stack, directory, etcd) if etcd else None,
        )
        drivers = {interface: _drivers(stack, interface, *stores) for interface in interfaces}
        timer = _Timer(quick=quick)
        for feature in features:
            for size in FEATURES[feature].inputs[: 1 if quick else 2]:
                for interface, (ours, peers) in drivers.items():
                    if operation(feature) in ours.operations:
                        try:
                            yield timer.cell(feature, interface, size, ours, peers)
                        except Exception as error:
                            error.add_note(f"in the cell {feature},{interface} with {size}")
                            raise


def _drivers(
    stack: contextlib.ExitStack, interface: str, ours: Latitude, redis: Redis | None, etcd: Etcd | None
) -> tuple[Driver, dict[str, Driver]]:
    """Our driver, and those of the peers in the order of preference."""

    def named[S](name: str, store: S | None, driver: Callable[[S], Driver]) -> dict[str, Driver]:
        return {} if store is None else {name: driver(store)}

    match interface:
        case "python":
            return python.ours(ours), named("Redis", redis, python.peer)
        case "asyncio":
            return aio.ours(stack, ours), named("Redis", redis, lambda store: aio.peer(stack, store))
        case "django":
            return cache.ours(ours), named("Redis", redis, cache.peer)
        case "http":
            return web.ours(ours), named("etcd", etcd, web.peer)
        case "command":
            return command.ours(ours), named("etcd", etcd, command.etcdctl) | named("Redis", redis, command.redis_cli)
    program = build.go() if interface == "go" else build.typescript()

    def start(store: Latitude | Redis) -> Driver:
        return external(stack, store, [*program, store.url])

    return start(ours), named("Redis", redis, start)


class _Timer:
    def __init__(self, *, quick: bool) -> None:
        self._rounds, self._seconds = (1, 0.0) if quick else (_ROUNDS, _ROUND_SECONDS)
        # The jobs whose data is in a store, by keyspace.
        self._filled: dict[tuple[Store, str], Job] = {}
        self._warm: set[int | None] = set()

    def cell(self, feature: str, interface: str, size: Input, ours: Driver, peers: dict[str, Driver]) -> Cell:
        peer = next((name for name, driver in peers.items() if operation(feature) in driver.operations), None)
        baseline, sides = FEATURES[feature].baseline, [(ours, feature)]
        if peer:
            sides.append((peers[peer], feature))
        elif baseline:
            sides.append((ours, baseline))
        # The first round opens connections and fills caches, so it does not count.
        seconds = 0 if FEATURES[feature].is_single else self._seconds
        if seconds:
            for driver, name in sides:
                is_cold = driver.pid is not None and driver.pid not in self._warm
                self._warm.add(driver.pid)
                self._round(driver, name, size, seconds * (_COLD_ROUNDS if is_cold else 1))
        rounds: list[list[Cost]] = []
        until = time.monotonic() + _CELL_SECONDS
        while len(rounds) < self._rounds and (len(rounds) < 3 or time.monotonic() < until):
            order = -1 if len(rounds) % 2 else 1
            rounds.append([self._round(*side, size, seconds) for side in sides[::order]][::order])
        ratio = None
        if len(sides) == 2:
            ratio = _median([Cost(*(a / max(b, 1e-9) for a, b in zip(*costs, strict=True))) for costs in rounds])
        return Cell(feature, interface, size, _median([costs[0] for costs in rounds]), peer or baseline, ratio)

    def _round(self, driver: Driver, name: str, size: Input, seconds: float) -> Cost:
        feature, job = FEATURES[name], replace(self._job(driver.store, name, size), seconds=seconds)
        run = driver.prepare(job)
        before = _clocks(driver)
        calls, total = run()
        after = _clocks(driver)
        expected = {
            Effect.KEEPS: [job.value] * size.keys,
            Effect.WRITES: [job.value] * size.keys,
            Effect.COUNTS: [str(calls)],
            Effect.DELETES: [],
            Effect.INSERTS: job.elements,
        }
        if total != calls * size.keys:
            raise RuntimeError(f"{name} has {total} correct results instead of {calls * size.keys}")
        if feature.effect in expected and driver.store.values(feature, job) != expected[feature.effect]:
            raise RuntimeError(f"{name} has left wrong data")
        return Cost(*((end - start) / calls for start, end in zip(before, after, strict=True)))

    def _job(self, store: Store, name: str, size: Input) -> Job:
        """Prepares the data of a round."""
        feature = FEATURES[name]
        keyspace = f"{name}-{size.keys}-{size.value_bytes}-{size.callers}-{size.elements}"
        if not isinstance(store, Latitude | Redis | Etcd):
            # Django's cache has keys of its own.
            keyspace += "-cache"
        job = self._filled.get((store, keyspace))
        if job is None or feature.effect in (Effect.COUNTS, Effect.DELETES, Effect.INSERTS):
            job = Job(
                feature=operation(name),
                keyspace=keyspace,
                prefix=f"{keyspace}/",
                keys=[f"{keyspace}/{number:06}" for number in range(size.keys)],
                value="0" if feature.effect is Effect.COUNTS else _value(size),
                elements=[f"element-{number:06}" for number in range(size.elements if feature.type == "set" else 0)],
                callers=size.callers,
            )
            job = self._filled[store, keyspace] = replace(job, position=store.fill(feature, job))
        return replace(job, value=_value(size)) if feature.effect is Effect.WRITES else job


def _value(size: Input) -> str:
    return "v" + random.randbytes(size.value_bytes // 2).hex()[1:]


def _clocks(driver: Driver) -> Cost:
    if driver.pid is None:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        client = time.process_time() + children.ru_utime + children.ru_stime
    else:
        client = _cpu_seconds(driver.pid)
    return Cost(time.perf_counter(), client, _cpu_seconds(driver.store.server.pid))


def _cpu_seconds(pid: int) -> float:
    """Reads the clock that `clock_getcpuclockid` returns on Linux. The times in /proc have steps of 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)


def _median(costs: list[Cost]) -> Cost:
    return Cost(*map(statistics.median, zip(*costs, strict=True)))
