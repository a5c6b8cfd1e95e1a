"""Mutants of sessions, commands, watches and leases."""

from __future__ import annotations

from tests.kvstore.sim.mutants.mutant import plant_store

SEMANTICS = (
    plant_store(
        "a retry is executed again",
        "state_machine.sessions",
        "        stored = found.results.get(sequence)",
        "        stored = found.results.get(-sequence)",
    ),
    plant_store(
        "sessions are not in the snapshot",
        "state_machine.snapshot_codec",
        '        (["session", *row] for row in state.sessions.to_rows()),\n',
        "",
    ),
    plant_store(
        "a session's floor is not in the snapshot",
        "state_machine.sessions",
        "        added.floor = floor\n",
        "",
    ),
    plant_store(
        "compare-and-set is not decided at apply",
        "state_machine.apply",
        "    if not holds:",
        "    if not holds and state.revision % 5:",
    ),
    plant_store(
        "a transaction always takes its success branch",
        "state_machine.apply",
        "    chosen = branches[0] if succeeded else branches[1]",
        "    chosen = branches[0]",
    ),
    plant_store(
        "followers do not apply",
        "driver.applier",
        "                result = self.machine.apply(entry.index, entry.term, entry.data)",
        "                if entry.index % 7 or id(self) % 3:\n"
        "                    result = self.machine.apply(entry.index, entry.term, entry.data)",
    ),
    plant_store(
        "a watch on a member that lags starts over",
        "state_machine.watch",
        "        last = self._state_machine.revision\n",
        "        last = self._state_machine.revision\n"
        "        self.next_revision = min(self.next_revision, last + 1)\n",
    ),
    plant_store(
        "a restored member sends its last change again",
        "state_machine.watch",
        "        stop = min(last, self.next_revision + SCAN_COUNT_MAX - 1)\n",
        "        stop = min(last, self.next_revision + SCAN_COUNT_MAX - 1)\n"
        "        if self.next_revision == last + 1 and last > self._state_machine.compacted_revision:\n"
        "            self.next_revision = last\n",
    ),
    plant_store(
        "a watch omits deletes",
        "state_machine.watch",
        "                if self.matches(change.key)",
        "                if self.matches(change.key) and change.record",
    ),
    plant_store(
        "progress is reported ahead of the changes",
        "state_machine.watch",
        "        return WatchBatch(tuple(changes), self.next_revision - 1, self.next_revision <= last)",
        "        self.next_revision = stop + 1\n"
        "        return WatchBatch(tuple(changes), self.next_revision - 1, self.next_revision <= last)",
    ),
    plant_store(
        "a watch does not notice compaction",
        "state_machine.watch",
        "        return compacted if self.next_revision <= compacted else None",
        "        self.next_revision = max(self.next_revision, compacted + 1)\n        return None",
    ),
    plant_store(
        "time is counted again after a change of leader",
        "state_machine.clock_tick_scheduler",
        "self._time_ms, self._measured_from_ms, self._proposed_at_ms = time_ms, now_ms, None",
        "self._time_ms, self._proposed_at_ms = time_ms, None",
    ),
    plant_store(
        "a lease runs from before it was granted",
        "state_machine.leases",
        "            found.deadline_ms = time_ms + found.ttl_ms\n",
        "            found.deadline_ms = time_ms + found.ttl_ms - 600\n",
    ),
    plant_store(
        "a keepalive does not renew",
        "state_machine.leases",
        "        found.deadline_ms = None\n"
        "        self._pending[int(lease)] = None  # type: ignore[call-overload]\n",
        "",
    ),
    plant_store(
        "an expired lease leaves keys behind",
        "state_machine.apply",
        "    state.commit([state.delete(key) for key in keys])\n",
        "    state.commit([state.delete(key) for key in keys[:1]])\n",
    ),
    plant_store(
        "deadlines are not in the snapshot",
        "state_machine.leases",
        "        if deadline_ms is None:\n            self._pending[lease] = None",
        "        if deadline_ms is not None:\n            self._pending[lease] = None",
    ),
)
