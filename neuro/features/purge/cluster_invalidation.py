"""Purges on all nodes the URLs that unsafe requests have changed (RFC 9111 section 4.4).

The engine invalidates its own cache before the client gets the response, and then reports the URLs
within a budget (zig/src/fetch/peers/invalidations.zig). They are purged here in batches, for which
no request waits. The batches of all nodes share their log entries.
"""

from __future__ import annotations

import asyncio
import logging
from itertools import count, islice
from typing import TYPE_CHECKING, Final

from neuro.engine.abi_constants import Control
from neuro.engine.cache.key import url_of
from neuro.engine.cache.purge_rule import INVALIDATION_ACTOR, PurgeInvalid, parse_selector
from neuro.errors import NeuroCacheError
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.cache.purge_rule import Selector
    from neuro.engine.queries import Queries, Query
    from neuro.features.purge.purger import Purger
    from neuro.native import Engine

_log = logging.getLogger("neuro.edge")

INTERVAL_S: Final = 0.5
"""The least time between two batches, which bounds the purges that clients can cause."""
BATCH_MAX: Final = 500
"""URLs per batch. The engine's budget keeps their size below that of the largest purge."""
PENDING_MAX: Final = 2 * BATCH_MAX
"""URLs that are kept without a quorum. By then, the purge lag makes nodes revalidate anyway."""


class ClusterInvalidation:
    """Background service that turns the engine's reports of changed URLs into purges."""

    def __init__(
        self, engine: Engine, queries: Queries, purger: Purger, has_peers: Callable[[], bool]
    ) -> None:
        self._control = engine.control
        self._purger = purger
        self._has_peers = has_peers
        self._pending: dict[Selector, None] = {}
        self._has_pending = asyncio.Event()
        self._batch_numbers = count(1)
        queries.register("invalidate", self._add)
        queries.register("invalidation-skipped", _log_skipped)

    async def run(self) -> None:
        """Send batches until canceled. A node without peers gets no reports."""
        while not self._has_peers():
            await sleep_until_tick(INTERVAL_S)
        self._begin_batch()
        now_s = asyncio.get_running_loop().time
        while True:
            await self._has_pending.wait()
            self._begin_batch()
            due_s = now_s() + INTERVAL_S
            batch = list(islice(self._pending, BATCH_MAX))
            for selector in batch:
                del self._pending[selector]
            if not await self._try_purge(batch):
                self._pending = dict.fromkeys([*self._pending, *batch][:PENDING_MAX])
            if not self._pending:
                self._has_pending.clear()
            await asyncio.sleep(due_s - now_s())

    def _begin_batch(self) -> None:
        """Make the engine report the URLs again that it has reported so far."""
        self._control(Control.SET_INVALIDATION_BATCH, number=next(self._batch_numbers))

    async def _try_purge(self, batch: list[Selector]) -> bool:
        try:
            await self._purger.purge_eventually(batch, actor=INVALIDATION_ACTOR)
        except (NeuroCacheError, OSError) as error:
            _log.debug("cluster invalidation failed", extra={"reason": str(error)})
            return type(error) is PurgeInvalid  # Repeating it would not help.
        return True

    def _add(self, query: Query) -> None:
        try:
            selector = parse_selector("url", url_of(query.payload).decode("latin-1"))
        except PurgeInvalid:
            return  # A Location header can name a URL that no request can have.
        if len(self._pending) < PENDING_MAX:
            self._pending[selector] = None
            self._has_pending.set()


def _log_skipped(query: Query) -> None:
    _log.warning(
        "too many unsafe requests to invalidate on other nodes",
        extra={
            "host": query.request.authority.decode("latin-1"),
            "fix": "purge changed pages explicitly, or rate limit the requests",
        },
    )
