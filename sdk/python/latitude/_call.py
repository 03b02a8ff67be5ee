"""One command, from its first attempt to its result."""

import copy
from dataclasses import dataclass, replace

from . import _detour, _fork
from ._link import PATIENCE_SECONDS, Link
from ._nodes import Nodes
from ._owner import Owner
from ._retries import backoff
from ._session import Session
from ._wait import Waiter, Waiters, now
from ._window import Attempt
from ._written_keys import addresses_of
from .errors import (
    BLOCKS_SESSION,
    LatitudeError,
    gave_up,
    is_temporary,
    rejected,
    session_reset,
    timed_out,
    unknown,
    unreachable,
)
from .v1 import latitude_pb2 as pb
from .v1 import types_pb2 as types

# The timeout of an attempt if no other node or level could serve instead. It has a limit, because a node reports a
# blocked session only at the timeout.
_ONLY_CHOICE_SECONDS = 10.0
# The timeout of an attempt that reads several ranges at one moment, which takes several round trips between regions.
# A commit with a span gets it too, because the leader may have to walk over many deletions.
_SNAPSHOT_SECONDS = 4.0
# How long a client's own session may be blocked before it begins again.
_BLOCKED_SECONDS_MAX = 30.0
# The least time for merging the token of a call that has succeeded.
_MERGE_SECONDS = 2.0
# The client replaces a node that has these.
NODE_FAULTS = ("SHUTTING_DOWN", "CLOCK_UNSYNCED")
# Another node may serve the call at once.
_OF_THE_REPLICA = ("REPLICA_BEHIND", "TOKEN_FROM_FUTURE", "NOT_ORIGIN", "REPLICA_QUARANTINED")
_NO_CAUSE = ("UNREACHABLE", "DEADLINE_EXCEEDED", "DEADLINE_PAST")
_OF_THE_SESSION = ("REPLICA_BEHIND", "NOT_FOLDED", "TOKEN_FROM_FUTURE")
# A retry after these adds to the load of a node that has too much.
OVERLOAD = ("TOO_MANY_REQUESTS", "DEADLINE_EXCEEDED")
_NO_ROOM = ("DISK_FULL", "UNFOLDED_QUOTA")
READS = ("get", "get_many", "get_part", "scan", "query", "join")


@dataclass(frozen=True, slots=True)
class Context:
    """What a handle passes to its calls."""

    nodes: Nodes
    session: Session
    waiters: Waiters
    # Its commands pass the queue, and their retries need no budget.
    is_urgent: bool = False
    # Its commands merge tokens from the detour, so they stay at home.
    is_merging: bool = False
    # Keeps the client open.
    owner: Owner | None = None
    # Its commands belong to one call, which began in this generation of the session.
    generation: int | None = None
    # No caller sees the errors of its commands, so they continue in a new session.
    is_background: bool = False

    def pinned(self) -> Context:
        """The context for all commands of a call that begins now. They fail after a reset of the session."""
        generation = self.generation_of_call()
        return self if generation == self.generation else replace(self, generation=generation)

    def generation_of_call(self) -> int | None:
        """The generation in which a call begins now. None: the session has no resets."""
        return self.session.reported if self.generation is None and self.session.resets else self.generation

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

    async def merge(self, token: bytes, deadline: float) -> None:
        """Joins a token from the detour."""
        await replace(self, is_urgent=True, is_merging=True).join([token], deadline)


class Call:
    """Retries a command until the deadline. A write keeps its id, so it is applied at most once."""

    def __init__(self, context: Context, command: pb.Command, deadline: float, *, names_level: bool = True) -> None:
        """The call changes `command`. Unless the caller `names_level`, the level is a default of the handle.

        If the command has an id from `Ids.reserve`, no attempt gets another.
        """
        self._reserved_id = copy.copy(command.id) if command.HasField("id") else None
        self._level_if_log_needed = command.level if names_level else types.LEVEL_STRICT
        self._context, self._command, self._deadline = context, command, deadline
        self._first_generation = context.generation_of_call()
        self._generation = self._first_generation or 0
        self._is_write = command.WhichOneof("operation") not in READS
        self._has_ended = False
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
        # The node of the last attempt, and the last one that has answered ID_BEHIND. The birth is above its clock.
        self._node = 0
        self._overtaken_node: int | None = None
        # Whether the next attempt takes the detour. None: not decided yet.
        self._is_away: bool | None = None
        self._failure_at_home: types.Error | None = None
        self._attempt: tuple[Link, Attempt, Waiter[pb.Reply]] | types.Error | None = None
        self._trace = tracer.command(command) if (tracer := context.nodes.tracer) else None

    def _pinned(self) -> Context:
        """The context for the joins of this call. Few calls have one, and the copy is slow."""
        return replace(self._context, generation=self._first_generation)

    async def send(self) -> None:
        """Begins the first attempt early. After a success, the caller must use `result` or `cancel`."""
        try:
            await self._send()
        except BaseException as error:
            if self._trace:
                self._trace.end(error=error)
            raise

    async def _send(self) -> None:
        """Begins an attempt."""
        context, command = self._context, self._command
        nodes, session = context.nodes, context.session
        self._check_session()
        link = nodes.usable_link() or await nodes.connect(context.waiters, self._deadline)
        if isinstance(link, types.Error):
            self._attempt = link
            return
        while self._is_write and not command.HasField("id"):
            with nodes.lock:
                if session.epoch == self._ids.epoch():
                    break
            await self._pinned().join([], self._deadline)
        if self._is_away is None:
            may_weaken = bool(self._weaker or command.accept)
            self._is_away = _detour.is_remembered(nodes, session, command, may_weaken=may_weaken)
        if self._is_away:
            link = await nodes.detour(context.waiters, self._deadline) or link
            if not link.is_detour:
                self._return_home("UNREACHABLE")
        self._patience = max(self._patience, link.patience)
        waiter: Waiter[pb.Reply] = context.waiters()
        attempt = Attempt(command, session, waiter, now(), self._deadline, self._patience, self._timeout(link))
        attempt.generation = self._generation
        if self._is_write:
            attempt.prepare, attempt.drop_id, self._node = self._take_id, self._drop_id, link.node
            may_replace = command.level not in _detour.LOG_LEVELS and self._reserved_id is None
            command.id_replaceable = may_replace and not self._is_unknown and link.node != self._overtaken_node
        if self._trace:
            self._trace.on_attempt(link)
        if link.send(attempt, is_urgent=context.is_urgent):
            self._attempt = (link, attempt, waiter)
        else:
            self._attempt = unreachable("the connection has failed", was_sent=False)

    async def result(self) -> pb.Reply:
        try:
            reply = await self._retry()
        except BaseException as error:
            if self._trace:
                self._trace.end(error=error)
            if self._is_unknown and isinstance(error, LatitudeError):
                raise unknown(error) from None
            raise
        finally:
            self._end()
        if self._trace:
            self._trace.end(reply.receipt)
        return reply

    def cancel(self) -> None:
        """Ends the call, unless it has ended."""
        self._end()
        if self._trace:
            self._trace.cancel()

    def _end(self) -> None:
        """Records a write for the session's running transactions, whatever the outcome.

        An error or a cancellation may hide an applied write, and a failed condition shows the caller a state that a
        moment may lack.
        """
        self.close()
        records = self._context.session.records
        if records and self._is_write and not self._has_ended:
            addresses = addresses_of(self._command)
            with self._context.nodes.lock:
                for record in records:
                    record.add(addresses, are_prefixes=self._command.HasField("delete_prefix"))
        self._has_ended = True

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
        if self._reserved_id is not None:
            self._command.id.CopyFrom(self._reserved_id)
        elif not self._command.HasField("id"):
            if self._context.session.epoch != self._ids.epoch():
                return False
            self._ids.begin(self._command.id)
        return True

    def _drop_id(self, clock: int) -> None:
        """Runs under the client's lock after ID_BEHIND. The next id is younger than all writes of that node."""
        self._ids.observe(clock)
        self._ids.end(self._command.id.sequence)
        self._command.ClearField("id")
        self._command.id_replaceable, self._overtaken_node = False, self._node

    def _timeout(self, link: Link) -> float:
        """How long the node may work on an attempt. Ending it early helps only if there is another choice."""
        context = self._context
        usual = self._patience if context.is_urgent else max(self._patience, 4 * link.window.latency)
        if _may_take_long(self._command) and not self._command.accept:
            usual = max(usual, min(_SNAPSHOT_SECONDS, (self._deadline - now()) / 2))
        has_choice = len(context.nodes.url.seeds) > 1 or self._weaker or self._command.accept or context.session.blocked
        return usual if has_choice or link.is_detour else max(usual, _ONLY_CHOICE_SECONDS)

    async def _retry(self) -> pb.Reply:
        nodes, session = self._context.nodes, self._context.session
        last: types.Error | None = None
        while True:
            if self._attempt is None:
                await self._send()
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
            if outcome.reason == "CONFLICT" and outcome.outcome == types.OUTCOME_NOT_APPLIED:
                # No attempt of an aborted transaction takes effect. The retry needs a new id, and no other node.
                self.close()
                self._is_unknown, self._began, link, last = False, 0, None, None
            # The errors of an earlier level, session or id do not describe the next attempts.
            if self._resets_session(outcome) or self._goes_to_log(outcome) or self._falls_back(outcome):
                last = None
                continue
            if link is not None and self._repairs_id(link, outcome):
                self._is_away, last = self._is_away and link.failure is None, None
                continue
            if last is None or _tells_more(outcome, last, is_short=now() >= self._deadline - 0.1):
                last = outcome
            if self._is_unknown and last.reason == "CONFLICT":
                # A conflict advises a new id, which could apply the transaction twice.
                last = timed_out("the commit has no result before the timeout")
            if link is not None and self._leaves_full_node(link, outcome):
                self._is_away = self._is_away and link.failure is None
                continue
            if not is_temporary(outcome):
                if outcome.reason == "TOO_MANY_REQUESTS":
                    raise gave_up(last)
                raise rejected(outcome)
            # A node that serves nothing is as useless as a dead one, so leaving it is free.
            is_free = link is None or (self._moves(link, outcome) and not link.is_serving()) or link.failure is not None
            needs_budget = not is_free and outcome.reason in OVERLOAD and not self._context.is_urgent
            if not await self._back_off(outcome, needs_budget=needs_budget):
                raise gave_up(last)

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
        if link.is_detour and isinstance(outcome, pb.Reply):
            await self._finish_detour(attempt, outcome)
        return (link if reply is not None and attempt.frame else None), outcome

    async def _finish_detour(self, attempt: Attempt, reply: pb.Reply) -> None:
        context = self._context
        if self._failure_at_home is not None:
            _detour.served(context.nodes, context.session, self._command, reply, self._failure_at_home)
        if attempt.needs_merge:
            # The call fails if its session would not cover it.
            self._is_unknown = self._is_write
            await self._pinned().merge(reply.token, max(self._deadline, now() + _MERGE_SECONDS))

    def _moves(self, link: Link, error: types.Error) -> bool:
        """Chooses the link of the next attempt. Returns whether the call leaves for a node that is known to exist."""
        nodes = self._context.nodes
        if error.reason == "RATE_LIMITED" or (error.reason == "TOO_MANY_REQUESTS" and link.is_serving()):
            return False
        # This node may be cut off from the others, or the command may need more time.
        is_stuck = self._failed_at - max(self._began, link.opened) > 0.7 * self._patience
        self._patience = min(self._patience * (2 if is_stuck else 1), 300)
        if error.reason in NODE_FAULTS:
            nodes.switch(link)
        if error.reason in NODE_FAULTS or link.failure is not None:
            if link.is_detour:
                self._return_home(error.reason)
            return False
        if not (is_stuck or error.reason in _OF_THE_REPLICA) or self._context.is_merging:
            return False
        self._began = 0
        if link.is_detour:
            nodes.rotate_detour(link)
            self._return_home(error.reason)
        else:
            self._is_away, self._failure_at_home = True, error
            _detour.failed_at_home(nodes, self._command, error)
        return link.is_detour or len(nodes.url.seeds) > 1

    def _return_home(self, reason: str) -> None:
        self._is_away = False
        _detour.failed(self._context.nodes, self._context.session, self._command, reason)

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

    def _check_session(self) -> None:
        session = self._context.session
        if self._context.is_background:
            self._generation = session.generation
        elif self._generation != session.generation:
            session.reported = session.generation
            raise session_reset()

    def _resets_session(self, error: types.Error) -> bool:
        """Gives up the client's own session if no node can serve it. Returns whether the attempt's token is old."""
        session = self._context.session
        if self._generation != session.generation:
            return True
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
                session.reset(is_blocked=error.reason in _OF_THE_SESSION)
                self._is_away = None
                return True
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
        uses_log = self._command.level in _detour.LOG_LEVELS
        return error.reason in _NO_ROOM and not uses_log and self._context.nodes.leave_full(link)

    def _goes_to_log(self, error: types.Error) -> bool:
        """Only the node knows that a write needs the log because of its keyspace's type, as a counter's delete does."""
        level = self._level_if_log_needed
        if error.reason != "LEVEL_NOT_FOR_CONDITION" or self._command.level == level or self._is_unknown:
            return False
        self.close()
        self._command.level, self._weaker = level, []
        return True

    def _falls_back(self, error: types.Error) -> bool:
        if not self._weaker or self._is_unknown or error.reason not in _detour.NO_LOG:
            return False
        self.close()
        self._command.level = self._weaker.pop(0)
        self._is_away = self._failure_at_home = None
        self._began = 0
        return True


def _tells_more(later: types.Error, earlier: types.Error, *, is_short: bool) -> bool:
    """Whether to report the later error at the deadline. The last attempt `is_short`, so it tells little."""
    if earlier.reason in BLOCKS_SESSION and later.reason in _NO_CAUSE:
        return False
    if later.reason in BLOCKS_SESSION and earlier.reason in _NO_CAUSE:
        return True
    # The later error may only show that no other node can replace a full one.
    return not is_short and not (earlier.reason in _NO_ROOM and later.reason in NODE_FAULTS + _OF_THE_REPLICA)


def _may_take_long(command: pb.Command) -> bool:
    if (kind := command.WhichOneof("operation")) == "commit":
        return any(item.condition.HasField("span") for item in command.commit.conditions)
    if kind == "delete_prefix" or (kind in ("get_many", "scan") and command.HasField("moment")):
        return True
    if kind not in ("scan", "query"):
        return False
    scan = command.scan if kind == "scan" else command.query.scan
    return scan.snapshot or (scan.full_page and command.level in (types.LEVEL_UNSPECIFIED, types.LEVEL_STRICT))
