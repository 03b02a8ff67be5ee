"""Operations for batches and transactions, and conditions for `commit` and `transact`. Text is encoded as UTF-8."""

import enum
import json
import math
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any

from ._version import warn_of_text
from .errors import invalid
from .results import Entry, Version
from .v1 import latitude_pb2 as pb


class Delete(enum.Enum):
    """`latitude.DELETE` is the result with which the function of `update` deletes its key."""

    DELETE = enum.auto()


Data = bytes | bytearray | memoryview | str
Seconds = float | timedelta
Operation = pb.Command
Condition = pb.Condition


def encode(data: Data) -> bytes:
    """The bytes of a key or a value."""
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytes):
        return data
    if isinstance(data, bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"expected bytes or text, not {type(data).__name__}")


def encode_each(items: Iterable[Data], name: str) -> list[bytes]:
    """Rejects a single text, which would count as a list of its characters."""
    if isinstance(items, Data):
        raise invalid(f"`{name}` needs a list")
    return [encode(item) for item in items]


def encode_json(value: Any) -> bytes:
    """Like `json.dumps`, it raises TypeError or ValueError if JSON has no such value."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode()


def milliseconds(seconds: Seconds, name: str) -> int:
    """A positive time, rounded up."""
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    if not isinstance(seconds, str) and 1e9 <= seconds < math.inf:
        cause = f"`{name}` is too long: {seconds!r} looks like a Unix time"
        raise invalid(f"{cause}, so pass the seconds until then, as in `expires_at - time.time()`")
    if isinstance(seconds, str) or not 0 < seconds < 1e9:
        raise invalid(f"`{name}` must be a positive number of seconds or a timedelta, not {seconds!r}")
    return math.ceil(seconds * 1000)


def time_limit(seconds: Seconds | None) -> float:
    """The seconds of a wait. None: no limit."""
    if isinstance(seconds, timedelta):
        return seconds.total_seconds()
    return math.inf if seconds is None else seconds


def _ttl(seconds: Seconds | None) -> int | None:
    return None if seconds is None else milliseconds(seconds, "ttl")


def get(key: Data) -> Operation:
    """Only in a batch."""
    return pb.Command(get=pb.Get(key=encode(key)))


def put(
    key: Data, value: Data, *, ttl: Seconds | None = None, keep_expiry: bool = False, context: bytes = b""
) -> Operation:
    """See `Client.put`."""
    write = pb.Put(key=encode(key), value=encode(value), context=context)
    if keep_expiry:
        return pb.Command(put_keeping_expiry=write, ttl_ms=_ttl(ttl))
    return pb.Command(put=write, ttl_ms=_ttl(ttl))


def delete(key: Data, *, context: bytes = b"") -> Operation:
    """See `Client.delete`."""
    return pb.Command(delete=pb.Delete(key=encode(key), context=context))


def compare_and_set(
    key: Data,
    expected: Data | Version | None,
    new: Data | None,
    *,
    ttl: Seconds | None = None,
    keep_expiry: bool = False,
) -> Operation:
    """Only in a batch."""
    swap = pb.CompareAndSet(key=encode(key), new_value=None if new is None else encode(new))
    if expected is None:
        swap.absent = True
    elif isinstance(expected, Version):
        swap.version.CopyFrom(expected)
    else:
        warn_of_text(expected)
        swap.value = encode(expected)
    if keep_expiry and new is not None:
        return pb.Command(compare_and_set_keeping_expiry=swap, ttl_ms=_ttl(ttl))
    return pb.Command(compare_and_set=swap, ttl_ms=_ttl(ttl))


def add(
    key: Data, amount: int, *, least: int | None = None, most: int | None = None, ttl: Seconds | None = None
) -> Operation:
    """See `Client.add`."""
    return pb.Command(
        counter_add=pb.CounterAdd(key=encode(key), amount=amount, least=least, most=most), ttl_ms=_ttl(ttl)
    )


def reset(key: Data) -> Operation:
    """See `Client.reset`."""
    return pb.Command(counter_reset=pb.CounterReset(key=encode(key)))


def set_add(key: Data, element: Data, *, ttl: Seconds | None = None) -> Operation:
    """See `Client.set_add`."""
    return pb.Command(set_add=pb.SetAdd(key=encode(key), element=encode(element)), ttl_ms=_ttl(ttl))


def set_remove(key: Data, element: Data) -> Operation:
    """See `Client.set_remove`."""
    return pb.Command(set_remove=pb.SetRemove(key=encode(key), element=encode(element)))


def map_put(key: Data, field: Data, value: Data, *, ttl: Seconds | None = None) -> Operation:
    """See `Client.map_put`."""
    return pb.Command(map_put=pb.MapPut(key=encode(key), field=encode(field), value=encode(value)), ttl_ms=_ttl(ttl))


def map_remove(key: Data, field: Data) -> Operation:
    """See `Client.map_remove`."""
    return pb.Command(map_remove=pb.MapRemove(key=encode(key), field=encode(field)))


def enable(key: Data, *, ttl: Seconds | None = None) -> Operation:
    """See `Client.enable`."""
    return pb.Command(flag_enable=pb.FlagEnable(key=encode(key)), ttl_ms=_ttl(ttl))


def disable(key: Data) -> Operation:
    """See `Client.disable`."""
    return pb.Command(flag_disable=pb.FlagDisable(key=encode(key)))


def edit(
    key: Data,
    *,
    add: Iterable[Data] = (),
    put: Mapping[Any, Data] | None = None,
    remove: Iterable[Data] = (),
    report: bool = False,
    ttl: Seconds | None = None,
) -> Operation:
    """See `Client.edit`."""
    fields = [pb.Field(field=encode(field), value=encode(value)) for field, value in (put or {}).items()]
    added, removed = encode_each(add, "add"), encode_each(remove, "remove")
    changes = pb.Edit(key=encode(key), add=added, put=fields, remove=removed, report=report)
    return pb.Command(edit=changes, ttl_ms=_ttl(ttl))


def touch(key: Data, ttl: Seconds) -> Operation:
    """Only in a batch. It is `applied` if the key exists."""
    return pb.Command(touch=pb.Touch(key=encode(key), ttl_ms=milliseconds(ttl, "ttl")))


def persist(key: Data) -> Operation:
    """Only in a batch. It is `applied` if the key exists."""
    return pb.Command(persist=pb.Persist(key=encode(key)))


def exists(key: Data) -> Condition:
    """The key exists."""
    return pb.Condition(key=encode(key), exists=True)


def absent(key: Data) -> Condition:
    """The key does not exist."""
    return pb.Condition(key=encode(key), exists=False)


def equals(key: Data, expected: Data | Version) -> Condition:
    """A register has this value or this version."""
    if isinstance(expected, Version):
        return pb.Condition(key=encode(key), version=expected)
    warn_of_text(expected)
    return pb.Condition(key=encode(key), value=encode(expected))


def unchanged(entry: Entry) -> Condition:
    """A key of any type has not changed since a strict or sequential `get_many`."""
    if not isinstance(entry.raw, pb.GetResult) or (entry.exists and not entry.raw.changed):
        raise invalid("`unchanged` needs an entry from `get_many` at strict or sequential")
    return pb.Condition(key=entry.key, changed=entry.raw.changed)
