"""Decides when the background requests of a node's sites may be sent."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, field
from time import monotonic
from typing import TYPE_CHECKING

from neuro.features.freshness.budget import OriginBudget
from neuro.features.freshness.origin_load import OriginLoad
from neuro.features.freshness.queue import RequestQueue
from neuro.util.scaled_clock import get_time_scale
from neuro.util.service import Service

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from neuro.edge.sites.site import Site
    from neuro.features.freshness.messages import Exchange


@dataclass(slots=True)
class Origin:
    """The state that all sites with one origin share."""

    load: OriginLoad = field(default_factory=OriginLoad)
    checks: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(get_time_scale()))
    """Allows one check at a time, unless a benchmark replays a log faster."""


class Sender(Service):
    """The queue of each site, and the state of each origin."""

    def __init__(self) -> None:
        self._queues: dict[str, RequestQueue] = {}
        self._origins: dict[str, Origin] = {}

    def open_queue(self, site: Site) -> RequestQueue:
        """Return a site's queue, which is created if necessary."""
        title = site.rules.title
        if title not in self._queues:
            self._queues[title] = RequestQueue(OriginBudget(0, monotonic()))
        return self._queues[title]

    def open_origin(self, site: Site) -> Origin:
        """Return the state of a site's origin, which is created if necessary."""
        name = _name_origin(site)
        if name not in self._origins:
            self._origins[name] = Origin()
        return self._origins[name]

    def retain_sites(self, sites: Sequence[Site]) -> None:
        """Drop the state of all other sites and origins."""
        titles = {site.rules.title for site in sites}
        names = set(map(_name_origin, sites))
        self._queues = {title: each for title, each in self._queues.items() if title in titles}
        self._origins = {name: each for name, each in self._origins.items() if name in names}

    @contextlib.asynccontextmanager
    async def take_turn(self, site: Site) -> AsyncIterator[None]:
        """Wait until the origin is not paused and has no other check, and keep it that way."""
        origin = self.open_origin(site)
        async with origin.checks:
            while monotonic() < origin.load.paused_until_s:
                await asyncio.sleep(1)  # A hint may shorten the pause.
            yield

    def record_exchange(self, site: Site, exchange: Exchange) -> None:
        """Charge a background request to its site, and pause its origin if necessary."""
        self.open_queue(site).budget.charge(exchange.duration_s)
        load = self.open_origin(site).load
        load.record_response(exchange.status, exchange.retry_after_s, monotonic())


def _name_origin(site: Site) -> str:
    return next((each.url for each in site.rules.config.origins), site.rules.title)
