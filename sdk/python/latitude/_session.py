"""Sessions, and the slots of a stream in which a node merges the tokens of their concurrent commands."""

from dataclasses import dataclass, field

from ._written_keys import WrittenKeys
from .v1 import latitude_pb2 as pb

_SLOTS_MAX = 1023
# Only urgent commands take the last free slots.
_SLOTS_RESERVED = 16


@dataclass(eq=False, slots=True)
class Slot:
    """A slot that a session has taken. It is free again when the session has no command in flight."""

    owner: Slots
    number: int
    commands: int = 0


@dataclass(eq=False, slots=True)
class Session:
    token: bytes = b""
    # The epoch in which the client's births are known to be above all that the session has seen.
    epoch: int | None = 0
    # A client's own session begins again if no node can serve it.
    resets: bool = False
    # It increases with each reset.
    generation: int = 0
    # Calls begin in this generation. It follows when one has failed with SESSION_RESET, so no reset is silent.
    reported: int = 0
    # The number of resets that ended a blockage, and not a rejected token.
    blockages: int = 0
    # The keyspace and level of calls that no node can serve, and the times of their first and last failure.
    blocked: tuple[tuple[str, int], float, float] | None = None
    slot: Slot | None = None
    # Until then its calls begin on the detour, which has served one that the home node could not.
    detour_until: float = 0.0
    # The records of the transactions that run at a moment.
    records: set[WrittenKeys] = field(default_factory=set)

    def reset(self, *, is_blocked: bool) -> None:
        self.token, self.slot, self.blocked, self.detour_until = b"", None, None, 0
        self.generation += 1
        self.blockages += is_blocked

    def adopt(self, sent: bytes, token: bytes) -> bool:
        """Takes the token of a reply outside the slots. Returns False if a node must merge it instead."""
        if token in (b"", sent):
            return True
        # The next reply in a slot would overwrite the token.
        if self.token != sent or self.slot is not None:
            return False
        self.token = token
        return True


class Slots:
    """The slots of one stream. The caller holds the client's lock."""

    def __init__(self, count: int) -> None:
        self._free = list(range(min(count, _SLOTS_MAX), 0, -1))
        self._reserved = min(_SLOTS_RESERVED, count // 2)

    def has_room(self, *, is_urgent: bool) -> bool:
        return len(self._free) > (0 if is_urgent else self._reserved)

    def enter(self, session: Session, command: pb.Command) -> Slot:
        """Gives a command the token and the slot of its session."""
        slot = session.slot
        if slot is None or slot.owner is not self:
            slot = session.slot = Slot(self, self._free.pop())
        command.token, command.session_slot, command.slot_reset = session.token, slot.number, not slot.commands
        slot.commands += 1
        return slot

    def leave(self, session: Session, slot: Slot, token: bytes) -> None:
        slot.commands -= 1
        if session.slot is slot:
            # The node has merged the slot's earlier tokens into this one.
            session.token = token or session.token
            session.slot = slot if slot.commands else None
        if not slot.commands:
            self._free.append(slot.number)
