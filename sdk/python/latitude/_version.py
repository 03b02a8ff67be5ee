"""The text of a version, as on the command line and in HTTP."""

import re

from ._warn import warn
from .errors import invalid
from .v1.types_pb2 import Version

_COUNTER_BITS = 22
_TEXT = re.compile(r"(\d{1,13})\.(\d{1,7})@(?:n(\d{1,10})|([0-9a-f]{32}))#(\d{1,20})", re.ASCII)


def parse_version(text: str) -> Version:
    """The inverse of `str(version)`. Conditions need the result, because they take any text for a value."""
    if match := _TEXT.fullmatch(text):
        ms, counter, node, sequence = (int(digits or 0) for digits in match.group(1, 2, 3, 5))
        time = ms << _COUNTER_BITS | counter
        if counter < 2**_COUNTER_BITS and node < 2**32 and max(time, sequence) < 2**64:
            if match[4]:
                return Version(time=time, client=bytes.fromhex(match[4]), sequence=sequence)
            return Version(time=time, node=node, sequence=sequence)
    raise invalid(f"{text[:100]!r} is not a version like 91234567.0@n1#0")


def warn_of_text(expected: object) -> None:
    """Warns if the expected value of a condition is the text of a version."""
    if isinstance(expected, str) and _TEXT.fullmatch(expected):
        warn("a condition compares the value with the text of a version: use `latitude.parse_version`")


def _to_text(version: Version) -> str:
    ms, counter = divmod(version.time, 2**_COUNTER_BITS)
    writer = version.client.hex() or f"n{version.node}"
    return f"{ms}.{counter}@{writer}#{version.sequence}"


# Programs use a version as a protobuf message, and such a class allows no subclass.
Version.__str__ = _to_text  # type: ignore[method-assign, assignment]
