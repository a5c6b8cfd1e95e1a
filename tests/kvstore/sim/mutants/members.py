"""Mutants of leadership transfer, reads and membership."""

from __future__ import annotations

from tests.kvstore.sim.mutants.mutant import plant_core, plant_shell

MEMBERS = (
    plant_core(
        "a transfer target requests pre-votes",
        "leadership_transfer",
        "core.may_campaign():\n        election.start_election(core, is_transfer=True)",
        "core.may_campaign():\n        election.start_pre_vote(core)",
    ),
    plant_core(
        "a failed transfer blocks proposals forever",
        "leadership_transfer",
        "        core.transfer_target = NO_NODE\n\n\ndef resign_if",
        "        pass\n\n\ndef resign_if",
    ),
    plant_core(
        "a repeated request extends a transfer",
        "leadership_transfer",
        "    if core.transfer_target == NO_NODE:\n        # Only the first",
        "    if core.transfer_target in (NO_NODE, target):\n        # Only the first",
    ),
    plant_core(
        "leadership is offered to learners",
        "leadership_transfer",
        "    if target == core.id or target not in configuration.voters:",
        "    if target == core.id or target not in configuration.members():",
    ),
    plant_core(
        "reads before the term's first commit",
        "read_index",
        "    core.read_count += len(requests)\n"
        "    if core.log.commit_index < core.term_start_index:",
        "    core.read_count += len(requests)\n    if core.log.commit_index < 0:",
    ),
    plant_core(
        "a leader serves reads without a quorum",
        "read_index",
        "    core.reads_pending.append(read)\n    core.is_round_due = True",
        "    _respond(core, read, Code.OK)",
    ),
    plant_core(
        "a read is confirmed by an older round",
        "read_index",
        "core.log.commit_index, core.round + 1)",
        "core.log.commit_index, core.round)",
    ),
    plant_shell(
        "a read does not wait for the applied index",
        "client_frontend",
        "            if machine.applied_index >= index:",
        "            if machine.applied_index >= 0:",
    ),
    plant_core(
        "one acknowledgement confirms a read",
        "read_index",
        "    return quorum.quorum_value(core.log.configuration, core.acked_rounds(core.round))",
        "    is_single = len(core.log.configuration.voters) == 1\n"
        "    return core.round if is_single else max(core.acked_rounds(0).values())",
    ),
    plant_core(
        "members change before the term's first commit",
        "membership",
        "\n        or log.commit_index < core.term_start_index",
        "",
    ),
    plant_core(
        "a second change while one is pending",
        "membership",
        "        log.configuration_index > log.commit_index\n        or log",
        "        log",
    ),
    plant_core(
        "commitment ignores the outgoing half",
        "quorum",
        "    if configuration.outgoing:\n        agreed",
        "    if not configuration.voters:\n        agreed",
    ),
    plant_core(
        "elections ignore the outgoing half",
        "quorum",
        "    if configuration.outgoing:\n        other",
        "    if not configuration.voters:\n        other",
    ),
    plant_core(
        "configuration is not read back at restart",
        "log",
        "            self._track_configurations(held)",
        "            pass",
    ),
    plant_core(
        "an uncommitted configuration survives a snapshot",
        "log",
        "        self._configurations = [(snapshot.index, snapshot.configuration)]",
        "        self._configurations = [\n"
        "            (snapshot.index, snapshot.configuration), self._configurations[-1]\n        ]",
    ),
    plant_core(
        "compaction forgets the configuration",
        "log",
        "        active = self.configuration_at(index)",
        "        active = self._configurations[0][1]",
    ),
    plant_core(
        "truncation keeps the configuration",
        "log",
        "        while self._configurations[-1][0] >= index:\n"
        "            self._configurations.pop()\n",
        "",
    ),
    plant_core(
        "learners count in the quorum",
        "quorum",
        "    agreed = agreed_value(configuration.voters, values)",
        "    agreed = agreed_value(configuration.members(), values)",
    ),
    plant_core(
        "learners campaign",
        "member_state",
        "if not log.configuration.is_voter(self.id) and (",
        "if self.id not in log.configuration.members() and (",
    ),
    plant_core(
        "a removed leader does not step down",
        "membership",
        "        leadership_transfer.resign(core)",
        "        pass",
    ),
    plant_core(
        "a removed follower is still sent entries",
        "election",
        "    core.progress = {}\n",
        "    core.progress = dict(known)\n",
    ),
    plant_core(
        "a removed id can rejoin",
        "configuration",
        "        if node in self.removed:",
        "        if node in ():",
    ),
)
