"""The keys that a session writes during one run of a transaction's function. The run's moment may lack these writes."""

from ._span import Span
from .v1 import latitude_pb2 as pb

# The memory of one run's record. Each entry counts with its length and `_ENTRY_BYTES`.
_RECORD_BYTES_MAX, _ENTRY_BYTES = 1 << 20, 64


class WrittenKeys:
    """A set of keys in bounded memory. It never misses a key. The caller holds the client's lock.

    A full record keeps only prefixes. It then also reports the unwritten keys with those prefixes, which costs the
    transaction a check.
    """

    def __init__(self) -> None:
        # The addresses of the keys, cut to `_length_max`.
        self._prefixes: set[bytes] = set()
        self._length_max: int | None = None
        self._bytes = 0

    def add(self, addresses: list[bytes], *, are_prefixes: bool = False) -> None:
        for address in addresses:
            if are_prefixes:
                self._shorten(len(address[: self._length_max]))
            self._insert(address)
            while self._bytes > _RECORD_BYTES_MAX:
                # Cutting a quarter off the longest entries merges neighbours.
                self._shorten(max(map(len, self._prefixes)) * 3 // 4)

    def has_key(self, keyspace: str, key: bytes) -> bool:
        return _address(keyspace, key)[: self._length_max] in self._prefixes

    def has_key_in(self, keyspace: str, span: Span) -> bool:
        # A cut keeps the order of addresses and raises none. So the prefix of a key in the span is in these bounds.
        start = _address(keyspace, span.start)[: self._length_max]
        end = keyspace.encode() + b"\1" if span.end is None else _address(keyspace, span.end)
        return any(start <= prefix < end for prefix in self._prefixes)

    def _insert(self, address: bytes) -> None:
        if (prefix := address[: self._length_max]) not in self._prefixes:
            self._prefixes.add(prefix)
            self._bytes += len(prefix) + _ENTRY_BYTES

    def _shorten(self, length_max: int) -> None:
        longer, self._prefixes, self._bytes = self._prefixes, set(), 0
        self._length_max = length_max
        for prefix in longer:
            self._insert(prefix)


def addresses_of(write: pb.Command) -> list[bytes]:
    """The keys that a command may change. They exclude those of a transaction's conditions."""
    kind = write.WhichOneof("operation")
    keyspace = write.keyspace or ("locks" if kind in ("lock", "renew_lock", "unlock") else "default")
    if kind == "commit":
        return [_address(item.keyspace or keyspace, _key_of(item.write)) for item in write.commit.writes]
    if kind == "transact":
        return [_address(keyspace, _key_of(item)) for item in write.transact.writes]
    if kind == "delete_prefix":
        return [_address(keyspace, write.delete_prefix.prefix)]
    return [_address(keyspace, _key_of(write))]


def _key_of(write: pb.Command | pb.TransactWrite) -> bytes:
    kind = write.WhichOneof("operation")
    return getattr(write, kind).key if kind else b""


def _address(keyspace: str, key: bytes) -> bytes:
    """Addresses sort by keyspace and then by key, because no keyspace has a zero byte in its name."""
    return keyspace.encode() + b"\0" + key
