"""Data of the KV state machine: records, key order, leases, sessions, history and clock.

Records change only through `State.put` and `State.delete`, which keep the key order, lease
attachments and total size consistent. Commands are validated in `apply`, not here.
"""

from __future__ import annotations

from neuro.kvstore.state_machine.leases import Leases
from neuro.kvstore.state_machine.limits import RECORD_OVERHEAD_BYTES
from neuro.kvstore.state_machine.ordered_keys import OrderedKeys
from neuro.kvstore.state_machine.revision_history import Change, History, Record, make_change_set
from neuro.kvstore.state_machine.sessions import Sessions

CHAIN_START = bytes(16)


class State:
    """The complete replicated state of the KV store, as stored in a snapshot.

    `chain` is the rolling state hash, and `time_ms` is the replicated clock. The ID of a lease or
    a session is the log index of its first command plus `id_offset`, which a recovery raises.
    """

    __slots__ = (
        "applied_index",
        "chain",
        "history",
        "id_offset",
        "keys",
        "leases",
        "records",
        "sessions",
        "size_bytes",
        "time_ms",
    )

    def __init__(self) -> None:
        self.applied_index = 0
        self.chain = CHAIN_START
        self.time_ms = 0
        self.id_offset = 0
        self.records: dict[str, Record] = {}
        self.keys = OrderedKeys()
        self.history = History()
        self.leases = Leases()
        self.sessions = Sessions()
        self.size_bytes = 0

    @property
    def revision(self) -> int:
        """The KV store's revision, which each command that changes a key increases by 1."""
        return self.history.revision

    def put(self, key: str, value: bytes, lease: int, revision: int) -> Change:
        """Set a key at `revision`, and return the change, which the caller must `commit`."""
        previous = self.records.get(key)
        if previous is None:
            record = Record(value, revision, revision, 1, lease)
            self.keys.add(key)
            self.size_bytes += measure_record(key, record)
        else:
            record = Record(value, previous.create_revision, revision, previous.version + 1, lease)
            self.size_bytes += len(value) - len(previous.value)
            if previous.lease != lease:
                self.leases.detach(previous.lease, key)
        if previous is None or previous.lease != lease:
            self.leases.attach(lease, key)
        self.records[key] = record
        return Change(key, record, previous)

    def delete(self, key: str) -> Change:
        """Delete an existing key, and return the change, which the caller must `commit`."""
        previous = self.records.pop(key)
        self.keys.remove(key)
        self.leases.detach(previous.lease, key)
        self.size_bytes -= measure_record(key, previous)
        return Change(key, None, previous)

    def commit(self, changes: list[Change]) -> None:
        """Record one command's changes as the next revision. An empty list does nothing."""
        if changes:
            self.history.append(make_change_set(self.revision + 1, tuple(changes)))


def measure_record(key: str, record: Record) -> int:
    """Return the bytes that a key and its record count toward the KV store's size limit."""
    return measure_key(key) + len(record.value) + RECORD_OVERHEAD_BYTES


def measure_key(key: str) -> int:
    """Return the length of a key in UTF-8 bytes."""
    return len(key) if key.isascii() else len(key.encode())
