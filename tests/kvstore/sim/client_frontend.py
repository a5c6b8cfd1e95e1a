"""Client request handling of one simulated process.

Tracks calls that wait for a log index, for an entry to be applied or for a read index. The status
"refused" means that a command can never take effect, and "unknown" that it may have.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from neuro.kvstore.state_machine import CommandResult
from neuro.raft import Code, Entry, Node, ProposalState, RaftError, ReadState, Role
from tests.kvstore.sim.machine import Command, Machine

if TYPE_CHECKING:
    from tests.kvstore.sim.monitor import Monitor
    from tests.kvstore.sim.shell import Shell

Reply = Callable[[str, Any], None]
"""Callback with a status ("ok", "refused", "unknown") and an `CommandResult` or the value read."""
RECENT_COUNT_MAX: Final = 256


class ClientFrontend:
    """The pending client calls of one process, until it restarts."""

    def __init__(self, process: Shell, monitor: Monitor) -> None:
        self._process = process
        self._monitor = monitor
        self._proposed: dict[int, tuple[bool, Reply]] = {}
        self._waiting: dict[int, list[tuple[int, bool, Reply]]] = {}
        self._reads: dict[int, tuple[str, int, Reply]] = {}
        self._ready_reads: list[tuple[int, str, Reply]] = []
        self._recent: dict[int, tuple[int, CommandResult | None]] = {}

    @property
    def has_pending_calls(self) -> bool:
        """Whether any client call is pending."""
        return bool(self._proposed or self._waiting or self._reads or self._ready_reads)

    def write(self, node: Node, command: Command, reply: Reply) -> None:
        """A client's command."""
        is_local = node.role is Role.LEADER
        if not command.frees_space and self._process.refuses_growth:
            self._process.world.counters["write_no_space"] += 1
            reply("refused", "")
            return
        try:
            request = node.propose((command.to_bytes(),), self._process.local_now)
        except RaftError:
            reply("refused", "")
            return
        self._proposed[request] = (is_local, reply)

    def expect_nothing(self, request: int) -> None:
        """Register an internal command whose result is ignored. Its proposer retries if needed."""
        self._proposed[request] = (False, _ignore)

    def read(self, node: Node, key: str, reply: Reply) -> None:
        """A client's linearizable read."""
        try:
            request = node.read_index(self._process.local_now)
        except RaftError:
            reply("refused", "")
            return
        self._reads[request] = (key, self._monitor.ledger.acknowledged_index, reply)

    def on_proposal(self, state: ProposalState, machine: Machine) -> None:
        """Handle the result of a proposal: a log index or a rejection."""
        is_local, reply = self._proposed.pop(state.request)
        if state.code is not Code.OK:
            # The outcome is unknown, because the network may have duplicated the forwarded command.
            reply("unknown", "")
        elif state.first_index > machine.applied_index:
            waiting = self._waiting.setdefault(state.first_index, [])
            waiting.append((state.term, is_local, reply))
        elif state.first_index in self._recent:
            term, result = self._recent[state.first_index]
            self._settle(state.first_index, term == state.term, is_local, result, reply)
        else:
            reply("unknown", "")

    def on_applied(self, entry: Entry, result: CommandResult | None) -> None:
        """An entry took effect."""
        self._recent[entry.index] = (entry.term, result)
        self._recent.pop(entry.index - RECENT_COUNT_MAX, None)
        for term, is_local, reply in self._waiting.pop(entry.index, ()):
            self._settle(entry.index, entry.term == term, is_local, result, reply)

    def on_restored(self, index: int) -> None:
        """A snapshot skipped entries: what became of those commands is not known here."""
        for skipped in [waiting for waiting in self._waiting if waiting <= index]:
            for _, _, reply in self._waiting.pop(skipped):
                reply("unknown", "")

    def on_leadership_lost(self) -> None:
        """Complete all pending calls with an unknown outcome, since they may still take effect."""
        for index in sorted(self._waiting):
            for _, _, reply in self._waiting[index]:
                reply("unknown", "")
        self._waiting.clear()

    def on_read(self, state: ReadState) -> None:
        """A read has its index, or none."""
        key, watermark, reply = self._reads.pop(state.request)
        if state.code is not Code.OK:
            reply("refused", "")
            return
        self._monitor.on_read(self._process, state.index, watermark)
        self._ready_reads.append((state.index, key, reply))

    def serve_reads(self, machine: Machine) -> None:
        """Complete the reads whose index the state machine has reached."""
        if not self._ready_reads:
            return
        waiting = []
        for index, key, reply in self._ready_reads:
            if machine.applied_index >= index:
                reply("ok", machine.read(key))
            else:
                waiting.append((index, key, reply))
        self._ready_reads = waiting

    def _settle(
        self, index: int, is_mine: bool, is_local: bool, result: CommandResult | None, reply: Reply
    ) -> None:
        if not is_mine:
            reply("refused" if is_local else "unknown", "")
        else:
            self._monitor.on_acknowledged(index)
            reply("ok", result)


def _ignore(word: str, value: object) -> None:
    """Discard the result."""
