"""Purges changed URLs on the other nodes, in batches for which no request waits.

There are two causes, each with its own outbox:

- An unsafe request has changed a URL (RFC 9111 section 4.4). The engine invalidates its own cache
  before the client gets the response, and then reports the URLs within a budget
  (zig/src/fetch/peers/invalidations.zig).
- A check has replaced or removed a page on one node, which keeps its copy.

The batches of all nodes share their log entries.
"""

from __future__ import annotations

import logging
from itertools import count
from typing import TYPE_CHECKING, Final

from neuro.abi import calls, topics
from neuro.engine.cache.key import url_of
from neuro.engine.cache.purge_rule import (
    INVALIDATION_ACTOR,
    PurgeInvalid,
    make_replacement_actor,
    parse_selector,
)
from neuro.features.purge.outbox import INTERVAL_S, Outbox
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence
    from pathlib import Path

    from neuro.engine.cache.purge_rule import Selector
    from neuro.engine.queries import Queries, Query
    from neuro.features.purge.purger import Purger
    from neuro.native import Engine

_log = logging.getLogger("neuro.edge")

PENDING_MAX: Final = 1_000
"""URLs of unsafe requests that are kept without a quorum. Nodes soon revalidate anyway."""


class ClusterInvalidation(Service):
    """Background service that turns changed URLs into purges."""

    def __init__(
        self,
        engine: Engine,
        queries: Queries,
        purger: Purger,
        has_peers: Callable[[], bool],
        data_dir: Path,
    ) -> None:
        self._engine = engine
        self._purger = purger
        self._has_peers = has_peers
        self._invalidated = Outbox(data_dir, "invalidated", PENDING_MAX)
        self._replaced = Outbox(data_dir, "replaced")
        self._batch_numbers = count(1)
        self.request_services = (self._invalidated, self._replaced)
        queries.register(topics.INVALIDATE, self._add_invalidated)
        queries.register(topics.INVALIDATION_SKIPPED, _log_skipped)

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._send_invalidated, self._send_replaced):
            yield

    def replace_copies(self, key: bytes, exempt_node: int) -> None:
        """Queue a purge of a key's URL on all nodes except `exempt_node`."""
        if self._has_peers():
            _add_url(self._replaced, key, make_replacement_actor(exempt_node))

    def _add_invalidated(self, query: Query[bytes]) -> None:
        _add_url(self._invalidated, query.payload, INVALIDATION_ACTOR)

    async def _send_invalidated(self) -> None:
        await self._wait_for_peers()
        self._begin_batch()  # The engine reports nothing before this.
        await self._invalidated.send(self._commit_invalidated)

    async def _send_replaced(self) -> None:
        await self._wait_for_peers()
        await self._replaced.send(self._commit)

    async def _wait_for_peers(self) -> None:
        while not self._has_peers():
            await sleep_until_tick(INTERVAL_S)

    async def _commit_invalidated(self, selectors: Sequence[Selector], actor: str) -> None:
        self._begin_batch()
        await self._commit(selectors, actor)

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


def _log_skipped(query: Query[None]) -> None:
    _log.warning(
        "too many unsafe requests to invalidate on other nodes",
        extra={
            "host": query.request.authority.decode("latin-1"),
            "fix": "purge changed pages explicitly, or rate limit the requests",
        },
    )
