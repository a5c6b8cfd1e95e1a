"""Gives this node's engine each site's *publication*: its sitemap's pages and its robots.txt.

Only a site's watcher reads those files. Whenever it sends a list of checked pages, the other nodes
of its region request the publication if it has changed, so a lost message needs no retry.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, cast
from zlib import crc32

from neuro.cluster.coordination.call_codec import NOT_NEGATIVE
from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.engine.background_tasks import BackgroundTasks
from neuro.util.service import Service

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection

    from neuro.abi.encoding import Encoded
    from neuro.abi.records import Publication
    from neuro.edge.service import EdgeService
    from neuro.engine.checked_pages import CheckedPages
    from neuro.features.freshness.watching.histories import Histories

PART_BYTES: Final = 256 << 10
"""The most that one reply carries, so that it does not delay other messages between the nodes."""
BYTES_MAX: Final = 128 << 20
"""Enough for the most entries in the most sitemap files of one site."""


class PartRequest(NamedTuple):
    """A request for the bytes of a publication from `offset`, unless it has `known_checksum`."""

    title: str
    known_checksum: int
    offset: Annotated[int, NOT_NEGATIVE]


class Part(NamedTuple):
    """A publication's checksum, and some of its bytes. Fewer than `PART_BYTES` end it."""

    checksum: int
    data: bytes


READ_PUBLICATION: Final[Procedure[PartRequest, Part]] = Procedure(
    "read-publication", PartRequest, Part
)


class _Applied(NamedTuple):
    site_id: int
    checksum: int


class Publications(Service):
    """The publications in this node's engine.

    Args:
        find_own: Returns the encoded publication of a site that this node watches, or b"".
    """

    def __init__(
        self,
        edge: EdgeService,
        checked: CheckedPages,
        histories: Histories,
        find_own: Callable[[str], bytes],
    ) -> None:
        self._histories = histories
        self._edge = edge
        self._checked = checked
        self._find_own = find_own
        self._applied: dict[str, _Applied] = {}
        self._reading: set[str] = set()
        self._tasks = BackgroundTasks()

    async def _lifespan(self) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            if (peers := self._edge.peers) is not None:
                stack.enter_context(peers.calls.offer(READ_PUBLICATION, self._read_own))
            await stack.enter_async_context(self._tasks)
            yield

    def refresh(self, title: str, watcher: int | None) -> None:
        """Update a site's publication from its watcher, which is this node if it is None."""
        if watcher is None:
            self._apply(title, self._find_own(title))
        elif title not in self._reading:
            self._reading.add(title)
            self._tasks.spawn(self._read_from(watcher, title))

    def retain_sites(self, titles: Collection[str]) -> None:
        """Remove the publications of the sites that are gone, or no longer have checks."""
        for title, applied in [*self._applied.items()]:
            if title not in titles or applied.site_id != self._edge.sites.find_id(title):
                self._checked.set_publication(applied.site_id, None)
                del self._applied[title]

    def _apply(self, title: str, data: bytes) -> None:
        applied = _Applied(self._edge.sites.find_id(title), crc32(data))
        if data and applied.site_id and applied != self._applied.get(title):
            self._applied[title] = applied
            self._histories.record_publication(title, data)
            self._checked.set_publication(applied.site_id, cast("Encoded[Publication]", data))

    async def _read_from(self, watcher: int, title: str) -> None:
        assert self._edge.peers is not None
        known_checksum = self._applied.get(title, _Applied(0, 0)).checksum
        data = bytearray()
        part = Part(0, b"")
        try:
            while len(data) < BYTES_MAX:
                request = PartRequest(title, known_checksum, len(data))
                part = await self._edge.peers.calls.call(watcher, READ_PUBLICATION, request)
                data += part.data
                if len(part.data) < PART_BYTES:
                    break
        except CallFailed:
            return
        finally:
            self._reading.discard(title)
        # The publication may have changed between two parts.
        if crc32(data) == part.checksum:
            self._apply(title, bytes(data))

    async def _read_own(self, request: PartRequest) -> Part:
        data = self._find_own(request.title)
        checksum = crc32(data)
        if checksum == request.known_checksum:
            return Part(checksum, b"")
        return Part(checksum, data[request.offset : request.offset + PART_BYTES])
