"""Content-addressed files that nodes transfer to each other as cache objects.

A file is named by its SHA-256 digest, so it cannot be substituted. `neuro.endpoints.router` hides
these objects from clients. They can be evicted like any object, so the node that has the file must
publish it again.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from neuro.engine.cache.entry_meta import EntryMeta
from neuro.engine.cache.http_messages import AUTHORIZED_OK, NO_DIRECT_HIT
from neuro.engine.cache.key import BLOB_PATH_PREFIX, OBJECT_PREFIX, object_key
from neuro.engine.http.headers import Headers
from neuro.engine.storage import ObjectHead
from neuro.engine.storage.object_head import SECONDS_MAX as TIME_NEVER
from neuro.errors import SlabError, UpstreamError

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.storage import ObjectStore
    from neuro.origins.client import UpstreamResponse
    from neuro.peers.service import PeerService
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

HOLDERS_MAX: Final = 3
CHUNK_BYTES: Final = 1 << 20
"""Bytes copied per event loop iteration, which takes about 0.1 ms."""


class ClusterBlobs:
    """Store for content-addressed files that are shared between cluster nodes."""

    def __init__(
        self, store: ObjectStore, clock: Clock, get_peers: Callable[[], PeerService | None]
    ) -> None:
        self._store = store
        self._clock = clock
        self._get_peers = get_peers

    def is_offered(self, name: str) -> bool:
        """Whether the file with this SHA-256 hex digest is cached here for peers to fetch."""
        found = self._store.find(blob_key(name), touch=False)
        if found is not None:
            found.release()
        return found is not None

    async def offer(self, name: str, data: bytes) -> bool:
        """Cache a file under its SHA-256 hex digest `name`, so that peers can fetch it.

        Returns False if the cache has no space for it.
        """
        now_s = self._clock.wall_s()
        flags = AUTHORIZED_OK | NO_DIRECT_HIT  # The engine must not serve it to clients.
        meta = EntryMeta(
            request_time_s=now_s,
            response_time_s=now_s,
            freshness_source="object-api",
            is_explicit=True,
            content_hash=bytes.fromhex(name),
        )
        head = ObjectHead(
            status=200,
            headers=Headers(),
            born=now_s,
            expires=TIME_NEVER,
            flags=flags,
            meta=meta.to_bytes(),
        )
        try:
            fill = await self._store.begin_async(blob_key(name), head, len(data))
        except SlabError as error:
            _log.info("cannot cache a file for peers", extra={"reason": error.message})
            return False
        try:
            for start in range(0, len(data), CHUNK_BYTES):
                await self._store.transfers.write(fill, data[start : start + CHUNK_BYTES])
                await asyncio.sleep(0)
        except BaseException:
            fill.abort()
            raise
        fill.publish().release()
        return True

    async def fetch(self, name: str, bytes_max: int) -> bytes | None:
        """Download the file with the SHA-256 hex digest `name` from a peer.

        Returns None if no peer provides it, the transfer fails or the digest does not match.
        Reading stops once `bytes_max` is exceeded.
        """
        peers = self._get_peers()
        if peers is None or (found := await _request_from_holder(peers, blob_key(name))) is None:
            return None
        node, response = found
        data = bytearray()
        try:
            while len(data) <= bytes_max and (piece := await response.read()):
                data += piece
        except UpstreamError as error:
            _log.info("cannot fetch a file from a peer", extra={"peer": node, "reason": str(error)})
            return None
        finally:
            response.close()
        if hashlib.sha256(data).hexdigest() != name:
            _log.warning("file from a peer has the wrong hash", extra={"peer": node})
            return None
        return bytes(data)


async def _request_from_holder(
    peers: PeerService, key: bytes
) -> tuple[int, UpstreamResponse] | None:
    """Return a peer that has a file and its response, which the caller must close."""
    for node in peers.rank(key, peers.find_holders(key))[:HOLDERS_MAX]:
        if response := await peers.request(node, "object", key.removeprefix(OBJECT_PREFIX)):
            if response.status == HTTPStatus.OK:
                return node, response
            response.close()
    return None


def blob_key(name: str) -> bytes:
    """Return the cache key of the shared file with this SHA-256 hex digest."""
    return object_key(BLOB_PATH_PREFIX + name.encode("ascii"))
