"""Advances a site's cutoff on all nodes if one of its invalidations may be lost.

That is the case if write requests exceed their budget, an outbox overflows or cannot be read, a
response invalidates a cache group, or a node ends with a write marker. The cutoff then makes every
node revalidate the site's responses (neuro.edge.site_cutoffs).

In a cluster, a soft purge carries the cutoff, so it reaches the nodes that are down, and peers
apply it before they share a copy.

Any client can exceed a budget, so these cutoffs are rate limited. One follows when the losses
pause, as at the end of a bulk edit, or else after `WAIT_S_MAX`.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

from neuro.abi import topics
from neuro.abi.records import IncompleteCause
from neuro.engine.cache.purge_rule import Selector, SelectorKind
from neuro.features.purge.outbox import Outbox
from neuro.util.bounded_table import BoundedTable
from neuro.util.key_parts import split_key
from neuro.util.service import Service, run_tasks
from neuro.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Sequence
    from pathlib import Path

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.cache.purge_rule import Purge
    from neuro.engine.queries import Query
    from neuro.features.purge.purger import Purger

_log = logging.getLogger("neuro.edge")

LOSS_ACTOR: Final = "lost invalidations"
CRASH_ACTOR: Final = "abandoned write marker"
"""The requesters of the purges that advance a cutoff. Only the first has a rate limit."""
_ACTORS: Final = (LOSS_ACTOR, CRASH_ACTOR)
PAUSE_S: Final = 2.0
"""The engine reports a site's losses once per second, so they have ended after this long."""
WAIT_S_MAX: Final = 60.0
BURST: Final = 5
INTERVAL_S: Final = 300.0
"""A site has `BURST` cutoffs without a delay, and then one per this interval."""
APPLIED_KEPT: Final = 1_024
"""More than the purges that a node applies in one batch."""
ALL_SITES: Final = Selector(SelectorKind.ALL, b"")


def select_site(table: SiteTable, authority: bytes) -> Selector:
    """Return the selector that stands for the site of a host, or `ALL_SITES` if that is unknown."""
    host = table.find_first_host(authority)
    return Selector(SelectorKind.HOST, host.encode("ascii")) if host else ALL_SITES


def _may_advance_cutoffs(purge: Purge) -> bool:
    """Whether a purge stands for lost invalidations.

    That includes a purge by tag. A shield removes the tags from its responses, so such a purge
    cannot find their copies.
    """
    has_tag = any(each.kind is SelectorKind.TAG for each in purge.selectors)
    return has_tag or purge.actor in _ACTORS


def _list_cut_off_sites(purges: Iterable[Purge], table: SiteTable) -> Iterator[str]:
    """Yield the names of the sites whose cutoffs advance because of these purges."""
    for purge in purges:
        if purge.actor in _ACTORS:
            yield from _list_titles(purge.selectors, table)
        else:
            yield from table.shielded_titles


def _list_titles(selectors: Collection[Selector], table: SiteTable) -> Iterable[str]:
    if ALL_SITES in selectors:
        return table.titles
    return (table.find_title(each.text) for each in selectors)


@dataclass(slots=True)
class _Losses:
    """One site's losses. Times are on the clock of the event loop."""

    first_s: float = -inf
    """The time of the first loss that no cutoff covers yet."""
    last_s: float = -inf
    cutoffs: TokenBucket = field(
        default_factory=lambda: TokenBucket(1 / INTERVAL_S, debt_s_max=BURST * INTERVAL_S)
    )

    def is_due(self, now_s: float) -> bool:
        has_token = self.cutoffs.compute_debt_s(now_s) <= (BURST - 1) * INTERVAL_S
        return has_token and now_s >= min(self.last_s + PAUSE_S, self.first_s + WAIT_S_MAX)


class LostInvalidations(Service):
    """Service that turns losses into cutoffs. After its exit, it saves them for the next start."""

    def __init__(
        self, edge: EdgeService, purger: Purger, control: Control | None, data_dir: Path
    ) -> None:
        self._edge = edge
        self._purger = purger
        self._control = control
        self._sites: dict[Selector, _Losses] = {}
        self._for_next_start: set[Selector] = set()
        self._applied: BoundedTable[int, None] = BoundedTable(APPLIED_KEPT)  # By hash.
        self._has_exited = False
        self._now_s = asyncio.get_running_loop().time
        self.outbox = Outbox(data_dir, "lost", self.report_purge)
        edge.queries.register(topics.INVALIDATION_INCOMPLETE, self._handle_report)

    async def _lifespan(self) -> AsyncIterator[None]:
        send = partial(self.outbox.send, self._commit, idle_s=PAUSE_S, is_due=self._is_due)
        async with run_tasks(send):
            yield
        self._has_exited = True

    def report(self, authority: bytes, cause: str) -> None:
        """Record that an invalidation of the site of a host may be lost."""
        site = select_site(self._edge.sites, authority)
        losses = self._sites.setdefault(site, _Losses())
        losses.last_s = self._now_s()
        if not self.outbox.is_pending(site, LOSS_ACTOR):
            losses.first_s = losses.last_s
            _log_loss(site, cause)
        self.outbox.add(site, LOSS_ACTOR)

    def report_purge(self, selector: Selector | None, cause: str) -> None:
        """Record that a purge is lost. None stands for any number of unknown ones."""
        if selector is None or selector.kind not in (SelectorKind.URL, SelectorKind.PREFIX):
            self.report(b"", cause)
        else:
            self.report(split_key(selector.text).authority, cause)

    async def resolve_crash(self, sites: Sequence[Selector]) -> None:
        """Advance the cutoffs of a write marker's sites. Raises as `Purger.commit` does."""
        await self._advance(sites, CRASH_ACTOR)
        for site in sites:
            _log_loss(site, "a node has ended after a write request")

    async def save_for_next_start(self, sites: Iterable[Selector]) -> None:
        """Durably queue cutoffs that only the next process commits, unless they are withdrawn."""
        for site in sites:
            if not self.outbox.is_pending(site, CRASH_ACTOR):
                self._for_next_start.add(site)
                self.outbox.add(site, CRASH_ACTOR)
        await self.outbox.save()

    def withdraw_saved(self) -> None:
        """Drop the cutoffs of `save_for_next_start`."""
        while self._for_next_start:
            self.outbox.remove(self._for_next_start.pop(), CRASH_ACTOR)

    async def flush(self) -> None:
        """Advance the cutoffs that the rate limit delays, because this process is ending."""
        await self.outbox.flush(self._advance)

    async def apply(self, purges: Iterable[Purge]) -> None:
        """Advance the cutoffs for purges that this node is about to log."""
        # A node whose disk fails repeats the cluster's purges, which have sequence numbers.
        relevant = filter(_may_advance_cutoffs, purges)
        new = [each for each in relevant if hash(each) not in self._applied]
        for purge in new:
            if purge.sequence:
                self._applied[hash(purge)] = None
            # The recent cutoffs of all nodes count toward one rate limit.
            if purge.actor == LOSS_ACTOR and self._edge.clock.wall_s() < purge.at_s + INTERVAL_S:
                self._charge(purge.selectors)
        if new:
            await self._edge.cutoffs.advance(partial(_list_cut_off_sites, new))

    @property
    def _is_alone(self) -> bool:
        return self._control is None or not self._control.has_had_peers

    def _handle_report(self, query: Query[IncompleteCause]) -> None:
        authority = query.request.authority
        if query.payload == IncompleteCause.RATE_LIMIT:
            self.report(authority, "too many write requests")
        elif not self._knows_all_groups(authority):
            self.report(authority, "cache group invalidated")

    def _knows_all_groups(self, authority: bytes) -> bool:
        """Whether the engine's index of cache groups has all of a site's current responses.

        It lacks those of other nodes and of the next process, and those from before the start until
        they are revalidated.
        """
        has_cutoff = select_site(self._edge.sites, authority) in self._sites
        is_restored = self._edge.store.restore_status().previous != "none"
        return self._is_alone and not self._has_exited and (has_cutoff or not is_restored)

    def _is_due(self, site: Selector) -> bool:
        if site in self._for_next_start:
            return False
        now_s = self._now_s()
        # A site is unknown if the previous process has reported it.
        return self._sites.setdefault(site, _Losses(now_s, now_s)).is_due(now_s)

    async def _commit(self, sites: Sequence[Selector], actor: str) -> None:
        started_s = self._now_s()
        await self._advance(sites, actor)
        for site in sites:
            losses = self._sites[site]
            losses.first_s = started_s
            if losses.last_s + PAUSE_S > started_s:  # Unreported losses may follow the cutoff.
                self.outbox.add(site, actor)

    async def _advance(self, sites: Sequence[Selector], actor: str) -> None:
        if self._is_alone:  # Unlike a purge, this works on a full disk.
            self._charge(sites)
            await self._edge.cutoffs.advance(partial(_list_titles, sites))
        else:
            await self._purger.commit(sites, is_soft=True, actor=actor)

    def _charge(self, sites: Iterable[Selector]) -> None:
        for site in sites:
            self._sites.setdefault(site, _Losses()).cutoffs.charge(1, self._now_s())


def _log_loss(site: Selector, cause: str) -> None:
    fields = {"host": site.text.decode("ascii") or "*", "reason": cause}
    _log.warning("invalidations may be lost, revalidating the site", extra=fields)
