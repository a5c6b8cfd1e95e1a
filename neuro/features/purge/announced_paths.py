"""Purges the paths in an origin's `X-Cache-Invalidate` header before the client gets the response.

The origin has already saved the edit, so the purge goes through an outbox. Without a quorum, it
takes effect on this node before the response, and on the others once the quorum is back.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.abi import topics
from neuro.engine.background_tasks import BackgroundTasks
from neuro.engine.cache.purge_rule import (
    ANNOUNCEMENT_ACTOR,
    PurgeInvalid,
    Selector,
    parse_selector,
)
from neuro.features.purge.cluster_purge import APPLIED_WAIT_S
from neuro.features.purge.outbox import Outbox
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence
    from pathlib import Path

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.engine.queries import Queries, Query
    from neuro.features.purge.lost_invalidations import LostInvalidations
    from neuro.features.purge.purger import Purger

CLUSTER_WAIT_S: Final = APPLIED_WAIT_S + scale_deadline(1.0)
"""How long a purge may take in the cluster before it is applied to this node alone."""
PATHS_MAX: Final = 64
"""A longer `X-Cache-Invalidate` purges the host, which bounds the time to parse it."""


class AnnouncedPaths(Service):
    """Service that purges announced paths. After its exit, it saves them for the next process."""

    def __init__(
        self,
        purger: Purger,
        queries: Queries,
        losses: LostInvalidations,
        control: Control | None,
        data_dir: Path,
    ) -> None:
        self._losses = losses
        self._purger = purger
        self._control = control
        self._outbox = Outbox(data_dir, "announced", losses.report_purge)
        self._tasks = BackgroundTasks()
        self._is_running = False
        self.request_services = (self._outbox, self._tasks)
        queries.register(topics.ANNOUNCED_PATHS, self._handle_announcement)

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(partial(self._outbox.send, self._commit, pause_s=0)):
            self._is_running = True
            yield
            self._is_running = False

    def _handle_announcement(self, query: Query[bytes]) -> None:
        selectors = parse_announced_paths(query.request.authority, query.payload)
        is_queued = [self._outbox.add(each, ANNOUNCEMENT_ACTOR) for each in selectors]
        task = self._tasks.spawn(self._wait_for_effect(selectors, is_queued=all(is_queued)))
        task.add_done_callback(lambda _: query.reply())

    async def _wait_for_effect(self, selectors: Sequence[Selector], *, is_queued: bool) -> None:
        def is_committed() -> bool:
            return not any(self._outbox.is_pending(each, ANNOUNCEMENT_ACTOR) for each in selectors)

        await wait_until(lambda: is_committed() or not self._is_running, CLUSTER_WAIT_S)
        if is_queued and is_committed():
            return
        await self._outbox.save()
        if self._is_running:
            self._set_uncommitted(has_uncommitted=not is_committed())
            try:
                await self._purger.purge_locally(selectors, actor=ANNOUNCEMENT_ACTOR)
            except OSError:  # The purger logs it, and the node becomes unready.
                self._losses.report_purge(selectors[0], "a purge was not written to disk")

    async def _commit(self, selectors: Sequence[Selector], actor: str) -> None:
        try:
            await self._purger.purge(selectors, is_soft=False, actor=actor)
        except PurgeInvalid:
            self._set_uncommitted(has_uncommitted=False)  # The outbox may drop the purge.
            raise
        except OSError:
            # With peers, the cluster's log has the purge, and this node retries it from there.
            if self._control is None or not self._control.has_had_peers:
                raise
        self._set_uncommitted(has_uncommitted=False)

    def _set_uncommitted(self, *, has_uncommitted: bool) -> None:
        """Keep this node from fetching old copies from peers that lack its purges."""
        if self._control is not None:
            self._control.plane.purges.set_uncommitted(has_uncommitted=has_uncommitted)


def parse_announced_paths(authority: bytes, header: bytes) -> list[Selector]:
    """Parse Ghost's `X-Cache-Invalidate`: paths or URLs, where a final `*` selects a prefix.

    Invalid items and the URLs of other hosts are ignored. More than `PATHS_MAX` items select the
    whole host.
    """
    items = header.replace(b",", b" ").split(maxsplit=PATHS_MAX)
    if len(items) > PATHS_MAX:
        items = [b"/*"]
    base = b"http://" + authority
    selectors = []
    for item in items:
        url = (base + item if item.startswith(b"/") else item).decode("latin-1")
        kind = "prefix" if url.endswith("*") else "url"
        with contextlib.suppress(PurgeInvalid):
            selector = parse_selector(kind, url.rstrip("*"))
            if selector.text.startswith(base + b"/"):
                selectors.append(selector)
    return selectors
