"""The connections and the helpers that both backends use."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import cast

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from .. import _url
from .._blocking import Client, connect
from ..errors import LatitudeError, UnknownOutcomeError
from ..ops import Operation
from ..results import Entry, Level, Written

# A blocked session fails only at the timeout, so it is short.
_TIMEOUT_SECONDS = 2.0
# The least timeout for creating a keyspace, which waits for elections.
_CREATE_SECONDS = 10.0
_TTL_SECONDS_MAX = 3650 * 86400


@dataclass(slots=True)
class Keyspace:
    """The handle that all threads and tasks of a process share. Django makes a backend for each of them."""

    db: Client


_keyspaces: dict[tuple[str, str], Keyspace] = {}


def timeout() -> float:
    return float(getattr(settings, "LATITUDE_TIMEOUT", _TIMEOUT_SECONDS))


def keyspace(url: str, default_name: str, level: Level | None = None) -> Keyspace:
    """Connects at the first call that needs the keyspace, so that a site starts while the database is down.

    `level` overrides that of the URL. Without either, calls are causal.
    """
    if known := _keyspaces.get((url, default_name)):
        return known
    # No lock: during an outage, each thread would wait for the timeouts of all earlier ones.
    opened = Keyspace(_open(url, default_name, level))
    known = _keyspaces.setdefault((url, default_name), opened)
    if known is not opened:
        opened.db.close()
    return known


def _open(url: str, default_name: str, level: Level | None) -> Client:
    parsed = _url.parse(url, None)
    name = parsed.keyspace or default_name
    if name == "default":
        raise ImproperlyConfigured(f"Django needs its own keyspace: remove /default from the URL to use {default_name}")
    client = connect(url, timeout=timeout())
    try:
        client.ensure_keyspace(name, default_level="causal", timeout=max(timeout(), _CREATE_SECONDS))
    except BaseException:
        client.close()
        raise
    return client.keyspace(name, level=level or cast(Level, parsed.level or "causal"))


def ttl(seconds: float | None) -> float | None:
    """None stands for no expiry, and replaces a time that the nodes would reject as too long."""
    return None if seconds is None or seconds > _TTL_SECONDS_MAX else seconds


def run_all(db: Client, operations: Iterable[Operation]) -> list[Entry | Written]:
    """Runs a batch, and raises if an operation fails."""
    results = db.batch(operations)
    raise_worst(result for result in results if isinstance(result, LatitudeError))
    return [result for result in results if not isinstance(result, LatitudeError)]


def raise_worst(errors: Iterable[LatitudeError]) -> None:
    """Prefers an error that a new session can cure, and then one that may hide a write."""
    worst = max(errors, key=lambda error: (error.blocks_session, isinstance(error, UnknownOutcomeError)), default=None)
    if worst is not None:
        raise worst
