"""A Django site with logins, a cart and a cached value. Run one process for each region of `latitude playground`.

Usage: python django_site.py latitude://127.0.0.1:7400 8000
"""

import sys
import time
from typing import Any

import django
from django.conf import settings
from django.contrib import auth
from django.core.cache import cache
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.template import Engine, RequestContext
from django.urls import path
from django.views.decorators.http import require_POST

PAGE = """<!doctype html>
<meta charset="utf-8"><title>Tea shop</title>
<h1>Tea shop</h1>
<p>Served by {{ url }}</p>
{% if failed %}<p>Error: the login cannot be loaded or saved here now.</p>
{% elif name %}<p>Logged in as {{ name }}. Cart: [{{ cart|join:", " }}]</p>
{% else %}<p>Not logged in.</p>{% endif %}
<form method="post">{% csrf_token %}
{% if failed or not name %}<button formaction="/login">Log in</button>{% endif %}
{% if name %}<button formaction="/add" name="item" value="tea">Add tea</button>{% endif %}
{% if failed or name %}<button formaction="/logout">Log out</button>{% endif %}
</form>
{% if offer %}<p>The offer of the minute was cached at {{ offer }}.</p>{% endif %}
"""


def configure(url: str) -> None:
    settings.configure(
        # A site needs these four settings to use Latitude.
        SESSION_ENGINE="latitude.django.sessions",
        LATITUDE_SESSION_URL=url,
        CACHES={"default": {"BACKEND": "latitude.django.cache.LatitudeCache", "LOCATION": url}},
        MIDDLEWARE=[
            "latitude.django.sessions.SessionMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        # All regions need the same secret. A real site keeps it private.
        SECRET_KEY="only for this example",
        ALLOWED_HOSTS=["127.0.0.1", "localhost"],
        ROOT_URLCONF=__name__,
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
        AUTHENTICATION_BACKENDS=[f"{__name__}.OneUser"],
        LOGGING={
            "version": 1,
            "disable_existing_loggers": False,
            "handlers": {"stderr": {"class": "logging.StreamHandler"}},
            "loggers": {"django.request": {"handlers": ["stderr"], "level": "ERROR"}},
        },
    )
    django.setup()
    # The site has no SQL database in which to store the time of a login.
    auth.user_logged_in.disconnect(dispatch_uid="update_last_login")


class OneUser:
    """An authentication backend with one user, who needs no password."""

    def get_user(self, user_id: int) -> Any:
        return auth.get_user_model()(pk=user_id, username="ada")

    async def aget_user(self, user_id: int) -> Any:
        return self.get_user(user_id)


def render(request: HttpRequest, status: int = 200, **values: object) -> HttpResponse:
    context = RequestContext(request, {"url": settings.LATITUDE_SESSION_URL, **values})
    return HttpResponse(Engine().from_string(PAGE).render(context), status=status)


def home(request: HttpRequest) -> HttpResponse:
    name, cart = request.user.get_username(), request.session.get("cart", [])
    return render(request, name=name, cart=cart, offer=cache.get_or_set("offer", lambda: time.strftime("%X"), 60))


@require_POST
def login(request: HttpRequest) -> HttpResponse:
    auth.login(request, OneUser().get_user(1))
    return redirect("/")


@require_POST
def add(request: HttpRequest) -> HttpResponse:
    if request.user.is_authenticated:
        request.session["cart"] = [*request.session.get("cart", [])[-99:], request.POST.get("item", "tea")[:20]]
    return redirect("/")


@require_POST
def logout(request: HttpRequest) -> HttpResponse:
    auth.logout(request)
    return redirect("/")


def handler500(request: HttpRequest) -> HttpResponse:
    """The error page does not read the login. It offers a logout and a new login, which both work in a partition."""
    return render(request, 500, failed=True)


urlpatterns = [path("", home), path("login", login), path("add", add), path("logout", logout)]

if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    configure(sys.argv[1])
    application, port = get_wsgi_application(), int(sys.argv[2])
    run("127.0.0.1", port, application, threading=True, on_bind=lambda at: print(f"http://127.0.0.1:{at}", flush=True))
