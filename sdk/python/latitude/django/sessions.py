"""Django's sessions, which this module calls logins, because Latitude has sessions of its own.

A login has two keys, and exists only if both do. `ID/alive` is put once, and after that only touched or deleted. A
touch never undoes a delete, so a save in one region cannot undo a logout in another. `ID/data` has the content.

Calls are causal, unless the URL has a stronger level. A second cookie carries the user's Latitude session, so that each
region shows the user's writes. If a region lacks them, the login is an error there. Only a logout or a new login
continues in a new Latitude session. A site without this module's middleware has no such cookie, so it is strict.
"""

import contextlib
import functools
import re
from collections.abc import Callable
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions import middleware
from django.contrib.sessions.backends.base import VALID_KEY_CHARS, CreateError, SessionBase, UpdateError
from django.core import signing
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.exception import response_for_exception
from django.http import HttpRequest, HttpResponse
from django.utils.cache import patch_vary_headers
from django.utils.crypto import get_random_string
from django.utils.module_loading import import_string

from .. import ops
from .._blocking import Client
from ..errors import LatitudeError
from ..results import Entry, Level
from . import _shared
from ._shared import run_all

__all__ = ["SessionMiddleware", "SessionStore"]


_ID = re.compile(r"[\w-]{8,128}", re.ASCII)
_DJANGO_MIDDLEWARE = "django.contrib.sessions.middleware.SessionMiddleware"
_REPLACE_MIDDLEWARE = f"replace {_DJANGO_MIDDLEWARE} in MIDDLEWARE with {__name__}.SessionMiddleware"
# The cluster never accepts such a token, so none of its writes can arrive later.
_REJECTED = ("TOKEN_FOREIGN", "TOKEN_INVALID")


class SessionStore(SessionBase):
    """The engine for `SESSION_ENGINE`. `LATITUDE_SESSION_URL` names the cluster."""

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        # Outside a request too: a causal load could miss a strict create, and a strict load a causal save.
        self._has_middleware = _has_middleware(*settings.MIDDLEWARE)
        self._token = ""
        # "login" or "logout", if the request's view is one of these.
        self._view: str | None = None
        # The error of the load, until the login is replaced or deleted.
        self._failure: LatitudeError | None = None
        # The id that the load did not find. It may exist in another region, so a logout must still delete it.
        self._missed_key: str | None = None
        # The serialized content, as it was last loaded or saved.
        self._stored: bytes | None = None

    def exists(self, session_key: str | None) -> bool:
        return self._validate_session_key(session_key) and self._read(str(session_key)) is not None

    def load(self) -> dict[str, Any]:
        """Django's `logout` and `login` read the old login before they discard it, and must work beyond a partition.

        So in their views, a load that fails is empty. The middleware raises its error unless the view discards it.
        """
        try:
            return self._load()
        except LatitudeError as error:
            self._failure = error
            if self._view == "logout" or (self._view == "login" and error.blocks_session):
                return {}
            raise

    def create(self) -> None:
        # The id is random, so it needs no `put_if_absent`, which would need a quorum.
        self._insert(get_random_string(32, VALID_KEY_CHARS))
        self.modified = True

    def save(self, must_create: bool = False) -> None:
        if must_create and self.session_key:
            if self.exists(self.session_key):
                raise CreateError
            return self._insert(self.session_key)
        content = self._content()
        if self._failure is not None:
            raise self._failure
        if self.session_key is None:
            return self.create()
        self._update(self.session_key, content)

    def delete(self, session_key: str | None = None) -> None:
        keys = [self.session_key, self._missed_key] if session_key is None else [session_key]
        deletes = [ops.delete(name) for key in keys if key and self._validate_session_key(key) for name in _names(key)]
        if deletes:
            self._call(lambda db: run_all(db, deletes), may_drop_token=session_key in (None, self.session_key))

    def flush(self) -> None:
        """Ends the login in the user's browser even if the delete raises."""
        self.clear()
        try:
            self.delete()
            self._missed_key = None
        finally:
            self._session_key = self._failure = None

    async def aflush(self) -> None:
        await sync_to_async(self.flush)()

    def cycle_key(self) -> None:
        super().cycle_key()
        if self._missed_key:
            self.delete(self._missed_key)
            self._missed_key = None

    async def acycle_key(self) -> None:
        await sync_to_async(self.cycle_key)()

    @classmethod
    def clear_expired(cls) -> None:
        """The nodes remove expired keys."""

    def _validate_session_key(self, key: str | None) -> bool:
        return bool(key and _ID.fullmatch(key))

    def _content(self, *, no_load: bool = False) -> dict[str, Any]:
        content: dict[str, Any] = self._get_session(no_load)  # type: ignore[attr-defined]
        return content

    def _load(self) -> dict[str, Any]:
        if self._failure is not None:
            raise self._failure
        key = self.session_key
        stored = self._read(key) if key else None
        if stored is None:
            self._missed_key, self._session_key = key or self._missed_key, None
            return {}
        content = self.decode(stored.decode(errors="replace"))
        self._stored = self.serializer().dumps(content)
        return content

    def _read(self, key: str) -> bytes | None:
        alive, data = self._call(lambda db: run_all(db, map(ops.get, _names(key))), in_copy=True)
        assert isinstance(data, Entry)
        return data.value if alive else None

    def _insert(self, key: str) -> None:
        """The only put of `ID/alive`. No other request knows the id yet, so none can have deleted it."""
        content, (alive, data) = self._content(no_load=True), _names(key)
        ttl = _shared.ttl(self.get_expiry_age())
        if ttl is None or ttl > 0:
            puts = ops.put(alive, b"", ttl=ttl), ops.put(data, self.encode(content), ttl=ttl)
            self._call(lambda db: run_all(db, puts), may_drop_token=True)
        self._session_key, self._stored = key, self.serializer().dumps(content)
        self._failure = None

    def _update(self, key: str, content: dict[str, Any]) -> None:
        ttl = _shared.ttl(self.get_expiry_age())
        if ttl is not None and ttl <= 0:
            return self.delete(key)
        (alive, data), stored = _names(key), self.serializer().dumps(content)

        def touch(name: str) -> ops.Operation:
            return ops.persist(name) if ttl is None else ops.touch(name, ttl)

        def write(db: Client) -> bool:
            return all(run_all(db, [touch(alive)])) and db.put(data, self.encode(content), ttl=ttl).applied

        if self.modified or stored != self._stored:
            exists = self._call(write)
        else:
            # `SESSION_SAVE_EVERY_REQUEST` only extends the login. A put could overwrite another request's change.
            exists = self._call(lambda db: all(run_all(db, [touch(alive), touch(data)])), in_copy=True)
        if not exists:
            raise UpdateError
        self._stored = stored

    def _call[T](self, requests: Callable[[Client], T], *, in_copy: bool = False, may_drop_token: bool = False) -> T:
        """Sends requests in the user's Latitude session. They are safe to repeat.

        If it is blocked, they fail, because this region's data may be older than the user's last save. Requests that
        begin or end a login need no such data, so they `may_drop_token`.

        A read or an extension runs `in_copy`, so that the user does not come to depend on other users' writes.
        """
        if not (url := getattr(settings, "LATITUDE_SESSION_URL", None)):
            raise ImproperlyConfigured("set LATITUDE_SESSION_URL to a URL such as latitude://127.0.0.1:7400")
        keyspace = _shared.keyspace(url, "logins")
        # An eventual read ignores the user's token.
        level: Level = "causal" if keyspace.level == "eventual" else keyspace.level
        logins = keyspace.db.keyspace(keyspace.name, level=level if self._has_middleware else "strict")
        if may_drop_token and self._failure is not None and self._failure.blocks_session:
            # The load has waited for it already.
            self._token = ""
        try:
            session = logins.session(self._token)
            result = requests(session)
        except LatitudeError as error:
            if not (self._token and (error.reason in _REJECTED or (may_drop_token and error.blocks_session))):
                raise
            session = logins.session()
            result = requests(session)
            self._token = ""
        if not in_copy:
            self._token = session.token
        return result


class SessionMiddleware(middleware.SessionMiddleware):
    """Replaces Django's middleware of this name. It also keeps the user's Latitude session in a signed cookie."""

    def __init__(self, get_response: Any) -> None:
        super().__init__(get_response)
        if _DJANGO_MIDDLEWARE in settings.MIDDLEWARE:
            raise ImproperlyConfigured(f"only one middleware can manage sessions: {_REPLACE_MIDDLEWARE}")

    def process_request(self, request: HttpRequest) -> None:
        super().process_request(request)
        if isinstance(request.session, SessionStore):
            request.session._has_middleware, request.session._token = True, _token_of(request)

    def process_view(self, request: HttpRequest, *_: Any) -> None:
        if isinstance(request.session, SessionStore):
            request.session._view = _view_of(request)

    def process_response(self, request: HttpRequest, response: HttpResponse) -> HttpResponse:
        store = getattr(request, "session", None)
        if not isinstance(store, SessionStore):
            return super().process_response(request, response)
        if store._failure is not None and request.method == "POST" and _view_of(request) == "logout":
            # The view has ended before its logout. The admin's does that if it finds no user.
            try:
                store.flush()
            except LatitudeError as error:
                # If this method raised, the browser would keep its cookie.
                response = response_for_exception(request, error)
        if store._failure is not None:
            # `{% if not user.is_authenticated %}` swallows the error, and would show the page of a visitor.
            if response.status_code < 500:
                raise store._failure
            return response
        response = super().process_response(request, response)
        if response.status_code < 500:
            _send_token(store._token, request, response)
        return response


@functools.cache
def _has_middleware(*paths: str) -> bool:
    for path in paths:
        # A process that serves no pages may lack the packages of other middleware.
        with contextlib.suppress(ImportError):
            if isinstance(found := import_string(path), type) and issubclass(found, SessionMiddleware):
                return True
    return False


def _names(key: str) -> tuple[str, str]:
    return f"{key}/alive", f"{key}/data"


def _view_of(request: HttpRequest) -> str | None:
    """Returns "login" or "logout" if the name or the route of the URL ends in it. A path could end in any slug."""
    if match := request.resolver_match:
        for text in match.url_name or "", match.route or "":
            if found := re.search("(login|logout)$", text.rstrip("/?$")):
                return found[1]
    return None


def _cookie_name() -> str:
    return f"{settings.SESSION_COOKIE_NAME}_token"


def _signer() -> signing.Signer:
    return signing.Signer(salt="latitude.django.sessions.token")


def _token_of(request: HttpRequest) -> str:
    """HAZARD: a token has only a checksum, and a forged one can move a node's clock. So no unsigned one is used."""
    try:
        return _signer().unsign(request.COOKIES.get(_cookie_name(), ""))
    except signing.BadSignature, UnicodeError:
        return ""


def _send_token(token: str, request: HttpRequest, response: HttpResponse) -> None:
    """Sets the cookie if the token has changed, or if the login's cookie has a new lifetime."""
    login = response.cookies.get(settings.SESSION_COOKIE_NAME)
    if login is not None and login.value:
        max_age = login["max-age"] if login["max-age"] != "" else None
    elif token != _token_of(request):
        max_age = None if settings.SESSION_EXPIRE_AT_BROWSER_CLOSE else settings.SESSION_COOKIE_AGE
    else:
        return
    response.set_cookie(
        _cookie_name(),
        _signer().sign(token),
        max_age=max_age,
        domain=settings.SESSION_COOKIE_DOMAIN,
        path=settings.SESSION_COOKIE_PATH,
        secure=settings.SESSION_COOKIE_SECURE,
        httponly=settings.SESSION_COOKIE_HTTPONLY,
        samesite=settings.SESSION_COOKIE_SAMESITE,
    )
    patch_vary_headers(response, ("Cookie",))
