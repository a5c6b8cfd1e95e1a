"""Replicated storage of configuration revisions and of the rollout state.

They are kept in the cluster's system table, which KV clients cannot read and which works on both
etcd and the built-in Raft. A revision is added to the state before its data is written, so data
that the state does not refer to is garbage.

An edit of a large configuration stores only a patch against the last complete revision. Its number
of log entries therefore does not depend on the number of sites.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import asdict, fields, replace
from typing import TYPE_CHECKING, Any, Final

import msgpack

from neuro.cluster.backends.replicated_log import CommandRejected, LogUnavailable
from neuro.cluster.metadata import owners
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.system.table import is_cluster_traffic_private, join_parts, split_parts
from neuro.config.revision import Revision, find_referenced_files, hash_bytes, make_config_error
from neuro.config.shared_sections import digest_settings
from neuro.features.rollout import state_machine
from neuro.features.rollout.state_machine import (
    Entry,
    State,
)
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.util import file_status
from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from neuro.cluster.system.cluster_table import ClusterTable
    from neuro.config import Config
    from neuro.config.revision import SharedText

_NS_PER_MS: Final = 1_000_000
_NO_SPACE: Final = "no space for the revision in the cluster's system table"
_STATE: Final = "config/state"
_PARTS: Final = "config/part/"
_PARTS_IN_FLIGHT_MAX: Final = 8
"""Concurrent writes. The largest revision then takes 32 round trips, 512 KiB at a time."""
_DELETIONS_MAX: Final = 2
"""The parts of unlisted revisions that a small write deletes, unless space is short."""
_INTERRUPTIONS: Final = (OutcomeUnknown, LogUnavailable)
"""Errors that a change of leader causes. The write is repeated once, because a revision without its
data blocks all other revisions until its rollout times out.
"""


class RevisionStore:
    """Store of revisions and rollout state. Reads are local; writes may raise `ReplicaError`."""

    def __init__(self, table: ClusterTable) -> None:
        self._table = table
        self._decoded = "", Revision("")

    @property
    def log_id(self) -> str:
        """The `Entry.log_id` of new revisions."""
        return self._table.log_identity.hex()

    def read(self) -> tuple[int, State]:
        """Return the version to pass to `swap`, and the rollout state from the local replica."""
        version, data = self._table.find(_STATE)
        return version, _parse_state(data)

    async def swap(self, version: int, state: State) -> bool:
        """Compare-and-swap the rollout state. Return False if it has changed since `version`."""
        data = pack_record(state)
        try:
            return await self._table.swap(_STATE, data, version)
        except _INTERRUPTIONS:
            # If the first attempt was applied, the second finds a newer version with this state.
            is_swapped = await self._table.swap(_STATE, data, version)
            return is_swapped or self._table.find(_STATE)[1] == data

    async def begin(self, version: int, state: State, entry: Entry, packed: bytes) -> int:
        """Begin a rollout. Return its number, or 0 if the state has changed since `version`.

        Raises:
            ConfigError: The quota of the revisions is used up.
        """
        begun = state_machine.begin(state, replace(entry, log_id=self.log_id))
        try:
            if not await self.swap(version, begun):
                return 0
            await self.write_packed(begun.next, packed)
        except CommandRejected as error:
            version, state = self.read()
            if state.next == begun.next:
                await self.swap(version, state_machine.end(state, _NO_SPACE))
            raise make_config_error(_NO_SPACE) from error
        return begun.next

    async def archive(self, version: int, state: State, entry: Entry, packed: bytes) -> None:
        """Add a revision to the history without a rollout, unless the state has changed.

        Raises:
            ConfigError: The quota of the revisions is used up.
        """
        added = state_machine.add_entry(state, entry)
        try:
            if await self.swap(version, added):
                await self.write_packed(added.entries[-1].number, packed)
        except CommandRejected as error:
            raise make_config_error(_NO_SPACE) from error

    def read_packed(self, entry: Entry) -> bytes | None:
        """Return a revision's packed data, or None until all of it has been replicated here."""
        return _join_parts(self._table.items(_PARTS), entry)

    async def pack_edit(
        self, revision: Revision, node: int, previous: Entry | None
    ) -> tuple[Entry, bytes]:
        """Like `pack_revision`, but return only a patch if that is possible and saves entries."""
        if previous is not None and previous.size_bytes > SYSTEM_VALUE_BYTES_MAX // 2:
            number = previous.patched or previous.number
            complete = _read_parts(self._table.items(_PARTS), number)
            base = await asyncio.to_thread(Revision.from_bytes, complete)
            patch = await asyncio.to_thread(revision.to_patch, base)
            if base.files == revision.files and len(patch) <= SYSTEM_VALUE_BYTES_MAX:
                entry = await _make_entry(revision, node, complete + patch)
                return replace(entry, is_edit=True, patched=number), patch
        entry, packed = await pack_revision(revision, node)
        return replace(entry, is_edit=True), packed

    async def decode(self, entry: Entry, packed: bytes) -> Revision:
        """Deserialize the result of `read_packed`, unless it is the one that was last decoded.

        Raises:
            ConfigError: The data is corrupt.
        """
        digest, revision = self._decoded
        if digest != entry.digest:
            revision = await asyncio.to_thread(Revision.from_bytes, packed)
            self._decoded = entry.digest, revision
        return revision

    async def write_packed(self, number: int, packed: bytes) -> None:
        """Write the data of a revision listed in the state, after deleting unlisted revisions."""
        entries, stored = self.read()[1].entries, self._table.items(_PARTS)
        kept = tuple(f"{_PARTS}{n}/" for entry in entries for n in (entry.number, entry.patched))
        old = [name for name in stored if not name.startswith(kept)]
        parts = split_parts(f"{_PARTS}{number}/", packed)
        total_bytes = len(packed) + sum(map(len, stored.values()))
        if len(parts) == 1 and total_bytes <= state_machine.KEPT_BYTES_MAX:
            del old[_DELETIONS_MAX:]
        await self._put_all([(name, None) for name in old])
        await self._put_all(parts)

    async def _put_all(self, values: Sequence[tuple[str, bytes | None]]) -> None:
        for at in range(0, len(values), _PARTS_IN_FLIGHT_MAX):
            puts = (self._put(*each) for each in values[at : at + _PARTS_IN_FLIGHT_MAX])
            for result in await asyncio.gather(*puts, return_exceptions=True):
                if result is not None:
                    raise result

    async def _put(self, name: str, value: bytes | None) -> None:
        try:
            await self._table.put(name, value)
        except _INTERRUPTIONS:
            await self._table.put(name, value)

    async def wait_for_packed(self, entry: Entry, timeout_s: float) -> bytes | None:
        """Wait until a revision's packed data is replicated here. Return it, or None on timeout."""
        changed_event = asyncio.Event()
        unsubscribe = self._table.watch(owners.REVISIONS, lambda _: changed_event.set())
        try:
            async with asyncio.timeout(timeout_s):
                while (packed := self.read_packed(entry)) is None:
                    await changed_event.wait()
                    changed_event.clear()
                return packed
        except TimeoutError:
            return None
        finally:
            unsubscribe()


async def check_secrets(revision: Revision, config: Config) -> None:
    """Raise `ConfigError` if a revision has a secret that would be replicated in plaintext."""
    referenced = await asyncio.to_thread(find_referenced_files, revision.text)
    for name, is_secret in referenced.items():
        if is_secret and revision.files_under(name) and not is_cluster_traffic_private(config):
            raise make_config_error(
                f"`{name}` contains a secret, but cluster traffic is not encrypted: issue "
                "certificates for the nodes with `neurocache ctl ca`"
            )


async def pack_revision(revision: Revision, node: int) -> tuple[Entry, bytes]:
    """Return the history entry and the data with which `node` submits a revision.

    Raises:
        ConfigError: The revision is too large.
    """
    packed = await asyncio.to_thread(revision.to_bytes)
    return await _make_entry(revision, node, packed), packed


async def _make_entry(revision: Revision, node: int, packed: bytes) -> Entry:
    if len(packed) > state_machine.PACKED_BYTES_MAX:
        raise make_config_error(
            f"the revision is too large: {len(packed) >> 10} KiB compressed, including its "
            f"files; the limit is {state_machine.PACKED_BYTES_MAX >> 10} KiB: reference fewer or "
            "smaller files"
        )
    return Entry(
        digest=hash_bytes(packed),
        size_bytes=len(packed),
        at_s=int(time.time()),
        changed_ms=time.time_ns() // _NS_PER_MS,
        node=node,
        settings_digest=await asyncio.to_thread(digest_settings, revision.text),
    )


def read_stable_revision(table: Mapping[str, bytes]) -> Revision | None:
    """Return the active revision in the system table of a backup, if there is one."""
    state = _parse_state(table.get(_STATE, b""))
    entry = state.find(state.stable)
    packed = None if entry is None else _join_parts(table, entry)
    return None if packed is None else Revision.from_bytes(packed)


def write_files(revision: Revision, data_dir: Path, name: str) -> SharedText:
    """Write the files of a revision that need a local path, and return its text."""
    shared = revision.to_shared_text(data_dir, name)
    for name_in_config, directory in shared.local_paths.items():
        for rest, data in revision.files_under(name_in_config).items():
            _write_private(directory / rest.lstrip("/"), data)
    return shared


def _write_private(file: Path, data: bytes) -> None:
    if not file_status.exists(file):
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(file, data)
    if file.stat().st_mode & 0o077:
        file.chmod(0o600)


def _parse_state(data: bytes) -> State:
    if not data:
        return State()
    known = read_fields(State, msgpack.unpackb(data))
    entries = tuple(Entry(**read_fields(Entry, each)) for each in known.pop("entries"))
    files = tuple(state_machine.FormerFile(*each) for each in known.pop("former_files", ()))
    return State(entries=entries, former_files=files, **known)


def _join_parts(table: Mapping[str, bytes], entry: Entry) -> bytes | None:
    base = _read_parts(table, entry.patched)
    own = join_parts(table, f"{_PARTS}{entry.number}/", entry.size_bytes - len(base))
    return data if own is not None and hash_bytes(data := base + own) == entry.digest else None


def _read_parts(table: Mapping[str, bytes], number: int) -> bytes:
    return join_parts(table, f"{_PARTS}{number}/", 0) or b""


def pack_record(record: State) -> bytes:
    """Encode a record with the names of its fields."""
    packed: bytes = msgpack.packb(asdict(record))
    return packed


def read_fields(kind: type[Any], stored: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of dataclass `kind` from a stored record, ignoring unknown keys."""
    return {item.name: stored[item.name] for item in fields(kind) if item.name in stored}
