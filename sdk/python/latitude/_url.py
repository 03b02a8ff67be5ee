"""Connection URLs. No error quotes a URL, because any part of a malformed one may belong to the password."""

import base64
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote

from ._tls import Certificates
from ._warn import warn
from .errors import invalid

_PARAMETERS = ("level", "region", "ca", "cert", "key")
_HOST = re.compile(r"(\[[0-9a-fA-F:.]+\]|[\w.-]+)(?::([0-9]{1,5}))?")

# The addresses of this process's running fixtures, whose clients ignore exported credentials.
fixture_addresses: set[str] = set()


@dataclass(frozen=True)
class Url:
    """A parsed URL, completed from the environment."""

    seeds: tuple[str, ...]
    keyspace: str
    level: str | None
    region: str
    tls: Certificates | None
    headers: tuple[tuple[str, str], ...] = field(repr=False)


def parse(text: str, token: str | None) -> Url:
    rest = text.strip().removeprefix("latitude://")
    if rest == text.strip():
        raise invalid("write the URL like latitude://ada@eu1:7400,us1:7400/orders?level=causal")
    rest, _, query = rest.partition("?")
    authority, _, keyspace = rest.partition("/")
    login, _, hosts = authority.rpartition("@")
    user, _, password = login.partition(":")
    if "@" in keyspace or (password and not user):
        raise invalid("write USER:PASSWORD@ before the hosts, with %2F for `/` and %3F for `?`")
    given: dict[str, str] = {}
    for name, _, value in (parameter.partition("=") for parameter in query.split("&") if parameter):
        if name not in _PARAMETERS:
            raise invalid("the parameters of a URL are level, region, ca, cert and key")
        if name in given or not value:
            raise invalid(f"`{name}` needs exactly one value")
        given[name] = unquote(value)
    seeds = tuple(dict.fromkeys(_seed(host) for host in hosts.split(",")))
    exported: Mapping[str, str] = {} if fixture_addresses.issuperset(seeds) else os.environ
    tls = _tls(*(given.get(name) or exported.get(f"LATITUDE_{name.upper()}") for name in ("ca", "cert", "key")))
    header = _authorization(unquote(user), unquote(password), token, exported)
    if header and tls is None:
        raise invalid("passwords and tokens are sent only over TLS: add ?ca=FILE to the URL")
    headers = (("authorization", header),) if header else ()
    return Url(seeds, unquote(keyspace.rstrip("/")), given.get("level"), given.get("region", ""), tls, headers)


def _seed(host: str) -> str:
    found = _HOST.fullmatch(host)
    if found is None or not 0 < int(found[2] or 7400) < 65536:
        raise invalid("write the hosts of the URL as HOST or HOST:PORT, separated by commas")
    return f"{found[1]}:{found[2] or 7400}"


def _authorization(user: str, password: str, token: str | None, exported: Mapping[str, str]) -> str | None:
    if user:
        if token:
            warn("`token` has no effect on `connect`, because the URL has a user")
        password = password or exported.get("LATITUDE_PASSWORD", "")
        if not password:
            raise invalid("the user has no password: set LATITUDE_PASSWORD")
        return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
    token = (token or exported.get("LATITUDE_TOKEN", "")).strip()
    if not (token.isascii() and token.isprintable()):
        raise invalid("the login token contains invalid characters")
    return f"Bearer {token}" if token else None


def _tls(ca: str | None, cert: str | None, key: str | None) -> Certificates | None:
    if cert and not ca:
        raise invalid("`cert` needs `ca`, the CA certificate of the cluster")
    if key and not cert:
        warn("`key` has no effect on `connect` without `cert`")
    return Certificates(ca, cert, key) if ca else None
