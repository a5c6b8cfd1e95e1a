"""Validation, limits and effects of the commands of the metadata state machine."""

from __future__ import annotations

import msgpack
import pytest

from neuro.cluster.backends.replicated_log import CommandRejected, LeaseLost, unwrap_result
from neuro.cluster.metadata import MetadataStateMachine, Op, commands, limits, make_command
from neuro.cluster.metadata.node_registry import NO_SLOT, SLOT_COUNT
from neuro.engine.cache.purge_rule import MESSAGE_BYTES_MAX
from neuro.kvstore.state_machine import CommandResult
from neuro.kvstore.state_machine import command_result as codes

KEY = b"k" * commands.KEY_BYTES
ANNOUNCEMENT = commands.pack_changes([commands.DIRECTORY_ENTRY.pack(KEY, bytes(32), 1, 2)], [])
ADDRESSES = b"a:1 a:2"
EPOCH = 7


@pytest.fixture
def machine() -> MetadataStateMachine:
    """A state in which node 1 has the lease `EPOCH`."""
    made = MetadataStateMachine()
    apply(made, Op.JOIN, ADDRESSES)
    return made


def apply(machine: MetadataStateMachine, op: Op, body: bytes, node: int = 1) -> CommandResult:
    return machine.apply(EPOCH, 1, make_command(op, node, EPOCH, body))


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        make_command(Op.JOIN, 1, 0)[:-1],
        b"X" + make_command(Op.JOIN, 1, 0, ADDRESSES)[1:],
        b"M\x02" + make_command(Op.JOIN, 1, 0, ADDRESSES)[2:],
        b"M\x01\xff" + make_command(Op.JOIN, 1, 0, ADDRESSES)[3:],
        make_command(Op.JOIN, 0, 0, ADDRESSES),
        make_command(Op.JOIN, 1, 0, b"a:1"),
        make_command(Op.CHANGES, 1, EPOCH, b"\0"),
        make_command(Op.CHANGES, 1, EPOCH, ANNOUNCEMENT[: -commands.KEY_BYTES]),
        make_command(Op.CHANGES, 1, EPOCH, ANNOUNCEMENT + KEY[:-1]),
        make_command(Op.COUNTS, 1, EPOCH, commands.COUNTED.pack(KEY, 1)[:-1]),
        make_command(Op.PURGE, 1, 0),
        make_command(Op.PATTERNS, 1, 0, commands.STARTED.pack(0)),
        make_command(Op.SYSTEM, 1, 0, b"\0"),
        make_command(Op.SYSTEM, 1, 0, commands.pack_system_value("", b"1", 0)),
        make_command(Op.SYSTEM, 1, 0, commands.pack_system_value("name", b"", 0)[:-1]),
    ],
    ids=bytes.hex,
)
def test_malformed_command_is_rejected_without_effect(
    machine: MetadataStateMachine, payload: bytes
) -> None:
    _, *tables = machine.head_fields()
    result = machine.apply(EPOCH + 1, 1, payload)
    assert result.code == codes.INVALID_REQUEST
    assert machine.head_fields()[1:] == tables
    assert (len(machine.entries), machine.system.revision, len(machine.patterns)) == (0, 0, 0)


@pytest.mark.parametrize(
    ("op", "start", "padding_bytes"),
    [
        (Op.JOIN, ADDRESSES, limits.ADDRESS_BYTES_MAX - len(ADDRESSES)),
        (Op.PURGE, b"", MESSAGE_BYTES_MAX),
        (Op.PATTERNS, commands.STARTED.pack(0), limits.PATTERNS_BATCH_BYTES_MAX),
        (Op.SYSTEM, commands.pack_system_value("a", b"", 0), limits.SYSTEM_VALUE_BYTES_MAX),
    ],
    ids=["join", "purge", "patterns", "system"],
)
def test_command_is_accepted_up_to_its_size_limit(
    machine: MetadataStateMachine, op: Op, start: bytes, padding_bytes: int
) -> None:
    body = start + b"x" * padding_bytes
    assert apply(machine, op, body + b"x").code == codes.INVALID_REQUEST
    assert apply(machine, op, body).is_ok


@pytest.mark.parametrize(
    ("op", "body"), [(Op.LEAVE, b""), (Op.CHANGES, ANNOUNCEMENT), (Op.COUNTS, b"")]
)
def test_command_of_an_earlier_lease_is_rejected(
    machine: MetadataStateMachine, op: Op, body: bytes
) -> None:
    machine.apply(EPOCH + 1, 1, make_command(Op.JOIN, 1, 0, ADDRESSES))
    with pytest.raises(LeaseLost):
        unwrap_result(op, apply(machine, op, body))
    assert machine.registry.find(1, EPOCH + 1)
    assert machine.find(KEY) is None


def test_commands_with_only_their_fixed_fields_are_accepted(machine: MetadataStateMachine) -> None:
    assert apply(machine, Op.CHANGES, commands.pack_changes([], [])).is_ok
    assert apply(machine, Op.SYSTEM, commands.pack_system_value("a", b"", 0)).is_ok


def test_full_cluster_rejects_only_new_nodes(
    machine: MetadataStateMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "NODE_COUNT_MAX", 1)
    with pytest.raises(CommandRejected, match=r"JOIN.*\(nodes\)") as raised:
        unwrap_result(Op.JOIN, apply(machine, Op.JOIN, ADDRESSES, node=2))
    assert raised.value.reason == codes.LIMIT_REACHED
    assert apply(machine, Op.JOIN, ADDRESSES).is_ok


def test_reused_slot_has_no_objects_and_a_node_without_one_lists_none(
    machine: MetadataStateMachine,
) -> None:
    for node in range(2, SLOT_COUNT + 2):
        apply(machine, Op.JOIN, ADDRESSES, node)
    assert machine.registry.leases[SLOT_COUNT + 1].slot == NO_SLOT
    assert apply(machine, Op.CHANGES, ANNOUNCEMENT, SLOT_COUNT + 1).is_ok
    assert len(machine.entries) == 0
    assert apply(machine, Op.CHANGES, ANNOUNCEMENT).details == {}
    assert machine.find(KEY)
    apply(machine, Op.JOIN, ADDRESSES)
    assert machine.registry.leases[1].slot == 0
    assert machine.find(KEY) is None


def test_objects_of_a_departed_node_are_hidden_at_once_and_removed_in_steps(
    machine: MetadataStateMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SWEEP_ENTRY_COUNT", 1)
    keys = [bytes([number]) * commands.KEY_BYTES for number in range(8)]
    records = [commands.DIRECTORY_ENTRY.pack(key, bytes(32), 1, 2) for key in keys]
    apply(machine, Op.CHANGES, commands.pack_changes(records, []))
    apply(machine, Op.LEAVE, b"")
    assert not any(map(machine.find, keys))
    apply(machine, Op.JOIN, ADDRESSES, node=2)
    assert len(machine.entries) > 0
    for _ in keys:
        apply(machine, Op.PURGE, b"x")
    assert (len(machine.entries), machine.registry.free_slot()) == (0, 0)


@pytest.mark.parametrize("rest", [[], [b"\xc1"], [b"\x92\x01"]])
def test_each_message_of_a_purge_command_gets_a_number(
    machine: MetadataStateMachine, rest: list[bytes]
) -> None:
    messages = [msgpack.packb([1, [2]]), msgpack.packb([]), *rest]
    assert apply(machine, Op.PURGE, b"".join(messages)).details == {"sequence": len(messages)}
    assert machine.purges.after(0) == (list(enumerate(messages, 1)), True)


def test_access_patterns_share_the_memory_of_their_log_entry(machine: MetadataStateMachine) -> None:
    payload = make_command(Op.PATTERNS, 1, 0, commands.STARTED.pack(0) + b"batch")
    machine.apply(EPOCH + 1, 1, payload)
    (batch,) = machine.patterns.after(0)
    assert batch == b"batch"
    assert memoryview(batch).obj is payload
