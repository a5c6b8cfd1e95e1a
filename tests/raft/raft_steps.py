"""Helpers shared by the tests of the Raft dissertation's claims."""

from __future__ import annotations

from neuro.raft import Entry, EntryKind
from neuro.raft import messages as m
from tests.raft.raft_group import RaftGroup


def sent(group: RaftGroup, kind: type[m.Message]) -> list[m.Message]:
    return [message for message in group.sent if type(message) is kind]


def append(
    group: RaftGroup,
    to: int,
    term: int,
    prev: tuple[int, int],
    entries: tuple[Entry, ...] = (),
    commit: int = 0,
    sender: int = 1,
) -> m.AppendReply:
    """Deliver an append from a fictitious leader and return the reply."""
    group.sent.clear()
    group.deliver(m.Append(sender, to, term, prev[0], prev[1], entries, commit, 0))
    (reply,) = sent(group, m.AppendReply)
    assert isinstance(reply, m.AppendReply)
    return reply


def command(index: int, term: int, data: bytes = b"x") -> Entry:
    return Entry(index, term, EntryKind.COMMAND, data)
