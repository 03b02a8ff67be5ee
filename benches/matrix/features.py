"""The rows and columns of the matrix."""

import enum
from dataclasses import dataclass
from typing import Literal

INTERFACES = {
    "python": "Python",
    "asyncio": "asyncio",
    "typescript": "TypeScript",
    "go": "Go",
    "django": "Django's cache",
    "http": "HTTP",
    "command": "command line",
}

type ValueType = Literal["register", "counter", "set"]


@dataclass(frozen=True)
class Input:
    keys: int = 1
    value_bytes: int = 100
    callers: int = 1
    elements: int = 0


class Effect(enum.Enum):
    """The state of the keys after a round."""

    NONE = enum.auto()
    KEEPS = enum.auto()
    WRITES = enum.auto()
    COUNTS = enum.auto()
    DELETES = enum.auto()
    INSERTS = enum.auto()


@dataclass(frozen=True)
class Feature:
    label: str
    inputs: tuple[Input, Input]
    effect: Effect = Effect.NONE
    # Our own feature that takes the place of a peer, where no peer has this one.
    baseline: str | None = None
    type: ValueType = "register"
    # A call uses up its data or its names, so a round has only one.
    is_single: bool = False
    expires: bool = False
    keeps_changes: bool = False


@dataclass(frozen=True)
class Job:
    """One round of a feature. Each call must return the number of `keys`, or that of the correct values it has read."""

    feature: str
    keyspace: str
    # The keys begin with it. Redis has no ordered scan, so it keeps them in a sorted set of this name.
    prefix: str
    keys: list[str]
    value: str
    elements: list[str]
    callers: int
    # Each caller repeats its call for this time, and makes at least one.
    seconds: float = 0
    # Where a watch of every change begins.
    position: str = ""

    @property
    def key(self) -> str:
        return self.keys[0]


_VALUES = Input(), Input(value_bytes=1_000_000)
_CALLERS = Input(), Input(callers=16)
_FEW_KEYS = Input(keys=2), Input(keys=100)
_BATCHES = Input(keys=10), Input(keys=1000)
_ROWS = Input(keys=100), Input(keys=10_000)

FEATURES = {
    "get": Feature("get", _VALUES),
    "gets": Feature("concurrent gets", (Input(callers=4), Input(callers=64))),
    "put": Feature("put", _VALUES, Effect.WRITES),
    "keep_expiry": Feature("put that keeps the expiry", _VALUES, Effect.WRITES, "put", expires=True),
    "batch": Feature("batch of puts", _BATCHES, Effect.WRITES),
    "get_many": Feature("`get_many`", _FEW_KEYS),
    "scan": Feature("scan", _ROWS),
    "transaction": Feature("transaction", _FEW_KEYS, Effect.WRITES),
    "counter_add": Feature("add to a counter", _CALLERS, Effect.COUNTS, "put", "counter"),
    "register_add": Feature("add to a register", _CALLERS, Effect.COUNTS, "put"),
    "contains": Feature("`contains`", (Input(elements=10), Input(elements=50_000)), Effect.NONE, "get", "set"),
    "set_add": Feature("`set add`", (Input(elements=10), Input(elements=5000)), Effect.INSERTS, None, "set", True),
    "lock": Feature("lock and release", _CALLERS),
    "rate_limit": Feature("rate limit", _CALLERS),
    "watch": Feature("watch, initial keys", _ROWS, baseline="scan"),
    "every_change": Feature("watch, every past change", _ROWS, baseline="scan", keeps_changes=True),
    "consume": Feature("`consume`", _ROWS, baseline="watch", is_single=True),
    "delete_prefix": Feature("`delete_prefix`", _ROWS, Effect.DELETES, is_single=True),
    "shell": Feature("`shell` script of gets", _BATCHES),
    "import": Feature("`import`", _ROWS, Effect.WRITES),
    "export": Feature("`export`", _ROWS),
    "backup": Feature("`backup create`", _ROWS, baseline="export", is_single=True),
    "restore": Feature("`restore`", _ROWS, Effect.KEEPS, "import", is_single=True),
    "merge": Feature("merge of two ranges", _ROWS, Effect.KEEPS, "export", is_single=True),
}


def operation(feature: str) -> str:
    """The name under which drivers have a feature."""
    return "get" if feature == "gets" else feature
