"""Content-addressed files that nodes transfer to each other as cache objects.

A file is named by its SHA-256 digest, so it cannot be substituted. `neuro.proxy.router` hides these
objects from clients. They can be evicted like any object, so the node that has the file must
publish it again.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from typing import TYPE_CHECKING, Final, cast

from neuro.cache.entry_meta import EntryMeta
from neuro.cache.key import PLACE, object_key
from neuro.cache.messages import AUTHORIZED_OK, NEEDS_PYTHON
from neuro.engine.request_info import RequestFacts
from neuro.errors import SlabError, UpstreamError
from neuro.http.headers import Fields
from neuro.storage import ObjectHead
from neuro.storage.head import SECONDS_MAX as TIME_NEVER

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.clock import Clock
    from neuro.native import RequestEvent
    from neuro.objects.replication import ObjectGroup
    from neuro.storage import ObjectStore

_log = logging.getLogger("neuro.edge")

TURN_BYTES: Final = 1 << 20
"""Bytes copied per event loop iteration, which takes about 0.1 ms."""


class GroupFiles:
    """Store for content-addressed files that are shared between cluster nodes."""

    def __init__(
        self, store: ObjectStore, clock: Clock, find_group: Callable[[], ObjectGroup | None]
    ) -> None:
        self._store = store
        self._clock = clock
        self._find_group = find_group

    def is_offered(self, name: str) -> bool:
        """Whether the file with this SHA-256 hex digest is cached here for peers to fetch."""
        found = self._store.find(key_of(name), touch=False)
        if found is not None:
            found.release()
        return found is not None

    async def offer(self, name: str, data: bytes) -> bool:
        """Cache a file under its SHA-256 hex digest `name`, so that peers can fetch it.

        Returns False if the cache has no space for it.
        """
        now_s = self._clock.wall_s()
        flags = AUTHORIZED_OK | NEEDS_PYTHON  # The engine must not serve it to clients.
        meta = EntryMeta(
            request_time_s=now_s,
            response_time_s=now_s,
            freshness_source="object-api",
            is_explicit=True,
            content_hash=bytes.fromhex(name),
        )
        head = ObjectHead(
            status=200,
            fields=Fields(),
            born=now_s,
            expires=TIME_NEVER,
            flags=flags,
            meta=meta.to_bytes(),
        )
        try:
            fill = await self._store.make_room(key_of(name), head, len(data))
        except SlabError as error:
            _log.info("cannot cache a file for peers", extra={"reason": error.message})
            return False
        try:
            for start in range(0, len(data), TURN_BYTES):
                await self._store.transfers.write(fill, data[start : start + TURN_BYTES])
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
        group = self._find_group()
        if group is None:
            return None
        target = PLACE + name.encode("ascii")
        asked = RequestFacts(
            method=b"GET", target=target, authority=b"-", key=key_of(name), client_address=""
        )
        found = await group.find(cast("RequestEvent", asked))
        if found is None:
            return None
        data = bytearray()
        try:
            while len(data) <= bytes_max and (piece := await found.body.read()):
                data += piece
        except UpstreamError as error:
            _log.info(
                "cannot fetch a file from a peer", extra={"peer": found.node, "reason": str(error)}
            )
            return None
        finally:
            found.body.close()
        if hashlib.sha256(data).hexdigest() != name:
            _log.warning("file from a peer has the wrong hash", extra={"peer": found.node})
            return None
        return bytes(data)


def key_of(name: str) -> bytes:
    """Return the cache key of the shared file with this SHA-256 hex digest."""
    return object_key(PLACE + name.encode("ascii"))
