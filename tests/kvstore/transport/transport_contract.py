"""Shared fakes and helpers for the transport tests.

To cut links between members, use `tests.support.relay`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from neuro.kvstore.replica.feature_versions import BuildTooOld
from neuro.kvstore.replica.interfaces import ReplicaError
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.kvstore.transport import MemberTransport
from neuro.raft import Configuration, Message, NodeId, SnapshotMeta, Term
from neuro.raft.messages import InstallSnapshot
from tests.support.waiting import wait_for


async def keep_sending(
    transport: MemberTransport, message: Message, condition: Callable[[], Any]
) -> None:
    """Repeats a message until the condition holds, as the core does."""

    def is_met() -> bool:
        if condition():
            return True
        transport.send([message])
        return False

    await wait_for(is_met)


@dataclass
class RecordingDriver:
    """A `MemberReceiver` that keeps what it is told and holds snapshots in memory."""

    messages: list[Message] = field(default_factory=list)
    unreachable: list[NodeId] = field(default_factory=list)
    restarted: list[NodeId] = field(default_factory=list)
    reports: list[tuple[NodeId, bool]] = field(default_factory=list)
    offers: list[SnapshotOffer] = field(default_factory=list)
    held: dict[bytes, bytearray] = field(default_factory=dict)
    finished: list[bytes] = field(default_factory=list)
    begun_at: list[int] = field(default_factory=list)
    wants_snapshots: bool = True
    accepts_snapshots: bool = True
    version_needed: int = 0
    part_is_done: Callable[[int], None] | None = None

    def receive(self, messages: Iterable[Message], version: int = 0) -> None:
        if version < self.version_needed:
            raise BuildTooOld("a build of before")
        self.messages += messages

    def report_unreachable(self, peer: NodeId) -> None:
        self.unreachable.append(peer)

    def report_restarted(self, peer: NodeId) -> None:
        self.restarted.append(peer)

    def begin_snapshot(self, offer: SnapshotOffer) -> int:
        if not self.wants_snapshots:
            raise ReplicaError("not now")
        self.offers.append(offer)
        self.begun_at.append(len(self.held.setdefault(offer.digest, bytearray())))
        return self.begun_at[-1]

    def write_snapshot(self, offer: SnapshotOffer, offset: int, data: bytes) -> int:
        held = self.held[offer.digest]
        if offset == len(held):
            held += data
        if self.part_is_done is not None:
            self.part_is_done(len(held))
        return len(held)

    async def finish_snapshot(self, offer: SnapshotOffer) -> None:
        await asyncio.sleep(0)
        if not self.accepts_snapshots:
            self.held.pop(offer.digest)
            raise ReplicaError("damaged")
        self.finished.append(bytes(self.held[offer.digest]))

    def report_snapshot(self, peer: NodeId, is_delivered: bool) -> None:
        self.reports.append((peer, is_delivered))


class MemorySource:
    """A `SnapshotSource` over bytes."""

    def __init__(
        self, sender: NodeId, to: NodeId, data: bytes, *, says_size: int = -1, term: Term = 4
    ) -> None:
        meta = SnapshotMeta(9, 3, Configuration(voters=(1, 2), addresses=((1, "a:1"),)))
        size = len(data) if says_size < 0 else says_size
        digest = len(data).to_bytes(8, "big") + data[:8]
        self._offer = SnapshotOffer(InstallSnapshot(sender, to, term, meta, 5), size, digest)
        self._data = data
        self.is_closed = False

    @property
    def offer(self) -> SnapshotOffer:
        return self._offer

    def read(self, offset: int, size_bytes: int) -> bytes:
        return self._data[offset : offset + size_bytes]

    def close(self) -> None:
        self.is_closed = True
