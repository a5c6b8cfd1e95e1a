"""Mutants of snapshots, disks and client semantics."""

from __future__ import annotations

from tests.kvstore.sim.mutants.mutant import Edit, Mutant, plant_core, plant_shell

STORAGE = (
    plant_shell(
        "a member with a replaced disk votes",
        "process",
        "        self.crash()\n        self.is_wiped = True",
        "        self.crash()\n        self.disk = self._make_disk()",
    ),
    plant_core(
        "promotion needs entries after the snapshot",
        "membership",
        "    if not is_alive or not progress.is_streaming or",
        "    if progress.inflight._window_count <= 4 or not progress.is_streaming or",
    ),
    plant_core(
        "two voters change in one simple step",
        "configuration",
        "simple = len(before ^ self.voters) <= 1",
        "simple = len(before ^ self.voters) <= 2",
    ),
    plant_core(
        "writes older than a snapshot count after it",
        "log",
        "        self._writes = deque((number, 0) for number, _ in self._writes)\n",
        "",
    ),
    Mutant(
        "a crash between snapshot and log reset",
        (
            Edit(
                "neuro.raft.node",
                "        if snapshot is not None and "
                "store.term_at(snapshot.index) != snapshot.term:",
                "        if snapshot is not None and store.last_index < 0:",
            ),
            Edit(
                "neuro.kvstore.log.storage",
                "    if _term_at(recovered, latest.meta.index) == latest.meta.term:",
                "    if latest.meta.index >= 0:",
            ),
        ),
    ),
    plant_core(
        "a conflicting log survives a snapshot",
        "replication",
        "    if log.matches(snapshot.index, snapshot.term):",
        "    if log.last_index >= snapshot.index:",
    ),
    Mutant(
        "a second snapshot is installed again",
        (
            Edit(
                "neuro.raft.replication",
                "    if snapshot.index <= log.commit_index:",
                "    if snapshot.index < 0:",
            ),
            Edit(
                "neuro.raft.replication",
                "    if log.matches(snapshot.index, snapshot.term):",
                "    if log.matches(snapshot.index, snapshot.term) and "
                "log.commit_index < snapshot.index:",
            ),
        ),
    ),
    plant_core(
        "a lost snapshot is never offered again",
        "replication",
        "            if is_snapshot and core.now - progress.snapshot_sent_ms > timeout_ms:",
        "            if is_snapshot and progress.snapshot_sent_ms < 0:",
    ),
    plant_shell(
        "a snapshot names the wrong index",
        "shell",
        "self.node.make_snapshot_meta(self.machine.applied_index)",
        "self.node.make_snapshot_meta(self.machine.applied_index - 1)",
    ),
    plant_core(
        "a truncated write is acknowledged late",
        "log",
        "        self._writes = deque((number, min(last, index - 1)) "
        "for number, last in self._writes)\n",
        "",
    ),
    plant_core(
        "a forwarded proposal is forwarded again",
        "proposals",
        "        code = Code.NOT_LEADER\n    else:",
        "        code = Code.NOT_LEADER\n"
        "        if core.leader not in (NO_NODE, message.sender):\n"
        "            core.send(Propose(core.id, core.leader, core.term, message.request,\n"
        "                              message.payloads))\n            return\n    else:",
    ),
    plant_shell(
        "an unknown outcome is reported as rejected",
        "client_frontend",
        "            for _, _, reply in self._waiting[index]:\n"
        '                reply("unknown", "")',
        "            for _, _, reply in self._waiting[index]:\n"
        '                reply("refused", "")',
    ),
    plant_core(
        "waiting reads are forgotten on step-down",
        "election",
        "    read_index.fail_pending(core)\n",
        "    core.reads_waiting.clear()\n    core.reads_pending.clear()\n    core.read_count = 0\n",
    ),
)
