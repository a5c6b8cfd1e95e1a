"""Simulated clients with retrying sessions, and the history of their calls.

Each client has one call at a time. It retries a command with the same sequence number, at any
member, until it gets a response. After many attempts the outcome is recorded as unknown and a new
client replaces it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from neuro.kvstore.state_machine import CommandResult, Op
from tests.kvstore.sim.global_state import require
from tests.kvstore.sim.machine import Command, classify, compare_and_set, delete, put
from tests.support.linearizability import Operation

if TYPE_CHECKING:
    from tests.kvstore.sim.process import Process
    from tests.kvstore.sim.simulation import Simulation

ATTEMPT_COUNT_MAX: Final = 30
ATTEMPT_MS: Final = 900
LONG_BYTES: Final = 1_200
"""Some values take several sectors, so that a write can be torn."""
OPENING = Command(Op.SESSION_OPEN, ())
POLL_MS_MAX: Final = 400
COUNTS = (1, 3, 100)
TTLS_MS = (1_000, 1_500, 3_000)
RESPONSE_MS: Final = 1_200


class Client:
    """One client process; calls are sequential."""

    def __init__(self, simulation: Simulation, number: int) -> None:
        self.simulation = simulation
        self.world = simulation.world
        self.number = number
        self.random = self.world.random(f"client {number}")
        self.session = 0
        self.sequence = 0
        self.operation: Operation | None = None
        self.command: Command | None = None
        self.attempt = 0
        self.token = 0
        self.target = 0
        self.seen: dict[str, str] = {}
        self.is_surely_refused = True

    def start(self) -> None:
        """Plans the first call."""
        self.world.after(self.random.randrange(500), self._invoke)

    @property
    def is_idle(self) -> bool:
        """True between two calls."""
        return self.operation is None

    def _invoke(self) -> None:
        if not self.simulation.is_load_on or self.operation is not None:
            return
        if not self.session:
            self._open_session()
            return
        key = f"k{self.random.randrange(self.simulation.swarm.key_count)}"
        kind = self.random.choice(("put", "put", "put", "cas", "cas", "delete", *["read"] * 4))
        operation = Operation(key, kind, self.simulation.tick_history())
        self.command = None
        if kind != "read":
            self.sequence += 1
            self.command = self._make_command(operation).within(self.session, self.sequence)
            self.simulation.history.append(operation)
        self.operation = operation
        self.attempt = 0
        self.is_surely_refused = True
        self._try()

    def _make_command(self, operation: Operation) -> Command:
        key = operation.key
        if operation.kind == "delete":
            return delete(key)
        operation.value = f"{self.session}.{self.sequence}" + "x" * self.random.randrange(40)
        if self.random.randrange(12) == 0:
            operation.value += "y" * LONG_BYTES
        if operation.kind == "put":
            return put(key, operation.value)
        operation.expected = self.seen.get(key, "")
        as_transaction = bool(self.random.randrange(2))
        return compare_and_set(
            key, operation.expected, operation.value, as_transaction=as_transaction
        )

    def _open_session(self) -> None:
        """Request a session until one opens. Retries may leave unused sessions behind."""
        ids = self.simulation.running_ids()
        if ids:
            process = self.simulation.processes[self.random.choice(ids)]
            process.write(OPENING, self._opened)
        self.world.after(50 + self.random.randrange(ATTEMPT_MS), self._invoke)

    def _opened(self, word: str, outcome: CommandResult | str) -> None:
        if word == "ok" and not self.session and not isinstance(outcome, str):
            self.session = outcome.details["session"]
            self.sequence = 0

    def _try(self) -> None:
        operation = self.operation
        if operation is None:
            return
        self.attempt += 1
        self.token += 1
        token = self.token
        if self.attempt > ATTEMPT_COUNT_MAX and not self.simulation.is_healed:
            self._give_up()
            return
        ids = self.simulation.running_ids()
        if ids and (self.target not in ids or self.random.randrange(4) == 0):
            self.target = self.random.choice(ids)
        process = self.simulation.processes.get(self.target)
        delay = 1 + self.random.randrange(3)
        if process is not None and self.command is not None:
            command = self.command
            self.world.after(
                delay, process.write, command, lambda o, v: self._on_response(token, o, v)
            )
        elif process is not None:
            self.world.after(
                delay, process.read, operation.key, lambda o, v: self._on_response(token, o, v)
            )
        self.world.after(ATTEMPT_MS, self._expire, token)

    def _on_response(self, token: int, outcome: str, value: CommandResult | str) -> None:
        self.world.after(1 + self.random.randrange(3), self._take, token, outcome, value)

    def _take(self, token: int, outcome: str, value: CommandResult | str) -> None:
        operation = self.operation
        if token != self.token or operation is None:
            return
        if outcome != "ok":
            self.is_surely_refused = self.is_surely_refused and outcome == "refused"
            if self.is_surely_refused and self.random.randrange(3) == 0:
                self._forget()
                return
            self.target = 0
            self.token += 1
            self.world.after(20 + self.random.randrange(150), self._try)
            return
        operation.end = self.simulation.tick_history()
        operation.result = value if isinstance(value, str) else classify(value)
        if operation.kind == "read":
            self.simulation.history.append(operation)
            self.seen[operation.key] = operation.result
        else:
            self.world.counters["write_acknowledged"] += 1
        self._finish()

    def _expire(self, token: int) -> None:
        if token == self.token and self.operation is not None:
            self.world.counters["client_timeout"] += 1
            self.is_surely_refused = False
            self.target = 0
            self._try()

    def _forget(self) -> None:
        """Every attempt was refused: the call never happened."""
        operation = self.operation
        if operation is not None and operation.kind != "read":
            self.simulation.forget(operation)
            self.simulation.monitor.on_refused(self.session, self.sequence)
            self.world.counters["write_refused"] += 1
        self._finish()

    def _give_up(self) -> None:
        self.world.counters["client_gave_up"] += 1
        self.session = 0
        self._finish()

    def _finish(self) -> None:
        self.operation = None
        self.token += 1
        think = self.simulation.swarm.think_ms_max
        self.world.after(1 + self.random.randrange(think), self._invoke)


# -- Simulated watchers and lease holders. A watcher moves between members, resumes after the last
# revision it saw, and must get every change once, in order and complete. A holder grants a lease,
# keeps it alive for a while and releases it.


class Watcher:
    """One watch of the keys that begin with a prefix."""

    def __init__(self, simulation: Simulation, number: int) -> None:
        self.simulation = simulation
        self.number = number
        self.random = simulation.world.random(f"watcher {number}")
        self.pause_ms_max = self.random.choice((100, POLL_MS_MAX, 10 * POLL_MS_MAX))
        self.prefix = self.random.choice(("", "k", "k0", "l"))
        self.next_revision = 1
        self.process: Process | None = None

    def start(self) -> None:
        """Schedule the first poll."""
        pause_ms = POLL_MS_MAX if self.simulation.is_healed else self.pause_ms_max
        self.simulation.world.after(1 + self.random.randrange(pause_ms), self._poll)

    def _poll(self) -> None:
        ids = self.simulation.running_ids()
        if self.simulation.is_healed:
            # A member that was never added, or was removed, would never catch up.
            ids = [id_ for id_ in ids if self.simulation.processes[id_].is_leader]
        if ids and (self.process is None or self.process.node is None or not self._stays()):
            self.process = self.simulation.processes[self.random.choice(ids)]
        if self.process is not None:
            self.process.query(self._take, self.process)
        self.start()

    def _stays(self) -> bool:
        return self.random.randrange(6) != 0

    def _take(self, process: Process) -> None:
        machine = process.machine
        oracle = self.simulation.monitor.oracle
        watch = machine.keys.watch(self.prefix, is_prefix=True, next_revision=self.next_revision)
        batch = watch.read_batch(self.random.choice(COUNTS))
        if batch is None:
            require(
                self.next_revision <= oracle.compacted,
                "watch_complete",
                f"watcher {self.number} is told that {self.next_revision} is forgotten",
            )
            self.next_revision = machine.keys.compacted_revision + 1
            self.simulation.world.counters["watch_compacted"] += 1
            return
        last = batch.revision
        seen = [(revision, c.key, c.record and c.record.value) for revision, c in batch.changes]
        expected = [
            (revision, key, value)
            for revision in range(self.next_revision, last + 1)
            for key, value in sorted(oracle.changes_at(revision).items())
            if key.startswith(self.prefix)
        ]
        is_sorted = [revision for revision, _, _ in seen] == sorted(r for r, _, _ in seen)
        require(
            is_sorted and sorted(seen, key=_order) == expected,
            "watch_complete",
            f"watcher {self.number} sees {seen} at {process.id}, not {expected}",
        )
        require(last >= self.next_revision - 1, "watch_complete", "a watch goes back")
        self.simulation.world.counters["watch_change"] += len(seen)
        self.next_revision = last + 1


def _order(seen: tuple[int, str, bytes | None]) -> tuple[int, str]:
    return seen[0], seen[1]


class Holder:
    """One lease after another."""

    def __init__(self, simulation: Simulation, number: int) -> None:
        self.simulation = simulation
        self.world = simulation.world
        self.random = self.world.random(f"holder {number}")
        self.key = f"l{number}"
        self.lease = 0
        self.renewals_left = 0

    def start(self) -> None:
        """Plans the first lease."""
        self.world.after(self.random.randrange(2_000), self._grant)

    def _submit(self, command: Command, then: Any) -> None:
        ids = self.simulation.running_ids()
        if ids:
            process = self.simulation.processes[self.random.choice(ids)]
            self.world.after(1 + self.random.randrange(3), process.write, command, then)

    def _grant(self) -> None:
        if not self.simulation.is_load_on:
            return
        self.lease = 0
        self.world.after(RESPONSE_MS, self._go_on)
        self._submit(Command(Op.LEASE_GRANT, (self.random.choice(TTLS_MS),)), self._granted)

    def _granted(self, word: str, outcome: CommandResult | str) -> None:
        if word != "ok" or isinstance(outcome, str):
            return
        self.lease = outcome.details["lease"]
        self.renewals_left = self.random.randrange(4)
        for suffix in ("", "x")[: 1 + self.random.randrange(2)]:
            self._submit(put(self.key + suffix, "held", self.lease), _ignore)

    def _go_on(self) -> None:
        if self.renewals_left and self.lease and self.simulation.is_load_on:
            self.renewals_left -= 1
            self._submit(Command(Op.LEASE_KEEPALIVE, (self.lease,)), _ignore)
            self.world.after(200 + self.random.randrange(1_200), self._go_on)
            return
        if self.lease and self.random.randrange(3) == 0:
            self._submit(Command(Op.LEASE_REVOKE, (self.lease,)), _ignore)
        elif self.random.randrange(5) == 0:
            self._submit(delete(self.key), _ignore)
        elif self.random.randrange(2) == 0:
            revision = max(0, self.simulation.monitor.oracle.revision - self.random.randrange(20))
            self._submit(Command(Op.COMPACT, (revision,)), _ignore)
        self.world.after(200 + self.random.randrange(4_000), self._grant)


def _ignore(word: str, outcome: object) -> None:
    """Discard the result."""
