"""The KV state machine: applies committed commands, takes snapshots and serves reads.

Reads return local state and never wait. For a linearizable read, the caller must first await
`Replica.read_barrier`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from heapq import merge
from typing import Any, Final, NamedTuple

import msgpack

from neuro.kvstore.state_machine import command_result as codes
from neuro.kvstore.state_machine.apply import HANDLERS, run_transaction
from neuro.kvstore.state_machine.command_result import CommandRejected, CommandResult
from neuro.kvstore.state_machine.commands import Command, Op, parse_payload
from neuro.kvstore.state_machine.revision_history import Change, Record
from neuro.kvstore.state_machine.snapshot_codec import (
    decode_snapshot,
    encode_snapshot,
    verify_snapshot,
)
from neuro.kvstore.state_machine.state import State
from neuro.kvstore.state_machine.watch import Watch

_pack = msgpack.Packer().pack
_HANDLERS = {**HANDLERS, Op.TXN: (run_transaction, 3)}
PAGE_COUNT_MAX: Final = 1_000
PAGE_BYTES_MAX: Final = 1 << 20
"""Most value bytes in one page of scan results. The first item is always included."""


class KvStateMachine:
    """Deterministic state machine of the replicated key-value store.

    The same log produces the same results, state hashes and snapshots on every member.
    """

    __slots__ = ("_state",)

    def __init__(self) -> None:
        self._state = State()

    @property
    def state_hash(self) -> bytes:
        """Rolling 16-byte BLAKE2b hash of every applied command and its result."""
        return self._state.chain

    @property
    def applied_index(self) -> int:
        """Log index of the last applied command."""
        return self._state.applied_index

    @property
    def revision(self) -> int:
        """The KV store's revision, which each command that changes a key increases by 1."""
        return self._state.revision

    @property
    def compacted_revision(self) -> int:
        """The newest revision whose changes have been discarded from the history."""
        return self._state.history.compacted

    @property
    def time_ms(self) -> int:
        """The replicated clock: the sum of the elapsed times that leaders have logged as ticks."""
        return self._state.time_ms

    @property
    def key_count(self) -> int:
        """Number of keys in the KV store."""
        return len(self._state.records)

    @property
    def size_bytes(self) -> int:
        """Total size of all keys and values, plus a fixed overhead per key."""
        return self._state.size_bytes

    @property
    def lease_count(self) -> int:
        """Number of leases that have not expired or been revoked."""
        return len(self._state.leases)

    @property
    def session_count(self) -> int:
        """Number of open client sessions."""
        return len(self._state.sessions)

    def apply(self, index: int, term: int, payload: bytes) -> CommandResult:
        """Apply the committed log entry at `index`, update the state hash, and return the result.

        A malformed or rejected command returns a result with an error code instead of raising.
        """
        state = self._state
        state.applied_index = index
        result = self._execute(index, payload)
        link = b"%b%d %d %d %b%b" % (state.chain, index, term, len(payload), payload, _pack(result))
        state.chain = blake2b(link, digest_size=16).digest()
        return result

    def _execute(self, index: int, payload: bytes) -> CommandResult:
        state = self._state
        try:
            command = parse_payload(payload)
        except ValueError as error:
            return CommandResult(codes.INVALID_REQUEST, state.revision, {"reason": str(error)})
        if not command.session:
            return self._run(index, command)
        try:
            stored = state.sessions.find_result(
                command.session, command.sequence, command.acknowledged, state.time_ms
            )
        except CommandRejected as rejection:
            return CommandResult(rejection.code, state.revision, rejection.details)
        if stored is not None:
            return stored
        result = self._run(index, command)
        state.sessions.store_result(command.session, command.sequence, result)
        return result

    def _run(self, index: int, command: Command) -> CommandResult:
        state = self._state
        handler, argument_count = _HANDLERS.get(command.op, (None, 0))
        if handler is None or len(command.arguments) != argument_count:
            reason = "unknown command, or wrong number of arguments"
            return CommandResult(codes.INVALID_REQUEST, state.revision, {"reason": reason})
        try:
            details = handler(state, index, *command.arguments)
        except CommandRejected as rejection:
            return CommandResult(rejection.code, state.revision, rejection.details)
        return CommandResult(codes.OK, state.revision, details)

    def snapshot(self) -> Iterator[bytes]:
        """Capture the current state and return its snapshot as chunks.

        Another thread may consume the iterator while further commands are applied.
        """
        return encode_snapshot(self._state)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with the contents of a snapshot.

        Raises:
            ValueError: The snapshot is invalid. The state is unchanged.
        """
        self._state = decode_snapshot(chunks)

    def verify(self, chunks: Iterable[bytes]) -> None:
        """Raise `ValueError` if a snapshot is invalid, without changing the state."""
        verify_snapshot(chunks)

    def adopt_state(self, other: KvStateMachine) -> None:
        """Replace the state with that of `other`, which must not be used afterward."""
        self._state = other._state

    def get(self, key: str) -> Record | None:
        """Return the current value and metadata of a key, or None if it does not exist."""
        return self._state.records.get(key)

    def scan(
        self, prefix: str, *, after: str = "", count_max: int = PAGE_COUNT_MAX, revision: int = 0
    ) -> Page | None:
        """Return one page of the keys that start with `prefix`, in key order.

        Args:
            prefix: Empty to match all keys.
            after: The last key of the previous page.
            count_max: Page size, from 1 to `PAGE_COUNT_MAX`.
            revision: The revision to read at, or 0 for the current one. Pass the first page's
                revision to get a consistent view across pages.

        Returns:
            The page, or None if the revision has been compacted or does not exist yet.
        """
        state = self._state
        at = revision or state.revision
        if not state.history.compacted <= at <= state.revision:
            return None
        return read_page(state, prefix, after, min(count_max, PAGE_COUNT_MAX), at)

    def changes_at(self, revision: int) -> tuple[Change, ...]:
        """Return the key changes of a revision that has not been compacted."""
        return self._state.history.get_change_set(revision).changes

    def watch(self, key: str, *, is_prefix: bool, next_revision: int) -> Watch:
        """Create a cursor over the changes to a key or prefix, starting at `next_revision`."""
        return Watch(self, key, is_prefix=is_prefix, next_revision=next_revision)

    def lease_ids(self) -> list[int]:
        """Return the IDs of all leases, sorted."""
        return sorted(self._state.leases)

    def describe_lease(self, lease: int) -> dict[str, Any] | None:
        """Return a lease's TTL, remaining time and keys, or None if it does not exist."""
        try:
            return self._state.leases.describe(lease, self._state.time_ms)
        except CommandRejected:
            return None


# -- Paginated scans. An earlier revision is read by undoing later changes, so the pages of one scan
# are consistent despite concurrent writes.


class Page(NamedTuple):
    """One page of scan results: keys and records in key order, as of `revision`.

    If `has_more` is true, request the next page with `after` set to the last key.
    """

    items: tuple[tuple[str, Record], ...]
    revision: int
    has_more: bool


def read_page(state: State, prefix: str, after: str, count_max: int, revision: int) -> Page:
    """Return up to `count_max` keys that start with `prefix` and sort after `after`.

    The keys are read as of `revision`, which must still be in the history.
    """
    previous_records = (
        state.history.compute_previous_records(revision) if revision < state.revision else {}
    )
    names = state.keys.iterate_prefix(prefix, after)
    if previous_records:
        deleted_keys = (
            key
            for key, record in previous_records.items()
            if record is not None
            and key not in state.records
            and key > after
            and key.startswith(prefix)
        )
        names = merge(names, sorted(deleted_keys))
    items: list[tuple[str, Record]] = []
    size_bytes = 0
    for key in names:
        record = previous_records[key] if key in previous_records else state.records[key]
        if record is None:
            continue
        size_bytes += len(record.value)
        if len(items) == count_max or (items and size_bytes > PAGE_BYTES_MAX):
            return Page(tuple(items), revision, has_more=True)
        items.append((key, record))
    return Page(tuple(items), revision, has_more=False)
