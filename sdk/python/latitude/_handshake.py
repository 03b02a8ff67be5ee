"""Handshakes outside gRPC, which neither checks a revocation list nor reports why TLS has failed."""

import functools
import queue
import socket
import ssl
from collections.abc import Callable
from typing import Any

from . import _background, _revocation
from ._revocation import CertificateId

# The start of HTTP/2, with empty settings. A node replies to it.
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
_TLS_ALERT = b"\x15"
# The delay before the next address of a name is tried, as in gRPC.
_STAGGER_SECONDS = 0.25

_OTHER_CA = "its certificate is signed by another authority than `ca`, or its file lacks an intermediate certificate"
_NOT_FOR_HOST = "its certificate is not for {host}: issue it with that host"
_OURS_OF_OTHER_CA = "it reports that another authority signed our certificate"
_NO_TLS = "it does not speak TLS: is it a node without --certs?"
# By OpenSSL's verification code, or else by its reason.
_CAUSES: dict[int | str, str] = {
    **dict.fromkeys((2, 7, 18, 19, 20, 21), _OTHER_CA),
    9: "its certificate is not valid yet: the clock of this machine, or of the one that issued it, is wrong",
    10: "its certificate has expired, or the clock of this machine is wrong",
    62: _NOT_FOR_HOST,
    64: _NOT_FOR_HOST,
    "ALERT_CERTIFICATE_EXPIRED": "it reports that our certificate has expired, or is not valid yet",
    "ALERT_CERTIFICATE_REVOKED": "it reports that our certificate is revoked: issue a new one",
    "ALERT_UNKNOWN_CA": _OURS_OF_OTHER_CA,
    "ALERT_DECRYPT_ERROR": _OURS_OF_OTHER_CA,
    "ALERT_ACCESS_DENIED": "it refuses the name in our certificate: a client's has one common name, and not the nodes'",
    "ALERT_UNSUPPORTED_CERTIFICATE": "it refuses our certificate, which lacks the extended key usage clientAuth",
    "WRONG_VERSION_NUMBER": _NO_TLS,
    "RECORD_LAYER_FAILURE": _NO_TLS,
}


class TlsError(OSError):
    """A failed handshake. The message has its cause."""


def certificate_of(
    address: str, context: ssl.SSLContext, revoked: frozenset[CertificateId], seconds: float, *, await_reply: bool
) -> bytes:
    """Checks a node's certificate, and returns it in DER. A node's refusal of ours arrives only with its reply."""

    def shake(plain: socket.socket, host: str) -> bytes:
        try:
            with context.wrap_socket(plain, server_hostname=host) as secure:
                chain = secure.get_unverified_chain()
                if any(_revocation.identify(certificate) in revoked for certificate in chain):
                    raise TlsError("its certificate is revoked: issue a new one")
                if await_reply:
                    secure.sendall(_PREFACE)
                    secure.recv(1)
                return chain[0]
        except ssl.SSLEOFError:
            raise ConnectionResetError("the other end closed the connection") from None
        except ssl.SSLError as error:
            key = getattr(error, "verify_code", None) or str(error.reason).removeprefix("SSLV3_").removeprefix("TLSV1_")
            cause = _CAUSES.get(key)
            raise TlsError(cause.format(host=host) if cause else f"TLS failed: {error}") from None

    return _at_any_address(address, seconds, shake)


def expect_plaintext(address: str, seconds: float) -> None:
    """Raises TlsError if the node requires TLS."""

    def greet(plain: socket.socket, _: str) -> None:
        plain.sendall(_PREFACE)
        if plain.recv(1) == _TLS_ALERT:
            raise TlsError("the node speaks TLS: add ?ca=FILE to the URL")

    _at_any_address(address, seconds, greet)


def _at_any_address[T](address: str, seconds: float, use: Callable[[socket.socket, str], T]) -> T:
    """Returns the first success among the addresses of a name. Otherwise raises an OSError, preferably a TlsError."""
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    outcomes: queue.SimpleQueue[T | OSError] = queue.SimpleQueue()

    def attempt(family: int, target: Any) -> None:
        try:
            with socket.socket(family) as plain:
                plain.settimeout(seconds)
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                plain.connect(target)
                outcomes.put(use(plain, host))
        except (OSError, ValueError) as error:
            outcomes.put(error if isinstance(error, OSError) else OSError(str(error)))

    try:
        untried = socket.getaddrinfo(host, int(port), type=socket.SOCK_STREAM)
    except UnicodeError:
        raise OSError(f"{host} is not a host name") from None
    count = len(untried)
    failures: list[OSError] = []
    while len(failures) < count:
        is_last = not untried
        if untried:
            family, _type, _protocol, _name, target = untried.pop(0)
            _background.thread(functools.partial(attempt, family, target)).start()
        try:
            outcome = outcomes.get(timeout=seconds if is_last else _STAGGER_SECONDS)
        except queue.Empty:
            if is_last:
                break
            continue
        if not isinstance(outcome, OSError):
            return outcome
        failures.append(outcome)
    raise max(failures, key=lambda error: isinstance(error, TlsError), default=TimeoutError("no reply in time"))
