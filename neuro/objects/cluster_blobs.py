"""Files that nodes of a group hand to each other, as objects of the cache.

Owns their place below /cache/ and the way in and out of the slab. A file is named by the SHA-256 of
its bytes, so nobody can pass off another one. Clients are told that there is nothing
(neuro.proxy.router). A file may be evicted like any object: whoever has it offers it again.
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
"""What is copied in one turn of the event loop: about 0.1 ms."""


class GroupFiles:
    """The files of one node."""

    def __init__(
        self, store: ObjectStore, clock: Clock, find_group: Callable[[], ObjectGroup | None]
    ) -> None:
        self._store = store
        self._clock = clock
        self._find_group = find_group

    def is_offered(self, name: str) -> bool:
        """Whether other nodes can have it from this one."""
        found = self._store.find(key_of(name), touch=False)
        if found is not None:
            found.release()
        return found is not None

    async def offer(self, name: str, data: bytes) -> bool:
        """Puts a file where other nodes find it; False: there is no room now."""
        now_s = self._clock.wall_s()
        flags = AUTHORIZED_OK | NEEDS_PYTHON  # the engine must not answer clients by itself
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
        """A file from whichever node has it; None: nobody can be asked, or it is damaged."""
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
    """The key of a file as an object."""
    return object_key(PLACE + name.encode("ascii"))
