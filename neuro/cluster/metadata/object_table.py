"""The replicated record of each uploaded object: its version, hash, size and holders.

The log orders the writes of a key, and this table evaluates their preconditions. Bodies never
enter it. An OBJECTS command is a sequence of MessagePack arrays, which the `pack_*` functions
create. Every write has a unique version ID, and the table remembers the outcomes of the recent
ones. A repeated message therefore has no effect, and nodes can follow the changes.

Version IDs sort by time, independently of the log. A node can therefore write back a copy that a
restored or new log lacks: the table accepts it if it is newer than all that it knows of the key.
For that, a *tombstone* has the newest version of a key that was replaced or deleted.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from enum import IntEnum
from itertools import chain, islice
from typing import TYPE_CHECKING, Final, NamedTuple

import msgpack

from neuro.cluster.metadata import limits
from neuro.cluster.metadata.commands import split_messages

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

CHUNK_BYTES: Final = 128 << 10
"""Size of a snapshot's chunks. Packing or loading one holds the GIL for about 1 ms."""


class _Section(IntEnum):
    HEAD = 1
    DECISIONS = 2
    RECORDS = 3
    TOMBSTONES = 4


class _Kind(IntEnum):
    WRITE = 1
    CANCEL = 2
    ADD_HOLDER = 3
    DROP_HOLDER = 4
    IMPORTED = 5
    LEAVING = 6
    WRITE_BACK = 7


class WriteOutcome(IntEnum):
    """What a write has done. The values are part of the replicated state."""

    CREATED = 1
    REPLACED = 2
    DELETED = 3
    NOT_FOUND = 4
    PRECONDITION_FAILED = 5
    TABLE_FULL = 6
    CANCELED = 7


class ObjectRecord(NamedTuple):
    """The current version of one object."""

    version: bytes
    etag: bytes
    """Contains the SHA-256 digest of the body."""
    size_bytes: int
    expires_at: int
    """Unix time, or 2**32 - 1 for never."""
    copies: int
    """How many copies the cluster maintains. Evictions reduce this."""
    holders: tuple[int, ...]
    """The nodes that have a copy, including those that are down."""


class Preconditions(NamedTuple):
    """The strong entity tags, or "*", of If-Match and If-None-Match. None if a header is absent."""

    match: Sequence[bytes] | None = None
    none_match: Sequence[bytes] | None = None

    def hold(self, etag: bytes | None) -> bool:
        """Whether a request may proceed. `etag` is None if there is no object (RFC 9110 13.2.2)."""

        def includes(tags: Sequence[bytes]) -> bool:
            return etag is not None and (b"*" in tags or etag in tags)

        if self.match is not None and not includes(self.match):
            return False
        return self.none_match is None or not includes(self.none_match)


class Decision(NamedTuple):
    """A numbered event of the table: the outcome of a write, or the loss of the last copy."""

    sequence: int
    version: bytes
    key: bytes
    outcome: int


def pack_write(
    key: bytes, version: bytes, record: ObjectRecord | None, conditions: Preconditions, now_s: int
) -> bytes:
    """Encode a PUT, or without a record a DELETE. An object that expired by `now_s` is absent."""
    return _pack([_Kind.WRITE, key, version, record, conditions, now_s])


def pack_write_back(key: bytes, record: ObjectRecord) -> bytes:
    """Encode a copy that the table lacks. The sender is the only holder in `record`."""
    return _pack([_Kind.WRITE_BACK, key, record])


def pack_cancel(version: bytes) -> bytes:
    """Encode a message after which the write of this version has an outcome in any case."""
    return _pack([_Kind.CANCEL, version])


def pack_add_holder(key: bytes, version: bytes, node: int) -> bytes:
    """Encode that a node has stored a copy."""
    return _pack([_Kind.ADD_HOLDER, key, version, node])


def pack_drop_holder(key: bytes, version: bytes, node: int, *, is_evicted: bool) -> bytes:
    """Encode that a node no longer has a copy. Only one that was not evicted is restored."""
    return _pack([_Kind.DROP_HOLDER, key, version, node, is_evicted])


def pack_imported(node: int) -> bytes:
    """Encode that a node has added the objects that it had before it joined the cluster."""
    return _pack([_Kind.IMPORTED, node])


def pack_leaving(node: int, *, is_leaving: bool) -> bytes:
    """Encode whether a node is about to be removed or rebuilt."""
    return _pack([_Kind.LEAVING, node, is_leaving])


class ObjectTable:
    """Deterministic, bounded table of object records by cache key."""

    def __init__(self) -> None:
        self._records: dict[bytes, bytes] = {}  # Packed, which takes a third of the memory.
        self._decisions: deque[Decision] = deque()
        self._by_version: dict[bytes, Decision] = {}
        self._decision_bytes = 0
        self._tombstones: OrderedDict[bytes, bytes] = OrderedDict()  # Oldest change first.
        self._tombstone_bytes = 0
        self._forgotten = b""  # The newest version among the discarded tombstones.
        self.key_bytes = 0
        self.last_sequence = 0
        self.imported: set[int] = set()
        """The nodes that have added the objects that they had before they followed this log."""
        self.leaving: frozenset[int] = frozenset()
        """The nodes whose copies are still readable, but must be replaced by other nodes."""
        self.loss_count = 0
        """Counts the events that leave too few copies, for local observers. Not replicated."""

    def __len__(self) -> int:
        return len(self._records)

    @property
    def is_used(self) -> bool:
        """Whether any command has changed the table."""
        return bool(self.imported or self.leaving or self.last_sequence)

    def get(self, key: bytes) -> ObjectRecord | None:
        """Return the record of a key, which may have expired."""
        packed = self._records.get(key)
        return None if packed is None else ObjectRecord(*msgpack.unpackb(packed, use_list=False))

    def find_newest_version(self, key: bytes) -> bytes:
        """Return a version that is at least as new as every write of a key so far."""
        return max(self._find_known_version(key), self._forgotten)

    def lacks(self, key: bytes, version: bytes, node: int) -> bool:
        """Whether a node's copy is from a later write than any that this table has seen."""
        if node not in self.imported:  # The forgotten writes have not replaced its copies.
            return version > self._find_known_version(key)
        return version > self.find_newest_version(key)

    def _find_known_version(self, key: bytes) -> bytes:
        tombstone = self._tombstones.get(key, b"")
        record = self.get(key)
        return tombstone if record is None else max(tombstone, record.version)

    def list_keys(self) -> list[bytes]:
        """Return the keys of all records."""
        return list(self._records)

    def find_decision(self, version: bytes) -> Decision | None:
        """Return the outcome of a recent write."""
        return self._by_version.get(version)

    def digest(self, sequence: int) -> bytes | None:
        """Return the version of the decision with this number, or None if it is not retained."""
        later_count = self.last_sequence - sequence
        if not 0 <= later_count < len(self._decisions):
            return None
        return self._decisions[-1 - later_count].version

    def list_decisions(self, after: int) -> list[Decision] | None:
        """Return the decisions numbered above `after`, or None if some are no longer retained."""
        count = self.last_sequence - after
        if not 0 <= count <= len(self._decisions):
            return None
        newest_first = list(islice(reversed(self._decisions), count))
        return newest_first[::-1]

    # ------------------------------------------------------------- commands

    def apply(self, body: bytes) -> None:
        """Apply the messages of a command in order.

        Raises:
            ValueError: A message is malformed. Those before it have been applied.
        """
        for message in split_messages(body):
            match _unpack(message):
                case (_Kind.WRITE, bytes(key), bytes(version), record, (one, other), int(now_s)):
                    conditions = Preconditions(_read_tags(one), _read_tags(other))
                    written = None if record is None else _read_record(record)
                    self._write(key, version, written, conditions, now_s)
                case (_Kind.WRITE_BACK, bytes(key), record):
                    self._write_back(key, _read_record(record))
                case (_Kind.CANCEL, bytes(version)):
                    if version not in self._by_version:
                        self._decide(version, b"", WriteOutcome.CANCELED)
                case (_Kind.ADD_HOLDER, bytes(key), bytes(version), int(node)):
                    self._add_holder(key, version, node)
                case (_Kind.DROP_HOLDER, bytes(key), bytes(version), int(node), bool(is_evicted)):
                    self._drop_holder(key, version, node, is_evicted=is_evicted)
                case (_Kind.IMPORTED, int(node)):
                    self.imported.add(node)
                case (_Kind.LEAVING, int(node), bool(is_leaving)):
                    if is_leaving:
                        self.leaving = self.leaving | {node}
                    else:
                        self.leaving = self.leaving - {node}
                case _:
                    raise ValueError("malformed command: unknown object message")

    def _write(
        self,
        key: bytes,
        version: bytes,
        record: ObjectRecord | None,
        conditions: Preconditions,
        now_s: int,
    ) -> None:
        if version in self._by_version:
            return
        old = self.get(key)
        etag = old.etag if old is not None and old.expires_at > now_s else None
        if not conditions.hold(etag):
            self._decide(version, b"", WriteOutcome.PRECONDITION_FAILED)
        elif record is None:
            self._replace(key, None)
            self._add_tombstone(key, version)
            self._decide(version, key, WriteOutcome.DELETED if etag else WriteOutcome.NOT_FOUND)
        elif not self._fits(key):
            self._decide(version, b"", WriteOutcome.TABLE_FULL)
        else:
            self._replace(key, record)
            self._decide(version, key, WriteOutcome.REPLACED if etag else WriteOutcome.CREATED)

    def _write_back(self, key: bytes, record: ObjectRecord) -> None:
        node = record.holders[0]
        if not self.lacks(key, record.version, node):
            self._add_holder(key, record.version, node)
        elif self._fits(key):
            self._replace(key, record)
            self._decide(b"", key, WriteOutcome.REPLACED)
            self.loss_count += 1

    def _fits(self, key: bytes) -> bool:
        has_entry = len(self) < limits.OBJECT_COUNT_MAX
        has_bytes = self.key_bytes + len(key) <= limits.OBJECT_KEY_BYTES_MAX
        return key in self._records or (has_entry and has_bytes)

    def _add_holder(self, key: bytes, version: bytes, node: int) -> None:
        record = self.get(key)
        if record is not None and record.version == version and node not in record.holders:
            self._put(key, record._replace(holders=(*record.holders, node)))

    def _drop_holder(self, key: bytes, version: bytes, node: int, *, is_evicted: bool) -> None:
        record = self.get(key)
        if record is None or record.version != version or node not in record.holders:
            return
        holders = tuple(each for each in record.holders if each != node)
        copies = record.copies
        if is_evicted:
            copies = min(copies, len(holders))
        else:
            self.loss_count += 1
        if holders:
            self._put(key, record._replace(holders=holders, copies=copies))
            return
        if is_evicted:  # A version that was only lost may return with a node that has a copy.
            self._add_tombstone(key, version)
        self._put(key, None)
        self._decide(b"", key, WriteOutcome.DELETED)

    def _replace(self, key: bytes, record: ObjectRecord | None) -> None:
        """End the current version of a key, so that it is never written back."""
        if (old := self.get(key)) is not None:
            self._add_tombstone(key, old.version)
        self._put(key, record)

    def _add_tombstone(self, key: bytes, version: bytes) -> None:
        if key not in self._tombstones:
            self._tombstone_bytes += len(key)
        self._tombstones[key] = max(version, self._tombstones.pop(key, b""))
        while (
            len(self._tombstones) > limits.TOMBSTONE_COUNT_MAX
            or self._tombstone_bytes > limits.TOMBSTONE_BYTES_MAX
        ):
            oldest_key, oldest_version = self._tombstones.popitem(last=False)
            self._tombstone_bytes -= len(oldest_key)
            self._forgotten = max(self._forgotten, oldest_version)

    def _put(self, key: bytes, record: ObjectRecord | None) -> None:
        if self._records.pop(key, None) is not None:
            self.key_bytes -= len(key)
        if record is not None:
            self._records[key] = _pack(record)
            self.key_bytes += len(key)

    def _decide(self, version: bytes, key: bytes, outcome: WriteOutcome) -> None:
        """Record an outcome. `key` is empty if no object has changed."""
        self.last_sequence += 1
        self._remember(Decision(self.last_sequence, version, key, int(outcome)))
        while (
            len(self._decisions) > limits.DECISION_COUNT_MAX
            or self._decision_bytes > limits.DECISION_BYTES_MAX
        ):
            oldest = self._decisions.popleft()
            self._decision_bytes -= len(oldest.key)
            self._by_version.pop(oldest.version, None)

    def _remember(self, decision: Decision) -> None:
        self._decisions.append(decision)
        self._decision_bytes += len(decision.key)
        if decision.version:
            self._by_version[decision.version] = decision

    # ------------------------------------------------------------- snapshots

    def freeze(self) -> Iterator[bytes]:
        """Capture the table, and return chunks for `load`, which another thread may read."""
        if not self.is_used:
            return iter(())
        fields = [self.last_sequence, self._forgotten, sorted(self.imported), sorted(self.leaving)]
        head = _pack([_Section.HEAD, fields])
        decisions = _pack_chunks(_Section.DECISIONS, list(self._decisions))
        records = _pack_chunks(_Section.RECORDS, self._records.copy().items())
        tombstones = _pack_chunks(_Section.TOMBSTONES, list(self._tombstones.items()))
        return chain([head], decisions, records, tombstones)

    def load(self, chunk: bytes) -> None:
        """Add the next chunk of a snapshot to a table that was empty.

        Raises:
            ValueError, TypeError: The input is malformed.
        """
        section, items = msgpack.unpackb(chunk, use_list=False)
        match _Section(section):
            case _Section.HEAD:
                last_sequence, forgotten, imported, leaving = items
                self.last_sequence = int(last_sequence)
                self._forgotten = bytes(forgotten)
                self.imported = set(imported)
                self.leaving = frozenset(leaving)
            case _Section.DECISIONS:
                for decision in items:
                    self._remember(Decision(*decision))
            case _Section.RECORDS:
                self._records.update(items)
                self.key_bytes += sum(len(key) for key, _ in items)
            case _Section.TOMBSTONES:
                for key, version in items:
                    self._add_tombstone(key, version)


def _pack_chunks(section: _Section, items: Iterable[Sequence[object]]) -> Iterator[bytes]:
    chunk = []
    size_bytes = 0
    for item in items:
        chunk.append(item)
        size_bytes += sum(len(part) for part in item if isinstance(part, bytes))
        if size_bytes >= CHUNK_BYTES:
            yield _pack([section, chunk])
            chunk = []
            size_bytes = 0
    if chunk:
        yield _pack([section, chunk])


def _pack(values: Sequence[object]) -> bytes:
    packed: bytes = msgpack.packb(values)
    return packed


def _unpack(message: bytes) -> object:
    try:
        return msgpack.unpackb(message, use_list=False, max_map_len=0, max_ext_len=0)
    except ValueError, TypeError, msgpack.UnpackException:
        return None


def _read_tags(tags: object) -> tuple[bytes, ...] | None:
    if tags is None or isinstance(tags, tuple):
        return tags
    raise ValueError("malformed command: invalid precondition")


def _read_record(values: object) -> ObjectRecord:
    match values:
        case (bytes(version), bytes(etag), int(size), int(expires_at), int(copies), tuple(nodes)):
            if nodes and all(isinstance(node, int) for node in nodes):
                return ObjectRecord(version, etag, size, expires_at, copies, nodes)
    raise ValueError("malformed command: invalid object record")
