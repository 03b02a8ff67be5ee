"""Certificate files. Each new connection reads them, so a renewal or a revocation needs no restart.

gRPC takes no revocation list. So with a list, the client first checks the node in a handshake of its own. gRPC then
gets the checked certificates of that address as its only roots, and so cannot talk to another node.
"""

import contextlib
import secrets
import ssl
from dataclasses import dataclass, field
from pathlib import Path

import grpc

from . import _handshake, _revocation, _wait
from .errors import LatitudeError, invalid

_LIST_BYTES_MAX = 16 << 20
# The checked certificates that are kept for one address. A balancer has one for each of its nodes.
_CHECKED_MAX = 256
# The time limit of the handshake before a connection. gRPC has the same.
_CHECK_SECONDS = 20.0


@dataclass(frozen=True)
class Trust:
    """One state of the files."""

    # The CA, and optionally the key and the certificate.
    contents: list[bytes] = field(repr=False)
    context: ssl.SSLContext
    list_file: bytes | None
    revoked: frozenset[_revocation.CertificateId]
    checked: dict[str, tuple[str, ...]] = field(default_factory=dict)

    @property
    def has_list(self) -> bool:
        return self.list_file is not None

    def credentials(self, address: str) -> grpc.ChannelCredentials:
        """With a list, this waits for a handshake, and raises an OSError if that fails."""
        roots, *identity = self.contents
        if self.has_list:
            roots = "".join(self._check(address, _CHECK_SECONDS, await_reply=False)).encode()
        return grpc.ssl_channel_credentials(roots, *identity)

    def repeat_handshake(self, address: str, seconds: float) -> None:
        """Raises the cause of a failed connection. Behind a balancer, it also checks further nodes."""
        # The handshakes that may find no new node. With a fixed number, a round robin could send every attempt of
        # gRPC to the same node.
        fruitless = 1 + secrets.randbelow(2) if self.has_list else 1
        until, refusal = _wait.now() + seconds, None
        while fruitless and (left := until - _wait.now()) > 0:
            known = self.checked.get(address, ())
            try:
                is_new = self._check(address, left, await_reply=True)[0] not in known
            except _handshake.TlsError as error:
                refusal, is_new = error, False
            if not (is_new and self.has_list):
                fruitless -= 1
        if refusal:
            raise refusal

    def _check(self, address: str, seconds: float, *, await_reply: bool) -> tuple[str, ...]:
        """Returns the checked certificates of the address, the latest first."""
        der = _handshake.certificate_of(address, self.context, self.revoked, seconds, await_reply=await_reply)
        # Of two concurrent checks, one may be lost here. A later handshake repeats it.
        known = dict.fromkeys((ssl.DER_cert_to_PEM_cert(der), *self.checked.get(address, ())))
        self.checked[address] = roots = tuple(known)[:_CHECKED_MAX]
        return roots


class Certificates:
    def __init__(self, ca: str, cert: str | None, key: str | None) -> None:
        names = (ca, key or Path(cert).with_suffix(".key"), cert) if cert else (ca,)
        # The process may change its directory, and a renewal may replace symbolic links.
        self._files = [Path(name).absolute() for name in names]
        contents = self._read()
        self._trust = Trust(contents, self._context(), *self._list(None))

    def current(self) -> Trust:
        """Uses the last valid files, because a certificate and its key are not replaced at the same moment."""
        old = self._trust
        contents, context, list_file, revoked = old.contents, old.context, old.list_file, old.revoked
        with contextlib.suppress(LatitudeError):
            if (found := self._read()) != contents:
                contents, context = found, self._context()
        with contextlib.suppress(LatitudeError):
            list_file, revoked = self._list(old)
        if (contents, list_file) == (old.contents, old.list_file):
            return old
        self._trust = trust = Trust(contents, context, list_file, revoked)
        return trust

    def _read(self) -> list[bytes]:
        try:
            return [file.read_bytes() for file in self._files]
        except OSError as error:
            raise self._unusable(error) from None

    def _context(self) -> ssl.SSLContext:
        """Also validates the files: gRPC reports a wrong one only as a failed connection."""
        ca, *identity = self._files
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.set_alpn_protocols(["h2"])
        try:
            context.load_verify_locations(ca)
            if identity:
                key, cert = identity
                context.load_cert_chain(cert, key, password="")
        except OSError as error:
            raise self._unusable(error) from None
        return context

    def _list(self, old: Trust | None) -> tuple[bytes | None, frozenset[_revocation.CertificateId]]:
        path = self._files[0].with_suffix(".crl")
        try:
            with path.open("rb") as file:
                found = file.read(_LIST_BYTES_MAX + 1)
            if len(found) > _LIST_BYTES_MAX:
                raise invalid(f"cannot load {path}: it is larger than {_LIST_BYTES_MAX >> 20} MiB")
            return found, old.revoked if old and found == old.list_file else _revocation.parse(found)
        except FileNotFoundError:
            return None, frozenset()
        except OSError as error:
            raise invalid(f"cannot load {path}: {error}") from None
        except ValueError:
            raise invalid(f"cannot load {path}: it is damaged, or is not a revocation list: copy it again") from None

    def _unusable(self, error: OSError) -> LatitudeError:
        return invalid(f"cannot load {', '.join(map(str, self._files))}: {error}")
