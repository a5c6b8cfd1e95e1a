"""Reads and writes of uploaded objects in a cluster.

The node that receives a write performs these steps:

1. It stages the new version, and has peers download and stage it too.
2. It commits the write with the list of these holders. The log decides its preconditions.
3. It waits until the holders have confirmed their copy, and all other reachable nodes have applied
   the write. Purges use the same `Confirmations`.

The old version stays readable until a node applies the write, and at that time the new one exists.
A node without a copy reads from a holder that has applied at least the same writes. The guarantees
are listed in docs/guides/caching/object-api.md.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import parse_qsl, urlencode

from neuro.abi.constants import Outcome
from neuro.abi.records import Handling
from neuro.cluster.coordination.confirmations import Confirmations, declare_confirmation
from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.cluster.coordination.responsiveness import LASTING_S, Link
from neuro.cluster.metadata import object_table
from neuro.cluster.metadata.object_table import ObjectRecord, WriteOutcome
from neuro.edge.peers.node_requests import DOWNLOAD_PATH, PEER_HEADER, parse_result
from neuro.engine.cache.key import OBJECT_PREFIX
from neuro.engine.http.headers import Headers
from neuro.errors import NeuroCacheError, SlabError, UpstreamError
from neuro.features.objects.object_replica import make_staged_key
from neuro.features.objects.stored_objects import (
    ObjectUnavailable,
    format_etag,
    make_head,
    make_version,
)
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, cancel_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Sequence

    from neuro.cluster.coordination.object_log import ObjectLog
    from neuro.cluster.metadata.object_table import Decision, Preconditions
    from neuro.edge.origins.client import UpstreamResponse
    from neuro.edge.peers.service import PeerService
    from neuro.engine.client_exchange import ClientExchange
    from neuro.engine.http.headers import Header
    from neuro.engine.settings import ObjectApiSettings
    from neuro.engine.storage import ObjectStore
    from neuro.features.objects.object_replica import ObjectReplica
    from neuro.native import Fill
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

POSITION_HEADER: Final = b"NeuroCache-Position"
"""In a 404 for a peer: the last write that this node has applied."""
_TIMES_HEADER: Final = b"NeuroCache-Times"
CONFIRM_S: Final = scale_deadline(2.5)
"""How long a write waits for the other nodes to apply it."""
COPY_S_MAX: Final = 3_600.0
"""Time for a peer to store a copy, provided that it keeps responding."""
SPARE_CANDIDATES: Final = 8
"""Nodes of one kind that may fail to store a copy before a write stops trying that kind."""
BACKGROUND_MAX: Final = 16
"""Objects that are being copied at once because clients have read them."""


class Copy(NamedTuple):
    """A version of an object on one node."""

    node: int
    key: bytes
    version: bytes


STORE_COPY: Final[Procedure[Copy, bool]] = Procedure("store-copy", Copy, bool, wait_s=COPY_S_MAX)
"""Downloads and stages another node's copy, and returns whether that has succeeded."""
HAS_COPY: Final[Procedure[Copy, bool]] = Procedure("has-copy", Copy, bool)
"""Returns whether the member has the same version as the caller."""
CONFIRM_UPLOAD: Final = declare_confirmation("confirm-upload")


class Written(NamedTuple):
    """The result of a write."""

    outcome: int
    """A `WriteOutcome`."""
    pending: Sequence[int] = ()
    """The nodes that have not confirmed the write, and may serve an older version for now."""


class PeerObject(NamedTuple):
    """A holder's response to a read."""

    node: int
    response: UpstreamResponse
    """The receiver must close it."""
    redirect_url: bytes = b""
    """The holder's public URL, if the client is sent there instead of getting `response`."""


class ObjectCluster(Service):
    """Coordinates this node's reads and writes of objects with its peers."""

    def __init__(
        self,
        store: ObjectStore,
        replica: ObjectReplica,
        log: ObjectLog,
        peers: PeerService,
        clock: Clock,
        settings: ObjectApiSettings,
    ) -> None:
        self.replica = replica
        self._store = store
        self._log = log
        self._peers = peers
        self._clock = clock
        self._copies = settings.config.copies
        self._object_bytes_max = settings.object_bytes_max
        self._background: dict[bytes, asyncio.Task[bool]] = {}  # By version.
        self._confirmations = Confirmations(
            peers.calls,
            CONFIRM_UPLOAD,
            list_live=peers.list_members,
            get_position=lambda: replica.position if replica.is_current else 0,
            # A snapshot replaces the table, so the method must not be bound now.
            get_digest=lambda sequence: log.table.digest(sequence),  # noqa: PLW0108
        )
        peers.send_upload = self._send_version

    async def _lifespan(self) -> AsyncIterator[None]:
        offer = self._peers.calls.offer
        unsubscribe = self.replica.on_change.watch(self._update_confirmations)
        with offer(STORE_COPY, self._store_copy), offer(HAS_COPY, self._has_copy):
            async with self._confirmations:
                yield
        unsubscribe()
        await cancel_tasks(*self._background.values())

    def list_unreachable(self) -> list[int]:
        """Return the nodes that hold a lease, but whose peer port has not responded for a while."""
        return sorted(self._peers.responsiveness.list_unresponsive(Link.PEER_PORT, LASTING_S))

    def find_record(self, key: bytes) -> ObjectRecord | None:
        """Return the record of an object from the local table, unless it has expired."""
        record = self._log.table.get(key)
        return record if record is not None and record.expires_at > self._clock.wall_s() else None

    # ------------------------------------------------------------- reading

    async def read(self, exchange: ClientExchange, headers: Sequence[Header]) -> PeerObject | None:
        """Send a client's GET or HEAD to a holder, with `headers`, and return its response.

        Returns None if the object does not exist, or its record has changed in the meantime.

        Raises:
            ObjectUnavailable: The object may exist, but no holder can send it.
        """
        key, method = exchange.request.key, exchange.request.method
        record, position = self.find_record(key), self.replica.position
        if record is None:
            if self._store.slab.is_revalidating:
                raise ObjectUnavailable("This node has lost contact with the cluster")
            return None
        # The recovery scan may not have reached this node's own copy yet.
        is_missing = self.replica.is_checked or self._log.node not in record.holders
        target = key.removeprefix(OBJECT_PREFIX)
        for node in self._rank(key, record.holders):
            response = await self._peers.request(
                node, "object", target, headers, method, position=position
            )
            if response is None or response.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                is_missing = False
            elif response.status != HTTPStatus.NOT_FOUND:
                return self._choose_handling(exchange, record, node, response)
            if response is not None:
                response.close()
                await self._catch_up_with(response)
            if self.find_record(key) != record:
                return None
        if not is_missing:
            raise ObjectUnavailable("No node that has this object is reachable")
        return None

    def _choose_handling(
        self, exchange: ClientExchange, record: ObjectRecord, node: int, response: UpstreamResponse
    ) -> PeerObject:
        """Start a copy of the object or choose a redirect, if the rules for peers' objects do."""
        if exchange.request.method != b"GET":
            return PeerObject(node, response)
        fits = record.size_bytes <= self._object_bytes_max
        handling = self._peers.choose_handling(
            exchange, node, response, size_bytes=record.size_bytes, fits=fits
        )
        if handling == Handling.REDIRECT:
            return PeerObject(node, response, parse_result(response.headers)[1])
        if handling == Handling.COPY:
            self._copy_in_background(exchange.request.key, record)
        return PeerObject(node, response)

    async def _catch_up_with(self, response: UpstreamResponse) -> None:
        """Wait for the writes that a peer has applied, because one may have moved the object."""
        position = int(response.headers.get_single(POSITION_HEADER.lower()) or 0)
        await self.replica.wait(lambda: self.replica.position >= position)

    def _rank(self, key: bytes, nodes: Iterable[int]) -> list[int]:
        """Return the other nodes among `nodes` in the order of trial, unreachable ones last."""
        unreachable = self._peers.responsiveness.list_unresponsive(Link.PEER_PORT)
        return sorted(self._peers.rank(key, nodes), key=lambda node: node in unreachable)

    # ------------------------------------------------------------- writing

    def make_version(self, key: bytes) -> bytes:
        """Return the version ID for the next write of a key."""
        return make_version(after=self._log.table.find_newest_version(key))

    async def would_fail(self, key: bytes, conditions: Preconditions) -> bool:
        """Whether the preconditions of a write fail now, so that its body need not be received."""

        def hold() -> bool:
            record = self.find_record(key)
            return conditions.hold(None if record is None else record.etag)

        if hold():
            return False
        # A committed message shows that the local table has every earlier write.
        barrier = object_table.pack_cancel(make_version())
        is_table_current = await self._log.try_commit([barrier])
        return is_table_current and not hold()

    async def put(
        self, key: bytes, record: ObjectRecord, fill: Fill, conditions: Preconditions
    ) -> Written:
        """Write a new version. `fill` is complete and has its staged key; `record` has no holders.

        Raises:
            ObjectUnavailable: The message says whether the write may have taken effect.
        """
        version, own = record.version, self._log.node
        if not self.replica.stage(key, version, fill):
            raise ObjectUnavailable("Nothing was changed: this node is stopping")
        needed = min(self._copies, len(self._log.cache_nodes))
        holders = []
        try:
            holders = await self._add_holders(key, version, [own], needed)
        finally:
            if len(holders) < needed:
                self.replica.abandon(version)
        if len(holders) < needed:
            raise ObjectUnavailable(
                f"Nothing was changed: only {len(holders)} of {needed} copies could be stored"
            )
        record = record._replace(copies=self._copies, holders=tuple(holders))
        decision = await self._decide(key, version, record, conditions)
        if not decision.key:
            return Written(decision.outcome)
        copies, confirmed = await asyncio.gather(
            self._peers.calls.call_each(holders[1:], HAS_COPY, Copy(own, key, version), CONFIRM_S),
            self._confirm(decision.sequence),
        )
        copies.results[own] = self.replica.has_version(key, version)
        holders = [node for node in holders if node in confirmed and copies.results.get(node)]
        await self._replace_lost_holders(key, version, holders, needed)
        return Written(decision.outcome, sorted({*self._log.cache_nodes} - confirmed))

    async def delete(self, key: bytes, conditions: Preconditions) -> Written:
        """Delete an object. Raises `ObjectUnavailable` like `put`."""
        decision = await self._decide(key, self.make_version(key), None, conditions)
        if not decision.key:
            return Written(decision.outcome)
        confirmed = await self._confirm(decision.sequence)
        return Written(decision.outcome, sorted({*self._log.cache_nodes} - confirmed))

    async def _decide(
        self, key: bytes, version: bytes, record: ObjectRecord | None, conditions: Preconditions
    ) -> Decision:
        message = object_table.pack_write(key, version, record, conditions, self._clock.wall_s())
        try:
            decision = await self._log.decide(version, message)
        except OutcomeUnknown as error:
            raise ObjectUnavailable(
                f"The write may or may not have taken effect: {error.message}"
            ) from error
        except NeuroCacheError as error:
            self.replica.abandon(version)
            raise ObjectUnavailable(f"Nothing was changed: {error.message}") from error
        if decision.outcome == WriteOutcome.CANCELED:
            raise ObjectUnavailable("Nothing was changed: the write took too long")
        return decision

    async def _confirm(self, sequence: int) -> set[int]:
        """Return the nodes that have applied a write in time. Unresponsive ones are not awaited."""
        skipped = self._peers.responsiveness.list_unresponsive(Link.CLUSTER_PORT, LASTING_S)
        return await self._confirmations.collect(sequence, CONFIRM_S, skipped)

    def _update_confirmations(self) -> None:
        self._confirmations.on_position_changed()
        self._confirmations.on_members_changed()

    async def _replace_lost_holders(
        self, key: bytes, version: bytes, holders: list[int], needed: int
    ) -> None:
        """Store further copies if a holder has failed or begun to leave since the staging."""

        def is_current() -> bool:
            record = self.find_record(key)
            return record is not None and record.version == version

        if len({*holders} - self._log.table.leaving) >= needed or not is_current():
            return
        holders = await self._add_holders(key, version, holders, needed)
        if len(holders) < needed and is_current():
            raise ObjectUnavailable(
                f"The write has taken effect, but fewer than {needed} nodes have the object"
            )

    async def _add_holders(
        self, key: bytes, version: bytes, holders: list[int], needed: int
    ) -> list[int]:
        """Have peers store a version until `needed` nodes have it, and return those nodes.

        Leaving and unreachable nodes are used only if the others are too few. Copies that are
        all on leaving nodes count as none.
        """
        holders = list(holders)
        tried = set(holders)
        leaving = self._log.table.leaving
        unresponsive = self._peers.responsiveness.list_unresponsive
        avoided = leaving | unresponsive(Link.PEER_PORT) | unresponsive(Link.CLUSTER_PORT)
        source = Copy(self._log.node, key, version)

        async def add_one(candidates: Iterable[int]) -> None:
            for node in candidates:
                tried.add(node)
                if await self._request_copy(node, source):
                    holders.append(node)
                    return

        async def add(count: int, nodes: Iterable[int]) -> None:
            candidates = iter(self._rank(key, {*nodes} - tried)[: count + SPARE_CANDIDATES])
            await asyncio.gather(*(add_one(candidates) for _ in range(count)))

        for list_nodes in self._peers.list_peers, self._peers.list_members:
            if (count := needed - len({*holders} - leaving)) > 0:
                await add(count, list_nodes().keys() - avoided)
        if len(holders) < needed:
            await add(needed - len(holders), avoided.intersection(self._peers.list_members()))
        return [] if leaving.issuperset(holders) else holders

    async def _request_copy(self, node: int, source: Copy) -> bool:
        """Have a peer download and stage this node's copy, and return whether it has."""
        postpone = partial(self.replica.postpone_cancellation, source.version)
        try:
            return await self._peers.calls.call_with_heartbeats(node, STORE_COPY, source, postpone)
        except CallFailed as error:
            _log.info("peer request failed", extra={"peer": node, "reason": error.message})
            return False

    # ------------------------------------------------------------- copies

    async def copy(self, key: bytes, record: ObjectRecord) -> bool:
        """Store a copy of a current version from one of its holders, and become a holder too."""
        for node in self._rank(key, record.holders):
            if await self._download(node, key, record.version, is_staged=False):
                return True
        return False

    def _copy_in_background(self, key: bytes, record: ObjectRecord) -> None:
        version = record.version
        if version in self._background or len(self._background) >= BACKGROUND_MAX:
            return
        task = self._background[version] = asyncio.create_task(self.copy(key, record))
        task.add_done_callback(lambda _: self._background.pop(version))

    async def _download(self, node: int, key: bytes, version: bytes, *, is_staged: bool) -> bool:
        response = await self._peers.request(
            node, "control", _format_target(DOWNLOAD_PATH, key, version)
        )
        if response is None:
            return False
        with response:
            if response.status != HTTPStatus.OK:
                return False
            try:
                fill_key = make_staged_key(key, version) if is_staged else key
                fill = await self._receive(fill_key, response)
            except (UpstreamError, SlabError) as error:
                _log.info("cannot copy an object", extra={"peer": node, "reason": str(error)})
                return False
        end_fill = self.replica.stage if is_staged else self.replica.publish
        if not end_fill(key, version, fill):
            return False
        record, own = self._log.table.get(key), self._log.node
        if record is not None and record.version == version and own not in record.holders:
            return await self._log.try_commit([object_table.pack_add_holder(key, version, own)])
        return True

    async def _receive(self, key: bytes, response: UpstreamResponse) -> Fill:
        """Write a peer's copy to a fill, and verify it. Raises `UpstreamError` or `SlabError`."""
        born, expires = map(int, response.headers.get_all(_TIMES_HEADER.lower()))
        added = (_TIMES_HEADER.lower(), PEER_HEADER.lower(), b"connection", b"content-length")
        headers = response.headers.without(*added)
        head, digest = make_head(headers, born, expires), hashlib.sha256()
        fill = await self._store.begin_async(key, head, response.content_length)
        try:
            while piece := await response.read():
                digest.update(piece)
                await self._store.transfers.write(fill, piece)
            if format_etag(digest.digest()) != headers.get_single(b"etag"):
                raise UpstreamError("the object does not match its ETag")
        except BaseException:
            fill.abort()
            raise
        return fill

    # ------------------------------------------------------------- requests of peers

    async def _send_version(self, exchange: ClientExchange) -> None:
        stored = self.replica.acquire_version(*_parse_target(exchange.request.target))
        try:
            if stored is None or not await self._store.transfers.verify(stored):
                exchange.send_bytes(404, Headers(), b"", outcome=Outcome.ERROR)
                return
            times = ((_TIMES_HEADER, b"%d" % time) for time in (stored.born, stored.expires))
            headers = Headers([*Headers.from_bytes(stored.headers), *times])
            length = stored.body_length
            exchange.start(200, headers, length=length, outcome=Outcome.BYPASS)
            if length:
                exchange.put_object(stored.handle, 0, length)
                exchange.finish()
        finally:
            if stored is not None:
                stored.release()

    async def _store_copy(self, source: Copy) -> bool:
        await self.replica.wait(lambda: self.replica.is_imported)
        self.replica.check_capacity()
        return await self._download(source.node, source.key, source.version, is_staged=True)

    async def _has_copy(self, copy: Copy) -> bool:
        return self.replica.has_version(copy.key, copy.version)


def _format_target(path: bytes, key: bytes, version: bytes) -> bytes:
    return path + b"?" + urlencode({"key": key, "version": version}).encode("ascii")


def _parse_target(target: bytes) -> tuple[bytes, bytes]:
    """Return the key and the version of a target from `_format_target`."""
    values = dict(parse_qsl(target.partition(b"?")[2].decode("ascii"), encoding="latin-1"))
    return values.get("key", "").encode("latin-1"), values.get("version", "").encode("latin-1")
