"""Records calls in OpenTelemetry traces. This module needs the package `opentelemetry-api`."""

from opentelemetry import trace

from . import aio
from ._blocking import Client
from ._trace import Tracer

__all__ = ["instrument"]


def instrument(client: Client | aio.Client, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Records the later calls of all handles that share the client's connection, by default in the global provider."""
    inner = client._inner if isinstance(client, Client) else client
    if not isinstance(inner, aio.Client):
        raise TypeError(f"`instrument` needs a client from `connect`, not {type(client).__name__}")
    inner._context.nodes.tracer = Tracer(trace.get_tracer("latitude", tracer_provider=tracer_provider))
