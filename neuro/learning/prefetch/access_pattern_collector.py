"""Samples this node's access records and publishes access patterns to the cluster.

`sessionizer` decides what may be published. Collection never delays a hit: the engine writes
64-byte records into a ring and drops them if they are not read in time. Sampling is per client, so
load reduces the number of sessions instead of leaving gaps in them.
"""

from __future__ import annotations

import asyncio
import secrets
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.engine.access_log_feed import RECORD
from neuro.engine.work_budget import SHARE_ALL, WorkBudget
from neuro.learning.prefetch.sessionizer import GAP_MS, REASONS, Access, Sessionizer, SessionLimits
from neuro.util.tasks import keep_running, sleep_until_tick

if TYPE_CHECKING:
    from neuro.cluster.metadata.access_patterns import Patterns
    from neuro.engine.access_log_feed import AccessFeed
    from neuro.engine.storage import ObjectStore
    from neuro.telemetry.schemas.prediction import PatternSampling
    from neuro.util.clock import Clock

TICK_S: Final = 1.0
RECORDS_MAX: Final = 2_000
"""Records processed per tick during a burst, which take about 20 ms."""
CLIENT_RECORDS_MAX: Final = 64
"""Records per client and block: enough for a large page, but not for a flood."""
PUBLISH_INTERVAL_S: Final = 30.0
"""Interval between published batches, which limits each node to 8 MB of Raft log per hour."""
DAY_S: Final = 24 * 3_600.0
_US_PER_MS: Final = 1_000


@dataclass(frozen=True, slots=True)
class PatternSettings:
    """Sampling and privacy settings for access pattern collection."""

    limits: SessionLimits = field(default_factory=SessionLimits)
    sample_percent: int = 100  # A small site needs every client to learn anything.
    with_cookies: bool = False


class ClientSampler:
    """Sampler that selects all access records of as many clients as a budget allows.

    A smaller sample is a subset of a larger one, so the remaining sessions have no gaps.
    """

    def __init__(self, budget: WorkBudget, share_max: float = 1, *, with_cookies: bool) -> None:
        self._budget = budget
        self._share_max = share_max
        self._with_cookies = with_cookies
        self._seed = 0

    @property
    def share(self) -> float:
        """The sampled fraction of clients."""
        return self._share_max * self._budget.share

    def reseed(self) -> None:
        """Choose a new random seed, so that a different set of clients is sampled."""
        self._seed = secrets.randbits(64)

    def pick(self, block: bytes, records_max: int = RECORDS_MAX) -> bytes:
        """Return up to `records_max` eligible access records of the sampled clients in a block."""
        quota = self._budget.get_client_quota(CLIENT_RECORDS_MAX)
        share = int(self.share * SHARE_ALL)
        picked = native.pick_visits(block, self._seed, share, quota, self._with_cookies)
        count = self._budget.take(min(records_max, len(picked) // RECORD.size))
        return picked[: count * RECORD.size]


class PatternCollector:
    """Background service that turns access records into access patterns for the cluster."""

    def __init__(
        self,
        settings: PatternSettings,
        feed: AccessFeed,
        store: ObjectStore,
        patterns: Patterns,
        clock: Clock,
    ) -> None:
        self._settings = settings
        self._feed = feed
        self._patterns = patterns
        self._clock = clock
        self._sampler = ClientSampler(
            feed.add_budget(WorkBudget("patterns")),
            settings.sample_percent / 100,
            with_cookies=settings.with_cookies,
        )
        self.sessionizer = Sessionizer(settings.limits, store.find_key)
        self._task: asyncio.Task[None] | None = None
        self.access_count = 0
        self.published_count = 0

    def start(self) -> None:
        """Start collecting access patterns in a background task."""
        self._task = keep_running(self._run, "record accesses")

    async def stop(self) -> None:
        """Stop collecting, and discard unfinished sessions. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    def stats(self) -> PatternSampling:
        """Return the collection counters and the sampled fraction of clients."""
        return {
            "sampled": self._sampler.share,
            "clients": self.sessionizer.session_count,
            "requests": self.access_count,
            "published": self.published_count,
            "excluded": {reason: self.sessionizer.excluded_counts[reason] for reason in REASONS},
        }

    async def _run(self) -> None:
        settings = self._settings
        publish_interval_s = max(TICK_S, PUBLISH_INTERVAL_S * settings.limits.gap_ms / GAP_MS)
        loop = asyncio.get_running_loop()
        day_ends_s = publish_due_s = loop.time()
        subscription = self._feed.subscribe(RECORDS_MAX, self._sampler.pick, with_page_views=True)
        try:
            while True:
                if loop.time() >= day_ends_s:
                    day_ends_s += DAY_S
                    self._sampler.reseed()
                    self.sessionizer.begin_day(secrets.token_bytes(32))
                self._process(subscription.poll(RECORDS_MAX))
                if loop.time() >= publish_due_s:
                    publish_due_s = loop.time() + publish_interval_s
                    found = self.sessionizer.finish(self._clock.wall_ms())
                    self.published_count += len(found)
                    self._patterns.share(found)
                await sleep_until_tick(min(TICK_S, publish_interval_s))
        finally:
            self._feed.unsubscribe(subscription)

    def _process(self, records: bytes) -> None:
        for row in RECORD.iter_unpack(records):
            time_us, page, client, _, handle, duration_us, *_ = row
            at_ms = (time_us - duration_us) // _US_PER_MS
            self.sessionizer.add(Access(at_ms, client, page, handle))
        self.access_count += len(records) // RECORD.size
