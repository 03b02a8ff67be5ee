"""The blocking Python SDK, and redis-py."""

import functools
import itertools
from collections.abc import Iterable
from typing import Any

import redis

import latitude
from latitude import ops

from .driver import Driver, blocking
from .features import Job
from .stores import Latitude, Redis

# Beyond the rate of any driver.
RATE = 1_000_000
LOCK_SECONDS = 10
# Redis has no waiting for a lock.
POLL_SECONDS = 0.001


def correct(job: Job, values: Iterable[bytes | None]) -> int:
    return list(values).count(job.value.encode())


def found(job: Job, entries: Iterable[latitude.Entry | latitude.Event]) -> int:
    return correct(job, (entry.value for entry in entries))


def streamed(job: Job, entries: Iterable[tuple[bytes, dict[bytes, bytes]]]) -> int:
    return correct(job, (value for _, fields in entries for value in fields.values()))


def ours(store: Latitude) -> Driver:
    db = functools.cache(store.db.keyspace)

    def transaction(job: Job) -> int:
        handle = db(job.keyspace)

        def rewrite(tx: latitude.Transaction) -> int:
            entries = tx.get_many(handle, job.keys)
            for key in job.keys:
                tx.put(handle, key, job.value)
            return sum(map(bool, entries))

        return handle.transaction(rewrite)

    def lock(job: Job) -> int:
        with store.db.lock(job.key, ttl=LOCK_SECONDS) as guard:
            return guard.held

    def read(job: Job, watch: latitude.Watch) -> int:
        with watch:
            return found(job, itertools.islice(watch, len(job.keys)))

    return blocking(
        store,
        {
            "get": lambda job: found(job, [db(job.keyspace).get(job.key)]),
            "put": lambda job: db(job.keyspace).put(job.key, job.value).applied,
            "keep_expiry": lambda job: db(job.keyspace).put(job.key, job.value, keep_expiry=True).applied,
            "batch": lambda job: sum(map(bool, db(job.keyspace).batch(ops.put(key, job.value) for key in job.keys))),
            "get_many": lambda job: found(job, db(job.keyspace).get_many(job.keys)),
            "scan": lambda job: found(job, db(job.keyspace).scan(job.prefix)),
            "transaction": transaction,
            "counter_add": lambda job: db(job.keyspace).add(job.key, 1).applied,
            "register_add": lambda job: db(job.keyspace).add(job.key, 1).applied,
            "contains": lambda job: db(job.keyspace).set_contains(job.key, job.elements[-1]),
            "lock": lock,
            "rate_limit": lambda job: db(job.keyspace).take(job.key, RATE).allowed,
            "watch": lambda job: read(job, db(job.keyspace).watch(job.prefix, initial=True)),
            "every_change": lambda job: read(
                job, db(job.keyspace).watch(job.prefix, position=job.position, every_change=True)
            ),
            "delete_prefix": lambda job: db(job.keyspace).delete_prefix(job.prefix),
        },
    )


def peer(store: Redis) -> Driver:
    db: Any = redis.Redis.from_url(store.url)

    def put_all(job: Job, pipeline: Any) -> int:
        for key in job.keys:
            pipeline.set(key, job.value)
        return sum(pipeline.execute())

    def transaction(job: Job) -> int:
        with db.pipeline() as pipeline:
            pipeline.watch(*job.keys)
            pipeline.mget(job.keys)
            pipeline.multi()
            return put_all(job, pipeline)

    def lock(job: Job) -> int:
        with db.lock(f"{job.prefix}lock", timeout=LOCK_SECONDS, sleep=POLL_SECONDS):
            return 1

    def watch(job: Job) -> int:
        return streamed(job, db.xrange(f"{job.prefix}changes"))

    def take(job: Job) -> int:
        key = f"{job.prefix}taken"
        return int(db.pipeline().incr(key).expire(key, 1, nx=True).execute()[0] <= RATE)

    return blocking(
        store,
        {
            "get": lambda job: correct(job, [db.get(job.key)]),
            "put": lambda job: db.set(job.key, job.value),
            "keep_expiry": lambda job: db.set(job.key, job.value, keepttl=True),
            "batch": lambda job: put_all(job, db.pipeline(transaction=False)),
            "get_many": lambda job: correct(job, db.mget(job.keys)),
            "scan": lambda job: correct(job, db.mget(db.zrange(job.prefix, 0, -1))),
            "transaction": transaction,
            "counter_add": lambda job: db.incr(job.key) > 0,
            "register_add": lambda job: db.incr(job.key) > 0,
            "contains": lambda job: db.sismember(job.key, job.elements[-1]),
            "lock": lock,
            "rate_limit": take,
            "watch": watch,
            "every_change": watch,
            "delete_prefix": lambda job: db.delete(job.prefix, *db.zrange(job.prefix, 0, -1)) - 1,
        },
    )
