"""Certificate revocation lists (RFC 5280).

They are matched here, because OpenSSL rejects all certificates of a CA whose list is missing or past its `nextUpdate`.
A list is trusted like the CA file beside it.
"""

import base64
import re
from typing import NamedTuple

_INTEGER, _SEQUENCE, _VERSION = 0x02, 0x30, 0xA0
_TIMES = (0x17, 0x18)
_BEGIN = b"-----BEGIN X509 CRL-----"
_PEM = re.compile(_BEGIN + rb"([^-]*)-----END X509 CRL-----")


class CertificateId(NamedTuple):
    issuer: bytes
    serial: int


class _Element(NamedTuple):
    tag: int
    content: bytes


def parse(file: bytes) -> frozenset[CertificateId]:
    """The revoked certificates of one list in DER, or of several in PEM. Raises ValueError if the file is damaged."""
    blocks = _PEM.findall(file)
    if len(blocks) != file.count(_BEGIN):
        raise ValueError("a list has no end")
    lists = [base64.b64decode(block) for block in blocks] or [file]
    return frozenset(revoked for der in lists for revoked in _revoked(der))


def identify(certificate: bytes) -> CertificateId:
    """Takes a certificate in DER."""
    serial, _, issuer, *_ = _signed_fields(certificate, _VERSION)
    return CertificateId(issuer.content, int.from_bytes(serial.content))


def _revoked(der: bytes) -> list[CertificateId]:
    _, issuer, this_update, *rest = _signed_fields(der, _INTEGER)
    if this_update.tag not in _TIMES:
        raise ValueError("it is not a revocation list")
    entries = (entry for field in rest if field.tag == _SEQUENCE for entry in _elements(field.content))
    return [CertificateId(issuer.content, int.from_bytes(_first(entry.content))) for entry in entries]


def _signed_fields(der: bytes, version_tag: int) -> list[_Element]:
    """The fields of a certificate or a list, without the optional version."""
    first, *rest = _elements(_first(_first(der)))
    return rest if first.tag == version_tag else [first, *rest]


def _first(der: bytes) -> bytes:
    first, *_ = _elements(der)
    return first.content


def _elements(der: bytes) -> list[_Element]:
    elements, at = [], 0
    while at < len(der):
        tag, length = der[at : at + 2]
        at += 2
        if length >= 0x80:
            length, at = int.from_bytes(der[at : at + length - 0x80]), at + length - 0x80
        if at + length > len(der):
            raise ValueError("it ends within an element")
        elements.append(_Element(tag, der[at : at + length]))
        at += length
    return elements
