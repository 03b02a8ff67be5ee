"""Django's cache.

An entry has the key `v2/KEY_PREFIX/KEY`. Its value is an integer as decimal text, or a signature and a pickle. Any
other value is a miss, so a client that can write the keyspace cannot run code in the site.
"""

import hashlib
import hmac
import itertools
import pickle
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, cast
from urllib.parse import quote

from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.utils.crypto import salted_hmac

from .. import ops
from .._blocking import Client
from .._wait import now
from .._warn import warn
from ..errors import LatitudeError, UnknownOutcomeError
from ..results import Entry, Written
from . import _shared
from ._shared import raise_worst, run_all

__all__ = ["LatitudeCache"]


_PREFIX = b"v2/"
# That of release 0.6.0, whose pickles have no signature.
_OLD_PREFIX = b"cache/"
_KEY_BYTES_MAX = 4096
_KEY_PREFIX_BYTES_MAX = 256
_INTEGER = re.compile(rb"-?[0-9]{1,19}")
_SIGNATURE_BYTES = 32
# The most keys of one `get_many`.
_KEYS_MAX = 128
_MISSING = object()


class LatitudeCache(BaseCache):
    """The `BACKEND` of a cache whose `LOCATION` is a Latitude URL. `add`, `incr`, `decr` and `clear` need a quorum."""

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        self._url = location
        for option in params.get("OPTIONS", ()):
            warn(
                f"`{option}` in OPTIONS has no effect on LatitudeCache: it evicts nothing, and takes a URL as LOCATION"
            )

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self._name(key, version)
        value = _loads(name, self._read_one(name))
        return default if value is _MISSING else value

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys_by_name = {self._name(key, version): key for key in keys}
        # At other levels, `get_many` reads one moment. A cache needs none, and that can fail where single gets work.
        read = _get_many if self._is_local() else _get_each
        values = ((keys_by_name[name], _loads(name, data)) for name, data in self._read(keys_by_name, read).items())
        return {key: value for key, value in values if value is not _MISSING}

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._has(self._name(key, version))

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
        """Django's own method calls `add`, which fails in a region that is cut off.

        A local write has the birth of its id as its version. So with an id from the time of the miss, the default loses
        to every write since then, also to a delete, and to a write that has not reached this region yet.
        """
        if not self._is_local():
            return super().get_or_set(key, default, timeout, version)
        if (value := self.get(key, _MISSING, version)) is not _MISSING:
            return value
        nodes = _shared.nodes(_shared.keyspace(self._url, "cache").db)
        with nodes.lock:
            missed_at, early_id = now(), nodes.ids.reserve()
        if callable(default):
            default = default()
        if (value := self.get(key, _MISSING, version)) is not _MISSING:
            return value
        name, ttl = self._name(key, version), self._ttl(timeout)
        if ttl is not None and ttl <= 0:
            return default
        # The TTL counts from the birth.
        put = ops.put(name, _dumps(name, default), ttl=None if ttl is None else _shared.ttl(ttl + now() - missed_at))
        put.id.CopyFrom(early_id)
        try:
            self._call(lambda db: run_all(db, [put]))
        except LatitudeError as error:
            if error.reason != "ID_EXPIRED":
                raise
        return default

    def add(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """It is strict, because programs use it as a lock."""
        name, ttl = self._name(key, version), self._ttl(timeout)
        data = _dumps(name, value)
        if ttl is not None and ttl <= 0:
            return not _is_hit(self._call(lambda db: db.get(name, level="strict")))

        def add(db: Client) -> bool:
            if db.put_if_absent(name, data, ttl=ttl):
                return True
            # This read may be local and stale, because the compare-and-set checks it.
            old = db.get(name)
            return old.exists and not _is_hit(old) and db.compare_and_set(name, old.version, data, ttl=ttl).applied

        return self._call(add)

    def touch(self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        ttl = self._ttl(timeout)
        if ttl is not None and ttl <= 0:
            return self.delete(key, version)
        name = self._name(key, version)
        # The node would also extend an entry with a bad signature.
        return self._has(name) and self._call(lambda db: db.persist(name) if ttl is None else db.touch(name, ttl))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """The node adds integers of 64 bits, so their callers never conflict. Other numbers are pickles."""
        name, missing = self._name(key, version), f"Key '{key}' not found"

        def add_here(old: bytes | None) -> bytes:
            if (value := _loads(name, old)) is _MISSING:
                raise ValueError(missing)
            return _dumps(name, value + delta)

        def add(db: Client) -> Any:
            if _is_plain_integer(delta):
                operation = ops.add(name, delta)
                operation.counter_add.must_exist = True
                [result] = self._write(db, [(name, operation)])
                if isinstance(result, Written):
                    if not result.applied:
                        raise ValueError(missing)
                    return result.sum
                assert isinstance(result, LatitudeError)
                if result.reason not in ("TYPE_MISMATCH", "OVERFLOW") or isinstance(result, UnknownOutcomeError):
                    raise result
            return _loads(name, db.update(name, add_here, keep_expiry=True))

        return cast(int, self._call(add))

    def delete(self, key: Any, version: int | None = None) -> bool:
        name = self._name(key, version)
        existed = self._has(name)
        # Also after a miss, because another region may have the key.
        self._delete([name])
        return existed

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self._delete([self._name(key, version) for key in keys])

    def clear(self) -> None:
        """Deletes the entries with this cache's `KEY_PREFIX`. It can miss the latest writes of other processes."""
        self._call(lambda db: db.delete_prefix(self._prefix()))
        _shared.keyspace(self._url, "cache").remember_clear()
        self._call(lambda db: db.delete_prefix(_OLD_PREFIX))

    def _prefix(self) -> bytes:
        """`clear` cannot rely on the key: a `KEY_FUNCTION` or a hash can hide its `KEY_PREFIX`."""
        quoted = quote(str(self.key_prefix), safe="", errors="surrogatepass").encode()
        return _PREFIX + _shorten(quoted, _KEY_PREFIX_BYTES_MAX) + b"/"

    def _name(self, key: Any, version: int | None) -> bytes:
        prefix, rest = self._prefix(), self.make_and_validate_key(key, version).encode(errors="surrogatepass")
        return prefix + _shorten(rest, _KEY_BYTES_MAX - len(prefix))

    def _is_local(self) -> bool:
        return _shared.keyspace(self._url, "cache").level in ("causal", "eventual")

    def _ttl(self, timeout: float | None) -> float | None:
        return _shared.ttl(self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout)

    def _put_all(self, data: Mapping[Any, Any], timeout: float | None, version: int | None) -> dict[Any, LatitudeError]:
        """Returns the errors of the values that are too large. It deletes their keys, which have outdated values."""
        ttl = self._ttl(timeout)
        if ttl is not None and ttl <= 0:
            self.delete_many(data, version)
            return {}
        entries = ((self._name(key, version), value) for key, value in data.items())
        puts = [(name, ops.put(name, _dumps(name, value), ttl=ttl)) for name, value in entries]

        def put(db: Client) -> dict[Any, LatitudeError]:
            results = zip(data, self._write(db, puts), strict=True)
            errors = {key: result for key, result in results if isinstance(result, LatitudeError)}
            raise_worst(error for error in errors.values() if error.reason != "VALUE_TOO_LARGE")
            return errors

        if too_large := self._call(put):
            self.delete_many(too_large, version)
        return too_large

    def _has(self, name: bytes) -> bool:
        return (data := self._read_one(name)) is not None and _is_trusted(name, data)

    def _read_one(self, name: bytes) -> bytes | None:
        return self._read([name], lambda db, _: [db.get(name)]).get(name)

    def _read(
        self, names: Iterable[bytes], read: Callable[[Client, Iterable[bytes]], list[Entry]]
    ) -> dict[bytes, bytes | None]:
        """Omits the values that this process has deleted or replaced, which a new session may still read."""
        keyspace = _shared.keyspace(self._url, "cache")
        # A write that overlaps the read must not turn it into a miss.
        times = {name: keyspace.written_at(name) for name in names}
        entries = self._call(lambda db: keyspace.read_current(db, lambda handle: read(handle, times)))
        return {entry.key: entry.value for entry in entries if entry.version and entry.version.time >= times[entry.key]}

    def _delete(self, names: list[bytes]) -> None:
        def delete(db: Client) -> None:
            results = self._write(db, [(name, ops.delete(name)) for name in names])
            raise_worst(result for result in results if isinstance(result, LatitudeError))

        self._call(delete)

    def _write(self, db: Client, writes: list[tuple[bytes, ops.Operation]]) -> list[Entry | Written | LatitudeError]:
        """Runs a batch, and remembers its versions for `_read`."""
        keyspace = _shared.keyspace(self._url, "cache")
        results = db.batch(operation for _, operation in writes)
        for (name, _), result in zip(writes, results, strict=True):
            keyspace.remember(name, result)
        return results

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
                keyspace.replace_session()
            if isinstance(error, UnknownOutcomeError):
                raise
        return requests(keyspace.db)


def _get_each(db: Client, names: Iterable[bytes]) -> list[Entry]:
    return [entry for entry in run_all(db, map(ops.get, names)) if isinstance(entry, Entry)]


def _get_many(db: Client, names: Iterable[bytes]) -> list[Entry]:
    entries: list[Entry] = []
    for some in itertools.batched(names, _KEYS_MAX, strict=False):
        try:
            entries += db.get_many(some)
        except LatitudeError as error:
            if error.reason != "BATCH_TOO_LARGE":
                raise
            # The values do not fit one reply.
            entries += _get_each(db, some)
    return entries


def _shorten(text: bytes, limit: int) -> bytes:
    # UTF-8 has no byte 0xFF, so a hash never equals another text.
    return text if len(text) <= limit else b"\xff" + hashlib.sha256(text).digest()


def _is_plain_integer(value: Any) -> bool:
    return type(value) is int and -(2**63) <= value < 2**63


def _dumps(name: bytes, value: Any) -> bytes:
    if _is_plain_integer(value):
        return b"%d" % value
    pickled = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    return _signature(name, pickled, settings.SECRET_KEY) + pickled


def _loads(name: bytes, data: bytes | None) -> Any:
    """Returns `_MISSING` for a miss."""
    if data is None or not _is_trusted(name, data):
        return _MISSING
    return int(data) if _INTEGER.fullmatch(data) else pickle.loads(data[_SIGNATURE_BYTES:])


def _is_hit(entry: Entry) -> bool:
    return (data := entry.value) is not None and _is_trusted(entry.key, data)


def _is_trusted(name: bytes, data: bytes) -> bool:
    if _INTEGER.fullmatch(data):
        return True
    signature, pickled = data[:_SIGNATURE_BYTES], data[_SIGNATURE_BYTES:]
    secrets = settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS
    return any(hmac.compare_digest(signature, _signature(name, pickled, secret)) for secret in secrets)


def _signature(name: bytes, pickled: bytes, secret: str | bytes) -> bytes:
    """It covers the key, so that nobody can copy one user's entry to the key of another."""
    signed = b"%d:%b%b" % (len(name), name, pickled)
    return salted_hmac("latitude.django.cache", signed, secret, algorithm="sha256").digest()
