"""The asyncio SDK, and that of redis-py."""

import asyncio
import contextlib
import functools
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import redis.asyncio

from latitude import aio, ops

from .driver import Driver
from .features import Job
from .python import LOCK_SECONDS, POLL_SECONDS, RATE, correct, found, streamed
from .stores import Latitude, Redis, Store

type Operation = Callable[[Job], Awaitable[int]]


def _driver(runner: asyncio.Runner, store: Store, operations: Mapping[str, Operation]) -> Driver:
    async def repeat(job: Job, until: float) -> list[int]:
        results = [await operations[job.feature](job)]
        while time.monotonic() < until:
            results.append(await operations[job.feature](job))
        return results

    async def run(job: Job) -> tuple[int, int]:
        until = time.monotonic() + job.seconds
        results = await asyncio.gather(*(repeat(job, until) for _ in range(job.callers)))
        return sum(map(len, results)), sum(map(sum, results))

    return Driver(store, operations, lambda job: lambda: runner.run(run(job)))


def _then[T](call: Callable[[Job], Awaitable[T]], count: Callable[[Job, T], int]) -> Operation:
    async def operation(job: Job) -> int:
        return count(job, await call(job))

    return operation


def _succeeds(call: Callable[[Job], Awaitable[object]]) -> Operation:
    return _then(call, lambda _, result: bool(result))


def ours(stack: contextlib.ExitStack, store: Latitude) -> Driver:
    runner = stack.enter_context(asyncio.Runner())
    client = runner.run(aio.connect(store.url, timeout=60))
    stack.callback(client.close)
    db = functools.cache(client.keyspace)

    async def batch(job: Job) -> int:
        return sum(map(bool, await db(job.keyspace).batch(ops.put(key, job.value) for key in job.keys)))

    async def scan(job: Job) -> int:
        return found(job, [entry async for entry in db(job.keyspace).scan(job.prefix)])

    async def transaction(job: Job) -> int:
        handle = db(job.keyspace)

        async def rewrite(tx: aio.Transaction) -> int:
            entries = await tx.get_many(handle, job.keys)
            for key in job.keys:
                tx.put(handle, key, job.value)
            return sum(map(bool, entries))

        return await handle.transaction(rewrite)

    async def lock(job: Job) -> int:
        async with await client.lock(job.key, ttl=LOCK_SECONDS) as guard:
            return guard.held

    async def read(job: Job, opening: Awaitable[aio.Watch]) -> int:
        with contextlib.closing(await opening) as watch:
            return found(job, [await anext(watch) for _ in job.keys])

    return _driver(
        runner,
        store,
        {
            "get": _then(lambda job: db(job.keyspace).get(job.key), lambda job, entry: found(job, [entry])),
            "put": _succeeds(lambda job: db(job.keyspace).put(job.key, job.value)),
            "keep_expiry": _succeeds(lambda job: db(job.keyspace).put(job.key, job.value, keep_expiry=True)),
            "batch": batch,
            "get_many": _then(lambda job: db(job.keyspace).get_many(job.keys), found),
            "scan": scan,
            "transaction": transaction,
            "counter_add": _succeeds(lambda job: db(job.keyspace).add(job.key, 1)),
            "register_add": _succeeds(lambda job: db(job.keyspace).add(job.key, 1)),
            "contains": lambda job: db(job.keyspace).set_contains(job.key, job.elements[-1]),
            "lock": lock,
            "rate_limit": _then(lambda job: db(job.keyspace).take(job.key, RATE), lambda _, taken: taken.allowed),
            "watch": lambda job: read(job, db(job.keyspace).watch(job.prefix, initial=True)),
            "every_change": lambda job: read(
                job, db(job.keyspace).watch(job.prefix, position=job.position, every_change=True)
            ),
            "delete_prefix": lambda job: db(job.keyspace).delete_prefix(job.prefix),
        },
    )


def peer(stack: contextlib.ExitStack, store: Redis) -> Driver:
    runner = stack.enter_context(asyncio.Runner())
    db: Any = redis.asyncio.Redis.from_url(store.url)
    stack.callback(lambda: runner.run(db.aclose()))

    async def put_all(job: Job, pipeline: Any) -> int:
        for key in job.keys:
            pipeline.set(key, job.value)
        return sum(await pipeline.execute())

    async def scan(job: Job) -> int:
        return correct(job, await db.mget(await db.zrange(job.prefix, 0, -1)))

    async def transaction(job: Job) -> int:
        async with db.pipeline() as pipeline:
            await pipeline.watch(*job.keys)
            await pipeline.mget(job.keys)
            pipeline.multi()
            return await put_all(job, pipeline)

    async def lock(job: Job) -> int:
        async with db.lock(f"{job.prefix}lock", timeout=LOCK_SECONDS, sleep=POLL_SECONDS):
            return 1

    async def take(job: Job) -> int:
        key = f"{job.prefix}taken"
        return int((await db.pipeline().incr(key).expire(key, 1, nx=True).execute())[0] <= RATE)

    async def delete_prefix(job: Job) -> int:
        return int(await db.delete(job.prefix, *await db.zrange(job.prefix, 0, -1))) - 1

    watch = _then(lambda job: db.xrange(f"{job.prefix}changes"), streamed)
    return _driver(
        runner,
        store,
        {
            "get": _then(lambda job: db.get(job.key), lambda job, value: correct(job, [value])),
            "put": lambda job: db.set(job.key, job.value),
            "keep_expiry": lambda job: db.set(job.key, job.value, keepttl=True),
            "batch": lambda job: put_all(job, db.pipeline(transaction=False)),
            "get_many": _then(lambda job: db.mget(job.keys), correct),
            "scan": scan,
            "transaction": transaction,
            "counter_add": _succeeds(lambda job: db.incr(job.key)),
            "register_add": _succeeds(lambda job: db.incr(job.key)),
            "contains": lambda job: db.sismember(job.key, job.elements[-1]),
            "lock": lock,
            "rate_limit": take,
            "watch": watch,
            "every_change": watch,
            "delete_prefix": delete_prefix,
        },
    )
