"""Django's cache. Values are pickled, so a client that can write the keyspace can run code in the site."""

import hashlib
import pickle
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from .. import ops
from .._blocking import Client
from .._retries import backoff
from .._wait import now
from ..errors import LatitudeError, UnknownOutcomeError
from ..results import Entry
from . import _shared
from ._shared import raise_worst, run_all

__all__ = ["LatitudeCache"]


# `delete_prefix` rejects an empty prefix.
_PREFIX = b"cache/"
_KEY_BYTES_MAX = 4096
_MISSING = object()


class LatitudeCache(BaseCache):
    """The `BACKEND` of a cache whose `LOCATION` is a Latitude URL. `add`, `incr`, `decr` and `clear` need a quorum."""

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        self._url = location

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self._name(key, version)
        value = self._call(lambda db: db.get(name)).value
        return default if value is None else pickle.loads(value)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys_by_name = {self._name(key, version): key for key in keys}
        found = self._call(lambda db: run_all(db, map(ops.get, keys_by_name)))
        entries = (entry for entry in found if isinstance(entry, Entry))
        return {keys_by_name[entry.key]: pickle.loads(entry.value) for entry in entries if entry.value is not None}

    def has_key(self, key: Any, version: int | None = None) -> bool:
        name = self._name(key, version)
        return self._call(lambda db: db.get(name)).exists

    def set(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        raise_worst(self._put_all({key: value}, timeout, version).values())

    def set_many(
        self, data: Mapping[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Returns the keys whose values are too large."""
        return list(self._put_all(data, timeout, version))

    def get_or_set(
        self, key: Any, default: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """Django's own method calls `add`, which fails in a region that is cut off."""
        value = self.get(key, _MISSING, version)
        if value is _MISSING:
            value = default() if callable(default) else default
            self.set(key, value, timeout, version)
        return value

    def add(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """It is strict, because programs use it as a lock."""
        name, data, ttl = self._name(key, version), _dumps(value), self._ttl(timeout)
        if ttl is not None and ttl <= 0:
            return not self._call(lambda db: db.get(name, level="strict"))
        return self._call(lambda db: db.put_if_absent(name, data, ttl=ttl)).applied

    def touch(self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        ttl = self._ttl(timeout)
        if ttl is not None and ttl <= 0:
            return self.delete(key, version)
        name = self._name(key, version)
        return self._call(lambda db: db.persist(name) if ttl is None else db.touch(name, ttl))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        name = self._name(key, version)

        def attempt(db: Client) -> int | None:
            began, old = now(), db.get(name, level="strict")
            if old.value is None:
                raise ValueError(f"Key '{key}' not found")
            new: int = pickle.loads(old.value) + delta
            # A write restarts the TTL. Without the subtraction, steady traffic could keep the key alive forever.
            ttl = None if old.ttl is None else max(old.ttl - (now() - began), 0.001)
            return new if db.compare_and_set(name, old.version, _dumps(new), ttl=_shared.ttl(ttl)) else None

        deadline, failures = now() + _shared.timeout(), 0
        while (result := self._call(attempt)) is None:
            if now() >= deadline:
                raise LatitudeError("DEADLINE_EXCEEDED", "other writes changed the key during every attempt")
            failures += 1
            time.sleep(backoff(failures, 0, first=0.002, most=0.1))
        return result

    def delete(self, key: Any, version: int | None = None) -> bool:
        name = self._name(key, version)
        existed = self._call(lambda db: db.get(name)).exists
        # Also after a miss, because another region may have the key.
        self._call(lambda db: db.delete(name))
        return existed

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        deletes = [ops.delete(self._name(key, version)) for key in keys]
        self._call(lambda db: run_all(db, deletes))

    def clear(self) -> None:
        """Deletes the entries of all caches in the keyspace. It can miss the latest writes of other processes."""
        self._call(lambda db: db.delete_prefix(_PREFIX))

    def _name(self, key: Any, version: int | None) -> bytes:
        name = _PREFIX + self.make_and_validate_key(key, version).encode(errors="surrogatepass")
        # UTF-8 has no byte 0xFF, so a hash never equals another key.
        return name if len(name) <= _KEY_BYTES_MAX else _PREFIX + b"\xff" + hashlib.sha256(name).digest()

    def _ttl(self, timeout: float | None) -> float | None:
        return _shared.ttl(self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout)

    def _put_all(self, data: Mapping[Any, Any], timeout: float | None, version: int | None) -> dict[Any, LatitudeError]:
        """Returns the errors of the values that are too large. It deletes their keys, which have outdated values."""
        ttl = self._ttl(timeout)
        if ttl is not None and ttl <= 0:
            self.delete_many(data, version)
            return {}
        puts = [ops.put(self._name(key, version), _dumps(value), ttl=ttl) for key, value in data.items()]

        def put(db: Client) -> dict[Any, LatitudeError]:
            results = zip(data, db.batch(puts), strict=True)
            errors = {key: result for key, result in results if isinstance(result, LatitudeError)}
            raise_worst(error for error in errors.values() if error.reason != "VALUE_TOO_LARGE")
            return errors

        if too_large := self._call(put):
            self.delete_many(too_large, version)
        return too_large

    def _call[T](self, requests: Callable[[Client], T]) -> T:
        """Sends requests in the Latitude session of the process, and replaces that session if it is blocked.

        One `add` just before a partition can block it, and the client itself would replace it only after 30 s.
        """
        keyspace = _shared.keyspace(self._url, "cache")
        db = keyspace.db
        try:
            return requests(db)
        except LatitudeError as error:
            if not error.blocks_session:
                raise
            if keyspace.db is db:
                keyspace.db = db.session()
            if isinstance(error, UnknownOutcomeError):
                raise
        return requests(keyspace.db)


def _dumps(value: Any) -> bytes:
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
