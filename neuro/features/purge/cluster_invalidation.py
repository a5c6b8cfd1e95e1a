"""Purges changed URLs on the other nodes, in batches for which no request waits.

There are two causes, each with its own outbox:

- An unsafe request has changed a URL (RFC 9111 section 4.4). The engine invalidates its own cache
  before the client gets the response, and then reports the URLs within a budget
  (zig/src/fetch/peers/invalidations.zig).
- A check has replaced or removed a page on one node, which keeps its copy.

The batches of all nodes share their log entries. `write_markers` covers a crash before the commit.

At a restart, the old process no longer has the cache, but still finishes write requests. It passes
their URLs to the new process through the outbox, also on a node without peers, and holds each
response until that process has purged them.
"""

from __future__ import annotations

import asyncio
import contextlib
from itertools import count
from typing import TYPE_CHECKING, Final

from neuro.abi import calls, topics
from neuro.engine.background_tasks import BackgroundTasks
from neuro.engine.cache.key import url_of
from neuro.engine.cache.purge_rule import (
    INVALIDATION_ACTOR,
    PurgeInvalid,
    make_replacement_actor,
    parse_selector,
)
from neuro.features.purge.outbox import INTERVAL_S, Outbox
from neuro.features.purge.write_markers import WriteMarkers
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.edge.service import EdgeService
    from neuro.engine.cache.purge_rule import Selector
    from neuro.engine.queries import Query
    from neuro.features.purge.lost_invalidations import LostInvalidations
    from neuro.features.purge.purger import Purger

PENDING_MAX: Final = 1_000
"""URLs of unsafe requests that are kept without a quorum. More cause a cutoff."""
EXIT_WAIT_S: Final = scale_deadline(1.0)
"""How long the exit waits for the last commits. At a restart, new connections wait meanwhile."""
HANDOVER_WAIT_S: Final = 5.0
"""How long a response waits for the next process, which may still be starting."""


class ClusterInvalidation(Service):
    """Service that turns changed URLs into purges. `control` is None without a cluster."""

    def __init__(
        self,
        config: Config,
        edge: EdgeService,
        purger: Purger,
        losses: LostInvalidations,
        control: Control | None,
    ) -> None:
        data_dir = config.node.data_dir
        self._engine = edge.engine
        self._purger = purger
        self._losses = losses
        self._control = control
        self._invalidated = Outbox(data_dir, "invalidated", losses.report_purge, PENDING_MAX)
        self._replaced = Outbox(data_dir, "replaced", losses.report_purge)
        self._batch_numbers = count(1)
        self._tasks = BackgroundTasks()
        self._markers: WriteMarkers | None = None  # Set while a member runs.
        if control is not None:
            self._markers = WriteMarkers(
                edge, control.plane, losses, self._is_settled, node=config.node.id
            )
        self.request_services = (self._invalidated, self._replaced, self._tasks)
        edge.queries.register(topics.INVALIDATE, self._add_invalidated)
        edge.queries.register(topics.WRITE_COMPLETED, self._hold_write)

    async def _lifespan(self) -> AsyncIterator[None]:
        markers = self._markers
        async with (
            self._losses,
            markers or contextlib.nullcontext(),
            run_tasks(self._send_invalidated, self._follow_peers),
        ):
            yield
        self._markers = None
        self._begin_batch()
        for query in markers.pop_held() if markers else ():
            self._hold_write(query)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EXIT_WAIT_S):
                await self._invalidated.flush(self._commit_at_exit)
                await self._losses.flush()
                if markers is not None:
                    await markers.withdraw()

    def replace_copies(self, key: bytes, exempt_node: int) -> None:
        """Queue a purge of a key's URL on all nodes except `exempt_node`."""
        if self._has_peers():
            _add_url(self._replaced, key, make_replacement_actor(exempt_node))

    def _has_peers(self) -> bool:
        return self._control is not None and self._control.has_peers

    def _is_settled(self) -> bool:
        return self._invalidated.is_empty and self._losses.outbox.is_empty

    def _add_invalidated(self, query: Query[bytes]) -> None:
        _add_url(self._invalidated, query.payload, INVALIDATION_ACTOR)

    def _hold_write(self, query: Query[None]) -> None:
        if self._markers is not None:
            self._markers.hold(query)
        else:
            self._tasks.spawn(self._hand_over()).add_done_callback(lambda _: query.reply())

    async def _hand_over(self) -> None:
        self._begin_batch()
        await self._losses.outbox.save()
        await self._invalidated.save()
        await self._invalidated.wait_for_adoption(HANDOVER_WAIT_S)

    async def _send_invalidated(self) -> None:
        await self._invalidated.send(self._commit_invalidated)

    async def _follow_peers(self) -> None:
        if self._control is not None:
            await self._wait_for_peers()
            self._begin_batch()  # The engine reports nothing before this.
            await self._replaced.send(self._commit)

    async def _wait_for_peers(self) -> None:
        while not self._has_peers():
            await sleep_until_tick(INTERVAL_S)

    async def _commit_invalidated(self, selectors: Sequence[Selector], actor: str) -> None:
        if self._has_peers():
            self._begin_batch()
            await self._commit(selectors, actor)
        else:
            await self._purger.purge(selectors, is_soft=False, actor=actor)

    async def _commit_at_exit(self, selectors: Sequence[Selector], actor: str) -> None:
        self._begin_batch()
        commit = self._purger.commit if self._has_peers() else self._purger.purge
        await commit(selectors, is_soft=False, actor=actor)

    async def _commit(self, selectors: Sequence[Selector], actor: str) -> None:
        await self._purger.purge_eventually(selectors, actor=actor)

    def _begin_batch(self) -> None:
        """Make the engine report the URLs again that it has reported so far."""
        calls.set_invalidation_batch(self._engine, next(self._batch_numbers))


def _add_url(outbox: Outbox, key: bytes, actor: str) -> None:
    try:
        selector = parse_selector("url", url_of(key).decode("latin-1"))
    except PurgeInvalid:
        return  # A Location header can name a URL that no request can have.
    outbox.add(selector, actor)
