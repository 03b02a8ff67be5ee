"""Readable keys made of parts. `sdk/key-vectors.json` has the examples that all SDKs share."""

import contextlib
import re

from .errors import LatitudeError, invalid
from .ops import Data, encode

_INTEGER = re.compile("~([a-zA-Z])([0-9]{1,20})")
_COMPLEMENT = str.maketrans("0123456789", "9876543210")


def key(*parts: str | int) -> str:
    """A key, or the prefix of all keys that have more parts: `key("acme", 42)` is `acme/~b42/`.

    Integers sort by value. They have 64 bits, with or without a sign.
    """
    return "".join(f"{_encode_part(part)}/" for part in parts)


def parse_key(encoded: Data) -> tuple[str | int, ...]:
    """The parts of a result of `key`. It raises ARGUMENT_INVALID for any other key."""
    with contextlib.suppress(UnicodeError, LatitudeError):
        text = encode(encoded).decode()
        parts = tuple(map(_decode_part, text.split("/")[:-1]))
        # Each list of parts has one encoding, so this rejects every wrong length, escape and ending.
        if key(*parts) == text:
            return parts
    raise invalid(f"{encoded!r} was not made by `key`, so it has no parts")


def _encode_part(part: str | int) -> str:
    if isinstance(part, str):
        return part.replace("~", "~7E").replace("/", "~2F")
    if isinstance(part, bool) or not isinstance(part, int):
        raise TypeError(f"a part of a key must be text or an integer, not {type(part).__name__}")
    if not -(2**63) <= part < 2**64:
        raise invalid("an integer in a key must fit into 64 bits: pass a larger one as text")
    # The letter counts the digits. For a negative number, both run backwards.
    digits = str(abs(part))
    if part < 0:
        return f"~{chr(ord('Z') + 1 - len(digits))}{digits.translate(_COMPLEMENT)}"
    return f"~{chr(ord('a') - 1 + len(digits))}{digits}"


def _decode_part(text: str) -> str | int:
    if match := _INTEGER.fullmatch(text):
        letter, digits = match.groups()
        return int(digits) if letter.islower() else -int(digits.translate(_COMPLEMENT))
    return text.replace("~2F", "/").replace("~7E", "~")
