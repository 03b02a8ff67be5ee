"""Django's cache, with our backend or with Django's own for Redis."""

import functools
from collections.abc import Callable
from dataclasses import dataclass

from django.conf import settings
from django.core.cache.backends.base import BaseCache
from django.core.cache.backends.redis import RedisCache

from latitude.django.cache import LatitudeCache

from .driver import Driver, blocking
from .features import Feature, Job
from .stores import TTL_SECONDS, Latitude, Redis, Server

settings.configure(SECRET_KEY="only for the benchmark", LATITUDE_TIMEOUT=60)


@dataclass(frozen=True)
class _Cache:
    """A cache encodes its keys and values, so it also prepares and reads its own data."""

    server: Server
    of: Callable[[str], BaseCache]

    def fill(self, feature: Feature, job: Job) -> str:
        self.of(job.keyspace).set_many(dict.fromkeys(job.keys, int(job.value) if job.value.isdigit() else job.value))
        return ""

    def values(self, feature: Feature, job: Job) -> list[str]:
        return [str(value) for value in self.of(job.keyspace).get_many(job.keys).values()]


def ours(store: Latitude) -> Driver:
    def backend(keyspace: str) -> BaseCache:
        store.db.ensure_keyspace(keyspace)
        return LatitudeCache(f"{store.url}/{keyspace}", {"TIMEOUT": TTL_SECONDS})

    return _driver(store.server, backend)


def peer(store: Redis) -> Driver:
    # `clear` empties a whole database.
    backend = RedisCache(f"{store.url}/1", {"TIMEOUT": TTL_SECONDS})
    return _driver(store.server, lambda _: backend)


def _driver(server: Server, backend: Callable[[str], BaseCache]) -> Driver:
    cache = functools.cache(backend)

    def put(job: Job) -> int:
        cache(job.keyspace).set(job.key, job.value)
        return 1

    def clear(job: Job) -> int:
        cache(job.keyspace).clear()
        return len(job.keys)

    return blocking(
        _Cache(server, cache),
        {
            "get": lambda job: cache(job.keyspace).get(job.key) == job.value,
            "put": put,
            "batch": lambda job: len(job.keys) - len(cache(job.keyspace).set_many(dict.fromkeys(job.keys, job.value))),
            "get_many": lambda job: list(cache(job.keyspace).get_many(job.keys).values()).count(job.value),
            "register_add": lambda job: cache(job.keyspace).incr(job.key) > 0,
            "delete_prefix": clear,
        },
    )
