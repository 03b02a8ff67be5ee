"""The connections and the helpers that both backends use."""

import re
from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import cast

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from .. import _url
from .._blocking import Client, connect
from .._nodes import Nodes
from .._wait import now
from ..errors import LatitudeError, UnknownOutcomeError
from ..ops import Operation
from ..results import Entry, Level, Written

# A blocked session fails only at the timeout, so it is short.
_TIMEOUT_SECONDS = 2.0
# The least timeout for creating a keyspace, which waits for elections.
_CREATE_SECONDS = 10.0
_TTL_SECONDS_MAX = 3650 * 86400
# A keyspace with such a name exists while its restore is unfinished.
_RESTORE = re.compile(r"restore\.[0-9a-f]{16}")
_WRITTEN_KEYS_MAX = 10_000
# The timeout of a read that proves its replica fresh, and the pause after a failure. In a cut, each such read fails.
_PROOF_SECONDS, _PROOF_PAUSE_SECONDS = 0.5, 5.0


@dataclass(slots=True)
class Keyspace:
    """The handle that all threads and tasks of a process share. Django makes a backend for each of them."""

    db: Client
    name: str
    level: Level
    # The version times of the keys that the cache has written last, by their hashes. The latest write is last.
    _written: OrderedDict[int, int] = field(default_factory=OrderedDict)
    # The newest time of a write that `_written` lacks: an evicted one, or a `clear`.
    _forgotten: int = 0
    # The end of the last blocked session, on the cluster's clock and on this machine's.
    _replaced_time: int = 0
    _replaced_at: float = 0.0
    _next_proof_at: float = 0.0

    def remember(self, key: bytes, result: Entry | Written | LatitudeError) -> None:
        """Takes the result of a write."""
        if isinstance(result, Written) and result.version is not None:
            with nodes(self.db).lock:
                self._written[hash(key)] = max(result.version.time, self.written_at(key))
                self._written.move_to_end(hash(key))
                if len(self._written) > _WRITTEN_KEYS_MAX:
                    self._forgotten = max(self._forgotten, self._written.popitem(last=False)[1])

    def remember_clear(self) -> None:
        with nodes(self.db).lock:
            self._forgotten = max(self._forgotten, nodes(self.db).ids.reserve().birth)

    def written_at(self, key: bytes) -> int:
        """An entry whose version has a lower time has lost to a write of this process."""
        return self._written.get(hash(key), 0)

    def replace_session(self) -> None:
        with nodes(self.db).lock:
            self._replaced_at, self._next_proof_at = now(), now() + _PROOF_PAUSE_SECONDS
            self._replaced_time = nodes(self.db).ids.reserve().birth
        self.db = self.db.session()

    def read_current(self, db: Client, read: Callable[[Client], list[Entry]]) -> list[Entry]:
        """Omits the entries that a forgotten write of an earlier session may have deleted or replaced.

        They return once their replica proves that it has all writes from the time of that session.
        """
        with nodes(db).lock:
            floor, replaced_at = min(self._forgotten, self._replaced_time), self._replaced_at
        entries = read(db)
        current = [entry for entry in entries if not entry.version or entry.version.time >= floor]
        if len(current) < len(entries) and now() >= self._next_proof_at:
            # The bound counts from the time at which the replica serves the read.
            staleness = now() - replaced_at - _PROOF_SECONDS
            try:
                return read(db.keyspace(self.name, max_staleness=staleness, timeout=_PROOF_SECONDS))
            except LatitudeError:
                self._next_proof_at = now() + _PROOF_PAUSE_SECONDS
        return current


_keyspaces: dict[tuple[str, str], Keyspace] = {}
# The id of the first cluster that this process has found at each list of addresses.
_first_clusters: dict[frozenset[str], bytes] = {}


def nodes(db: Client) -> Nodes:
    return db._inner._context.nodes


def timeout() -> float:
    return float(getattr(settings, "LATITUDE_TIMEOUT", _TIMEOUT_SECONDS))


def keyspace(url: str, default_name: str) -> Keyspace:
    """Connects at the first call that needs the keyspace, so that a site starts while the database is down.

    It connects again if all addresses lead to another cluster. Calls are causal, unless the URL has a level.
    """
    old = _keyspaces.get((url, default_name))
    if old and not nodes(old.db).is_replaced:
        return old
    # No lock: during an outage, each thread would wait for the timeouts of all earlier ones.
    opened = _open(url, default_name)
    known = _keyspaces.setdefault((url, default_name), opened)
    if known is old:
        known = _keyspaces[url, default_name] = opened
        old.db.close()
    elif known is not opened:
        opened.db.close()
    return known


def _open(url: str, default_name: str) -> Keyspace:
    parsed = _url.parse(url, None)
    name = parsed.keyspace or default_name
    if name == "default":
        raise ImproperlyConfigured(f"Django needs its own keyspace: remove /default from the URL to use {default_name}")
    client = connect(url, timeout=timeout())
    try:
        cluster = nodes(client).cluster_id
        is_first_cluster = cluster == _first_clusters.setdefault(frozenset(parsed.seeds), cluster)
        _check_restored(client, name, is_first_cluster=is_first_cluster)
        if is_first_cluster:
            client.ensure_keyspace(name, default_level="causal", timeout=max(timeout(), _CREATE_SECONDS))
    except BaseException:
        client.close()
        raise
    level = cast(Level, parsed.level or "causal")
    return Keyspace(client.keyspace(name, level=level), name, level)


def _check_restored(client: Client, name: str, *, is_first_cluster: bool) -> None:
    """Keeps the site out of a restore. Its writes would block the restore, and its misses would log users out."""
    names = [keyspace.name for keyspace in client.list_keyspaces(timeout=max(timeout(), _CREATE_SECONDS))]
    for restore in filter(_RESTORE.fullmatch, names):
        # The restore of another keyspace must not stop the new processes of a running site.
        if not is_first_cluster or name not in names or _is_filling(client, restore, name):
            message = f"the cluster's restore is unfinished: finish it, or drop the keyspace {restore!r}"
            raise LatitudeError("KEYSPACE_UNKNOWN", message)
    if not is_first_cluster and name not in names:
        problem = f"which lacks the keyspace {name!r}: restore or create it"
        raise LatitudeError("KEYSPACE_UNKNOWN", f"the URL now leads to another cluster, {problem}")


def _is_filling(client: Client, restore: str, name: str) -> bool:
    """A restore has a key for each keyspace that it fills. The site may lack the right or the quorum to read it."""
    try:
        return client.session().keyspace(restore).get(name, level="strict").exists
    except LatitudeError:
        return False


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
