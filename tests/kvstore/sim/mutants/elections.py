"""Mutants of votes, terms, logs and elections."""

from __future__ import annotations

from tests.kvstore.sim.mutants.mutant import Edit, Mutant, plant_core, plant_shell

ELECTIONS = (
    plant_core(
        "a vote is sent before it is durable",
        "election",
        "core.send_after_persist(VoteReply(",
        "core.send(VoteReply(",
    ),
    plant_core(
        "term is forgotten at restart",
        "member_state",
        "self.term: Term = hard_state.term",
        "self.term: Term = log.last_term",
    ),
    plant_core(
        "vote is erased on every step-down",
        "election",
        "        core.term = term\n        core.vote = NO_NODE\n    if core.role",
        "        core.term = term\n    core.vote = NO_NODE\n    if core.role",
    ),
    plant_core(
        "logs are compared by length",
        "log",
        "return (term, index) >= (self.last_term, self.last_index)",
        "return index >= self.last_index",
    ),
    plant_core(
        "older terms are committed by counting",
        "replication",
        " and log.store.term_at(agreed) == core.term",
        "",
    ),
    plant_core(
        "commit index decreases",
        "log",
        "if index <= self.commit_index:\n            return False",
        "if index == self.commit_index:\n            return False",
    ),
    plant_core(
        "match index decreases",
        "progress",
        "        if has_advanced:\n            self.match_index = match",
        "        self.match_index = match",
    ),
    plant_core(
        "next index falls to match",
        "progress",
        "max(min(rejected, hint + 1), self.match_index + 1)",
        "min(rejected, hint + 1)",
    ),
    plant_core(
        "quorum from an unsorted list",
        "quorum",
        "    reached.sort()\n",
        "",
    ),
    plant_core(
        "a deposed leader rolls back",
        "election",
        "    core.progress.clear()\n    core.is_round_due = False",
        "    if core.log.last_index > core.log.commit_index:\n"
        "        core.log.truncate_from(core.log.commit_index + 1)\n"
        "    core.progress.clear()\n    core.is_round_due = False",
    ),
    plant_core(
        "an empty append is not checked",
        "replication",
        "    if log.matches(message.prev_index, message.prev_term):",
        "    if not message.entries or log.matches(message.prev_index, message.prev_term):",
    ),
    plant_core(
        "a stale append truncates",
        "log",
        "        return entries[-1].index\n",
        "        last = entries[-1].index\n"
        "        if self.commit_index <= last < self.last_index:\n"
        "            self.truncate_from(last + 1)\n"
        "        return last\n",
    ),
    plant_core(
        "a compacted prev counts as conflict",
        "replication",
        "    if message.prev_index < log.commit_index:",
        "    if message.prev_index < log.store.base_index:\n"
        "        log.truncate_from(message.prev_index + 1)\n"
        "    if message.prev_index < log.commit_index:",
    ),
    plant_core(
        "a follower acknowledges before its disk",
        "replication",
        "    core.send_after_persist(AppendReply(core.id, leader, core.term, match, round_))",
        "    core.send(AppendReply(core.id, leader, core.term, match, round_))",
    ),
    plant_core(
        "a leader counts itself before its disk",
        "replication",
        "core.match_indexes(log.stable_index)",
        "core.match_indexes(log.last_index)",
    ),
    plant_shell(
        "the shell sends before it writes",
        "shell",
        "        for message in ready.messages:\n            self._send(message)",
        "        for message in (*ready.messages, *ready.messages_after_persist):\n"
        "            self._send(message)",
    ),
    plant_core(
        "a rejected probe does not back off",
        "progress",
        "        self.next_index = max(min(rejected, hint + 1), self.match_index + 1)\n",
        "",
    ),
    Mutant(
        "a removed member can disrupt the leader",
        (
            Edit(
                "neuro.raft.member_state",
                "return self.now - self.leader_heard_ms < self.options.election_timeout_ms_min",
                "return False",
            ),
            Edit(
                "neuro.raft.member_state",
                "        if self.is_removed:\n            return False\n",
                "",
            ),
        ),
    ),
    plant_core(
        "no pre-vote: a partitioned member raises its term",
        "election",
        "    elif core.options.pre_vote:",
        "    elif not core.options.pre_vote:",
    ),
    plant_core(
        "a deposed leader is not notified of the newer term",
        "dispatch",
        "    elif isinstance(message, m.LEADER_MESSAGES):",
        "    elif message.term < 0:",
    ),
    Mutant(
        "pre-vote deadlock between log and term",
        (
            Edit(
                "neuro.raft.dispatch",
                "    if isinstance(message, m.PreVote):\n        is_removed",
                "    if isinstance(message, m.PreVote):\n        return\n        is_removed",
            ),
        ),
    ),
    plant_core(
        "a pre-candidate does not count itself",
        "election",
        "core.votes = {core.id: True}",
        "core.votes = {}",
    ),
    Mutant(
        "a pre-candidate keeps the old leader",
        (
            Edit(
                "neuro.raft.election",
                "    core.role = Role.PRE_CANDIDATE\n    core.leader = NO_NODE\n",
                "    core.role = Role.PRE_CANDIDATE\n",
            ),
            Edit(
                "neuro.raft.member_state",
                "return self.now - self.leader_heard_ms < self.options.election_timeout_ms_min",
                "return self.leader != NO_NODE",
            ),
        ),
    ),
    plant_core(
        "a leader without a quorum does not step down",
        "election",
        "    if core.now > _find_quorum_deadline_ms(core):",
        "    if core.now < 0:",
    ),
    plant_core(
        "sending a heartbeat counts as a response",
        "leader_actions",
        "        send_heartbeat(core, peer)",
        "        core.progress[peer].heard_ms = core.now\n        send_heartbeat(core, peer)",
    ),
    plant_core(
        "a restarted follower never times out",
        "member_state",
        "        self.reset_election_deadline()\n\n    def reset",
        "        self.election_deadline_ms = 1 << 60\n\n    def reset",
    ),
    plant_core(
        "a leader with a stalled disk does not step down",
        "leadership_transfer",
        "    if core.is_disk_stalled():\n        resign(core)",
        "    pass",
    ),
    plant_core(
        "lost appends are never noticed",
        "replication",
        "        progress.needs_empty_append = True",
        "        progress.needs_empty_append = False",
    ),
)
