"""Django's sessions, which this module calls logins, because Latitude has sessions of its own.

A login has two keys, and exists only if both do. `ID/alive` is put once, and after that only touched or deleted. A
touch never undoes a delete, so a save in one region cannot undo a logout in another. `ID/data` has the content.

Every call is causal. A second cookie carries the user's Latitude session, so that each region shows the user's writes.
"""

import contextlib
import inspect
import re
from collections.abc import Callable
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib import auth
from django.contrib.sessions import middleware
from django.contrib.sessions.backends.base import VALID_KEY_CHARS, CreateError, SessionBase, UpdateError
from django.core import signing
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse
from django.utils.cache import patch_vary_headers
from django.utils.crypto import get_random_string

from .. import ops
from .._blocking import Client
from .._warn import warn
from ..errors import LatitudeError
from ..results import Entry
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
        if _DJANGO_MIDDLEWARE in settings.MIDDLEWARE:
            warn(f"users who change their region can be logged out: {_REPLACE_MIDDLEWARE}")
        self._token = ""
        # The error that has ended the user's Latitude session, until the login is found, replaced or deleted.
        self._blocked: LatitudeError | None = None
        # The error of the load, until the login is replaced or deleted.
        self._failure: LatitudeError | None = None
        # The id that the load did not find. It may exist in another region, so a logout must still delete it.
        self._missed_key: str | None = None
        # The serialized content, as it was last loaded or saved.
        self._stored: bytes | None = None

    def exists(self, session_key: str | None) -> bool:
        return self._validate_session_key(session_key) and self._read(str(session_key)) is not None

    def load(self) -> dict[str, Any]:
        try:
            return self._load()
        except LatitudeError:
            if self._is_being_discarded():
                return {}
            raise

    async def aload(self) -> dict[str, Any]:
        try:
            return await sync_to_async(self._load)()
        except LatitudeError:
            if self._is_being_discarded():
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
        if self.session_key is None:
            return self.create()
        self._update(self.session_key, content)

    def delete(self, session_key: str | None = None) -> None:
        keys = [self.session_key, self._missed_key] if session_key is None else [session_key]
        deletes = [ops.delete(name) for key in keys if key and self._validate_session_key(key) for name in _names(key)]
        if deletes:
            self._call(lambda db: run_all(db, deletes))

    def flush(self) -> None:
        """Ends the login in the user's browser even if the delete raises."""
        self.clear()
        try:
            self.delete()
            self._missed_key = None
        finally:
            self._session_key = self._blocked = self._failure = None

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
        try:
            stored = self._read(key) if key else None
        except LatitudeError as error:
            self._failure = error
            raise
        if stored is None:
            self._missed_key, self._session_key = key or self._missed_key, None
            return {}
        content = self.decode(stored.decode(errors="replace"))
        self._blocked, self._stored = None, self.serializer().dumps(content)
        return content

    def _is_being_discarded(self) -> bool:
        """Whether the load that has failed belongs to Django's `logout` or `login`.

        Both read the old login before they delete it, and offer no hook. They must succeed beyond a partition, while
        any other caller must not take the user for a visitor. Only the call stack tells them apart.
        """
        callers: list[Callable[..., Any]] = [auth.logout, auth.alogout]
        if self._blocked is not None:
            callers += auth.login, auth.alogin
        codes, frame = {inspect.unwrap(caller).__code__ for caller in callers}, inspect.currentframe()
        while frame is not None and frame.f_code not in codes:
            frame = frame.f_back
        return frame is not None

    def _read(self, key: str) -> bytes | None:
        alive, data = self._call(lambda db: run_all(db, map(ops.get, _names(key))), in_copy=True)
        assert isinstance(data, Entry)
        if alive and data:
            return data.value
        self._raise_if_blocked()
        return None

    def _insert(self, key: str) -> None:
        """The only put of `ID/alive`. No other request knows the id yet, so none can have deleted it."""
        content, (alive, data) = self._content(no_load=True), _names(key)
        ttl = _shared.ttl(self.get_expiry_age())
        if ttl is None or ttl > 0:
            puts = ops.put(alive, b"", ttl=ttl), ops.put(data, self.encode(content), ttl=ttl)
            self._call(lambda db: run_all(db, puts))
        self._session_key, self._stored = key, self.serializer().dumps(content)
        self._blocked = self._failure = None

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
            self._raise_if_blocked()
            raise UpdateError
        self._blocked, self._stored = None, stored

    def _raise_if_blocked(self) -> None:
        """Without the user's Latitude session, a miss proves nothing: the login may be beyond a partition."""
        if self._blocked is not None:
            message = f"the login may exist in a region that is unreachable: {self._blocked.message}"
            raise LatitudeError(self._blocked.reason, message)

    def _call[T](self, requests: Callable[[Client], T], *, in_copy: bool = False) -> T:
        """Sends requests in the user's Latitude session, or in a new one if that is blocked. They are safe to repeat.

        A read or an extension runs `in_copy`, so that the user does not come to depend on other users' writes.
        """
        if not (url := getattr(settings, "LATITUDE_SESSION_URL", None)):
            raise ImproperlyConfigured("set LATITUDE_SESSION_URL to a URL such as latitude://127.0.0.1:7400")
        logins = _shared.keyspace(url, "logins", level="causal").db
        try:
            session = logins.session(self._token)
            result = requests(session)
        except LatitudeError as error:
            if not (error.blocks_session and self._token):
                raise
            if error.reason not in _REJECTED:
                self._blocked = error
            self._token, session = "", logins.session()
            result = requests(session)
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
            request.session._token = _token_of(request)

    def process_response(self, request: HttpRequest, response: HttpResponse) -> HttpResponse:
        store = getattr(request, "session", None)
        if not isinstance(store, SessionStore):
            return super().process_response(request, response)
        if store._failure is not None and _is_logout(request):
            # The view has failed before its logout, as the admin's does when it checks the user's rights.
            with contextlib.suppress(LatitudeError):
                store.flush()
        if store._failure is not None:
            # `{% if not user.is_authenticated %}` swallows the error, and would show the page of a visitor.
            if response.status_code < 500:
                raise store._failure
            return response
        response = super().process_response(request, response)
        # While the login is in doubt, the old token stays. With a new one, the next miss would log the user out.
        if store._blocked is None and response.status_code < 500:
            _send_token(store._token, request, response)
        return response


def _names(key: str) -> tuple[str, str]:
    return f"{key}/alive", f"{key}/data"


def _is_logout(request: HttpRequest) -> bool:
    name = request.resolver_match.url_name if request.resolver_match else None
    return request.method == "POST" and (name or "").endswith("logout")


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
