"""Handles the engine's query whether an expired object may be served, by rule 5 of the package.

The site's watcher decides about pages, which in a cluster takes one round trip within the region.
The staleness budget decides about everything else. Without a reply, the client waits.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from neuro.engine.background_tasks import BackgroundTasks
from neuro.features.freshness.messages import Decision, ExpiredCopy
from neuro.features.freshness.stored_copies import find_copy
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.edge.service import EdgeService
    from neuro.engine.fetch_report import FetchReport
    from neuro.engine.queries import Query
    from neuro.features.freshness.watching.watchers import Watchers

_REPLIES: Final = {Decision.SERVE: b"checked", Decision.SERVE_OUTDATED: b"outdated"}


class StalenessBudget(Protocol):
    """The policy for the expired objects that no watcher vouches for."""

    def allows_stale(self, key: bytes) -> bool:
        """Whether the site's rules and the response allow serving an object after its TTL."""

    def covers(self, key: bytes, at_s: float) -> bool:
        """Whether it would pay for serving an object that has expired at this Unix time."""

    def decide(self, query: Query) -> None:
        """Reply to the query `serve-stale`."""

    def record_fetch(self, key: bytes, report: FetchReport) -> None:
        """Learn from a fetch of a primary key."""


class StaleServer(BackgroundTasks):
    """The handler of the query `serve-stale`. Its tasks wait for watchers on other nodes."""

    def __init__(
        self, edge: EdgeService, watchers: Watchers, on_served: Callable[[bytes], None]
    ) -> None:
        """`on_served` receives the key of each expired page that a watcher lets a client have."""
        super().__init__()
        self.budget: StalenessBudget | None = None
        self._on_served = on_served
        self._edge = edge
        self._watchers = watchers
        edge.queries.register("serve-stale", self._decide)

    def covers(self, key: bytes, at_s: float) -> bool:
        """Whether an object would be served after its TTL. A peer's decision is assumed."""
        decision = Decision.BUDGET
        if (found := self._find_watched(key, at_s, is_for_crawler=False)) is not None:
            decision = self._watchers.predict_decision(*found)
        if decision == Decision.BUDGET:
            return self.budget is not None and self.budget.covers(key, at_s)
        return decision == Decision.SERVE

    def _decide(self, query: Query) -> None:
        is_for_crawler, key = query.payload.startswith(b"1"), query.payload[1:]
        found = self._find_watched(key, self._edge.clock.wall_s(), is_for_crawler=is_for_crawler)
        if found is None:
            self._reply(query, Decision.BUDGET)
            return
        title, copy = found
        if (node := self._watchers.find_watcher(title)) is None:
            self._reply(query, self._watchers.decide_as_watcher(title, copy))
        else:
            self.spawn(self._decide_remotely(query, node, title, copy))

    async def _decide_remotely(
        self, query: Query, node: int, title: str, copy: ExpiredCopy
    ) -> None:
        self._reply(query, await self._watchers.relay.decide(node, title, copy))

    def _reply(self, query: Query, decision: Decision) -> None:
        if decision == Decision.BUDGET and self.budget is not None:
            self.budget.decide(query)
            return
        if decision in _REPLIES:
            self._on_served(query.request.key)
        query.reply(_REPLIES.get(decision, b""))

    def _find_watched(
        self, key: bytes, at_s: float, *, is_for_crawler: bool
    ) -> tuple[str, ExpiredCopy] | None:
        """Return the site and the description of a page about which a watcher may decide."""
        if not self._watchers.sites:
            return None
        if (copy := find_copy(self._edge.store.slab, key)) is None:
            return None
        title = self._edge.sites.find_title(split_key(copy.key).authority)
        if title not in self._watchers.sites or not self._allows_stale(title, key):
            return None
        return title, ExpiredCopy(copy.key, at_s - copy.born_s, copy.has_origin_ttl, is_for_crawler)

    def _allows_stale(self, title: str, key: bytes) -> bool:
        """Whether the site's rules allow it. Only a budget matches their paths."""
        if self.budget is not None:
            return self.budget.allows_stale(key)
        rules = self._watchers.sites[title].rules.config.stale
        return bool(rules) and all(rule.outdated_max for rule in rules)
