"""Reference model of the expected result of every committed command.

Keeps the cluster's expected sessions, leases and revisions in plain dictionaries, with command
semantics from `tests.kvstore.state_machine.reference_machine`. Each entry is checked when the first member
applies it. State hashes show that the other members agree.
"""

from __future__ import annotations

from typing import Any, Final

from neuro.kvstore.replica.interfaces import CONTROL_MARK
from neuro.kvstore.state_machine import CommandResult, Op
from neuro.kvstore.state_machine.commands import Command, parse_payload
from neuro.raft import Entry, EntryKind
from tests.kvstore.sim.global_state import GlobalState, require
from tests.kvstore.state_machine.reference_machine import NaiveMachine, Rows

Result = tuple[str, int]
OP_NAMES: Final = {int(op): op.name.lower() for op in Op}
DRIFT_RATE_MAX: Final = 1_050
"""The fastest clock shows that many milliseconds in a thousand."""


class Oracle:
    """The expected state of the cluster. Entries arrive once each, in log order."""

    def __init__(self, *, has_jumps: bool) -> None:
        self.naive = NaiveMachine()
        self.compacted = 0
        self.executed: dict[tuple[int, int], int] = {}
        self.just_executed = (0, 0)
        self._has_jumps = has_jumps
        self._sessions: dict[int, dict[int, Result]] = {}
        self._floors: dict[int, int] = {}
        self._lease_since: dict[int, tuple[int, int]] = {}

    @property
    def revision(self) -> int:
        """The store's revision."""
        return len(self.naive.states) - 1

    def changes_at(self, revision: int) -> dict[str, bytes | None]:
        """Each key that revision changed, with its new value; None where it was deleted."""
        before, after = self.naive.states[revision - 1 : revision + 1]
        changed = {key: row[0] for key, row in after.items() if before.get(key) != row}
        return {**changed, **{key: None for key in before if key not in after}}

    def check(self, ledger: GlobalState, entry: Entry, outcome: CommandResult | None) -> None:
        """Compare a member's result for a command with the expected result."""
        if entry.kind is not EntryKind.COMMAND or entry.data[0] == CONTROL_MARK:
            return
        command = parse_payload(entry.data)
        before = set(self.naive.leases)
        known = self._sessions.get(command.session, {}).get(command.sequence)
        expected = self._expect(entry.index, command, known)
        assert outcome is not None
        found = (outcome.code, outcome.revision)
        claim = "exactly_once" if known is not None else "meaning_of_commands"
        detail = "{}: {} gives {}, not {}"
        require(found == expected, claim, detail, entry.index, command, found, expected)
        for lease in before.difference(self.naive.leases):
            if command.op == Op.TICK:
                self._check_expiry(ledger, lease)
        if command.op in (Op.LEASE_GRANT, Op.LEASE_KEEPALIVE) and outcome.is_ok:
            lease = outcome.details["lease"]
            self._lease_since[lease] = (ledger.world.now, self.naive.leases[lease][0])

    def _check_expiry(self, ledger: GlobalState, lease: int) -> None:
        """A lease lasts its time by true time, however leaders and their clocks changed."""
        since, ttl_ms = self._lease_since[lease]
        held_ms = ledger.world.now - since
        ledger.world.counters["lease_expired"] += 1
        require(
            self._has_jumps or held_ms * DRIFT_RATE_MAX >= ttl_ms * 1_000,
            "lease_not_early",
            f"lease {lease} of {ttl_ms} ms expired after {held_ms} ms",
        )

    def _expect(self, index: int, command: Command, known: Result | None) -> Result:
        session, sequence = command.session, command.sequence
        if not session:
            return self._run(index, command)
        results = self._sessions.get(session)
        if results is None:
            return ("session_expired", self.revision)
        floor = self._floors[session] = max(self._floors[session], command.acknowledged)
        if sequence < floor:
            return ("session_stale", self.revision)
        if known is not None:
            return known
        self.just_executed = (session, sequence)
        self.executed[session, sequence] = index
        results[sequence] = self._run(index, command)
        return results[sequence]

    def _run(self, index: int, command: Command) -> Result:
        if command.op == Op.SESSION_OPEN:
            self._sessions[index] = {}
            self._floors[index] = 1
            return ("ok", self.revision)
        if command.op == Op.COMPACT:
            return (self._compact(command.arguments[0]), self.revision)
        return self.naive.apply(index, OP_NAMES[command.op], *command.arguments)

    def _compact(self, revision: int) -> str:
        if revision > self.revision:
            return "invalid_request"
        if revision < self.compacted:
            return "compacted"
        self.compacted = revision
        return "ok"

    def check_state(self, rows: Rows, leases: list[int], claim: str) -> None:
        """A member's keys and leases, all of them, as of the last command."""
        wanted = self.naive.rows
        require(rows == wanted, claim, "{}, not {}", rows, wanted)
        expected = sorted(self.naive.leases)
        require(leases == expected, claim, "leases {}, not {}", leases, expected)


def describe_rows(items: Any) -> Rows:
    """A page's items in the oracle's form."""
    return {key: tuple(record) for key, record in items}
