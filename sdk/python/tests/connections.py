"""How a client finds a node behind a balancer, and how clients spread. The nodes are fakes in this process."""

import random
import threading
import time
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import patch

import grpc

import latitude
from latitude import _link, _nodes, _url, _wait
from latitude._link import Link
from latitude.v1 import latitude_pb2 as pb

TIMEOUT = 60


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the condition stays false"
        time.sleep(0.01)


class Node:
    """A token is a set of letters, and a put adds its key. The put of `h` and each take wait for `released`."""

    def __init__(self, number: int) -> None:
        self.hello = pb.HelloReply(cluster_id=b"c" * 16, node=number, region="eu", session_slots=8, feature_level=9)
        # It runs before each reply to a greeting.
        self.on_hello: Callable[[grpc.ServicerContext], object] = lambda _: None
        self.greetings: list[grpc.ServicerContext] = []
        self.streams: list[grpc.ServicerContext] = []
        self.calls: list[str] = []
        self.released = threading.Event()
        self.server = grpc.server(ThreadPoolExecutor(64))
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        methods: dict[str, Any] = {
            "Hello": grpc.unary_unary_rpc_method_handler(self._greet),
            "Stream": grpc.stream_stream_rpc_method_handler(self._stream),
            "Take": grpc.unary_unary_rpc_method_handler(self._take),
        }
        services = "latitude.v1.Latitude", "latitude.v1.Limiter"
        self.server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(of, methods) for of in services])
        self.server.start()

    def stop(self) -> None:
        self.released.set()
        self.server.stop(None)

    def open_greetings(self) -> list[grpc.ServicerContext]:
        return [context for context in self.greetings if context.is_active()]

    def _greet(self, _: bytes, context: grpc.ServicerContext) -> bytes:
        self.greetings.append(context)
        self.on_hello(context)
        return self.hello.SerializeToString()

    def _take(self, *_: object) -> bytes:
        self.calls.append("take")
        self.released.wait()
        return pb.TakeReply(allowed=True).SerializeToString()

    def _stream(self, frames: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
        self.streams.append(context)
        for frame in frames:
            for command in pb.CommandFrame.FromString(frame).commands:
                if key := command.put.key:
                    self.calls.append(key.decode())
                if key == b"h":
                    self.released.wait()
                token = bytes(sorted({*command.token, *key, *b"".join(command.join.tokens)}))
                reply = pb.Reply(tag=command.tag, token=token, write=pb.WriteResult())
                yield pb.ReplyFrame(replies=[reply]).SerializeToString()


def hang(context: grpc.ServicerContext) -> None:
    wait_until(lambda: not context.is_active())


class Scene(unittest.TestCase):
    def start(self, number: int) -> Node:
        # No attempt times out, however slow the machine is.
        self.enterContext(patch.object(_link, "PATIENCE_SECONDS", TIMEOUT))
        node = Node(number)
        self.addCleanup(node.stop)
        return node

    def connect(self, *nodes: Node) -> None:
        url = f"latitude://{','.join(node.address for node in nodes)}"
        self.db = self.enterContext(latitude.connect(url, timeout=TIMEOUT))
        self.nodes = self.db._inner._context.nodes

    def home(self) -> Link:
        link = self.nodes.usable_link()
        assert link is not None
        return link


class SilentAddress(Scene):
    def test_new_and_old_clients_pass_a_node_that_hangs_behind_a_balancer(self) -> None:
        def answer_only_beside_another(context: grpc.ServicerContext) -> None:
            if len({greeting.peer() for greeting in node.open_greetings()}) < 2:
                hang(context)

        node = self.start(1)
        node.on_hello = answer_only_beside_another
        self.connect(node)
        wait_until(lambda: not node.open_greetings())
        self.home().leave()
        self.db.put("a", "")

    def test_the_first_connection_outlasts_the_refusal_of_later_ones(self) -> None:
        def answer_only_the_first(context: grpc.ServicerContext) -> None:
            if context is not node.greetings[0]:
                context.abort(grpc.StatusCode.UNAVAILABLE, "too many connections")
            wait_until(lambda: len(node.greetings) > 2)

        node = self.start(1)
        node.on_hello = answer_only_the_first
        self.connect(node)


class Spreading(Scene):
    def setUp(self) -> None:
        """The client is at `old`, and prefers `new`, which has just restarted."""
        self.old, self.new = self.start(1), self.start(2)
        self.new.hello.not_serving = "it is starting"
        self.connect(self.old, self.new)
        self.new.hello.not_serving = ""
        self.old.hello.reachable_neighbours[:], self.new.hello.reachable_neighbours[:] = [2], [1]
        self.nodes._preferred = [self.new.address, self.old.address]

    def pass_periods_until(self, condition: Callable[[Link], bool]) -> None:
        with patch.object(_nodes, "RETURN_SECONDS", 0.2):
            wait_until(lambda: condition(self.home()))

    def assert_stays(self) -> None:
        self.nodes._spread(self.home())
        self.assertEqual(self.home().node, 1)

    def test_calls_in_flight_finish_at_the_old_node_and_the_session_keeps_all_tokens(self) -> None:
        with ThreadPoolExecutor() as pool:
            put = pool.submit(self.db.put, "h", "")
            wait_until(lambda: self.old.calls)
            self.pass_periods_until(lambda home: home.node == 2)
            self.db.put("n", "")
            self.old.released.set()
            put.result()
        self.assertEqual((self.old.calls, self.new.calls), (["h"], ["n"]))
        self.assertEqual(self.db._inner._context.session.token, b"hn")
        wait_until(lambda: not any(stream.is_active() for stream in self.old.streams))

    def test_a_call_outside_the_stream_finishes_too(self) -> None:
        with ThreadPoolExecutor() as pool:
            take = pool.submit(self.db.take, "k", 1, 1)
            wait_until(lambda: self.old.calls)
            self.pass_periods_until(lambda home: home.node == 2)
            # A link that counted as idle would end meanwhile.
            time.sleep(0.3)
            for node in self.old, self.new:
                node.released.set()
            take.result()
        self.assertEqual((self.old.calls, self.new.calls), (["take"], []))

    def test_a_client_stays_until_both_nodes_have_reached_each_other_for_a_period(self) -> None:
        for of_old, of_new in [([], []), *[([3], [1])] * 2, *[([2], [3])] * 2, ([2], [1])]:
            self.old.hello.reachable_neighbours[:], self.new.hello.reachable_neighbours[:] = of_old, of_new
            self.assert_stays()
        self.pass_periods_until(lambda home: home.node == 2)

    def test_a_node_that_was_full_attracts_no_client(self) -> None:
        self.nodes._full_until[self.new.address] = _wait.now()
        self.assert_stays()

    def test_a_node_that_is_known_to_be_distant_is_not_greeted(self) -> None:
        self.nodes._regions.record(self.new.address, pb.HelloReply(region="us"))
        # A greeting would make the client move.
        self.assert_stays()

    def test_no_call_waits_for_a_preferred_node_that_hangs(self) -> None:
        self.new.on_hello = hang
        self.pass_periods_until(lambda _: bool(self.new.open_greetings()) and self.nodes._home.waiting is None)


class Preference(unittest.TestCase):
    def test_each_forked_process_has_its_own(self) -> None:
        nodes, firsts = _nodes.Nodes(_url.parse("latitude://a.invalid,b.invalid,c.invalid", None), 1), set()
        for _ in range(200):
            random.seed(0)
            nodes.begin_process()
            firsts.add(nodes._preferred[0])
        self.assertEqual(len(firsts), 3)


if __name__ == "__main__":
    unittest.main()
