"""State machine that applies metadata commands and serves local directory lookups.

Announcements are not validated, because nodes verify the objects that they fetch from peers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Any, Final

import msgpack

from neuro import native
from neuro.cluster.metadata import commands, limits
from neuro.cluster.metadata.commands import Command, Op
from neuro.cluster.metadata.control_plane_interfaces import CacheEntry
from neuro.cluster.metadata.node_registry import NO_SLOT, SHARD_COUNT, NodeRecord, NodeRegistry
from neuro.cluster.metadata.object_table import ObjectTable
from neuro.cluster.metadata.system_table import SystemValues
from neuro.cluster.metadata.tables import PatternTable, PurgeTable
from neuro.engine.cache.purge_rule import MESSAGE_BYTES_MAX
from neuro.kvstore.state_machine import command_result as codes
from neuro.kvstore.state_machine.command_result import CommandRejected, CommandResult

CHAIN_START: Final = bytes(16)
_NOTHING: Final[dict[str, Any]] = {}
_pack = msgpack.Packer().pack


class MetadataStateMachine:
    """Deterministic state machine for nodes, objects, purges and the system table."""

    __slots__ = (
        "_cursor",
        "chain",
        "entries",
        "objects",
        "patterns",
        "purges",
        "registry",
        "system",
    )

    def __init__(self, *, entry_count_max: int = limits.ENTRY_COUNT_MAX) -> None:
        self.entries = native.MetadataTable(entry_count_max)
        self.registry = NodeRegistry()
        self.purges = PurgeTable()
        self.patterns = PatternTable()
        self.system = SystemValues()
        self.objects = ObjectTable()
        self.chain = CHAIN_START
        self._cursor = 0

    # ------------------------------------------------------------- commands

    def apply(self, index: int, term: int, payload: bytes) -> CommandResult:
        """Apply a committed metadata command and return its result, which may be a rejection."""
        try:
            result = CommandResult(codes.OK, 0, self._execute(index, payload))
        except CommandRejected as rejection:
            result = CommandResult(rejection.code, 0, rejection.details)
        self._sweep()
        link = b"%b%d %d %d %b%b" % (self.chain, index, term, len(payload), payload, _pack(result))
        self.chain = blake2b(link, digest_size=len(CHAIN_START)).digest()
        return result

    def _execute(self, index: int, payload: bytes) -> dict[str, Any]:
        try:
            command = commands.parse_command(payload)
            step = _STEPS.get(command.op)
            if step is None:
                raise ValueError("unknown command")
            return step(self, command, index)
        except ValueError as error:
            raise CommandRejected(codes.INVALID_REQUEST, reason=str(error)) from None

    def _join(self, command: Command, index: int) -> dict[str, Any]:
        addresses = command.body.decode("utf-8", "replace").split(" ")
        if len(addresses) != 2 or len(command.body) > limits.ADDRESS_BYTES_MAX or not command.node:
            raise ValueError("invalid node registration: expected an ID and two addresses")
        registry = self.registry
        registry.end(command.node)
        if len(registry.leases) >= limits.NODE_COUNT_MAX:
            raise CommandRejected(codes.LIMIT_REACHED, limit="nodes")
        if registry.free_slot() == NO_SLOT and registry.dirty_mask:
            self.entries.sweep(0, limits.ENTRY_COUNT_MAX, registry.dirty_mask)
            registry.record_swept(SHARD_COUNT)
        content, cluster = addresses
        registry.join(NodeRecord(command.node, index, registry.free_slot(), content, cluster))
        self.entries.set_live(registry.live_mask)
        return {"epoch": index}

    def _leave(self, command: Command, _index: int) -> dict[str, Any]:
        self.registry.end(self._find(command).node)
        self.entries.set_live(self.registry.live_mask)
        return _NOTHING

    def _change(self, command: Command, _index: int) -> dict[str, Any]:
        record = self._find(command)
        announced, withdrawn = commands.split_changes(command.body)
        if record.slot == NO_SLOT:
            return _NOTHING
        self.entries.withdraw(record.slot, withdrawn)
        rejected = self.entries.announce(record.slot, announced)
        return {"refused": rejected} if rejected else _NOTHING

    def _count(self, command: Command, _index: int) -> dict[str, Any]:
        self._find(command)
        if len(command.body) % commands.COUNTED.size:
            raise ValueError("malformed command: truncated records")
        self.entries.count_accesses(command.body)
        return _NOTHING

    def _purge(self, command: Command, _index: int) -> dict[str, Any]:
        if not 0 < len(command.body) <= MESSAGE_BYTES_MAX:
            raise ValueError("the purge is empty or too large")
        for message in commands.split_messages(command.body):
            self.purges.append(message)
        return {"sequence": self.purges.last_sequence}

    def _change_objects(self, command: Command, _index: int) -> dict[str, Any]:
        self.objects.apply(command.body)
        return {"sequence": self.objects.last_sequence}

    def _store_patterns(self, command: Command, _index: int) -> dict[str, Any]:
        head = commands.STARTED
        body = command.body
        if not head.size < len(body) <= head.size + limits.PATTERNS_BATCH_BYTES_MAX:
            raise ValueError("the batch of access patterns is empty or too large")
        # The log keeps its entries in memory for hours, so a copy would double their size.
        batch = memoryview(command.payload)[head.size - len(body) :]
        self.patterns.append(head.unpack_from(body)[0], batch)
        return _NOTHING

    def _store_system_value(self, command: Command, index: int) -> dict[str, Any]:
        name, value, expected = commands.split_system_value(command.body)
        if len(value) > limits.SYSTEM_VALUE_BYTES_MAX:
            raise ValueError("the secret is too large")
        self.system.put(index, name, value, expected)
        return _NOTHING

    def _find(self, command: Command) -> NodeRecord:
        record = self.registry.find(command.node, command.epoch)
        if record is None:
            raise CommandRejected(codes.LEASE_NOT_FOUND, node=command.node)
        return record

    def _sweep(self) -> None:
        """Remove dead slots from the next batch of entries, if any slot needs sweeping."""
        mask = self.registry.dirty_mask
        if not mask:
            return
        swept = self.entries.sweep(self._cursor, limits.SWEEP_ENTRY_COUNT, mask)
        self.registry.record_swept(swept)
        self._cursor = (self._cursor + swept) % SHARD_COUNT

    # ------------------------------------------------------------- reads

    def find(self, key_hash: bytes) -> CacheEntry | None:
        """Look up an object in the directory. Return None if no live node has it."""
        found = self.entries.find(key_hash)
        if found is None:
            return None
        content, size_bytes, expires_at, count, slots = found
        node_of = self.registry.node_of
        nodes = tuple(sorted(node_of(slot) for slot in slots))
        return CacheEntry(key_hash, content, size_bytes, nodes, expires_at, count)

    # ------------------------------------------------------------- snapshots

    def head_fields(self) -> list[Any]:
        """Serialize the first part of a snapshot, which has the node registry and the purges.

        The other tables are serialized separately.
        """
        return [self.chain, self._cursor, self.registry.to_fields(), self.purges.to_fields()]

    def freeze_entries(self) -> Iterator[bytes]:
        """Capture the directory entries and return them serialized, one item per shard."""
        return self.entries.freeze()

    def clear_entries(self) -> None:
        """Empty the directory, to save memory when only verifying a snapshot."""
        self.entries = native.MetadataTable(limits.ENTRY_COUNT_MAX)

    def restore_head(self, fields: list[Any]) -> None:
        """Load the output of `head_fields` into an empty state machine.

        Raises:
            ValueError, TypeError: The input is malformed.
        """
        chain, self._cursor, registry, purges = fields
        self.chain = bytes(chain)
        self.registry = NodeRegistry.from_fields(registry)
        self.purges = PurgeTable.from_fields(purges)
        self.entries.set_live(self.registry.live_mask)


Step = Callable[[MetadataStateMachine, Command, int], dict[str, Any]]
_STEPS: Final[dict[int, Step]] = {
    Op.JOIN: MetadataStateMachine._join,
    Op.LEAVE: MetadataStateMachine._leave,
    Op.CHANGES: MetadataStateMachine._change,
    Op.COUNTS: MetadataStateMachine._count,
    Op.PURGE: MetadataStateMachine._purge,
    Op.PATTERNS: MetadataStateMachine._store_patterns,
    Op.SYSTEM: MetadataStateMachine._store_system_value,
    Op.OBJECTS: MetadataStateMachine._change_objects,
}
