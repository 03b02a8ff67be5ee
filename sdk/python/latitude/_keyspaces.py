"""Creates, lists and drops keyspaces."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, TypedDict, cast, get_args

from . import _options, _unary
from ._call import Context
from ._wait import now
from ._warn import warn
from .errors import LatitudeError, UnknownOutcomeError, invalid
from .ops import Data, Seconds, encode, milliseconds
from .results import Level, level_name
from .v1 import admin_pb2 as admin

ValueType = Literal["register", "siblings", "counter", "set", "map", "flag"]

# The pause before `ensure` lists the keyspaces again.
_PAUSE_SECONDS = 0.1


class KeyspaceSettings(TypedDict, total=False):
    """The settings of a new keyspace."""

    group: Data
    """The separator. Keys that are equal up to it can be in one transaction."""
    log_only: bool
    """Rejects causal and eventual writes."""
    default_level: Level
    default_ttl: Seconds
    ranges: int
    place: Mapping[str, int]
    """The number of voters in each region. Leaders prefer the first."""
    value_limit: int
    """The maximum size of a value in bytes, up to 8 MiB. The default is 1 MiB."""
    keep_changes: Seconds
    """How long every change is kept, for watches with `every_change`."""


@dataclass(frozen=True, slots=True)
class KeyspaceInfo:
    """A keyspace and its settings."""

    name: str
    type: ValueType
    group: bytes
    log_only: bool
    default_level: Level
    default_ttl: float | None
    ranges: int
    place: Mapping[str, int] = field(default_factory=dict, compare=False)
    """The number of voters in each region. Empty: the cluster chooses."""
    value_limit: int = field(default=0, compare=False)
    """The maximum size of a value in bytes."""
    keep_changes: float | None = field(default=None, compare=False)
    """The seconds for which every change is kept."""


def request(name: str, value_type: ValueType, settings: KeyspaceSettings) -> admin.CreateKeyspaceRequest:
    known = KeyspaceSettings.__annotations__
    if unknown := settings.keys() - known:
        raise TypeError(f"a keyspace has no setting `{min(unknown)}`: use type, {', '.join(known)}")
    if value_type not in get_args(ValueType):
        raise invalid(f"`type` must be one of {', '.join(get_args(ValueType))}")
    ttl, place = settings.get("default_ttl"), settings.get("place") or {}
    value_limit, keep_changes = settings.get("value_limit"), settings.get("keep_changes")
    if value_limit is not None and not (type(value_limit) is int and 0 < value_limit < 1 << 32):
        raise invalid(f"`value_limit` must be a number of bytes from 1 to 8 MiB, not {value_limit!r}")
    return admin.CreateKeyspaceRequest(
        name=name,
        type=f"VALUE_TYPE_{value_type.upper()}",
        group_separator=encode(settings.get("group") or b""),
        log_only=settings.get("log_only", False),
        default_level=_options.level(settings.get("default_level")),
        default_ttl_ms=0 if ttl is None else milliseconds(ttl, "default_ttl"),
        ranges=settings.get("ranges"),
        place=[admin.RegionReplicas(region=region, replicas=count) for region, count in place.items()],
        value_len_max=value_limit,
        keep_changes_ms=0 if keep_changes is None else milliseconds(keep_changes, "keep_changes"),
    )


async def create(context: Context, wanted: admin.CreateKeyspaceRequest, deadline: float) -> KeyspaceInfo:
    reply = await _unary.call(context, "Admin/CreateKeyspace", wanted, deadline, may_repeat=False)
    return _info(admin.CreateKeyspaceReply.FromString(reply).keyspace)


async def ensure(context: Context, wanted: admin.CreateKeyspaceRequest, deadline: float) -> KeyspaceInfo:
    while True:
        # Listing needs neither a quorum nor the right to create.
        for existing in await list_all(context, deadline):
            if existing.name == wanted.name:
                _check_match(existing, _info(wanted))
                return existing
        try:
            return await create(context, wanted, deadline)
        except LatitudeError as error:
            may_exist = error.reason == "KEYSPACE_EXISTS" or isinstance(error, UnknownOutcomeError)
            if not may_exist or now() + 2 * _PAUSE_SECONDS >= deadline:
                raise
        await context.sleep(_PAUSE_SECONDS)


async def list_all(context: Context, deadline: float) -> list[KeyspaceInfo]:
    reply = await _unary.call(context, "Admin/ListKeyspaces", admin.ListKeyspacesRequest(), deadline, may_repeat=True)
    return [_info(status) for status in admin.ListKeyspacesReply.FromString(reply).keyspaces]


async def drop(context: Context, name: str, deadline: float) -> None:
    await _unary.call(context, "Admin/DropKeyspace", admin.DropKeyspaceRequest(name=name), deadline, may_repeat=False)


def _check_match(existing: KeyspaceInfo, wanted: KeyspaceInfo) -> None:
    for setting in "type", "group", "log_only":
        found, expected = getattr(existing, setting), getattr(wanted, setting)
        if found != expected:
            message = f"the keyspace {existing.name!r} exists with {setting}={found!r} instead of {expected!r}"
            raise LatitudeError("KEYSPACE_EXISTS", message)
    if wanted.place and list(wanted.place.items()) != list(existing.place.items()):
        message = (
            f"the placement of the keyspace {existing.name!r} is {existing.place or 'automatic'}, not {wanted.place}: "
            "change it with `latitude admin keyspace set`"
        )
        # Other numbers only warn, so that a program still starts while an operator changes them.
        if not existing.place or existing.place.keys() - wanted.place.keys():
            raise LatitudeError("KEYSPACE_EXISTS", message)
        warn(message)


def _info(status: admin.KeyspaceStatus | admin.CreateKeyspaceRequest) -> KeyspaceInfo:
    value_type = admin.ValueType.Name(status.type or admin.VALUE_TYPE_REGISTER).removeprefix("VALUE_TYPE_").lower()
    return KeyspaceInfo(
        name=status.name,
        type=cast(ValueType, value_type),
        group=status.group_separator,
        log_only=status.log_only,
        default_level=level_name(status.default_level) if status.default_level else "strict",
        default_ttl=status.default_ttl_ms / 1000 or None,
        ranges=status.ranges,
        place={voters.region: voters.replicas for voters in status.place},
        value_limit=status.value_len_max,
        keep_changes=status.keep_changes_ms / 1000 or None,
    )
