"""Runs `web_app.py` under the usual servers, which fork, or patch threads.

Usage: servers.py URL FREE_PORT [TEST...], with the packages of `requirements-test.txt`
"""

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path

import latitude

URL, PORT = sys.argv.pop(1), int(sys.argv.pop(1))
REQUESTS, SECONDS = 16, 60
# All servers inherit it, so a request waits until its server is ready.
LISTENER = socket.create_server(("127.0.0.1", PORT))
GUNICORN = f"--bind fd://{LISTENER.fileno()} --workers 2 --no-control-socket --log-level warning web_app:wsgi".split()
GUNICORN += ["--config", "gunicorn_hooks.py"]
PATCH = "from gevent import monkey; monkey.patch_all()\n"


def setUpModule() -> None:
    with latitude.connect(URL, timeout=SECONDS) as db:
        db.ensure_keyspace("requests", "counter")


@contextlib.contextmanager
def python(*words: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(
        [sys.executable, *words],
        cwd=Path(__file__).parent,
        env=os.environ | {"URL": f"{URL}/requests"},
        pass_fds=[LISTENER.fileno()],
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def request(path: str) -> int:
    with contextlib.closing(HTTPConnection("127.0.0.1", PORT, timeout=SECONDS)) as connection:
        connection.request("GET", path)
        return int(connection.getresponse().read())


class Servers(unittest.TestCase):
    def check(self, *words: str, workers: int = 0) -> None:
        """Each request counts once, and the server stops. `workers` is the number that report their start."""
        with python(*words) as server, ThreadPoolExecutor(REQUESTS) as threads:
            assert server.stdout
            for _ in range(workers):
                self.assertTrue(select.select([server.stdout], [], [], SECONDS)[0], "a worker has not started")
                self.assertEqual(os.read(server.stdout.fileno(), 1), b".")
            sums = threads.map(request, [f"/{server.pid}"] * REQUESTS)
            self.assertEqual(sorted(sums), list(range(1, REQUESTS + 1)))
            server.terminate()
            # Gunicorn kills a worker that hangs after 30 s.
            server.wait(25)

    def test_gunicorn_with_threads(self) -> None:
        self.check("-m", "gunicorn", "--preload", "--threads=4", *GUNICORN, workers=2)

    def test_gunicorn_patches_and_then_connects(self) -> None:
        self.check("-m", "gunicorn", "-k", "gevent", *GUNICORN, "--workers=1", workers=1)

    def test_gunicorn_connects_and_then_patches(self) -> None:
        self.check("-m", "gunicorn", "-k", "gevent", "--preload", *GUNICORN, workers=2)

    def test_gunicorn_forks_a_patched_client(self) -> None:
        program = f"{PATCH}from gunicorn.app.wsgiapp import run; run()"
        self.check("-c", program, "-k", "gevent", "--preload", *GUNICORN, workers=2)

    def test_uwsgi(self) -> None:
        flags = (
            "--master --processes 2 --enable-threads --die-on-term --need-app --disable-logging --module web_app:wsgi"
        )
        self.check("-c", "import pyuwsgi; pyuwsgi.run()", "--http-socket", f"fd://{LISTENER.fileno()}", *flags.split())

    def test_no_thread_of_the_client_receives_a_signal(self) -> None:
        program = """import latitude, os, signal, threading, time
db = latitude.connect(os.environ["URL"], timeout=30)
with db.lock("signals"), db.watch_key("signals"):
    db.add("signals", 1)
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))
    time.sleep(0.2)
    threads = [thread for thread in threading.enumerate() if thread.name.startswith("latitude")]
    assert len(threads) >= 3
    for thread in threads:
        signal.pthread_kill(thread.ident, signal.SIGTERM)
    db.add("signals", 1)
    time.sleep(0.2)
assert not signal.pthread_sigmask(signal.SIG_BLOCK, ())"""
        with python("-c", program) as process:
            self.assertEqual(process.wait(SECONDS), 0)

    def test_uvicorn(self) -> None:
        self.check("-m", "uvicorn", f"--fd={LISTENER.fileno()}", "--log-level=warning", "web_app:asgi")

    def test_gevent_forks_repeatedly(self) -> None:
        program = f"""{PATCH}import latitude, os
db = latitude.connect(os.environ["URL"], timeout=30)
for _ in range(15):
    db.add("forks", 1)
    if not (child := os.fork()):
        os._exit(not db.add("forks", 1))
    assert os.waitpid(child, 0)[1] == 0"""
        with python("-c", program) as process:
            self.assertEqual(process.wait(SECONDS), 0)

    def test_gevent_with_more_clients_than_its_pool_has_threads(self) -> None:
        program = f"""{PATCH}import latitude, os
clients = [latitude.connect(os.environ["URL"], timeout=30) for _ in range(12)]
with clients[0].lock("gevent"):
    assert all(client.add("gevent", 1) for client in clients)"""
        with python("-c", program) as process:
            self.assertEqual(process.wait(SECONDS), 0)


unittest.main()
