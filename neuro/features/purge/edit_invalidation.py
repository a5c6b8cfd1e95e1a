"""Purges for which an editor's response waits (zig/src/fetch/learning/write_requests.zig).

The origin has already saved the edit, so these purges cannot be rejected. Without a quorum, they
take effect on this node.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Final

from neuro.engine.background_tasks import BackgroundTasks
from neuro.engine.cache.purge_rule import (
    EDIT_ACTOR,
    INVALIDATION_ACTOR,
    PurgeInvalid,
    Selector,
    SelectorKind,
    make_pages_tag,
    parse_selector,
)
from neuro.errors import NeuroCacheError
from neuro.features.purge.cluster_purge import APPLIED_WAIT_S
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from neuro.engine.queries import Queries, Query
    from neuro.features.purge.purger import Purger

_log = logging.getLogger("neuro.edge")

CLUSTER_WAIT_S: Final = APPLIED_WAIT_S + scale_deadline(1.0)
"""How long a purge may take in the cluster before it is applied to this node alone."""
CALL_WAIT_S: Final = 2 * CLUSTER_WAIT_S + scale_deadline(1.0)
"""A caller waits for the purge in progress and for its own, but not for a disk that hangs."""
RETRY_S: Final = 5.0
PATHS_MAX: Final = 64
"""A longer `X-Cache-Invalidate` purges the host, which bounds the time to parse it."""


class EditInvalidation(Service):
    """Service that invalidates a site's documents, or the paths in `X-Cache-Invalidate`."""

    def __init__(self, purger: Purger, queries: Queries) -> None:
        self._purger = purger
        self._tasks = BackgroundTasks()
        self._next_purges: dict[str, _NextPurge] = {}  # For the sites with a purge in progress.
        self._is_running = False
        queries.register("announced-paths", self._handle_announcement)

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self._tasks:
            self._is_running = True
            yield
            self._is_running = False

    async def invalidate_pages(self, title: str) -> None:
        """Wait for a soft purge of a site's documents that starts after this call."""
        if not self._is_running:
            return
        if title not in self._next_purges:
            self._next_purges[title] = _NextPurge()
            self._tasks.spawn(self._purge_pages(title))
        purge = self._next_purges[title]
        purge.is_requested.set()
        await _wait(purge.is_done, CALL_WAIT_S)

    async def _purge_pages(self, title: str) -> None:
        """Purge until no caller waits and the cluster has the last purge."""
        selectors = [Selector(SelectorKind.TAG, make_pages_tag(title))]
        is_replicated, retry_s = False, RETRY_S
        try:
            while not is_replicated or self._next_purges[title].is_requested.is_set():
                purge = self._next_purges[title]
                await _wait(purge.is_requested, retry_s)
                self._next_purges[title] = _NextPurge()
                is_replicated = await self._try_purge(selectors, EDIT_ACTOR)
                # A purge that was only slow has taken effect too, so retries become rare.
                retry_s = RETRY_S if purge.is_requested.is_set() else 2 * retry_s
                if not is_replicated and purge.is_requested.is_set():
                    await self._purge_locally(selectors, EDIT_ACTOR)
                purge.is_done.set()
        finally:
            del self._next_purges[title]

    def _handle_announcement(self, query: Query) -> None:
        selectors = parse_announced_paths(query.request.authority, query.payload)
        if selectors and self._is_running:
            self._tasks.spawn(self._purge_announced(query, selectors))
        else:
            query.reply()

    async def _purge_announced(self, query: Query, selectors: Sequence[Selector]) -> None:
        if not await self._try_purge(selectors, INVALIDATION_ACTOR):
            await self._purge_locally(selectors, INVALIDATION_ACTOR)
        query.reply()

    async def _try_purge(self, selectors: Sequence[Selector], actor: str) -> bool:
        try:
            async with asyncio.timeout(CLUSTER_WAIT_S):
                await self._purger.purge(selectors, is_soft=actor == EDIT_ACTOR, actor=actor)
        except (NeuroCacheError, OSError) as error:
            _log.debug("cluster invalidation failed", extra={"reason": str(error) or "timeout"})
            return False
        return True

    async def _purge_locally(self, selectors: Sequence[Selector], actor: str) -> None:
        with contextlib.suppress(OSError):  # The purger logs it, and the node becomes unready.
            await self._purger.purge_locally(selectors, is_soft=actor == EDIT_ACTOR, actor=actor)


class _NextPurge:
    """The purge that all callers share until it starts."""

    def __init__(self) -> None:
        self.is_requested, self.is_done = asyncio.Event(), asyncio.Event()


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


def parse_announced_paths(authority: bytes, header: bytes) -> list[Selector]:
    """Parse Ghost's `X-Cache-Invalidate`: paths or URLs, where a final `*` selects a prefix.

    Invalid items and the URLs of other hosts are ignored.
    """
    items = header.replace(b",", b" ").split(maxsplit=PATHS_MAX)
    base, selectors = b"http://" + authority, []
    for item in items if len(items) <= PATHS_MAX else [b"/*"]:
        url = (base + item if item.startswith(b"/") else item).decode("latin-1")
        with contextlib.suppress(PurgeInvalid):
            selector = parse_selector("prefix" if url.endswith("*") else "url", url.rstrip("*"))
            if selector.text.startswith(base + b"/"):
                selectors.append(selector)
    return selectors
