"""Snapshot files of one member: atomic writes, and resumable downloads from the leader.

A file gets its final name only once it is durable, so a file with that name is complete unless the
disk has corrupted it.
"""

from __future__ import annotations

import errno
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final

from neuro.kvstore.log.filesystem_interface import SYNC_CHUNK_BYTES, Disk, DiskFile, DiskFull
from neuro.kvstore.log.snapshot_format import (
    CHUNK_BYTES_MAX,
    SnapshotCorrupt,
    SnapshotHead,
    SnapshotReader,
    encode_snapshot,
)
from neuro.kvstore.replica.system_state import verify_snapshot_fields
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.raft import SnapshotMeta
from neuro.raft.messages import InstallSnapshot

TEMPORARY_PREFIX: Final = "snapshot-draft-"
INCOMING_PREFIX: Final = "incoming-"
Verify = Callable[[Iterable[bytes]], None]
"""Callback that parses a state's chunks as a restart would, raising `ValueError` if invalid."""
_NAME: Final = re.compile(r"snapshot-(\d{20})-(\d{20})")


@dataclass(frozen=True, slots=True)
class StoredSnapshot:
    """A durable snapshot file."""

    name: str
    head: SnapshotHead
    size_bytes: int

    @property
    def meta(self) -> SnapshotMeta:
        """The log index, term and cluster configuration that the snapshot covers."""
        return self.head.meta


class StoredSource:
    """A snapshot being sent to a peer. It stays readable even if its file is deleted."""

    def __init__(self, file: DiskFile, offer: SnapshotOffer) -> None:
        self._file: DiskFile | None = file
        self._offer = offer

    @property
    def offer(self) -> SnapshotOffer:
        return self._offer

    def read(self, offset: int, size_bytes: int) -> bytes:
        return self._file.read(offset, size_bytes) if self._file is not None else b""

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None


class SnapshotStore:
    """A member's snapshot files. Local and incoming snapshots are written on different threads."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._incoming: dict[bytes, DiskFile] = {}
        self._verified: dict[bytes, SnapshotMeta] = {}
        self._lock = threading.Lock()
        self.latest = self._find_latest()
        """The newest durable snapshot, which is sent to lagging peers."""
        self.is_suspect = False
        """Whether a transfer to a peer failed, which may indicate a corrupt file."""
        self._damaged = ""

    def write(
        self,
        meta: SnapshotMeta,
        control: dict[str, object],
        chunks: Iterable[bytes],
        reserve_bytes: int = 0,
        verify: Verify | None = None,
    ) -> StoredSnapshot:
        """Write a snapshot durably and make it the latest.

        Args:
            reserve_bytes: Free space to leave for the WAL. With less, the disk counts as full.
            verify: Checks the written file before it replaces the previous snapshot.

        Raises:
            DiskFull: There is not enough space. The partial file is removed.
            SnapshotCorrupt: The written file failed verification and is removed.
            OSError: The disk failed.
        """
        temporary = f"{TEMPORARY_PREFIX}{meta.index}"
        file = self._disk.create(temporary)
        try:
            offset = synced_bytes = 0
            for part in encode_snapshot(meta, control, chunks):
                file.write(offset, part)
                offset += len(part)
                if offset - synced_bytes >= SYNC_CHUNK_BYTES:
                    file.sync()
                    synced_bytes = offset
                    if self._disk.free_bytes() < reserve_bytes:
                        raise DiskFull("free disk space is below the reserve")
            file.sync()
        except (OSError, DiskFull) as error:
            file.close()
            is_full = isinstance(error, DiskFull) or error.errno in (errno.ENOSPC, errno.EDQUOT)
            if not is_full:
                raise
            self._disk.remove(temporary)
            raise DiskFull("not enough disk space for a snapshot") from error
        file.close()
        if verify is not None:
            try:
                with closing(self._disk.open(temporary)) as written:
                    _read_back(temporary, written, verify)
            except SnapshotCorrupt:
                self._disk.remove(temporary)
                raise
        return self._adopt(temporary, meta)

    def read(self, stored: StoredSnapshot) -> Iterator[bytes]:
        """Yield the decompressed state chunks of a snapshot, verifying their checksums.

        Raises:
            SnapshotCorrupt, OSError: The snapshot is unusable.
        """
        file = self._disk.open(stored.name)
        try:
            reader = SnapshotReader(stored.name, file.read)
            reader.read_head()
            yield from reader.read_chunks()
        finally:
            file.close()

    def verify(self, stored: StoredSnapshot) -> bool:
        """Return whether a snapshot file is intact. If not, one of the same index may replace it.

        Raises:
            OSError: The disk failed.
        """
        try:
            for _ in self.read(stored):
                pass
        except SnapshotCorrupt:
            self._damaged = stored.name
            return False
        return True

    def read_file(self, stored: StoredSnapshot) -> Iterator[bytes]:
        """Yield the raw bytes of a snapshot file, for a backup."""
        file = self._disk.open(stored.name)
        try:
            for offset in range(0, stored.size_bytes, CHUNK_BYTES_MAX):
                yield file.read(offset, min(CHUNK_BYTES_MAX, stored.size_bytes - offset))
        finally:
            file.close()

    def open_source(self, message: InstallSnapshot) -> StoredSource | None:
        """Open the snapshot that `message` refers to, or return None if it is not the latest."""
        stored = self.latest
        if stored is None or stored.meta != message.snapshot:
            return None
        offer = SnapshotOffer(message, stored.size_bytes, stored.head.id)
        return StoredSource(self._disk.open(stored.name), offer)

    # -- receiving

    def begin_incoming(self, offer: SnapshotOffer) -> int:
        """Prepare to receive a snapshot, and return the number of bytes already received.

        Partial downloads of other snapshots are deleted. Verified ones are kept, because they are
        about to be installed.

        Raises:
            DiskFull: There is no space for the remaining bytes.
            OSError: The disk failed.
        """
        name = _incoming_name(offer)
        for other in self._disk.names():
            if other.startswith(INCOMING_PREFIX) and other != name:
                digest = bytes.fromhex(other.removeprefix(INCOMING_PREFIX))
                if digest not in self._verified:
                    self._forget(digest)
        file = self._incoming.get(offer.digest)
        if file is None:
            is_known = name in self._disk.names()
            file = self._disk.open(name) if is_known else self._disk.create(name)
            self._incoming[offer.digest] = file
        if file.size_bytes > offer.size_bytes:
            file.truncate(0)
        held = file.size_bytes
        if offer.size_bytes - held > self._disk.free_bytes():
            raise DiskFull("not enough disk space for an incoming snapshot")
        return held

    def write_incoming(self, offer: SnapshotOffer, offset: int, data: bytes) -> int:
        """Append a chunk of an incoming snapshot, and return the contiguous bytes received.

        Raises:
            DiskFull: There is no space.
            OSError: The disk failed.
        """
        file = self._incoming.get(offer.digest)
        if file is None:
            return 0
        held = file.size_bytes
        fresh = data[max(0, held - offset) :] if offset <= held else b""
        if not fresh or held + len(fresh) > offer.size_bytes:
            return held
        try:
            file.write(held, fresh)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            file.truncate(held)
            raise DiskFull("not enough disk space for an incoming snapshot") from error
        return held + len(fresh)

    def sync_incoming(self, offer: SnapshotOffer) -> None:
        """Sync the received part of an incoming snapshot. Safe to call from another thread.

        Raises:
            OSError: The disk failed.
        """
        # Open the file again, because the writer's handle is closed when another offer arrives.
        with suppress(FileNotFoundError), closing(self._disk.open(_incoming_name(offer))) as file:
            file.sync()

    def verify_incoming(self, offer: SnapshotOffer, verify: Verify | None = None) -> None:
        """Verify and sync a fully received snapshot without installing it, on any thread.

        Args:
            verify: Checks the state in the file, as for `write`.

        Raises:
            SnapshotCorrupt: The file does not match the offer and was deleted.
            OSError: The disk failed.
        """
        name = _incoming_name(offer)
        try:
            with closing(self._disk.open(name)) as file:
                head = _read_back(name, file, verify or _drain)
                if head.meta != offer.message.snapshot or head.id != offer.digest:
                    raise SnapshotCorrupt(
                        f"`{name}` does not match the offered snapshot", file=name
                    )
                file.sync()
        except FileNotFoundError:
            raise SnapshotCorrupt("no snapshot data was received", file=name) from None
        except SnapshotCorrupt:
            self._forget(offer.digest)
            raise
        self._verified[offer.digest] = head.meta

    def is_verified(self, offer: SnapshotOffer) -> bool:
        """Whether an incoming snapshot was verified and has not been superseded since."""
        return offer.digest in self._verified and offer.digest in self._incoming

    def discard_verified(self) -> None:
        """Delete verified incoming snapshots that Raft turned out not to need."""
        for digest in list(self._verified):
            self._forget(digest)

    def install(self, offer: SnapshotOffer) -> StoredSnapshot:
        """Durably make a verified incoming snapshot the latest one.

        Raises:
            DiskFull, OSError: The disk is full or failed.
        """
        meta = offer.message.snapshot
        self._incoming.pop(offer.digest).close()
        self._verified.pop(offer.digest, None)
        return self._adopt(_incoming_name(offer), meta)

    def close(self) -> None:
        """Close the files of incoming snapshots."""
        for file in self._incoming.values():
            file.close()
        self._incoming.clear()

    def _forget(self, digest: bytes) -> None:
        self._verified.pop(digest, None)
        file = self._incoming.pop(digest, None)
        if file is not None:
            file.close()
        self._disk.remove(f"{INCOMING_PREFIX}{digest.hex()}")

    def _adopt(self, temporary: str, meta: SnapshotMeta) -> StoredSnapshot:
        """Rename a durable file to its final name, then delete the older snapshots."""
        with self._lock:
            latest = self.latest
            is_intact = latest is not None and latest.name != self._damaged
            if latest is not None and (latest.meta.index, is_intact) > (meta.index, False):
                # A snapshot from the leader overtook the local one while it was being written.
                self._disk.remove(temporary)
                return latest
            name = f"snapshot-{meta.index:020d}-{meta.term:020d}"
            self._disk.rename(temporary, name)
            self._disk.sync_directory()
            self.latest = self._describe(name)
            self._damaged = ""
            for older in self._names():
                if older != name:
                    self._disk.remove(older)
            return self.latest

    def _find_latest(self) -> StoredSnapshot | None:
        names = self._names()
        temporaries = [name for name in self._disk.names() if name.startswith(TEMPORARY_PREFIX)]
        for leftover in (*temporaries, *names[:-1]):
            self._disk.remove(leftover)
        return self._describe(names[-1]) if names else None

    def _names(self) -> list[str]:
        return [name for name in self._disk.names() if _NAME.fullmatch(name)]

    def _describe(self, name: str) -> StoredSnapshot:
        file = self._disk.open(name)
        try:
            head = SnapshotReader(name, file.read).read_head()
            return StoredSnapshot(name, head, file.size_bytes)
        finally:
            file.close()


def _read_back(name: str, file: DiskFile, verify: Verify) -> SnapshotHead:
    """Read and verify an entire snapshot file before it gets its final name.

    Raises:
        SnapshotCorrupt: A restart could not load the file.
        OSError: The disk failed.
    """
    reader = SnapshotReader(name, file.read)
    head = reader.read_head()
    chunks = reader.read_chunks()
    try:
        verify_snapshot_fields(head.control)
        verify(chunks)
    except ValueError as error:
        raise SnapshotCorrupt(f"`{name}` contains no valid state ({error})", file=name) from error
    _drain(chunks)  # The state parser may stop before the end of the file.
    return head


def _drain(chunks: Iterable[bytes]) -> None:
    for _ in chunks:
        pass


def _incoming_name(offer: SnapshotOffer) -> str:
    return f"{INCOMING_PREFIX}{offer.digest.hex()}"
