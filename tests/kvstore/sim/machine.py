"""Adapter between a simulated member and the production state machine.

Builds commands, maps their results for clients and converts state to the real snapshot format. The
semantics come from `neuro.kvstore.driver.applier`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from neuro.kvstore.driver.applier import Applier
from neuro.kvstore.state_machine import CommandResult, KvStateMachine, Op, make_payload
from neuro.raft import Entry

FREES_SPACE = (Op.DELETE, Op.LEASE_REVOKE, Op.TICK, Op.COMPACT, Op.SESSION_CLOSE)
"""What is accepted while disks are full."""
PIECE_BYTES: Final = 997
"""Chunk size for restoring a snapshot, chosen so that chunks do not end at row boundaries."""
FLOOR_LAG: Final = 4
"""Results a client leaves unacknowledged, so that the table of a session has several."""


@dataclass(frozen=True)
class Command:
    """A client command. Session 0 disables deduplication."""

    op: Op
    arguments: tuple[Any, ...]
    session: int = 0
    sequence: int = 0

    def to_bytes(self) -> bytes:
        """The payload of the log entry."""
        return make_payload(
            self.op,
            *self.arguments,
            session=self.session,
            sequence=self.sequence,
            acknowledged=max(0, self.sequence - FLOOR_LAG),
        )

    @property
    def frees_space(self) -> bool:
        """True when it goes on while disks are full."""
        return self.op in FREES_SPACE

    def within(self, session: int, sequence: int) -> Command:
        """The same, as a session's command."""
        return Command(self.op, self.arguments, session, sequence)


def put(key: str, value: str, lease: int = 0) -> Command:
    """Sets a key."""
    return Command(Op.PUT, (key, value.encode(), lease))


def delete(key: str) -> Command:
    """Removes a key."""
    return Command(Op.DELETE, (key, False))


def compare_and_set(key: str, expected: str, value: str, *, as_transaction: bool) -> Command:
    """Sets a key if it holds `expected`; empty means that it does not exist."""
    if as_transaction:
        test = [key, "value", "=", expected.encode()] if expected else [key, "version", "=", 0]
        return Command(Op.TXN, ([test], [["put", key, value.encode(), 0]], [["get", key]]))
    revision, content = (None, expected.encode()) if expected else (0, None)
    return Command(Op.CAS, (key, revision, content, value.encode(), 0))


def classify(outcome: CommandResult) -> str:
    """Return the result for the client history: "ok", or "differs" if nothing changed."""
    succeeded = outcome.is_ok and outcome.details.get("succeeded", True)
    return "ok" if succeeded else "differs"


class Machine:
    """One member's machine, with the alarms and hashes that the driver keeps beside it."""

    def __init__(self) -> None:
        self.keys = KvStateMachine()
        self.applier: Applier[CommandResult] = Applier(self.keys)

    @property
    def applied_index(self) -> int:
        """The last entry applied."""
        return self.applier.applied_index

    @property
    def chain(self) -> tuple[bytes, int, tuple[object, ...]]:
        """Equal on members at equal applied index."""
        control = self.applier.control
        return (self.keys.state_hash, self.keys.revision, tuple(sorted(control.alarms)))

    def apply(self, entry: Entry) -> CommandResult | None:
        """Applies the next entry; returns the command's result."""
        return self.applier.apply(entry)[0]

    def read(self, key: str) -> str:
        """A key's value, empty when there is none."""
        record = self.keys.get(key)
        return record.value.decode() if record else ""

    def freeze(self) -> tuple[dict[str, object], bytes]:
        """The state as a snapshot holds it."""
        control, chunks = self.applier.freeze()
        return control, b"".join(chunks)

    def restore(self, index: int, control: dict[str, object], chunks: Iterable[bytes]) -> None:
        """Replaces the state."""
        data = b"".join(chunks)
        pieces = (data[at : at + PIECE_BYTES] for at in range(0, len(data), PIECE_BYTES))
        self.applier.restore(index, control, pieces)

    def to_bytes(self) -> bytes:
        """The whole state; equal states give equal bytes."""
        return b"".join(self.keys.snapshot())
