"""Production storage of one simulated member, on a disk with fault injection.

`neuro.kvstore.log.storage` writes and recovers the identity, log segments and snapshot files.
`disk` holds the expected contents and compares them.
"""

from __future__ import annotations

import errno
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final
from unittest.mock import patch

from neuro.kvstore.driver.disk_loss_guard import VoteGate
from neuro.kvstore.log.filesystem_interface import DiskFull
from neuro.kvstore.log.member_identity_file import IdentityError
from neuro.kvstore.log.snapshot_format import SnapshotCorrupt
from neuro.kvstore.log.storage import BootstrapOptions, InitialState, Storage
from neuro.kvstore.log.wal import segment_name, segment_sequences
from neuro.kvstore.log.wal_format import (
    Record,
    WalCorrupt,
    encode_records,
    frame_batch,
    nonce_of,
    read_batch,
)
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.raft import EMPTY_BASE, Entry, EntryKind, SnapshotMeta
from neuro.raft.messages import InstallSnapshot
from tests.kvstore.log.fault_disk import SECTOR_BYTES, FaultDisk
from tests.kvstore.sim.machine import Machine
from tests.kvstore.sim.rng import Rng

CLUSTER_ID = "simulated"
SPACE_BYTES: Final = 1 << 40
BIG_SECTOR_COUNT: Final = 5
"""A write of that many sectors has some in its middle, which may be missing from it."""
PART_BYTES: Final = 1_000
"""Snapshots arrive in parts; small, so that even small states take several."""
DAMAGE = (WalCorrupt, SnapshotCorrupt, IdentityError)
"""The errors with which a member declines to start from a corrupt disk."""


@contextmanager
def known_secrets(chance: Rng) -> Iterator[None]:
    """Derive nonces and IDs from the seed within the block, so that a run writes the same bytes."""
    with patch.multiple(
        secrets,
        randbits=chance.getrandbits,
        token_bytes=chance.source.randbytes,
        token_hex=lambda count: chance.source.randbytes(count).hex(),
    ):
        yield


@dataclass(frozen=True)
class SnapshotFileData:
    """A snapshot file on its way to a peer."""

    digest: bytes
    content: bytes


class PowerCut(Exception):
    """Simulated power loss. It is not an error that the product could handle."""


class Files(FaultDisk):
    """A fault disk whose power can go in the middle of a commit."""

    def __init__(self) -> None:
        super().__init__(SPACE_BYTES)
        self.steps_left = -1
        self.is_cut_at_big_sync = False
        self.fails_next = ""

    def step(self, name: str) -> None:
        """Inject a scheduled one-time failure, or raise `PowerCut` when the power fails."""
        if self.steps_left == 0:
            raise PowerCut
        if self.steps_left > 0:
            self.steps_left -= 1
        if name == "sync" and self.is_cut_at_big_sync and self._has_big_write():
            raise PowerCut
        if name == self.fails_next:
            self.fails_next = ""
            self.counts[f"failed {name}"] += 1
            raise OSError(errno.EIO, f"injected ({name})")
        super().step(name)

    def plug_in(self) -> None:
        """The power is back."""
        self.steps_left = -1
        self.is_cut_at_big_sync = False
        self.fails_next = ""

    def _has_big_write(self) -> bool:
        return any(len(i.dirty_sectors) >= BIG_SECTOR_COUNT for i in self._names.values())

    def damage(self, name: str, offset: int, data: bytes) -> None:
        """Overwrite bytes both on the disk and in the page cache."""
        inode = self._names[name]
        inode.data[offset : offset + len(data)] = data
        inode.durable[offset : offset + len(data)] = data


class SimulatedStorage:
    """One member's storage; `storage` is None while the process is down."""

    def __init__(self, node_id: int, base: SnapshotMeta, data: bytes, segment_bytes: int) -> None:
        self.files = Files()
        initial_members = None if base is EMPTY_BASE else base.configuration
        empty_state = (data,) if data else ()
        self._bootstrap = BootstrapOptions(
            CLUSTER_ID, node_id, initial_members, lambda: empty_state
        )
        self._segment_bytes = segment_bytes
        self.storage: Storage | None = None
        self._past: dict[str, bytes] = {}
        self.open()
        self._opened.allow_votes(0)
        self.close()
        self.files.settle()

    @property
    def _opened(self) -> Storage:
        assert self.storage is not None
        return self.storage

    def make_gate(self) -> VoteGate:
        """Return the vote gate with which the member starts."""
        return VoteGate(self._opened.identity, None)

    def save_gate(self, gate: VoteGate) -> None:
        """Persist a change of the vote gate. Raises `OSError`."""
        save = self._opened.allow_votes if gate.is_decided else self._opened.suspend_votes
        save(gate.vote_floor)

    def open(self) -> InitialState:
        """Recovers.

        Raises:
            WalCorrupt, SnapshotCorrupt, IdentityError: the disk is damaged.
        """
        self.files.plug_in()
        self.storage, opened = Storage.open(self.files, self._bootstrap, self._segment_bytes)
        return opened

    def close(self) -> None:
        """The process ended; what the page cache holds stays."""
        if self.storage is not None:
            self.storage.close()
            self.storage = None

    def load_into(self, machine: Machine) -> None:
        """Restores the latest snapshot, when there is one."""
        snapshots = self._opened.snapshots
        latest = snapshots.latest
        if latest is not None:
            machine.restore(latest.meta.index, latest.head.control, snapshots.read(latest))

    @property
    def latest(self) -> SnapshotMeta | None:
        """Where the latest snapshot stands."""
        latest = self._opened.snapshots.latest
        return latest.meta if latest else None

    # -- writing

    def keep_snapshot(self, meta: SnapshotMeta, control: dict[str, object], data: bytes) -> None:
        """Stores an own snapshot.

        Raises:
            DiskFull, OSError.
        """
        self._opened.snapshots.write(meta, control, (data,) if data else ())

    def commit(self, records: list[Record], installs: Sequence[SnapshotOffer]) -> None:
        """One write and one sync.

        Raises:
            DiskFull, OSError.
        """
        self._opened.commit(records, installs)

    def prepare_spare(self) -> bool:
        """Prepare the next segment. Return False if there is no space for it."""
        if not self._opened.wal.needs_spare:
            return True
        try:
            self._opened.wal.prepare_spare()
        except DiskFull:
            return False
        return True

    # -- snapshots between members

    def pack(self, message: InstallSnapshot) -> SnapshotFileData | None:
        """The file that belongs to the message, None when this disk has another."""
        source = self._opened.snapshots.open_source(message)
        if source is None:
            return None
        offer = source.offer
        return SnapshotFileData(offer.digest, source.read(0, offer.size_bytes))

    def receive(self, message: InstallSnapshot, parcel: SnapshotFileData) -> SnapshotOffer:
        """Stores what arrived, and checks every byte of it.

        Raises:
            SnapshotCorrupt: it is damaged, and was thrown away.
            DiskFull, OSError.
        """
        offer = SnapshotOffer(message, len(parcel.content), parcel.digest)
        snapshots = self._opened.snapshots
        offset = snapshots.begin_incoming(offer)
        while offset < offer.size_bytes:
            # Parts come late, twice and out of order: nothing but the next one counts.
            for start in (offset + PART_BYTES, max(0, offset - PART_BYTES // 2), offset):
                part = parcel.content[start : start + PART_BYTES]
                offset = snapshots.write_incoming(offer, start, part)
        snapshots.verify_incoming(offer)
        return offer

    def discard_verified(self) -> None:
        """Discard a received snapshot that has become obsolete."""
        self._opened.snapshots.discard_verified()

    # -- damage

    def used_bytes(self) -> int:
        """What the files take."""
        return (
            SPACE_BYTES - self.files.free_bytes() if self.has_space else self.files.capacity_bytes
        )

    @property
    def has_space(self) -> bool:
        """False while the disk is made small."""
        return self.files.capacity_bytes == SPACE_BYTES

    def fill_up(self, left_bytes: int) -> None:
        """Leave only `left_bytes` free."""
        self.files.capacity_bytes = self.used_bytes() + left_bytes

    def clear_up(self) -> None:
        """Restore the disk's full capacity."""
        self.files.capacity_bytes = SPACE_BYTES

    def flip_bit(self, chance: Rng) -> str:
        """Changes one bit of a file that matters; says which file."""
        names = [name for name in self.files.names() if self._matters(name)]
        name = chance.choice(names)
        content = self.files.content(name)
        used = len(content.rstrip(b"\0")) if chance.randrange(8) else len(content)
        offset = chance.randrange(max(1, used))
        self.files.damage(name, offset, bytes([content[offset] ^ 1 << chance.randrange(8)]))
        return name

    def remember(self) -> None:
        """Keeps the log as it is now: what a stale read may bring back."""
        self._past = {
            segment_name(sequence): bytes(self.files.content(segment_name(sequence)))
            for sequence in segment_sequences(self.files)
        }

    def turn_back(self, chance: Rng) -> str:
        """Something older comes back: says what, or nothing where there is nothing older."""
        if self.turn_back_sector(chance):
            return "sector"
        return "batch" if self.turn_back_batch(chance) else ""

    def turn_back_batch(self, chance: Rng) -> bool:
        """Bring back a batch that a crash had truncated and another of equal length replaced.

        It follows the previous batch and its checksums are valid, so only the chain from the next
        batch reveals it. Its entries are synthetic, because such crashes are too rare to wait for.
        """
        found: list[tuple[str, int, bytes]] = []
        for sequence in segment_sequences(self.files):
            name = segment_name(sequence)
            content = bytes(self.files.content(name))
            nonce, stop = nonce_of(content), self._last_batch(name, content)
            offset = 0
            while offset < stop and (batch := read_batch(content, offset, nonce)) is not None:
                records = [_make_other(record) for record in batch.records]
                if records != list(batch.records):
                    body, link = encode_records(records), batch.previous_crc
                    other = frame_batch(nonce, offset, len(records), link, body)
                    found.append((name, offset, other))
                offset = batch.end
        if not found:
            return False
        self.files.damage(*chance.choice(found))
        return True

    def turn_back_sector(self, chance: Rng) -> bool:
        """An older sector comes back, before the last batch, where the chain must notice.

        In the last batch it would look like a write that never was: no log can tell.
        """
        found: list[tuple[str, int, bytes]] = []
        for name, old in sorted(self._past.items()):
            if name not in self.files.names():
                continue
            new = bytes(self.files.content(name))
            stop = min(self._last_batch(name, new), len(old)) - SECTOR_BYTES
            found.extend(
                (name, at, old[at : at + SECTOR_BYTES])
                for at in range(0, stop, SECTOR_BYTES)
                if old[at : at + SECTOR_BYTES] != new[at : at + SECTOR_BYTES]
            )
        if not found:
            return False
        self.files.damage(*chance.choice(found))
        return True

    def _last_batch(self, name: str, content: bytes) -> int:
        if name != segment_name(segment_sequences(self.files)[-1]):
            return len(content)
        offset = last = 0
        nonce = nonce_of(content)
        while (batch := read_batch(content, offset, nonce)) is not None:
            offset, last = batch.end, offset
        return last

    @staticmethod
    def _matters(name: str) -> bool:
        return name.startswith(("wal-0", "snapshot-0", "identity.json"))


def _make_other(record: Record) -> Record:
    """Another client's command in the place of an entry's; the same length."""
    if not isinstance(record, Entry) or record.kind is not EntryKind.COMMAND or not record.data:
        return record
    return replace(record, data=record.data[:-1] + bytes([record.data[-1] ^ 1]))
