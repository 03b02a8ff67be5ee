"""Runs Django's own test suites against the backends, and the cases that those suites lack.

Usage: django_suites.py [TEST...], with the packages of `requirements-django.txt`, and the directory `tests` of Django's
source package, in PYTHONPATH
"""

import asyncio
import importlib
import os
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, UpdateError
from django.core.cache import cache, caches
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, SimpleTestCase, TestCase, override_settings
from django.test.runner import DiscoverRunner

import latitude
from latitude.django.cache import LatitudeCache
from latitude.django.sessions import SessionMiddleware, SessionStore

# The suites mostly sleep, so two processes run them. Each has a keyspace for its cache, because the tests clear it.
GROUPS = {"sync": ["Sessions", "Cache", "Logins"], "async": ["SessionsInCache", "AsyncCache", "CacheLimits"]}
DJANGO_MIDDLEWARE = "django.contrib.sessions.middleware.SessionMiddleware"
YEAR = 365 * 86400

if "NODE_URL" not in os.environ:
    with latitude.testing.node() as node:
        children = [
            subprocess.Popen(
                [sys.executable, __file__, *tests], env=os.environ | {"NODE_URL": node.url, "KEYSPACE": keyspace}
            )
            for keyspace, tests in ({"chosen": sys.argv[1:]} if sys.argv[1:] else GROUPS).items()
        ]
        sys.exit(any([child.wait() for child in children]))

URL, KEYSPACE = os.environ["NODE_URL"], os.environ["KEYSPACE"]
CACHE = {"BACKEND": "latitude.django.cache.LatitudeCache", "LOCATION": f"{URL}/{KEYSPACE}"}
settings.configure(
    SECRET_KEY="secret",
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.sessions", "cache", "sessions_tests"],
    CACHES={"default": CACHE},
    SESSION_ENGINE="latitude.django.sessions",
    LATITUDE_SESSION_URL=URL,
    LATITUDE_TIMEOUT=30,
    USE_TZ=False,
)
django.setup()
cache_suite: Any = importlib.import_module("cache.tests")
session_suite: Any = importlib.import_module("sessions_tests.tests")
db = latitude.connect(URL, timeout=30)


class Sessions(session_suite.SessionTestsMixin, SimpleTestCase):  # type: ignore[misc]
    backend = SessionStore


class SessionsInCache(session_suite.CacheSessionTests):  # type: ignore[misc]
    pass


@override_settings(CACHES=cache_suite.caches_setting_for_tests(CACHE, exclude={"cull", "zero_cull"}))
class Cache(cache_suite.BaseCacheTests, TestCase):  # type: ignore[misc]
    async def test_get_or_set_async_uses_specialized_implementation(self) -> None:
        """Replaces a test of Django that omits the required default, so that it fails for every such backend."""
        with mock.patch.object(LatitudeCache, "get_or_set", autospec=True, return_value="ours"):
            self.assertEqual(await cache.aget_or_set("key", "default"), "ours")


class AsyncTwins:
    """The default cache, but each call goes to its async form."""

    def __getattr__(self, name: str) -> Any:
        twin = getattr(cache, f"a{name}", None)
        return async_to_sync(twin) if twin else getattr(cache, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(cache, name, value)

    def __contains__(self, key: str) -> bool:
        return async_to_sync(cache.ahas_key)(key)


class AsyncCache(Cache):
    def setUp(self) -> None:
        # These tests call the async forms themselves.
        if "_async_uses_" not in self.id():
            self.enterContext(mock.patch.object(cache_suite, "cache", AsyncTwins()))


class CacheLimits(SimpleTestCase):
    def ttl(self, key: str) -> float | None:
        entry = db.keyspace(KEYSPACE).session(self.token()).get(f"cache/:1:{key}")
        self.assertTrue(entry)
        return entry.ttl

    def token(self) -> str:
        backend = caches["default"]
        assert isinstance(backend, LatitudeCache)
        return backend._call(lambda db: db.token)

    def test_a_value_that_is_too_large_leaves_no_outdated_one(self) -> None:
        for size in 2 << 20, 24 << 20:
            cache.set_many({"one": "old", "many": "old"})
            with self.assertRaisesMessage(latitude.LatitudeError, "VALUE_TOO_LARGE"):
                cache.set("one", bytes(size))
            self.assertEqual(cache.set_many({"many": bytes(size), "small": size}), ["many"])
            self.assertEqual(cache.get_many(["one", "many", "small"]), {"small": size})

    def test_any_keys_and_any_number_of_them_work(self) -> None:
        values = {key: len(key) for key in ["k" * 4087, "k" * 4088, "k" * 9000, "\udc80", *map(str, range(300))]}
        with self.assertWarns(RuntimeWarning):
            cache.set_many(values)
            self.assertEqual(cache.get_many(values), values)
            cache.clear()
            self.assertEqual(cache.get_many(values), {})

    def test_a_timeout_beyond_the_longest_ttl_is_none(self) -> None:
        cache.set("longest", 1, 10 * YEAR)
        cache.set("set", 1, 10 * YEAR + 1)
        self.assertTrue(cache.add("added", 1, 100 * YEAR) and cache.add("touched", 1))
        self.assertTrue(cache.touch("touched", 100 * YEAR))
        self.assertEqual([self.ttl(key) for key in ("set", "added", "touched")], [None] * 3)
        self.assertIsNotNone(self.ttl("longest"))

    def test_concurrent_increments_all_count_and_keep_the_expiry(self) -> None:
        cache.set("hits", 0, 1000)
        cache.set("forever", -1, None)
        time.sleep(0.1)
        with ThreadPoolExecutor(4) as threads:
            sums = list(threads.map(lambda _: cache.incr("hits"), range(12)))

        async def increment() -> list[int]:
            return await asyncio.gather(*(cache.aincr("hits") for _ in range(12)))

        self.assertCountEqual(sums + asyncio.run(increment()), range(1, 25))
        self.assertTrue(900 < (self.ttl("hits") or 0) < 1000)
        self.assertEqual((cache.incr("forever"), self.ttl("forever")), (0, None))

    def test_the_default_keyspace_is_rejected(self) -> None:
        with self.assertRaisesMessage(ImproperlyConfigured, "its own keyspace"):
            LatitudeCache(f"{URL}/default", {}).get("key")


class Logins(SimpleTestCase):
    def visit(self, cookies: dict[str, str], **changes: Any) -> HttpResponse:
        def view(request: HttpRequest) -> HttpResponse:
            for name, value in changes.items():
                request.session[name] = value
            return HttpResponse(request.session.get("name", ""))

        request = RequestFactory().get("/")
        request.COOKIES = dict(cookies)
        response = SessionMiddleware(view)(request)
        assert isinstance(response, HttpResponse)
        cookies |= {name: cookie.value for name, cookie in response.cookies.items()}
        return response

    def stored(self, key: str | None) -> list[latitude.Entry]:
        return [db.keyspace("logins").get(f"{key}/{part}", level="causal") for part in ("alive", "data")]

    @override_settings(
        SESSION_COOKIE_NAME="id",
        SESSION_COOKIE_DOMAIN="shop.example",
        SESSION_COOKIE_PATH="/shop",
        SESSION_COOKIE_SECURE=True,
        SESSION_COOKIE_SAMESITE="Strict",
    )
    def test_the_token_has_the_flags_and_the_lifetime_of_the_login(self) -> None:
        for expiry in None, 0, 600:
            cookies = self.visit({}, _session_expiry=expiry).cookies
            flags = [{**cookies[name], "expires": bool(cookies[name]["expires"])} for name in ("id", "id_token")]
            self.assertEqual(*flags)

    def test_a_page_that_changes_nothing_sets_no_cookie(self) -> None:
        cookies: dict[str, str] = {}
        self.assertFalse(self.visit(cookies).cookies)
        self.visit(cookies, name="ada")
        self.visit({}, name="ben")
        response = self.visit(cookies)
        self.assertEqual((response.content, response.cookies), (b"ada", {}))

    def test_a_malformed_cookie_is_no_error(self) -> None:
        cookies: dict[str, str] = {}
        self.visit(cookies, name="ada")
        for text in "", ":", "a" * 9000, "ü" * 32, "\udc80" * 32, "\udc80:\udc80", "abcdefgh/alive", "abcdefgh\n":
            self.assertEqual(self.visit(cookies | {"sessionid_token": text}).content, b"ada")
            self.assertEqual(self.visit(cookies | {"sessionid": text}).content, b"")

    def test_an_extension_overwrites_no_change(self) -> None:
        first = SessionStore()
        first["cart"] = []
        first.save()
        reader = SessionStore(first.session_key)
        self.assertEqual(reader["cart"], [])
        first["cart"] = ["tea"]
        first.save()
        with override_settings(SESSION_COOKIE_AGE=YEAR):
            reader.save()
        self.assertEqual(SessionStore(first.session_key)["cart"], ["tea"])
        self.assertTrue(all((entry.ttl or 0) > YEAR / 2 for entry in self.stored(first.session_key)))
        # Django does not notice this change, but an explicit save must write it.
        reader["cart"].append("milk")
        reader.save()
        self.assertEqual(SessionStore(first.session_key)["cart"], ["milk"])
        first.delete()
        self.assertRaises(UpdateError, reader.save)
        self.assertFalse(any(self.stored(first.session_key)))

    def test_a_save_follows_the_expiry(self) -> None:
        store = SessionStore()
        store.create()
        self.assertRaises(CreateError, store.save, must_create=True)
        store.set_expiry(100 * YEAR)
        store.save()
        self.assertEqual([(entry.exists, entry.ttl) for entry in self.stored(store.session_key)], [(True, None)] * 2)
        store.set_expiry(-1)
        store.save()
        self.assertFalse(any(self.stored(store.session_key)))

    def test_wrong_settings_name_their_remedy(self) -> None:
        with override_settings(MIDDLEWARE=[DJANGO_MIDDLEWARE]):
            with self.assertWarnsMessage(latitude.LatitudeWarning, f"replace {DJANGO_MIDDLEWARE}"):
                SessionStore()
            with self.assertRaisesMessage(ImproperlyConfigured, f"replace {DJANGO_MIDDLEWARE}"):
                self.visit({})
        with override_settings(LATITUDE_SESSION_URL=None), self.assertRaisesMessage(ImproperlyConfigured, "set LAT"):
            SessionStore().create()


tests = unittest.defaultTestLoader.loadTestsFromNames(sys.argv[1:], sys.modules[__name__])
runner = DiscoverRunner(verbosity=0)
runner.setup_databases()
result = unittest.TextTestRunner().run(tests)
# Only the three tests of culling may skip, because nothing is evicted.
sys.exit(not result.wasSuccessful() or any("cull" not in test.id() for test, _ in result.skipped))
