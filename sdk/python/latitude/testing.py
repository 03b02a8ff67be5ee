"""Real nodes for the tests of an application. They run the program in `LATITUDE_BIN`, or else `latitude`."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass

from . import _fixture
from ._blocking import connect
from ._url import fixture_addresses
from .errors import invalid

_START_SECONDS = 60


@dataclass(frozen=True, slots=True)
class Node:
    """A cluster of one node on a free loopback port."""

    address: str

    @property
    def url(self) -> str:
        """The argument for `connect`."""
        return f"latitude://{self.address}"


class Cluster:
    """The regions `eu`, `us` and `ap`, with one node each. The leaders are in `us`."""

    def __init__(self, fixture: _fixture.Fixture) -> None:
        self._fixture = fixture
        self._urls: dict[str, str] = fixture.ready["urls"]

    def url(self, region: str) -> str:
        """The argument for `connect` in this region."""
        return self._urls[self._checked(region)]

    def cut(self, region: str) -> None:
        """Cuts a region off from the others, and waits until the nodes have noticed. Its clients still reach it."""
        self._fixture.execute(f"cut {self._checked(region)}")

    def heal(self) -> None:
        """Ends all cuts, and waits until every region serves strict requests."""
        self._fixture.execute("heal")

    def _checked(self, region: str) -> str:
        if region not in self._urls:
            raise invalid(f"unknown region {region!r}: the regions are {', '.join(self._urls)}")
        return region


@contextlib.contextmanager
def node() -> Iterator[Node]:
    """Runs one node during a `with` block. Then it removes the store."""
    command = _program(), "start", "--fixture", "--listen=127.0.0.1:0", "--log-level=off"
    with _fixture.run(*command) as fixture, _registered(fixture.ready["address"]):
        started = Node(fixture.ready["address"])
        with connect(started.url, timeout=_START_SECONDS) as db:
            db.get("ready")
        yield started


@contextlib.contextmanager
def cluster(*, adversary: bool = True) -> Iterator[Cluster]:
    """Runs three regions during a `with` block. The `adversary` delays replication and drops some replies."""
    command = _program(), "playground", "--fixture", *(["--adversary"] if adversary else [])
    with _fixture.run(*command) as fixture, _registered(*fixture.ready["addresses"].values()):
        yield Cluster(fixture)


def _program() -> str:
    return os.environ.get("LATITUDE_BIN") or "latitude"


@contextlib.contextmanager
def _registered(*addresses: str) -> Iterator[None]:
    fixture_addresses.update(addresses)
    try:
        yield
    finally:
        fixture_addresses.difference_update(addresses)
