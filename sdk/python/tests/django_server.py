"""Serves the example site in one region, in each form that `django_regions.py` compares. Prints their ports as JSON.

Usage: django_server.py URL, with the directory `examples` in PYTHONPATH. It exits at the end of its input.
"""

import json
import os
import socket
import sys
import threading
from typing import Any

import django_site as site
import uvicorn
from django.conf import settings
from django.contrib import auth
from django.contrib.auth.decorators import login_required
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.template import Context, Engine
from django.urls import path

from latitude.django import sessions

# A busy machine needs more than the default. A blocked session waits this long.
TIMEOUT_SECONDS = 5


class OneKeyStore(sessions.SessionStore):
    """The obvious store, in which each save puts the login again."""

    def _update(self, key: str, content: dict[str, Any]) -> None:
        self._insert(key)


class OneKey(sessions.SessionMiddleware):
    def __init__(self, get_response: Any) -> None:
        super().__init__(get_response)
        self.SessionStore = OneKeyStore


class NoToken(sessions.SessionMiddleware):
    """It stays causal, but ignores the user's token."""

    def process_request(self, request: HttpRequest) -> None:
        request.COOKIES.pop("sessionid_token", None)
        super().process_request(request)


async def home(request: HttpRequest) -> HttpResponse:
    user = await request.auser()
    return site.render(request, name=user.get_username(), cart=await request.session.aget("cart", []))


async def login(request: HttpRequest) -> HttpResponse:
    await auth.alogin(request, site.OneUser().get_user(1))
    return redirect("/")


async def add(request: HttpRequest) -> HttpResponse:
    if (await request.auser()).is_authenticated:
        await request.session.aset("cart", [*await request.session.aget("cart", []), request.POST["item"]])
    return redirect("/")


async def logout(request: HttpRequest) -> HttpResponse:
    await auth.alogout(request)
    return redirect("/")


def careless(request: HttpRequest) -> HttpResponse:
    """The operators of a template's `if` swallow every exception."""
    template = Engine().from_string("{% if user and user.is_authenticated %}Hello{% else %}Not logged in{% endif %}")
    return HttpResponse(template.render(Context({"user": request.user})))


class Quiet(WSGIRequestHandler):
    def log_message(self, *_: Any) -> None:
        pass


def serve_wsgi(session_middleware: str) -> int:
    settings.MIDDLEWARE = [session_middleware, *settings.MIDDLEWARE[1:]]
    ThreadedWSGIServer.request_queue_size = 128
    server = ThreadedWSGIServer(("127.0.0.1", 0), Quiet)
    server.set_app(WSGIHandler())
    threading.Thread(target=server.serve_forever).start()
    return server.server_port


def serve_asgi() -> int:
    listener = socket.create_server(("127.0.0.1", 0))
    server = uvicorn.Server(uvicorn.Config(ASGIHandler(), lifespan="off", log_level="warning"))
    threading.Thread(target=server.run, args=([listener],)).start()
    return int(listener.getsockname()[1])


site.configure(sys.argv[1])
settings.LATITUDE_TIMEOUT = TIMEOUT_SECONDS
site.urlpatterns += [path("async/", home), path("careless", careless), path("async/careless", careless)]
site.urlpatterns += [path(f"{form}guarded", login_required(site.logout), name="logout") for form in ("", "async/")]
site.urlpatterns += [path(f"async/{view.__name__}", view) for view in (login, add, logout)]
ports = {"async": serve_asgi(), "sync": serve_wsgi(settings.MIDDLEWARE[0])}
ports |= {"one key": serve_wsgi(f"{__name__}.OneKey"), "no token": serve_wsgi(f"{__name__}.NoToken")}
# It comes last, because a store without a token reads the final settings.
ports["stock"] = serve_wsgi("django.contrib.sessions.middleware.SessionMiddleware")
print(json.dumps(ports), flush=True)
sys.stdin.read()
os._exit(0)
