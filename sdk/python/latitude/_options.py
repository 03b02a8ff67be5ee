"""The options of calls. Each one is applied or rejected, unless it cannot change the result: then it warns."""

import difflib
from collections.abc import Mapping, Sequence
from typing import Any, TypedDict, cast

from ._call import READS
from ._warn import warn
from .errors import invalid
from .ops import Seconds, milliseconds
from .results import Level
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types


class Options(TypedDict, total=False):
    """The options of reads and writes."""

    level: Level
    accept: Sequence[Level]
    """Weaker levels to fall back to. Without it, no call is weakened."""
    timeout: Seconds
    """For all attempts together."""
    max_staleness: Seconds
    """For reads."""
    ack_replicas: int
    """For writes: the number of replicas that must persist one before it returns."""
    full_receipt: bool
    traceparent: str | None
    """The W3C trace context that a node logs if the call is slow. An invalid one is ignored."""


class Defaults(Options, total=False):
    """The options of a handle, a batch or a transaction."""

    ttl: Seconds | None
    """For each write that has no `ttl`, except `delete`, `touch` and `persist`."""


# The options without effect, for each kind of call.
READ = ("ttl", "ack_replicas")
CONDITIONAL = ("max_staleness", "accept")

_LEVELS = {
    "strict": types.LEVEL_STRICT,
    "sequential": types.LEVEL_SEQUENTIAL,
    "causal": types.LEVEL_CAUSAL,
    "eventual": types.LEVEL_EVENTUAL,
}
_NAMES = Options.__optional_keys__
# The command line has other names for these.
_RENAMED = {("add", "min"): "least", ("add", "max"): "most"}
_WITHOUT_TTL = (*READS, "delete", "delete_prefix", "touch", "persist")
_NEED_LOG = ("compare_and_set", "compare_and_set_keeping_expiry", "put_keeping_expiry", "transact", "counter_reset")
# As defaults of a handle, these would change results, but only single calls can apply them.
_OF_CALLS = ("least", "most", "min", "max", "context", "where", "start", "end", "limit", "reverse", "wait")


def check(call: str, given: Mapping[str, Any], without_effect: Sequence[str] = ()) -> Defaults:
    """Returns the options that apply to a call."""
    applied = {}
    for name, value in given.items():
        if name in without_effect:
            if value:
                warn(f"`{name}` has no effect on `{call}`")
        elif name not in _NAMES:
            near = _RENAMED.get((call, name)) or "".join(difflib.get_close_matches(name, {*_NAMES, "ttl"} - {name}, 1))
            raise TypeError(f"`{call}` has no option `{name}`" + (f": did you mean `{near}`?" if near else ""))
        # `level=None` selects the keyspace's default instead of the handle's.
        elif value is not None or name == "level":
            applied[name] = value
    return cast(Defaults, applied)


def check_defaults(call: str, given: Defaults, without_effect: Sequence[str] = ()) -> Defaults:
    """Like `check`, for a call that passes its options on to several operations."""
    applied = check(call, {name: value for name, value in given.items() if name != "ttl"}, without_effect)
    if (ttl := given.get("ttl")) is not None:
        milliseconds(ttl, "ttl")
        applied["ttl"] = ttl
    return applied


def unrelated(given: Defaults) -> list[str]:
    """The names that resemble no option. Programs pass whole configurations to `keyspace`, so these only warn."""
    unknown = given.keys() - Defaults.__optional_keys__ - {"keep_expiry"}
    return [name for name in unknown if not difflib.get_close_matches(name, [*_NAMES, "ttl", *_OF_CALLS], 1)]


def without_effect_on(write: pb.Command) -> Sequence[str]:
    if _is_conditional(write):
        return CONDITIONAL
    return ("max_staleness", "ttl") if write.HasField("delete") else ("max_staleness",)


def apply(command: pb.Command, defaults: Defaults, given: Defaults) -> None:
    options = defaults | given
    # Conditions need the log, so they ignore a weaker default of the handle.
    needs_log = _is_conditional(command)
    command.level = level(given.get("level", "strict") if needs_log else options.get("level"))
    if "accept" in options and not needs_log:
        accepted = map(level, listed(options["accept"]))
        # The fallbacks of a handle apply only to calls at a stronger level.
        command.accept.extend(weaker for weaker in accepted if "accept" in given or weaker > command.level)
    if "max_staleness" in options:
        command.max_staleness_ms = min(milliseconds(options["max_staleness"], "max_staleness"), 2**32 - 1)
    if "ack_replicas" in options:
        command.ack_replicas = options["ack_replicas"]
    if options.get("full_receipt"):
        command.receipt = types.RECEIPT_DETAIL_FULL
    if (traceparent := options.get("traceparent")) and traceparent.isascii():
        command.traceparent = traceparent
    ttl = options.get("ttl")
    if ttl is not None and not command.HasField("ttl_ms") and command.WhichOneof("operation") not in _WITHOUT_TTL:
        command.ttl_ms = milliseconds(ttl, "ttl")


def _is_conditional(command: pb.Command) -> bool:
    kind = command.WhichOneof("operation")
    if kind == "counter_add":
        add = command.counter_add
        return add.HasField("least") or add.HasField("most") or add.must_exist
    return kind in _NEED_LOG


def level(name: str | None) -> types.Level:
    if name is not None and name not in _LEVELS:
        raise invalid("the levels are strict, sequential, causal and eventual")
    return types.LEVEL_UNSPECIFIED if name is None else _LEVELS[name]


def listed(texts: str | Sequence[str]) -> Sequence[str]:
    return [texts] if isinstance(texts, str) else texts
