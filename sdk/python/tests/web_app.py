"""The application of `servers.py`. It connects at import, and each request adds to a counter while a watch waits."""

import asyncio
import os
import sys
import threading
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from wsgiref.types import StartResponse, WSGIEnvironment

import latitude

db = latitude.connect(os.environ["URL"], timeout=30)
# uWSGI forks next, and a thread that holds the GIL then would block the worker.
assert "uwsgi" not in sys.modules or threading.active_count() == 1, threading.enumerate()


def wsgi(request: WSGIEnvironment, respond: StartResponse) -> Iterable[bytes]:
    key = request["PATH_INFO"]
    with db.watch_key(key) as watch, ThreadPoolExecutor() as threads:
        event = threads.submit(watch.next, 30)
        total = db.add(key, 1).sum
        assert event.result()
    respond("200 OK", [])
    return [f"{total}".encode()]


async def asgi(scope: dict[str, Any], receive: Any, send: Any) -> None:
    if scope["type"] == "lifespan":
        await receive()
        async with await latitude.aio.connect(os.environ["URL"], timeout=30) as scope["state"]["db"]:
            await send({"type": "lifespan.startup.complete"})
            await receive()
        await send({"type": "lifespan.shutdown.complete"})
        return
    client, key = scope["state"]["db"], scope["path"]
    async with await client.watch_key(key) as watch:
        event, written = await asyncio.gather(watch.next(30), client.add(key, 1))
        assert event
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": f"{written.sum}".encode()})
