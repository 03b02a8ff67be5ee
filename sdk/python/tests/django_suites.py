"""Runs Django's own test suites against the backends, and the cases that those suites lack.

Usage: django_suites.py [TEST...], with the packages of `requirements-django.txt`, and the directory `tests` of Django's
source package, in PYTHONPATH
"""

import asyncio
import contextlib
import functools
import importlib
import os
import pickle
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, UpdateError
from django.core.cache import cache
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, SimpleTestCase, TestCase, override_settings
from django.test.runner import DiscoverRunner
from django.urls import ResolverMatch

import latitude
from latitude import _fixture, _ids
from latitude.django import _shared
from latitude.django.cache import LatitudeCache
from latitude.django.sessions import SessionMiddleware, SessionStore
from latitude.v1.types_pb2 import OperationId

# The suites mostly sleep, so two processes run them. Each has a keyspace for its cache, because the tests clear it.
GROUPS = {
    "sync": ["Sessions", "Cache", "Logins", "FailedLoads", "Restore"],
    "async": ["SessionsInCache", "AsyncCache", "CacheLimits", "CacheEntries", "GetOrSet"],
}
DJANGO_MIDDLEWARE = "django.contrib.sessions.middleware.SessionMiddleware"
OWN_MIDDLEWARE = "latitude.django.sessions.SessionMiddleware"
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
    MIDDLEWARE=[OWN_MIDDLEWARE],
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


def keyspace() -> latitude.Client:
    """The keyspace of the default cache, in its session."""
    return _shared.keyspace(CACHE["LOCATION"], "cache").db


def stored(key: str) -> latitude.Entry:
    return keyspace().get(f"v2//:1:{key}")


class CacheLimits(SimpleTestCase):
    def ttl(self, key: str) -> float | None:
        self.assertTrue(entry := stored(key))
        return entry.ttl

    def test_a_value_that_is_too_large_leaves_no_outdated_one(self) -> None:
        for size in 2 << 20, 24 << 20:
            cache.set_many({"one": "old", "many": "old"})
            with self.assertRaisesMessage(latitude.LatitudeError, "VALUE_TOO_LARGE"):
                cache.set("one", bytes(size))
            self.assertEqual(cache.set_many({"many": bytes(size), "small": size}), ["many"])
            self.assertEqual(cache.get_many(["one", "many", "small"]), {"small": size})

    def test_any_keys_and_any_number_of_them_work(self) -> None:
        values = {key: len(key) for key in ["k" * 4089, "k" * 4090, "k" * 9000, "\udc80", *map(str, range(300))]}
        with self.assertWarns(RuntimeWarning):
            cache.set_many(values)
            self.assertEqual(cache.get_many(values), values)
            cache.clear()
            self.assertEqual(cache.get_many(values), {})

    def test_get_many_sends_no_single_gets_unless_the_values_exceed_a_reply(self) -> None:
        small, large = {str(key): key for key in range(129)}, {f"large{key}": bytes(1_000_000) for key in range(14)}
        cache.set_many(small)
        for key, value in large.items():
            cache.set(key, value)
        with mock.patch("latitude.django.cache._get_each", side_effect=AssertionError):
            self.assertEqual(cache.get_many([*small, "absent"]), small)
        self.assertTrue(cache.get_many([*small, *large]) == small | large)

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
        # Without a read, callers cannot defeat each other.
        with ThreadPoolExecutor(4) as threads, mock.patch.object(latitude.Client, "update", side_effect=AssertionError):
            sums = list(threads.map(lambda _: cache.incr("hits"), range(12)))

        async def increment() -> list[int]:
            return await asyncio.gather(*(cache.aincr("hits") for _ in range(12)))

        self.assertCountEqual(sums + asyncio.run(increment()), range(1, 25))
        self.assertTrue(900 < (self.ttl("hits") or 0) < 1000)
        self.assertEqual((cache.incr("forever"), self.ttl("forever")), (0, None))

    def test_other_numbers_are_incremented_too_and_keep_the_expiry(self) -> None:
        pairs: list[tuple[Any, Any]] = [(1.5, 1), (1, 0.5), (2**63 - 1, 1), (-1, 2**63), (2**64, -(2**64)), (True, 1)]
        for value, delta in pairs:
            cache.set("sum", value, 1000)
            self.assertEqual((cache.incr("sum", delta), cache.get("sum")), (value + delta,) * 2)
            self.assertTrue(500 < (self.ttl("sum") or 0) <= 1000)
            self.assertRaisesMessage(ValueError, "not found", cache.incr, "no-sum", delta)
            self.assertFalse(stored("no-sum"))
        cache.set("sum", "7")
        self.assertRaises(TypeError, cache.incr, "sum")

    def test_a_read_that_overlaps_a_write_of_its_key_is_no_miss(self) -> None:
        cache.set("overlap", "old")
        entry = stored("overlap")

        def slow_get(*_: Any) -> latitude.Entry:
            cache.set("overlap", "new")
            return entry

        with mock.patch.object(latitude.Client, "get", slow_get):
            self.assertEqual(cache.get("overlap"), "old")
        self.assertEqual(cache.get("overlap"), "new")

    def test_a_new_session_misses_older_values_until_its_replica_proves_to_be_fresh(self) -> None:
        get, outdated, is_blocked = latitude.Client.get, dict[bytes, latitude.Entry](), False

        def get_in_a_cut(handle: latitude.Client, name: bytes) -> latitude.Entry:
            nonlocal is_blocked
            if is_blocked:
                is_blocked = False
                raise latitude.LatitudeError("REPLICA_BEHIND", "")
            if "max_staleness" in handle._inner._options:
                raise latitude.LatitudeError("STALENESS_UNPROVED", "")
            return outdated.get(name) or get(handle, name)

        self.enterContext(mock.patch.object(_shared, "_PROOF_PAUSE_SECONDS", 1))
        for way in "cleared", "evicted":
            url = f"{URL}/{way}"
            backend, neighbour = LatitudeCache(url, {}), LatitudeCache(url, {"KEY_PREFIX": "other"})
            neighbour.set("kept", 1)
            backend.set("gone", 1)
            name = backend._name("gone", None)
            outdated[name] = _shared.keyspace(url, "cache").db.get(name)
            if way == "cleared":
                backend.clear()
            else:
                backend.delete("gone")
                with mock.patch.object(_shared, "_WRITTEN_KEYS_MAX", 1):
                    backend.set_many({"first": 1, "second": 1})
            with mock.patch.object(latitude.Client, "get", get_in_a_cut):
                self.assertEqual(neighbour.get("kept"), 1)
                is_blocked = True
                self.assertIsNone(backend.get("gone"))
                time.sleep(_shared._PROOF_PAUSE_SECONDS)
                self.assertIsNone(backend.get("gone"))
                backend.set("new", 1)
                self.assertEqual(backend.get("new"), 1)
            deadline = time.monotonic() + 60
            while neighbour.get("kept") is None:
                self.assertLess(time.monotonic(), deadline)
                time.sleep(0.05)

    def test_the_default_keyspace_is_rejected(self) -> None:
        with self.assertRaisesMessage(ImproperlyConfigured, "its own keyspace"):
            LatitudeCache(f"{URL}/default", {}).get("key")


class Length:
    def __reduce__(self) -> tuple[Any, ...]:
        return len, ("abc",)


class CacheEntries(SimpleTestCase):
    def test_an_entry_without_the_signature_of_its_key_is_a_miss(self) -> None:
        cache.set("other", "own")
        signed = stored("other").value or b""
        foreign = pickle.dumps(Length())
        for data in foreign, signed, signed[:32] + foreign, b"", b"1 ", b"9" * 5000:
            with self.subTest(data=data[:40]):
                keyspace().put("v2//:1:page", data)
                self.assertEqual((cache.get("page", "miss"), cache.get_many(["page"])), ("miss", {}))
                self.assertFalse(cache.has_key("page") or cache.touch("page"))
                self.assertRaisesMessage(ValueError, "not found", cache.incr, "page")
                self.assertTrue(cache.add("page", "first", 0) and cache.add("page", "first"))
                self.assertEqual((cache.add("page", "second"), cache.get("page")), (False, "first"))
                keyspace().put("v2//:1:page", data)
                self.assertEqual((cache.get_or_set("page", "default"), cache.get("page")), ("default", "default"))
                keyspace().put("v2//:1:page", data)
                self.assertFalse(cache.delete("page"))

    def test_one_of_several_adds_replaces_a_bad_entry(self) -> None:
        keyspace().put("v2//:1:lock", "bad")
        with ThreadPoolExecutor(8) as threads:
            self.assertEqual(sum(threads.map(lambda holder: cache.add("lock", holder), range(8))), 1)

    def test_an_old_secret_works_while_it_is_a_fallback(self) -> None:
        cache.set("before", "old")
        with override_settings(SECRET_KEY="new", SECRET_KEY_FALLBACKS=["older", "secret"]):
            cache.set("during", "new")
            self.assertEqual(cache.get("before"), "old")
        with override_settings(SECRET_KEY="new"):
            self.assertEqual(cache.get_many(["before", "during"]), {"during": "new"})

    def test_only_plain_integers_of_64_bits_are_text(self) -> None:
        for number in 0, -7, 2**63 - 1, -(2**63):
            cache.set("number", number)
            self.assertEqual((stored("number").value, cache.get("number")), (str(number).encode(), number))
        for value in True, "7", b"7", 7.0, 2**63, -(2**63) - 1, 10**5000:
            cache.set("number", value)
            found = cache.get("number")
            self.assertTrue(type(found) is type(value) and found == value)
        cache.set("number", 2**63 - 1)
        self.assertEqual((cache.incr("number"), cache.decr("number")), (2**63, 2**63 - 1))

    def test_clear_removes_the_own_entries_and_those_of_the_previous_release(self) -> None:
        prefixes = "", "a", "a:1", "a/", "a%2F", "p" * 5000, "p" * 5001
        params = [{"KEY_PREFIX": prefix, "KEY_FUNCTION": lambda key, *_: key} for prefix in prefixes]
        backends = [LatitudeCache(CACHE["LOCATION"], each) for each in params]
        keyspace().put("cache/:1:old", pickle.dumps("old"))
        keyspace().put("unrelated", "")
        self.assertIsNone(cache.get("old"))
        for backend in backends:
            backend.set("key", 1)
        for cleared, backend in enumerate(backends):
            self.assertEqual([each.has_key("key") for each in backends].count(False), cleared)
            backend.clear()
            self.assertIsNone(backend.get("key"))
        self.assertEqual((keyspace().get("cache/:1:old").exists, keyspace().get("unrelated").exists), (False, True))

    def test_an_option_warns(self) -> None:
        for option in "MAX_ENTRIES", "password":
            with self.assertWarnsMessage(latitude.LatitudeWarning, f"`{option}` in OPTIONS has no effect"):
                LatitudeCache(CACHE["LOCATION"], {"OPTIONS": {option: 1}})


class GetOrSet(SimpleTestCase):
    def setUp(self) -> None:
        cache.clear()

    def test_a_set_during_the_computation_stays_and_is_returned(self) -> None:
        for level in "causal", "eventual", "sequential", "strict":
            backend = LatitudeCache(f"{CACHE['LOCATION']}?level={level}", {})
            found = backend.get_or_set(level, functools.partial(backend.set, level, "new"))
            self.assertEqual((found, backend.get(level)), ("new", "new"))

    def test_a_delete_during_the_computation_stays(self) -> None:
        def query() -> str:
            cache.delete("price")
            return "old"

        for _ in range(20):
            self.assertEqual((cache.get_or_set("price", query), cache.get("price")), ("old", None))
        self.assertEqual((cache.get_or_set("price", "new"), cache.get("price")), ("new", "new"))

    def test_the_timeout_begins_after_the_computation(self) -> None:
        def query() -> float:
            time.sleep(2)
            return time.monotonic()

        computed_at, left = cache.get_or_set("slow", query, 100) or 0, stored("slow").ttl or 0
        self.assertTrue(left < 101 and left + time.monotonic() - computed_at > 99, left)
        self.assertEqual((cache.get_or_set("brief", 1, 0), cache.get_or_set("forever", 1, None)), (1, 1))
        self.assertEqual((stored("brief").exists, stored("forever").exists, stored("forever").ttl), (False, True, None))

    def test_a_computation_that_outlasts_its_id_stores_nothing(self) -> None:
        def an_hour_ago(ids: _ids.Ids) -> OperationId:
            reserved = reserve(ids)
            reserved.birth -= 3_600_000 << 22
            return reserved

        reserve = _ids.Ids.reserve
        with mock.patch.object(_ids.Ids, "reserve", an_hour_ago):
            self.assertEqual((cache.get_or_set("report", "old", None), cache.get("report")), ("old", None))


class FailedLoads(SimpleTestCase):
    """The requests of a user whose login cannot be loaded. `django_regions.py` has real causes."""

    def visit(self, reason: str, route: str, name: str | None, then: str, method: str = "POST") -> HttpResponse:
        def view(request: HttpRequest) -> HttpResponse:
            request.resolver_match = ResolverMatch(view, (), {}, url_name=name, route=route)
            middleware.process_view(request)
            self.assertNotIn("name", request.session)
            getattr(request.session, then)()
            return HttpResponse()

        request, middleware = RequestFactory().generic(method, "/"), SessionMiddleware(view)
        store = SessionStore()
        store["name"] = "ada"
        store.save()
        self.key = request.COOKIES["sessionid"] = str(store.session_key)
        with mock.patch.object(SessionStore, "_read", side_effect=latitude.LatitudeError(reason, "")):
            response = middleware(request)
        assert isinstance(response, HttpResponse)
        return response

    def test_a_view_is_known_by_the_name_or_the_route_of_its_url(self) -> None:
        for route, name in ("bye", "account_logout"), ("accounts/logout/", None), ("^logout/?$", "bye"):
            for method in "POST", "GET":
                self.assertEqual(self.visit("UNREACHABLE", route, name, "flush", method).cookies["sessionid"].value, "")
                self.assertFalse(SessionStore().exists(self.key))
        self.assertTrue(self.visit("REPLICA_BEHIND", "login/", None, "cycle_key").cookies["sessionid"].value)
        self.assertFalse(SessionStore().exists(self.key))

    def test_any_other_request_is_an_error_and_keeps_the_login(self) -> None:
        for request in [
            ("REPLICA_BEHIND", "articles/<slug:logout>", "article", "flush"),
            ("REPLICA_BEHIND", "logout", None, "keys", "GET"),
            ("REPLICA_BEHIND", "login", None, "set_test_cookie"),
            ("REPLICA_BEHIND", "login", None, "save"),
            ("UNREACHABLE", "login", None, "cycle_key"),
        ]:
            self.assertRaises(latitude.LatitudeError, self.visit, *request)
            self.assertEqual(SessionStore(self.key)["name"], "ada")

    def test_a_logout_that_cannot_delete_is_an_error_and_removes_the_cookie(self) -> None:
        with (
            mock.patch.object(SessionStore, "delete", side_effect=latitude.LatitudeError("UNREACHABLE", "")),
            mock.patch("django.core.handlers.exception.get_resolver") as resolver,
            override_settings(ROOT_URLCONF=__name__),
            self.assertLogs("django.request"),
        ):
            resolver().resolve_error_handler.return_value = lambda _: HttpResponse(status=500)
            response = self.visit("UNREACHABLE", "logout", None, "keys")
        self.assertEqual((response.status_code, response.cookies["sessionid"].value), (500, ""))


class Restore(SimpleTestCase):
    def setUp(self) -> None:
        # It keeps other programs from the port. The nodes can still bind it.
        reserved = self.enterContext(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{reserved.getsockname()[1]}"
        self.url, self.program = f"latitude://{self.address}", os.environ.get("LATITUDE_BIN") or "latitude"

    @contextlib.contextmanager
    def new_cluster(self) -> Iterator[latitude.Client]:
        command = self.program, "start", "--fixture", f"--listen={self.address}", "--log-level=off"
        with _fixture.run(*command), latitude.connect(self.url, timeout=60) as admin:
            admin.get("ready")
            yield admin

    def run_command(self, *words: str) -> None:
        subprocess.run([self.program, *words, "--to", self.address], check=True, stdout=subprocess.DEVNULL)

    def test_a_site_waits_for_the_restore_and_then_continues(self) -> None:
        self.enterContext(override_settings(LATITUDE_SESSION_URL=self.url, LATITUDE_TIMEOUT=5))
        backups, login = self.enterContext(tempfile.TemporaryDirectory()), SessionStore()
        login["name"] = "ada"

        def name() -> Any:
            store = SessionStore(login.session_key)
            store._token = login._token
            return store.get("name")

        with self.new_cluster():
            login.save()
            self.run_command("backup", "create", backups)
        with self.new_cluster() as admin:
            self.assertRaises(latitude.LatitudeError, name)
            self.assertRaisesMessage(latitude.LatitudeError, "lacks the keyspace 'logins'", name)
            # The process has not used its cache before.
            self.assertRaisesMessage(latitude.LatitudeError, "lacks the keyspace", LatitudeCache(self.url, {}).get, "a")
            self.assertFalse({"logins", "cache"} & {keyspace.name for keyspace in admin.list_keyspaces()})
            admin.create_keyspace("restore.00000000000000ab")
            self.run_command("restore", backups)
            self.assertRaisesMessage(latitude.LatitudeError, "restore is unfinished", name)
            admin.drop_keyspace("restore.00000000000000ab")
            self.assertEqual(name(), "ada")

    def test_a_first_call_waits_only_for_the_restore_of_its_own_keyspace(self) -> None:
        def first_call(name: str) -> Any:
            return LatitudeCache(f"{self.url}/{name}", {}).get("key", "miss")

        with self.new_cluster() as admin:
            # These are the steps of `latitude restore`.
            progress = "restore.00000000000000ab"
            for name in progress, "filling", "running":
                admin.create_keyspace(name)
            admin.keyspace(progress).put("filling", "{}")
            for name in "missing", "filling":
                self.assertRaisesMessage(latitude.LatitudeError, "restore is unfinished", first_call, name)
            self.assertNotIn("missing", [keyspace.name for keyspace in admin.list_keyspaces()])
            self.assertEqual(first_call("running"), "miss")
            admin.drop_keyspace(progress)
            self.assertEqual([first_call("missing"), first_call("filling")], ["miss", "miss"])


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

    def level_of_a_store(self) -> str:
        return SessionStore()._call(lambda db: db.get("key")).receipt.level

    def test_only_a_site_without_the_middleware_is_strict(self) -> None:
        for paths, level in ([], "strict"), ([DJANGO_MIDDLEWARE], "strict"), ([OWN_MIDDLEWARE], "causal"):
            with override_settings(MIDDLEWARE=paths):
                self.assertEqual(self.level_of_a_store(), level)

    def test_logins_have_the_level_of_the_url_but_at_least_causal(self) -> None:
        for given, level in ("eventual", "causal"), ("sequential", "sequential"), ("strict", "strict"):
            with override_settings(LATITUDE_SESSION_URL=f"{URL}?level={given}"):
                cookies: dict[str, str] = {}
                for name in "ada", "ben":
                    self.visit(cookies, name=name)
                self.assertEqual((self.visit(cookies).content, self.level_of_a_store()), (b"ben", level))

    def test_wrong_settings_name_their_remedy(self) -> None:
        with override_settings(MIDDLEWARE=[DJANGO_MIDDLEWARE]):
            self.assertRaisesMessage(ImproperlyConfigured, f"replace {DJANGO_MIDDLEWARE}", self.visit, {})
        with override_settings(LATITUDE_SESSION_URL=None), self.assertRaisesMessage(ImproperlyConfigured, "set LAT"):
            SessionStore().create()


tests = unittest.defaultTestLoader.loadTestsFromNames(sys.argv[1:], sys.modules[__name__])
runner = DiscoverRunner(verbosity=0)
runner.setup_databases()
result = unittest.TextTestRunner().run(tests)
# Only the three tests of culling may skip, because nothing is evicted.
sys.exit(not result.wasSuccessful() or any("cull" not in test.id() for test, _ in result.skipped))
