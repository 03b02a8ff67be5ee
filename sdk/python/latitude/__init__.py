"""The client of the Latitude key-value database. `latitude.aio` has the same calls for asyncio."""

from . import aio, ops
from ._blocking import Client, Guard, Watch, connect
from .aio import Options
from .errors import LatitudeError, LockLostError, UnknownOutcomeError
from .results import Aggregate, Entry, Event, Level, Receipt, Taken, Version, Written

DELETE = ops.Delete.DELETE

__all__ = [
    "DELETE",
    "Aggregate",
    "Client",
    "Entry",
    "Event",
    "Guard",
    "LatitudeError",
    "Level",
    "LockLostError",
    "Options",
    "Receipt",
    "Taken",
    "UnknownOutcomeError",
    "Version",
    "Watch",
    "Written",
    "aio",
    "connect",
    "ops",
]
