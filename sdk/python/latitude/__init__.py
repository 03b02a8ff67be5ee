"""The client of the Latitude key-value database. `latitude.aio` has the same calls for asyncio."""

from . import aio, ops, testing
from ._blocking import Client, Guard, Observer, Transaction, View, Watch, connect
from ._keys import key, parse_key
from ._keyspaces import KeyspaceInfo, KeyspaceSettings, ValueType
from ._options import Defaults, Options
from ._version import parse_version
from .errors import LatitudeError, LatitudeWarning, LockLostError, UnknownOutcomeError
from .results import Aggregate, Entry, Event, Leader, Level, OldValue, Part, Receipt, Taken, Version, Written

DELETE = ops.Delete.DELETE

__all__ = [
    "DELETE",
    "Aggregate",
    "Client",
    "Defaults",
    "Entry",
    "Event",
    "Guard",
    "KeyspaceInfo",
    "KeyspaceSettings",
    "LatitudeError",
    "LatitudeWarning",
    "Leader",
    "Level",
    "LockLostError",
    "Observer",
    "OldValue",
    "Options",
    "Part",
    "Receipt",
    "Taken",
    "Transaction",
    "UnknownOutcomeError",
    "ValueType",
    "Version",
    "View",
    "Watch",
    "Written",
    "aio",
    "connect",
    "key",
    "ops",
    "parse_key",
    "parse_version",
    "testing",
]
