"""One command, from its first attempt to its result."""

from dataclasses import dataclass

from . import _fork
from ._link import PATIENCE_SECONDS, Link
from ._nodes import Nodes
from ._retries import backoff
from ._session import Session
from ._wait import Waiter, Waiters, now
from ._window import Attempt
from .errors import LatitudeError, UnknownOutcomeError, is_temporary, unreachable
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

# The timeout of an attempt if no other node or level could serve instead. It has a limit, because a node reports a
# blocked session only at the timeout.
_ONLY_CHOICE_SECONDS = 10.0
# How long a client's own session may be blocked before it begins again.
_BLOCKED_SECONDS_MAX = 30.0
# Another node may serve these at once.
_OF_THE_NODE = (
    "SHUTTING_DOWN",
    "REPLICA_BEHIND",
    "CLOCK_UNSYNCED",
    "TOKEN_FROM_FUTURE",
    "NOT_ORIGIN",
    "REPLICA_QUARANTINED",
)
_OF_THE_SESSION = ("REPLICA_BEHIND", "NOT_FOLDED", "TOKEN_FROM_FUTURE")
# A retry after these adds to the load of a node that has too much.
OVERLOAD = ("TOO_MANY_REQUESTS", "DEADLINE_EXCEEDED")
_NO_ROOM = ("DISK_FULL", "UNFOLDED_QUOTA")
_READS = ("get", "get_many", "scan", "query", "join")


@dataclass(frozen=True, slots=True)
class Context:
    """What a handle passes to its calls."""

    nodes: Nodes
    session: Session
    waiters: Waiters
    # Its commands pass the queue, and their retries need no budget.
    is_urgent: bool = False

    async def sleep(self, seconds: float) -> None:
        await self.waiters().wait(seconds)

    async def execute(self, command: pb.Command, deadline: float) -> pb.Reply:
        return await Call(self, command, deadline).result()

    async def join(self, tokens: list[bytes], deadline: float) -> None:
        """Merges tokens into the session. It also gives the client a clock above the session's."""
        _fork.check()
        with self.nodes.lock:
            epoch = self.nodes.ids.epoch()
        await self.execute(pb.Command(join=pb.Join(tokens=tokens)), deadline)
        self.session.epoch = self.nodes.ids.confirmed_epoch = epoch


class Call:
    """Retries a command until the deadline. A write keeps its id, so it is applied at most once."""

    def __init__(self, context: Context, command: pb.Command, deadline: float) -> None:
        """The call changes `command`."""
        self._context, self._command, self._deadline = context, command, deadline
        self._is_write = command.WhichOneof("operation") not in _READS
        # A write needs a new id at a weaker level, so the client falls back, and not the node.
        self._weaker = list(command.accept) if self._is_write else []
        if self._weaker:
            self._command.ClearField("accept")
        self._ids = context.nodes.ids
        self._patience = PATIENCE_SECONDS
        # When the first and the last attempt reached a node, and when the last one failed. 0: not yet.
        self._began = self._reached_at = self._failed_at = 0.0
        self._failures = 0
        self._has_paid = False
        self._is_unknown = False
        self._expired_births = 0
        self._future_births = 0
        self._attempt: tuple[Link, Attempt, Waiter[pb.Reply]] | types.Error | None = None

    async def send(self) -> None:
        """Begins an attempt."""
        context, command = self._context, self._command
        nodes, session = context.nodes, context.session
        link = nodes.usable_link() or await nodes.connect(context.waiters, self._deadline)
        if isinstance(link, types.Error):
            self._attempt = link
            return
        while self._is_write and not command.HasField("id"):
            with nodes.lock:
                if session.epoch == self._ids.epoch():
                    break
            await context.join([], self._deadline)
        waiter, prepare = context.waiters(), self._take_id if self._is_write else None
        attempt = Attempt(command, session, waiter, now(), self._deadline, self._patience, self._timeout(link), prepare)
        if link.send(attempt, is_urgent=context.is_urgent):
            self._attempt = (link, attempt, waiter)
        else:
            self._attempt = unreachable("the connection has failed", was_sent=False)

    async def result(self) -> pb.Reply:
        try:
            return await self._retry()
        except LatitudeError as error:
            if self._is_unknown:
                raise UnknownOutcomeError(error.reason, error.message) from None
            raise
        finally:
            self.close()

    def close(self) -> None:
        """Gives up the attempt and the id."""
        if isinstance(self._attempt, tuple):
            self._attempt[0].abandon(self._attempt[1])
        self._attempt = None
        if self._is_write and self._command.HasField("id"):
            with self._context.nodes.lock:
                self._ids.end(self._command.id.sequence)
            self._command.ClearField("id")

    def _take_id(self) -> bool:
        """Runs under the client's lock when a write leaves the queue, so that its id does not age there."""
        if not self._command.HasField("id"):
            if self._context.session.epoch != self._ids.epoch():
                return False
            self._ids.begin(self._command.id)
        return True

    def _timeout(self, link: Link) -> float:
        """How long the node may work on an attempt. Ending it early helps only if there is another choice."""
        context = self._context
        usual = self._patience if context.is_urgent else max(self._patience, 4 * link.window.latency)
        has_choice = len(context.nodes.url.seeds) > 1 or self._weaker or self._command.accept or context.session.blocked
        return usual if has_choice or not link.progress.is_reported else max(usual, _ONLY_CHOICE_SECONDS)

    async def _retry(self) -> pb.Reply:
        nodes, session = self._context.nodes, self._context.session
        last: types.Error | None = None
        while True:
            if self._attempt is None:
                await self.send()
            link, outcome = await self._receive()
            if isinstance(outcome, pb.Reply):
                # A join does not wait for the session.
                if session.blocked and session.blocked[0] == self._scope() and not outcome.HasField("join"):
                    session.blocked = None
                if self._has_paid:
                    with nodes.lock:
                        nodes.budget.refund()
                return outcome
            self._is_unknown |= self._is_write and outcome.outcome != types.OUTCOME_NOT_APPLIED
            # The last attempt is short, so an earlier one tells more.
            if last is None or (now() < self._deadline - 0.1 and not _follows_from(last, outcome)):
                last = outcome
            if self._resets_session(outcome) or self._falls_back(outcome):
                continue
            if link is not None and (self._repairs_id(link, outcome) or self._leaves_full_node(link, outcome)):
                continue
            if not is_temporary(outcome):
                cause = last if outcome.reason == "TOO_MANY_REQUESTS" else outcome
                raise LatitudeError(cause.reason, cause.message)
            if link is not None and outcome.reason != "RATE_LIMITED":
                self._leave_if_stuck(link, outcome)
            is_overload = link is not None and link.failure is None and outcome.reason in OVERLOAD
            if not await self._back_off(outcome, needs_budget=is_overload and not self._context.is_urgent):
                raise LatitudeError(last.reason, last.message)

    async def _receive(self) -> tuple[Link | None, pb.Reply | types.Error]:
        assert self._attempt is not None
        if isinstance(self._attempt, types.Error):
            error, self._attempt, self._failed_at = self._attempt, None, now()
            return None, error
        link, attempt, waiter = self._attempt
        # The link ends the attempt earlier if the node is silent or stuck.
        reply = await waiter.wait(self._deadline + 0.05 - now())
        outcome = link.abandon(attempt) if reply is None else reply.error if reply.HasField("error") else reply
        self._attempt, self._failed_at = None, attempt.ended_at or now()
        self._began, self._reached_at = self._began or attempt.uploaded_at, attempt.uploaded_at
        return (link if reply is not None and attempt.frame else None), outcome

    def _leave_if_stuck(self, link: Link, error: types.Error) -> None:
        """This node may be cut off from the others, or the command may need more time."""
        if error.reason == "TOO_MANY_REQUESTS" and link.is_serving():
            return
        is_stuck = self._failed_at - max(self._began, link.opened) > 0.7 * self._patience
        self._patience = min(self._patience * (2 if is_stuck else 1), 300)
        if error.reason in _OF_THE_NODE:
            self._context.nodes.switch(link)
        elif is_stuck:
            link.leave_stuck()

    async def _back_off(self, error: types.Error, *, needs_budget: bool) -> bool:
        """Waits until a retry may be sent. Returns False if that is after the deadline."""
        # From the failure, because the calls of a batch handle their failures one after the other.
        nodes, retry_at = self._context.nodes, self._failed_at
        while True:
            self._failures += 1
            retry_at += backoff(self._failures, error.retry_after_ms, first=0.01, most=1 if needs_budget else 0.25)
            if max(retry_at, now()) >= self._deadline:
                return False
            await self._context.sleep(retry_at - now())
            with nodes.lock:
                self._has_paid = needs_budget and nodes.budget.take()
            if self._has_paid or not needs_budget or nodes.is_closed:
                return True

    def _scope(self) -> tuple[str, int]:
        return self._command.keyspace, self._command.level

    def _resets_session(self, error: types.Error) -> bool:
        session = self._context.session
        if not session.resets or not self._command.token:
            return False
        if error.reason in _OF_THE_SESSION:
            blocked = session.blocked
            # Failures that are far apart do not add up.
            if blocked is None or now() - blocked[2] > _BLOCKED_SECONDS_MAX:
                blocked = (self._scope(), self._reached_at or now(), now())
            session.blocked = (blocked[0], blocked[1], now())
            if now() - blocked[1] < _BLOCKED_SECONDS_MAX:
                return False
        elif error.reason not in ("TOKEN_FOREIGN", "TOKEN_INVALID") or self._command.join.tokens:
            return False
        with self._context.nodes.lock:
            if session.token == self._command.token:
                session.token, session.slot, session.blocked = b"", None, None
        return now() < self._deadline

    def _repairs_id(self, link: Link, error: types.Error) -> bool:
        """Keeps the fault of an id from later writes. Returns whether to retry at once."""
        nodes = self._context.nodes
        if error.reason in ("ID_REUSED", "ID_RETIRED"):
            # This process has not retired the id, so another one shares the client id.
            with nodes.lock:
                self._ids.replace_client()
        elif error.reason == "CLOCK_UNSYNCED" and not self._is_unknown:
            # The birth may come from this node's clock.
            self.close()
        elif error.reason == "ID_EXPIRED":
            self._expired_births += 1
            with nodes.lock:
                self._ids.expire_clock()
            self.close()
            # An unknown outcome counts even in the first reply: the node may have forwarded the write twice.
            return not self._is_unknown and self._expired_births == 1
        elif error.reason == "ID_FROM_FUTURE":
            self._future_births += 1
            if self._future_births == 1 and len(nodes.url.seeds) > 1:
                # This node's clock may be behind, so a second node decides.
                link.leave()
                return True
            with nodes.lock:
                self._ids.discard_clock(self._command.id)
            self.close()
            return not self._is_unknown and self._future_births <= 2
        return False

    def _leaves_full_node(self, link: Link, error: types.Error) -> bool:
        # Every node forwards a log write to the same leader.
        uses_log = self._command.level in (types.LEVEL_STRICT, types.LEVEL_SEQUENTIAL)
        return error.reason in _NO_ROOM and not uses_log and self._context.nodes.leave_full(link)

    def _falls_back(self, error: types.Error) -> bool:
        if not self._weaker or self._is_unknown or error.reason not in ("NO_QUORUM", "NO_LEADER"):
            return False
        self.close()
        self._command.level = self._weaker.pop(0)
        return True


def _follows_from(earlier: types.Error, later: types.Error) -> bool:
    """Whether the later error only shows that no other node can replace a full one."""
    return earlier.reason in _NO_ROOM and later.reason in _OF_THE_NODE
