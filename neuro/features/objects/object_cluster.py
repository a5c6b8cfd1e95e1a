"""Reads and writes of uploaded objects in a cluster.

The node that receives a write performs these steps:

1. It stages the new version, and has peers download and stage it too.
2. It commits the write with the list of these holders. The log decides its preconditions.
3. It waits until the holders have confirmed their copy, and all other reachable nodes have applied
   the write. `confirmation_tree` keeps its own work independent of their number.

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
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import parse_qsl, urlencode

from neuro.cluster.metadata import object_table
from neuro.cluster.metadata.object_table import ObjectRecord, WriteOutcome
from neuro.edge.peers.node_requests import PEER_HEADER, parse_peer_header, parse_result
from neuro.edge.peers.settings import Handling
from neuro.engine.cache import Outcome
from neuro.engine.cache.key import OBJECT_PREFIX
from neuro.engine.http.headers import Headers
from neuro.errors import NeuroCacheError, SlabError, UpstreamError
from neuro.features.objects.confirmation_tree import collect_confirmations
from neuro.features.objects.object_replica import make_staged_key
from neuro.features.objects.peer_reachability import PeerReachability
from neuro.features.objects.stored_objects import (
    VERSION_HEADER,
    ObjectUnavailable,
    format_etag,
    make_head,
    make_version,
)
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.util.service import Service, cancel_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Sequence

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

DOWNLOAD_PATH: Final = b"/object-version"
"""A peer's request for one version of an object, which may be only staged."""
STORE_PATH: Final = b"/store-object"
"""A peer's request to download a version from it, and to keep a copy."""
CONFIRM_PATH: Final = b"/confirm-write"
"""A peer's request to wait for a write, and to collect the confirmations of further nodes."""
POSITION_HEADER: Final = b"NeuroCache-Position"
"""In a 404 for a peer: the last write that this node has applied."""
_TIMES_HEADER: Final = b"NeuroCache-Times"
_DONE: Final = b"done"
"""Ends the response to a request that has succeeded."""
HEARTBEAT_S: Final = 1.0
RESULT_BYTES_MAX: Final = 64 << 10
SPARE_CANDIDATES: Final = 8
"""Nodes of one kind that may fail to store a copy before a write stops trying that kind."""
BACKGROUND_MAX: Final = 16
"""Objects that are being copied at once because clients have read them."""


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
        self.reachability = PeerReachability(peers)
        self._store = store
        self._log = log
        self._peers = peers
        self._clock = clock
        self._copies = settings.config.copies
        self._object_bytes_max = settings.object_bytes_max
        self._background: dict[bytes, asyncio.Task[bool]] = {}  # By version.
        peers.handlers[DOWNLOAD_PATH] = self._send_version
        peers.handlers[STORE_PATH] = self._store_for_peer
        peers.handlers[CONFIRM_PATH] = self._confirm_for_peer

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        await cancel_tasks(*self._background.values())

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
        for node in self._rank(key, record.holders):
            response = await self._request(node, key, position, method, headers)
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

    async def _request(
        self, node: int, key: bytes, position: int, method: bytes, headers: Iterable[Header] = ()
    ) -> UpstreamResponse | None:
        target = key.removeprefix(OBJECT_PREFIX)
        response = await self._peers.request(
            node, "object", target, headers, method, position=position
        )
        self.reachability.record(node, has_responded=response is not None)
        return response

    def _rank(self, key: bytes, nodes: Iterable[int]) -> list[int]:
        """Return the other nodes among `nodes` in the order of trial, unreachable ones last."""
        unreachable = self.reachability.unreachable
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
        others = self._peers.list_members().keys() - holders
        versions, confirmed = await asyncio.gather(
            self._read_versions(decision, holders[1:]), self._confirm(decision.sequence, others)
        )
        versions[own] = version if self.replica.has_version(key, version) else None
        holders = [node for node, found in versions.items() if found == version]
        await self._replace_lost_holders(key, version, holders, needed)
        return Written(decision.outcome, sorted({*self._log.cache_nodes} - {*versions, *confirmed}))

    async def delete(self, key: bytes, conditions: Preconditions) -> Written:
        """Delete an object. Raises `ObjectUnavailable` like `put`."""
        decision = await self._decide(key, self.make_version(key), None, conditions)
        if not decision.key:
            return Written(decision.outcome)
        confirmed = {
            self._log.node,
            *await self._confirm(decision.sequence, self._peers.list_members()),
        }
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

    async def _confirm(self, position: int, nodes: Iterable[int]) -> list[int]:
        """Return those of the nodes that have applied the writes up to `position` in time."""
        reachable = [node for node in nodes if node not in self.reachability.unreachable]
        # Each writer has its own, stable tree, which spreads the work and reuses connections.
        reachable.sort(key=lambda node: (node < self._log.node, node))
        return await collect_confirmations(reachable, partial(self._delegate, position))

    async def _delegate(self, position: int, node: int, others: Sequence[int]) -> list[int] | None:
        body = await self._call(node, CONFIRM_PATH + b"?" + _format_numbers([position, *others]))
        return None if body is None else _parse_numbers(body)

    async def _read_versions(
        self, decision: Decision, nodes: Iterable[int]
    ) -> dict[int, bytes | None]:
        """Return the peers that have applied a write in time, each with the version of its copy."""
        versions: dict[int, bytes | None] = {}

        async def query(node: int) -> None:
            if response := await self._request(node, decision.key, decision.sequence, b"HEAD"):
                response.close()
                if response.status < HTTPStatus.INTERNAL_SERVER_ERROR:
                    versions[node] = response.headers.get_single(VERSION_HEADER.lower())

        await asyncio.gather(*map(query, nodes))
        return versions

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
        avoided = leaving | self.reachability.unreachable
        target = _format_target(STORE_PATH, key, version)
        postpone = partial(self.replica.postpone_cancellation, version)

        async def add_one(candidates: Iterable[int]) -> None:
            for node in candidates:
                tried.add(node)
                if await self._call(node, target, postpone) is not None:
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

    async def _call(
        self, node: int, target: bytes, on_progress: Callable[[], None] = lambda: None
    ) -> bytes | None:
        """Return a peer's result from `_send_when_done`, or None if the request has failed."""
        response = await self._peers.request(node, "control", target)
        self.reachability.record(node, has_responded=response is not None)
        if response is None:
            return None
        body = b""
        with response:
            try:
                while len(body) < RESULT_BYTES_MAX and (piece := await response.read()):
                    body = (body + piece).lstrip()
                    on_progress()
            except UpstreamError as error:
                _log.info("peer request failed", extra={"peer": node, "reason": str(error)})
        return body.removesuffix(_DONE) if body.endswith(_DONE) else None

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

    async def _store_for_peer(self, exchange: ClientExchange) -> None:
        """Download a version from the sender, which gets heartbeats meanwhile."""
        key, version = _parse_target(exchange.request.target)
        try:
            await self.replica.wait(lambda: self.replica.is_imported)
            self.replica.check_capacity()
        except ObjectUnavailable:
            exchange.send_bytes(503, Headers(), b"", outcome=Outcome.ERROR)
            return
        sender = parse_peer_header(exchange.headers).node

        async def download() -> bytes | None:
            return b"" if await self._download(sender, key, version, is_staged=True) else None

        await _send_when_done(exchange, download)

    async def _confirm_for_peer(self, exchange: ClientExchange) -> None:
        position, *others = _parse_numbers(exchange.request.target.partition(b"?")[2]) or [0]
        replica = self.replica
        try:
            await replica.wait(lambda: replica.is_current and replica.position >= position)
        except ObjectUnavailable:
            exchange.send_bytes(503, Headers(), b"", outcome=Outcome.ERROR)
            return

        async def collect() -> bytes:
            return _format_numbers(await self._confirm(position, others))

        if others:
            await _send_when_done(exchange, collect)
        else:
            exchange.send_bytes(200, Headers(), _DONE, outcome=Outcome.BYPASS)


async def _send_when_done(
    exchange: ClientExchange, work: Callable[[], Coroutine[Any, Any, bytes | None]]
) -> None:
    """Send heartbeats to a peer while `work` runs, and then its result. None is a failure."""
    exchange.start(200, Headers(), length=None, outcome=Outcome.BYPASS)
    task = asyncio.create_task(work())
    try:
        while not (await asyncio.wait([task], timeout=HEARTBEAT_S))[0]:
            exchange.put(b" ")
    finally:
        task.cancel()
        await asyncio.wait([task])
    if (result := task.result()) is not None:
        exchange.put(result + _DONE)
    exchange.finish()


def _format_numbers(numbers: Iterable[int]) -> bytes:
    return b",".join(b"%d" % number for number in numbers)


def _parse_numbers(text: bytes) -> list[int]:
    return [int(part) for part in text.split(b",") if part.isdigit()]


def _format_target(path: bytes, key: bytes, version: bytes) -> bytes:
    return path + b"?" + urlencode({"key": key, "version": version}).encode("ascii")


def _parse_target(target: bytes) -> tuple[bytes, bytes]:
    """Return the key and the version of a target from `_format_target`."""
    values = dict(parse_qsl(target.partition(b"?")[2].decode("ascii"), encoding="latin-1"))
    return values.get("key", "").encode("latin-1"), values.get("version", "").encode("latin-1")
