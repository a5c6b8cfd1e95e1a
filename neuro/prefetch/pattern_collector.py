"""Where clients go next, as this node's access events tell it, for all nodes to learn from.

Owns the pace, how many clients are looked at, and the day's secret. Never what may be kept of them
(neuro.prefetch.sessionizer), and never a hit's time: the engine writes 64 bytes into a ring, and
drops them when nobody takes them in time.

Sampling is by client, so that whoever is looked at is seen whole: under load there are fewer
clients, not sessions with holes in them.
"""

from __future__ import annotations

import asyncio
import secrets
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from neuro import native
from neuro.engine.access_events import RECORD
from neuro.prefetch.sessionizer import REASONS, Visit, VisitCollector, VisitLimits
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from neuro.clock import Clock
    from neuro.cluster.metadata.access_patterns import Patterns
    from neuro.engine.access_events import AccessFeed
    from neuro.storage import ObjectStore

TURN_S: Final = 1.0
VISITS_MAX: Final = 2_000
"""Looked at in a turn: a few milliseconds of the event loop, once a second."""
CLIENT_VISITS_MAX: Final = 64
"""Of one client in a tenth of a second: a page with much on it, and no flood."""
TELL_S: Final = 60.0
"""One batch a minute at most: no more than 4 MB of log an hour for each node."""
DAY_S: Final = 24 * 3_600.0
SHARE_ALL: Final = 1 << 32
SHARE_MIN: Final = SHARE_ALL >> 16
_US_PER_MS: Final = 1_000


@dataclass(frozen=True, slots=True)
class VisitSettings:
    """Who is looked at, and what is told."""

    limits: VisitLimits = field(default_factory=VisitLimits)
    sample_percent: int = 100  # a small site needs all of them to learn anything
    with_cookies: bool = False


class ClientShare:
    """How many clients are looked at: all of them while there is time, whole ones under load."""

    def __init__(self, share_max: int, *, with_cookies: bool) -> None:
        self._share_max = share_max
        self._with_cookies = with_cookies
        self._seed = 0
        self.share = share_max
        """Of SHARE_ALL."""

    def draw(self) -> None:
        """From now on others are left out."""
        self._seed = secrets.randbits(64)

    def pick(self, block: bytes) -> bytes:
        """The access records that count, of the clients that are looked at."""
        return native.pick_visits(
            block, self._seed, self.share, CLIENT_VISITS_MAX, self._with_cookies
        )

    def adapt(self, count: int, count_max: int, *, has_overflowed: bool) -> None:
        """Half of the clients when there were too many visits, and back when there is ample room.

        Those who stay in a smaller share were in the larger one, so nobody is seen in pieces.
        """
        if has_overflowed:
            self.share = max(self.share // 2, SHARE_MIN)
        elif count < count_max // 8:
            self.share = min(self.share + self.share // 64, self._share_max)


class VisitWatch:
    """One node's part in the shared patterns; `start` once, then `stop`."""

    def __init__(
        self,
        settings: VisitSettings,
        feed: AccessFeed,
        store: ObjectStore,
        patterns: Patterns,
        clock: Clock,
    ) -> None:
        self._settings = settings
        self._feed = feed
        self._patterns = patterns
        self._clock = clock
        self._share = ClientShare(
            SHARE_ALL * settings.sample_percent // 100, with_cookies=settings.with_cookies
        )
        self.collector = VisitCollector(settings.limits, store.find_key)
        self._task: asyncio.Task[None] | None = None
        self.visits = 0
        self.told = 0

    def start(self) -> None:
        """Begins to look."""
        self._task = keep_running(self._run, "record accesses")

    async def stop(self) -> None:
        """Ends; sessions in progress are forgotten. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    def stats(self) -> dict[str, Any]:
        """Counters, and the share of clients that is looked at now."""
        return {
            "sampled": self._share.share / SHARE_ALL,
            "clients": self.collector.session_count,
            "visits": self.visits,
            "published": self.told,
            "excluded": {reason: self.collector.left_out[reason] for reason in REASONS},
        }

    async def _run(self) -> None:
        settings = self._settings
        tell_s = min(TELL_S, settings.limits.gap_ms / 1_000)
        loop = asyncio.get_running_loop()
        day_ends_s = tell_due_s = loop.time()
        subscription = self._feed.subscribe(VISITS_MAX, self._share.pick)
        dropped = 0
        try:
            while True:
                if loop.time() >= day_ends_s:
                    day_ends_s += DAY_S
                    self._share.draw()
                    self.collector.begin_day(secrets.token_bytes(32))
                records = subscription.poll(VISITS_MAX)
                self._take(records)
                self._share.adapt(
                    len(records) // RECORD.size,
                    VISITS_MAX,
                    has_overflowed=subscription.dropped > dropped,
                )
                dropped = subscription.dropped
                if loop.time() >= tell_due_s:
                    tell_due_s = loop.time() + tell_s
                    found = self.collector.finish(self._clock.wall_ms())
                    self.told += len(found)
                    self._patterns.share(found)
                await asyncio.sleep(min(TURN_S, tell_s))
        finally:
            self._feed.unsubscribe(subscription)

    def _take(self, records: bytes) -> None:
        for row in RECORD.iter_unpack(records):
            time_us, page, client, _, handle, duration_us, *_ = row
            at_ms = (time_us - duration_us) // _US_PER_MS
            self.collector.take(Visit(at_ms, client, page, handle))
        self.visits += len(records) // RECORD.size
