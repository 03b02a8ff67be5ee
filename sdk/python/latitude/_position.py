"""The position of a watch, in the text form of the Rust SDK and the command line.

version: u8 | token length: u32 | token | marks | CRC-32C of all bytes before it: u32
"""

import base64
import struct

from .errors import LatitudeError


def _crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc


_TABLE = [_crc_of_byte(byte) for byte in range(256)]


def _checksum(data: bytes) -> bytes:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return struct.pack("<I", crc ^ 0xFFFFFFFF)


def encode(token: bytes, marks: bytes) -> str:
    body = struct.pack("<BI", 1, len(token)) + token + marks
    return base64.urlsafe_b64encode(body + _checksum(body)).decode().rstrip("=")


def decode(text: str) -> tuple[bytes, bytes]:
    """The token and the marks."""
    try:
        data = base64.urlsafe_b64decode(text.strip() + "==") if len(text) < 32 << 20 else b""
        version, length = struct.unpack_from("<BI", data)
        if version == 1 and 5 + length + 4 <= len(data) and _checksum(data[:-4]) == data[-4:]:
            return data[5 : 5 + length], data[5 + length : -4]
    except ValueError, struct.error:
        pass
    raise LatitudeError("POSITION_INVALID", "the position is corrupt or truncated: pass it unchanged")
