"""Gives a key prefix a home region."""

from typing import Literal, get_args

from . import _unary
from ._call import Context
from ._wait import now
from .errors import LatitudeError, UnknownOutcomeError, invalid
from .v1 import admin_pb2 as admin

Survive = Literal["zone", "region"]

_POLL_SECONDS = 0.25


async def set_home(
    context: Context, keyspace: str, prefix: bytes, region: str, survive: Survive, deadline: float
) -> None:
    if survive not in get_args(Survive):
        raise invalid("`survive` must be zone or region")
    home = admin.Home(prefix=prefix, region=region, survive=f"SURVIVE_{survive.upper()}")
    request = admin.SetHomeRequest(keyspace=keyspace, home=home)
    await _unary.call(context, "Admin/SetHome", request, deadline, may_repeat=False)
    try:
        while obstacle := await _obstacle(context, keyspace, home, deadline):
            if now() + 2 * _POLL_SECONDS >= deadline:
                raise LatitudeError("DEADLINE_EXCEEDED", obstacle)
            await context.sleep(_POLL_SECONDS)
    except LatitudeError as error:
        message = f"the home is set, but not ready: {error.message}: repeat the call to wait longer"
        raise UnknownOutcomeError(error.reason, message) from None


async def _obstacle(context: Context, keyspace: str, home: admin.Home, deadline: float) -> str:
    """Empty if the home is ready."""
    request = admin.ListHomesRequest(keyspace=keyspace)
    reply = await _unary.call(context, "Admin/ListHomes", request, deadline, may_repeat=True)
    listed = admin.ListHomesReply.FromString(reply).homes
    return next((status.waits_for for status in listed if status.home == home), "the node does not list it")
