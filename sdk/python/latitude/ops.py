"""Operations for `batch` and `transact`, and conditions for `transact`. Text is encoded as UTF-8."""

import enum
import math

from .errors import invalid
from .results import Entry, Version
from .v1 import latitude_pb2 as pb


class Delete(enum.Enum):
    """`latitude.DELETE` is the result with which the function of `update` deletes its key."""

    DELETE = enum.auto()


Data = bytes | str
Operation = pb.Command
Condition = pb.Condition


def encode(data: Data) -> bytes:
    # Protobuf would take None for empty bytes.
    if data is None:
        raise TypeError("expected bytes or text, not None")
    return data.encode() if isinstance(data, str) else data


def milliseconds(seconds: float, name: str) -> int:
    if isinstance(seconds, str) or not 0 < seconds < 1e9:
        raise invalid(f"`{name}` must be a positive number of seconds, not {seconds}")
    return math.ceil(seconds * 1000)


def _ttl(seconds: float | None) -> int | None:
    return None if seconds is None else milliseconds(seconds, "ttl")


def get(key: Data) -> Operation:
    """Only in a batch."""
    return pb.Command(get=pb.Get(key=encode(key)))


def put(key: Data, value: Data, *, ttl: float | None = None, context: bytes = b"") -> Operation:
    return pb.Command(put=pb.Put(key=encode(key), value=encode(value), context=context), ttl_ms=_ttl(ttl))


def delete(key: Data, *, context: bytes = b"") -> Operation:
    return pb.Command(delete=pb.Delete(key=encode(key), context=context))


def compare_and_set(
    key: Data, expected: Data | Version | None, new: Data | None, *, ttl: float | None = None
) -> Operation:
    """Only in a batch."""
    swap = pb.CompareAndSet(key=encode(key), new_value=None if new is None else encode(new))
    if expected is None:
        swap.absent = True
    elif isinstance(expected, Version):
        swap.version.CopyFrom(expected)
    else:
        swap.value = encode(expected)
    return pb.Command(compare_and_set=swap, ttl_ms=_ttl(ttl))


def add(
    key: Data, amount: int, *, least: int | None = None, most: int | None = None, ttl: float | None = None
) -> Operation:
    return pb.Command(
        counter_add=pb.CounterAdd(key=encode(key), amount=amount, least=least, most=most), ttl_ms=_ttl(ttl)
    )


def reset(key: Data) -> Operation:
    return pb.Command(counter_reset=pb.CounterReset(key=encode(key)))


def set_add(key: Data, element: Data, *, ttl: float | None = None) -> Operation:
    return pb.Command(set_add=pb.SetAdd(key=encode(key), element=encode(element)), ttl_ms=_ttl(ttl))


def set_remove(key: Data, element: Data) -> Operation:
    return pb.Command(set_remove=pb.SetRemove(key=encode(key), element=encode(element)))


def map_put(key: Data, field: Data, value: Data, *, ttl: float | None = None) -> Operation:
    return pb.Command(map_put=pb.MapPut(key=encode(key), field=encode(field), value=encode(value)), ttl_ms=_ttl(ttl))


def map_remove(key: Data, field: Data) -> Operation:
    return pb.Command(map_remove=pb.MapRemove(key=encode(key), field=encode(field)))


def enable(key: Data, *, ttl: float | None = None) -> Operation:
    return pb.Command(flag_enable=pb.FlagEnable(key=encode(key)), ttl_ms=_ttl(ttl))


def disable(key: Data) -> Operation:
    return pb.Command(flag_disable=pb.FlagDisable(key=encode(key)))


def exists(key: Data) -> Condition:
    return pb.Condition(key=encode(key), exists=True)


def absent(key: Data) -> Condition:
    return pb.Condition(key=encode(key), exists=False)


def equals(key: Data, expected: Data | Version) -> Condition:
    """A register has this value or this version."""
    if isinstance(expected, Version):
        return pb.Condition(key=encode(key), version=expected)
    return pb.Condition(key=encode(key), value=encode(expected))


def unchanged(entry: Entry) -> Condition:
    """A key of any type has not changed since a strict or sequential `get_many`."""
    if not isinstance(entry.raw, pb.GetResult) or (entry.exists and not entry.raw.changed):
        raise invalid("`unchanged` needs an entry from `get_many` at strict or sequential")
    return pb.Condition(key=entry.key, changed=entry.raw.changed)
