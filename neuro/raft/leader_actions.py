"""The two actions with which a leader starts work: appending entries and sending heartbeats.

Elections, proposals, membership changes and reads all use them. `replication` handles the replies.
"""

from __future__ import annotations

from collections.abc import Sequence

from neuro.raft.member_state import Core, Role
from neuro.raft.messages import Heartbeat
from neuro.raft.types import Entry, EntryKind, LogIndex, NodeId
from neuro.util.invariants import check


def append_as_leader(core: Core, kind: EntryKind, payloads: Sequence[bytes]) -> LogIndex:
    """Append one entry per payload in the current term, and return the index of the first."""
    check(core.role is Role.LEADER, "only a leader appends on its own")
    first = core.log.last_index + 1
    term = core.term
    core.log.append(tuple([Entry(i, term, kind, data) for i, data in enumerate(payloads, first)]))
    return first


def start_round(core: Core, *, is_for_reads: bool = False) -> None:
    """Send a new round of heartbeats. A quorum of replies confirms leadership as of now.

    A round for reads omits the learners, whose replies would confirm nothing.

    Source: dissertation sections 6.4 step 3, and 3.4 for heartbeats.
    """
    core.round += 1
    omitted = core.log.configuration.learners if is_for_reads else ()
    if not omitted:
        core.heartbeat_due_ms = core.now + core.options.heartbeat_ms
    for peer in core.progress:
        if peer not in omitted:
            send_heartbeat(core, peer)


def send_heartbeat(core: Core, peer: NodeId) -> None:
    """Send a heartbeat of the current round to one peer."""
    commit = min(core.log.commit_index, core.progress[peer].match_index)
    is_verifiable = commit >= core.term_start_index
    core.send(Heartbeat(core.id, peer, core.term, commit if is_verifiable else 0, core.round))
