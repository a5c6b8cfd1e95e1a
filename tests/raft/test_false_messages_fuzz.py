"""Well-formed but false Raft messages never raise in the member that receives them."""

from __future__ import annotations

import contextlib
from dataclasses import fields, replace
from random import Random
from typing import Any

import pytest

from neuro.kvstore.replica.interfaces import CONTROL_MARK
from neuro.kvstore.replica.system_state import SystemState, verify_snapshot_fields
from neuro.kvstore.transport.codec import INTEGER_MAX, KIND_NUMBERS, decode_message, encode_message
from neuro.raft import Code, Configuration, Entry, EntryKind, Message, Node, RaftError, SnapshotMeta
from neuro.raft import messages as m
from tests.raft.raft_group import RaftGroup
from tests.support.seeds import choose_seed

RUN_COUNT = 60
STEP_COUNT = 120
NODES = (1, 2, 3, 4, 5)
ID_SETS = ("voters", "outgoing", "learners", "learners_next", "promotable", "removed")


class Forger:
    """Draws messages whose numbers are mostly close to the receiver's state."""

    def __init__(self, random: Random, node: Node) -> None:
        self._random = random
        self._node = node

    def draw_message(self) -> Message:
        random, node = self._random, self._node
        kind = random.choice([*KIND_NUMBERS, m.Append, m.Append, m.AppendReply])
        values = {each.name: self._draw_field(each.name) for each in fields(kind)}
        values |= {"to": node.id, "sender": random.choice((*NODES, node.leader or 1))}
        if kind is m.Append:
            first = min(values["prev_index"], INTEGER_MAX - 9) + 1
            entries = tuple(self._draw_entry(first + at) for at in range(random.randrange(4)))
            values |= {"prev_index": first - 1, "entries": entries}
        return decode_message(encode_message(kind(**values)))

    def _draw_field(self, name: str) -> Any:
        random, node = self._random, self._node
        if name in ("granted", "rejected", "removed", "transfer"):
            return random.random() < 0.4
        if name.endswith("term"):
            return self._draw_near(node.term)
        if name == "snapshot":
            position = self._draw_near(node.last_index + 1), self._draw_near(node.term)
            return SnapshotMeta(*position, self._draw_configuration())
        choices: dict[str, list[Any]] = {
            "code": list(Code),
            "kind": list(EntryKind),
            "payloads": [(), (b"",), (b"a", b"b")],
            "requests": [(), (1,), (1, 1)],
        }
        if name in choices:
            return random.choice(choices[name])
        return self._draw_near(random.choice((node.last_index, node.commit_index)))

    def _draw_near(self, value: int) -> int:
        if self._random.random() < 0.1:
            return self._random.choice((0, 1, 10**9, INTEGER_MAX))
        return max(0, value + self._random.choice((-2, -1, 0, 0, 0, 0, 0, 1, 2)))

    def _draw_entry(self, index: int) -> Entry:
        kind = self._random.choice(list(EntryKind))
        data = self._draw_configuration().to_bytes() if kind is EntryKind.CONFIGURATION else b""
        return Entry(index, self._draw_near(self._node.term), kind, data)

    def _draw_configuration(self) -> Configuration:
        random = self._random
        changes: dict[str, Any] = {
            name: tuple(random.choices((*NODES, *NODES, 0, 1 << 70), k=random.randrange(3)))
            for name in random.sample(ID_SETS, random.randrange(3))
        }
        return replace(self._node.configuration, **changes)


def run_step(group: RaftGroup, random: Random) -> None:
    node = group.node(random.choice(tuple(group.members)))
    action = random.random()
    if action < 0.6:
        node.step(Forger(random, node).draw_message(), group.now)
    elif action < 0.75:
        group.pass_time(random.choice((100, 2_500)))
    elif action < 0.9:
        with contextlib.suppress(RaftError):
            node.propose([b"x"], group.now)
            node.read_index(group.now)
    elif action < 0.95:
        group.compact(node.id)
    else:
        group.restart(node.id)
    group.pump(node.id)
    # A deceived member sends false messages too, so `RaftGroup.deliver` would be too strict.
    for _ in range(4):
        batch, group.pending = group.pending, []
        for message in batch:
            group.node(message.to).step(decode_message(encode_message(message)), group.now)
            group.pump(message.to)


@pytest.mark.slow
def test_false_messages_never_raise() -> None:
    first_seed = choose_seed(0)
    for seed in range(first_seed, first_seed + RUN_COUNT):
        random, group = Random(seed), RaftGroup(learners=(4,))
        group.elect(1)
        try:
            for _ in range(STEP_COUNT):
                run_step(group, random)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise


def test_a_control_entry_with_an_infinite_number_is_ignored() -> None:
    assert not SystemState().apply(bytes([CONTROL_MARK]) + b'{"version":Infinity}')


@pytest.mark.parametrize("control", [{"alarms": 1}, {"gone": [None]}, {"gone": [float("inf")]}])
def test_malformed_control_state_of_a_snapshot_is_rejected(control: dict[str, object]) -> None:
    with pytest.raises(ValueError, match=r"."):
        verify_snapshot_fields(control)
