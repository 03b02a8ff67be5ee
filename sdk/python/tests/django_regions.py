"""Runs the example site in three regions, through a partition. Django's own suites also pass with a wrong store.

Each story is a generator, which yields before the cut, before a restart of the site in `ap`, and before the heal. All
stories share these events.

Usage: django_regions.py, with the packages of `requirements-django.txt` in PYTHONPATH
"""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from http.client import HTTPConnection
from http.cookies import SimpleCookie
from pathlib import Path
from unittest import TestCase
from urllib.parse import urlsplit

from django.conf import settings

import latitude
from latitude import _fixture
from latitude.django import _shared
from latitude.django.cache import LatitudeCache
from latitude.django.sessions import SessionStore

TESTS = Path(__file__).parent
EXAMPLES = TESTS.parent / "examples"
REGIONS = "eu", "us", "ap"
LOGIN, TOKEN = "sessionid", "sessionid_token"
SECONDS = 60

Story = Iterator[None]
check = TestCase()
# The port of each form of the site, in each region.
ports: dict[str, dict[str, int]] = {}


class LoginLost(AssertionError):
    pass


class LogoutUndone(AssertionError):
    pass


@dataclass
class Browser:
    form: str
    cookies: dict[str, str] = field(default_factory=lambda: {"csrftoken": "a" * 32})

    def copy(self, **cookies: str) -> Browser:
        return replace(self, cookies=self.cookies | cookies)

    def send(self, region: str, page: str = "", body: str | None = None) -> tuple[int, str]:
        headers = {
            "Cookie": "; ".join(f"{name}={value}" for name, value in self.cookies.items()),
            "Content-Type": "application/x-www-form-urlencoded",
            "X-CSRFToken": self.cookies["csrftoken"],
        }
        page = f"/async/{page}" if self.form == "async" else f"/{page}"
        with contextlib.closing(HTTPConnection("127.0.0.1", ports[region][self.form], timeout=SECONDS)) as connection:
            connection.request("GET" if body is None else "POST", page, body, headers)
            response = connection.getresponse()
            for header in response.headers.get_all("Set-Cookie", []):
                for name, cookie in SimpleCookie(header).items():
                    self.cookies[name] = cookie.coded_value
                    if cookie["max-age"] == "0":
                        del self.cookies[name]
            return response.status, response.read().decode()

    def succeed(self, region: str, page: str = "", body: str | None = None, *, is_rejected: bool = False) -> str:
        """A busy machine can miss a timeout, so this repeats a request after an error."""
        before = self.cookies
        for _ in range(4):
            self.cookies = dict(before)
            status, text = self.send(region, page, body)
            if status != 500:
                break
        check.assertIn(status, (200, 302), f"/{page} in {region}")
        if body is None:
            check.assertEqual(self.cookies.get(TOKEN) != before.get(TOKEN), is_rejected, f"/{page} in {region}")
        return text

    def post(self, region: str, page: str, item: str = "") -> None:
        self.succeed(region, page, f"item={item}")

    def cart(self, region: str, *, is_rejected: bool = False) -> set[str] | None:
        """None if the user is not logged in. The page must replace the token exactly if that `is_rejected`."""
        text = self.succeed(region, is_rejected=is_rejected)
        found = re.search(r"Logged in as ada\. Cart: \[(.*)\]", text)
        assert found or "Not logged in" in text, text
        return set(found[1].replace(",", "").split()) if found else None

    def expect(self, region: str, *items: str) -> None:
        if (cart := self.cart(region)) != set(items):
            raise LoginLost(f"the cart in {region} is {cart}, not {items}")

    def expect_error(self, region: str, page: str = "", body: str | None = None) -> None:
        before = self.cookies[LOGIN], self.cookies[TOKEN]
        check.assertEqual(self.send(region, page, body)[0], 500)
        check.assertEqual((self.cookies.get(LOGIN), self.cookies.get(TOKEN)), before)

    def log_in_everywhere(self) -> None:
        self.post("eu", "login")
        for region in REGIONS:
            self.expect(region)

    def expect_gone(self, ended: Browser) -> None:
        """With each browser's token, a region first waits for that browser's writes. So no write is still to come."""
        for region in REGIONS:
            self.copy().cart(region)
            if self.copy(**{TOKEN: ended.cookies[TOKEN]}).cart(region) is not None:
                raise LogoutUndone(f"the login is back in {region}")


def a_login_follows_its_user(user: Browser) -> None:
    user.post("eu", "login")
    user.expect("ap")
    user.post("ap", "add", "tea")
    user.expect("eu", "tea")


def everything_works_in_the_region_that_is_cut_off(user: Browser) -> Story:
    newcomer = user.copy()
    a_login_follows_its_user(user)
    yield
    user.post("ap", "add", "milk")
    newcomer.post("ap", "login")
    newcomer.post("ap", "add", "rice")
    yield
    user.expect("ap", "tea", "milk")
    newcomer.expect("ap", "rice")
    old = newcomer.copy()
    newcomer.post("ap", "logout")
    check.assertIsNone(old.copy().cart("ap"))
    yield
    user.expect("us", "tea", "milk")
    old.expect_gone(newcomer)


def a_save_does_not_undo_a_logout(user: Browser, logout_in: str, save_in: str) -> Story:
    user.log_in_everywhere()
    thief = user.copy()
    yield
    user.post(logout_in, "logout")
    check.assertNotIn(LOGIN, user.cookies)
    thief.post(save_in, "add", "gold")
    thief.expect(save_in, "gold")
    yield
    yield
    thief.expect_gone(user)


def a_save_beyond_the_cut_is_not_overwritten(user: Browser) -> Story:
    user.log_in_everywhere()
    yield
    user.post("eu", "add", "tea")
    user.expect_error("ap")
    yield
    user.expect_error("ap", "add", "item=milk")
    yield
    user.expect("ap", "tea")


def a_save_keeps_a_blocked_token(cluster: latitude.testing.Cluster) -> Story:
    store = SessionStore()
    store.create()
    yield
    with latitude.connect(cluster.url("eu")) as eu:
        eu.keyspace("logins").put("elsewhere", "", level="causal")
        store._token = eu.token
    store["cart"] = ["milk"]
    check.assertRaises(latitude.LatitudeError, store.save)
    check.assertRaises(latitude.LatitudeError, store.delete, "another-login")
    check.assertEqual(store._token, eu.token)
    yield
    # No load has failed, so the logout itself finds the token blocked.
    store.flush()
    check.assertNotEqual(store._token, eu.token)
    yield


def a_login_beyond_the_cut_is_an_error(user: Browser, page: str) -> Story:
    yield
    user.post("eu", "login")
    user.expect_error("ap", page)
    yield
    user.expect("eu")
    yield
    user.expect("ap")


def a_site_without_the_middleware_needs_a_quorum(user: Browser) -> Story:
    yield
    user.post("eu", "login")
    check.assertEqual(user.send("ap")[0], 500)
    yield
    yield
    user.expect("ap")


def a_login_beyond_the_cut_can_end(user: Browser, page: str, *, forges: bool) -> Story:
    yield
    user.post("eu", "login")
    old = user.copy()
    if forges:
        # If the site used this token, the page would be an error. Without it, the load misses.
        user.cookies[TOKEN] = user.cookies[TOKEN].replace(":", ":x")
        check.assertIsNone(user.copy().cart("ap"))
    user.post("ap", page)
    check.assertNotEqual(user.cookies.get(LOGIN), old.cookies[LOGIN])
    yield
    check.assertEqual(user.cart("ap"), set() if page == "login" else None)
    yield
    old.expect_gone(user)


def a_logout_holds_although_its_view_finds_no_user(user: Browser) -> Story:
    yield
    user.post("eu", "login")
    old = user.copy()
    user.expect_error("ap", "guarded")
    yield
    user.post("ap", "guarded")
    check.assertNotIn(LOGIN, user.cookies)
    yield
    old.expect_gone(user)


def url_of(cluster: latitude.testing.Cluster, region: str, keyspace: str) -> str:
    return urlsplit(cluster.url(region))._replace(path=f"/{keyspace}").geturl()


def the_cache_needs_a_quorum_only_for_conditions(cluster: latitude.testing.Cluster) -> Story:
    url = cluster.url("ap")
    cache = LatitudeCache(url, {})
    yield
    # Blocks the session of the process.
    with latitude.connect(cluster.url("eu")) as eu:
        eu.keyspace("cache").put("elsewhere", "", level="causal")
        shared = _shared.keyspace(url, "cache")
        shared.db = shared.db.session(eu.token)
    check.assertEqual(cache.get_or_set("price", 3), 3)
    check.assertEqual(cache.set_many({"a": 1, "b": 2}), [])
    check.assertTrue(cache.touch("a", None) and cache.delete("b"))
    check.assertEqual(cache.get_many(["a", "b", "price"]), {"a": 1, "price": 3})
    yield
    yield


def a_new_session_misses_what_the_cache_has_overwritten(cluster: latitude.testing.Cluster) -> Story:
    url = url_of(cluster, "eu", "moving")
    cache, old = LatitudeCache(url, {}), dict.fromkeys(["deleted", "replaced", "counted", "kept"], 1)
    cache.set_many(old, None)
    shared = _shared.keyspace(url, "cache")
    with latitude.connect(cluster.url("ap"), timeout=SECONDS) as ap:
        ap.session(shared.db.token).keyspace("moving").get("ready", level="causal")
        yield
        cache.delete("deleted")
        cache.set("replaced", 2)
        cache.incr("counted")
        # As after the loss of its node, the cache continues in a new session in `ap`.
        shared.db = ap.session().keyspace("moving", level="causal")
        check.assertEqual(cache.get_many(old), {"kept": 1})
        check.assertFalse(cache.get("deleted") or cache.has_key("deleted") or cache.touch("deleted"))
        check.assertEqual((cache.get_or_set("deleted", 3), cache.get("deleted")), (3, 3))
        yield
        yield
        shared.db = ap.keyspace("moving", level="strict")
        check.assertEqual(cache.get("counted"), 2)


def the_cache_grants_no_lock_without_a_quorum(cluster: latitude.testing.Cluster) -> Story:
    yield
    # This URL differs from that of the other story, so it has another session.
    check.assertRaises(latitude.LatitudeError, LatitudeCache(url_of(cluster, "ap", "cache"), {}).add, "lock", 1)
    yield
    yield


def a_default_loses_to_a_write_beyond_the_cut(cluster: latitude.testing.Cluster) -> Story:
    here, there = (LatitudeCache(url_of(cluster, region, "prices"), {}) for region in ("ap", "eu"))
    check.assertFalse(here.has_key("tea") or there.has_key("tea"))
    yield

    def slow_query() -> str:
        time.sleep(0.5)
        there.set("tea", "new")
        time.sleep(0.5)
        return "old"

    check.assertEqual((here.get_or_set("tea", slow_query), here.get("tea")), ("old", "old"))
    yield
    yield
    in_ap, in_eu = (_shared.keyspace(url_of(cluster, region, "prices"), "cache").db for region in ("ap", "eu"))
    in_ap.join(in_eu.token)
    check.assertEqual(here.get("tea"), "new")


def a_cache_of_the_region_limits_rates_in_a_cut(cluster: latitude.testing.Cluster) -> Story:
    """It has the settings of the guide, and makes the calls of django-allauth and django-ratelimit."""
    with latitude.connect(cluster.url("ap")) as db:
        db.ensure_keyspace("cache_ap", place={"ap": 1})
    cache = LatitudeCache(url_of(cluster, "ap", "cache_ap"), {})
    cache.add("attempts", 0, None)
    yield
    for attempt in 1, 2, 3:
        check.assertEqual([cache.add("lock", True), cache.add("lock", True)], [True, False])
        check.assertEqual((cache.add("attempts", 0), cache.incr("attempts")), (False, attempt))
        cache.delete("lock")
    yield
    yield


def fails(story: Story, error: type[AssertionError]) -> Story:
    with check.assertRaises(error):
        yield from story


def stories(cluster: latitude.testing.Cluster) -> Iterator[Story]:
    for form in "sync", "async":
        yield everything_works_in_the_region_that_is_cut_off(Browser(form))
        yield a_save_beyond_the_cut_is_not_overwritten(Browser(form))
        yield a_logout_holds_although_its_view_finds_no_user(Browser(form))
        for page in "", "careless":
            yield a_login_beyond_the_cut_is_an_error(Browser(form), page)
        for page in "logout", "login":
            yield a_login_beyond_the_cut_can_end(Browser(form), page, forges=False)
            yield a_login_beyond_the_cut_can_end(Browser(form), page, forges=True)
    for sides in ("eu", "ap"), ("ap", "eu"):
        yield a_save_does_not_undo_a_logout(Browser("sync"), *sides)
        yield a_save_does_not_undo_a_logout(Browser("async"), *sides)
        yield fails(a_save_does_not_undo_a_logout(Browser("one key"), *sides), LogoutUndone)
    yield a_site_without_the_middleware_needs_a_quorum(Browser("stock"))
    yield the_cache_needs_a_quorum_only_for_conditions(cluster)
    yield a_new_session_misses_what_the_cache_has_overwritten(cluster)
    yield the_cache_grants_no_lock_without_a_quorum(cluster)
    yield a_default_loses_to_a_write_beyond_the_cut(cluster)
    yield a_cache_of_the_region_limits_rates_in_a_cut(cluster)
    yield a_save_keeps_a_blocked_token(cluster)


@contextlib.contextmanager
def python(script: Path, *words: str) -> Iterator[Callable[[], str]]:
    """Runs a server, and yields a function that returns its next line."""
    env = os.environ | {"PYTHONPATH": os.pathsep.join([str(EXAMPLES), os.environ.get("PYTHONPATH", "")])}
    command, pipe = [sys.executable, str(script), *words], subprocess.PIPE
    with subprocess.Popen(command, env=env, stdin=pipe, stdout=pipe, text=True) as process:
        assert process.stdout
        try:
            yield process.stdout.readline
        finally:
            process.kill()


def through_a_partition(cluster: latitude.testing.Cluster) -> Browser:
    """Returns a user who is still logged in."""
    with contextlib.ExitStack() as stack:
        sites = {region: stack.enter_context(contextlib.ExitStack()) for region in REGIONS}

        def start(*regions: str) -> None:
            lines = [sites[at].enter_context(python(TESTS / "django_server.py", cluster.url(at))) for at in regions]
            ports.update({region: json.loads(line()) for region, line in zip(regions, lines, strict=True)})

        start(*REGIONS)
        # The first requests create the keyspaces.
        user = Browser("sync")
        user.log_in_everywhere()
        with check.assertRaises(LoginLost):
            for _ in range(20):
                a_login_follows_its_user(Browser("no token"))
        for _ in range(3):
            a_login_follows_its_user(Browser("stock"))

        running = list(stories(cluster))
        threads = stack.enter_context(ThreadPoolExecutor(len(running)))

        def advance() -> list[object]:
            return list(threads.map(lambda story: next(story, "ended"), running))

        advance()
        # Outlasts the adversary's delays. A row whose causes are still in flight is unreadable during the cut.
        time.sleep(3)
        cluster.cut("ap")
        advance()
        sites["ap"].close()
        start("ap")
        advance()
        cluster.heal()
        check.assertEqual(set(advance()), {"ended"})
        return user


def through_an_outage(stranger: Browser) -> None:
    """The unchanged example starts before its database. `stranger` has the cookies of another cluster."""
    with socket.socket() as reserved:
        # It rejects connections, and keeps other programs from the port. The node can still bind it.
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        with python(EXAMPLES / "django_site.py", f"latitude://{address}", "0") as line:
            ports["alone"] = {"sync": int(line().rpartition(":")[2])}
            stranger.expect_error("alone")
            leaver = stranger.copy()
            check.assertEqual(leaver.send("alone", "logout", "")[0], 500)
            check.assertNotIn(LOGIN, leaver.cookies)
            program = os.environ.get("LATITUDE_BIN") or "latitude"
            with _fixture.run(program, "start", "--fixture", f"--listen={address}", "--log-level=off"):
                with latitude.connect(f"latitude://{address}", timeout=SECONDS) as db:
                    db.get("ready")
                check.assertIsNone(stranger.copy().cart("alone", is_rejected=True))
                stranger.post("alone", "login")
                stranger.expect("alone")


if __name__ == "__main__":
    with latitude.testing.cluster() as three_regions:
        settings.configure(SECRET_KEY="secret", LATITUDE_SESSION_URL=three_regions.url("ap"), LATITUDE_TIMEOUT=5)
        settings.MIDDLEWARE = ["latitude.django.sessions.SessionMiddleware"]
        logged_in = through_a_partition(three_regions)
    through_an_outage(logged_in)
