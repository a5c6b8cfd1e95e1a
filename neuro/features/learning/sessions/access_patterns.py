"""Publishes the page views of this node's sessions to the cluster, for fine-tuning GPT-2.

All of these privacy filters apply, although each would suffice for most sites:

- The engine marks the request as anonymous (zig/src/proxy/prediction/prefetch_training_flags.zig),
  and the response is cached.
- The URL shows no sign of secrets or personal data (`sensitive_urls`) and is not excluded.
- Several different clients requested the URL that day, which rules out personal links.
- The client ID is a keyed hash of a keyed hash of its network, and the key changes daily.
- Clients that behave like bots are excluded.

Sessions with a single page view are published too. Without them, the model would learn that every
first view is followed by a click, and would send too many pages.
"""

from __future__ import annotations

import secrets
from hashlib import blake2b
from time import monotonic
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.cluster.metadata.access_patterns import CLIENT_ID_BYTES, TICKS_PER_S, AccessPattern
from neuro.util.scaled_clock import to_real_s, to_traffic_s
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import run_in_slices, sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from neuro.cluster.metadata.access_patterns import Patterns
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.features.learning.status.prediction import PatternSampling
    from neuro.util.clock import Clock

PUBLISH_INTERVAL_S: Final = 30.0
"""The interval at which a node publishes a batch of client sessions to the cluster, as training
data. It limits each node to 8 MB of Raft log per hour.
"""
VIEWS_MAX: Final = 1_000
"""The most page views that a node publishes to the cluster in one batch of training data. If it has
more, it publishes those of a sample of its clients.
"""
SESSION_VIEWS_MAX: Final = 64
"""Once this many page views of a client's session have been published as training data, the rest of
the session is left out.
"""
CLIENTS_MIN: Final = 3
"""How many different clients must have requested a URL before it may appear in the sessions that
are published to the cluster as training data.

Two would not rule out a personal link, which is opened by its recipient and perhaps by a bot.
"""
EARLY_VIEWS_MIN: Final = 200
EARLY_AGE_S: Final = 20
"""Client sessions are normally published as training data once they end. These two constants say
when they are published earlier, so that training need not wait.

The sessions must be at least `EARLY_AGE_S` old, which gives the bot filters time to apply.
Together, they must have at least `EARLY_VIEWS_MIN` unpublished page views.
"""
_KEPT_SHARE_MIN: Final = 0.25
_DAY_S: Final = 86_400
_SAMPLE_STEPS: Final = 1 << 16


class Pseudonyms:
    """Makes the IDs under which clients appear in the data that is sent to other nodes.

    An ID is a keyed hash of the client's address. The key changes daily, so a client cannot be
    followed from one day to the next.
    """

    def __init__(self) -> None:
        self._secret = b""
        self._day_ends_s = 0.0

    def make(self, client: int) -> bytes:
        """Return today's pseudonym of a client, given the engine's hash of its IP address."""
        now_s = monotonic()
        if now_s >= self._day_ends_s:
            self._secret = secrets.token_bytes(32)
            self._day_ends_s = now_s + _DAY_S
        return blake2b(client.to_bytes(8), key=self._secret, digest_size=CLIENT_ID_BYTES).digest()


class PatternPublisher(Service):
    """Background service that anonymizes this node's client sessions, and publishes them to the
    cluster as training data for the next-page model.
    """

    def __init__(
        self,
        navigation: native.Navigation,
        patterns: Patterns,
        cpu: CpuBudget,
        clock: Clock,
    ) -> None:
        self._navigation = navigation
        self._patterns = patterns
        self._cpu = cpu
        self._clock = clock
        self._pseudonyms = Pseudonyms()
        self._share = 1.0
        self._kept_share = 1.0  # Of the last batch's sample, after the privacy filters.
        self._published_count = 0
        self._excluded = {"bot": 0, "rare": 0, "short": 0}
        navigation.keeps_ended = True

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._run):
            yield

    def stats(self) -> PatternSampling:
        """Return how many client sessions were published as training data or excluded, and the
        fraction of the clients that the last batch has sampled.
        """
        return {
            "sampled": self._share,
            "clients": self._navigation.session_count,
            "published": self._published_count,
            "excluded": dict(self._excluded),
        }

    async def collect(self, now_s: float) -> list[AccessPattern]:
        """Return the anonymized client sessions that are ready to be published as training data.
        Each page view is returned only once.
        """
        patterns: list[AccessPattern] = []
        await run_in_slices(self._collect_in_steps(now_s, patterns), self._cpu)
        self._published_count += len(patterns)
        return patterns

    def _collect_in_steps(self, now_s: float, patterns: list[AccessPattern]) -> Iterator[None]:
        while self._navigation.end_sessions(now_s):
            yield
        ended = self._navigation.pop_ended_sessions()
        due = [session for session in ended if _count_waiting(session)]
        due_views = sum(map(_count_waiting, due))

        early_before_s = to_traffic_s(now_s) - EARLY_AGE_S
        early = []
        early_views = 0
        for session in self._navigation.list_sessions():
            count = _count_waiting(session) if session.first_s <= early_before_s else 0
            if count:
                early.append(session)
                early_views += count
            yield
        if early_views >= EARLY_VIEWS_MIN:
            due += early
            due_views += early_views

        self._share = min(1.0, VIEWS_MAX / max(1, due_views * self._kept_share))
        yield from self._sample_in_steps(due, patterns)

    def _sample_in_steps(
        self, sessions: list[native.Session], patterns: list[AccessPattern]
    ) -> Iterator[None]:
        """Anonymize a sample of the client sessions, and append them to `patterns` for publishing.

        All sessions are marked as published, so those outside the sample are not considered again.
        """
        sampled_views = kept_views = 0
        for session in sessions:
            is_sampled = session.client % _SAMPLE_STEPS < self._share * _SAMPLE_STEPS
            if not session.is_human:
                self._excluded["bot"] += 1
            elif is_sampled and kept_views < VIEWS_MAX:
                sampled_views += _count_waiting(session)
                pattern = self._filter_session(session)
                if pattern is not None:
                    patterns.append(pattern)
                    kept_views += len(pattern.urls)
            session.published_count = session.view_count
            yield
        if sampled_views:
            self._kept_share = max(_KEPT_SHARE_MIN, kept_views / sampled_views)

    async def _run(self) -> None:
        while True:
            await sleep_until_tick(max(1.0, to_real_s(PUBLISH_INTERVAL_S)))
            patterns = await self.collect(self._clock.wall_ms() / 1_000)
            self._patterns.share(patterns)

    def _filter_session(self, session: native.Session) -> AccessPattern | None:
        """Convert the unpublished page views of a session to an anonymized record for the cluster.

        URLs that too few clients have requested are left out, since they may be private. Returns
        None if no view remains.
        """
        urls: list[bytes] = []
        times_s: list[float] = []
        for url, at_s in self._navigation.list_views(session, session.published_count):
            if url is None or url.daily_clients < CLIENTS_MIN:
                self._excluded["rare"] += 1
            elif not urls or url.key != urls[-1]:
                urls.append(url.key)
                times_s.append(max(at_s, times_s[-1]) if times_s else at_s)
        if not urls:
            self._excluded["short"] += 1
            return None
        started_s = int(times_s[0])
        ticks = tuple(int((at_s - started_s) * TICKS_PER_S) for at_s in times_s)
        return AccessPattern(self._pseudonyms.make(session.client), started_s, tuple(urls), ticks)


def _count_waiting(session: native.Session) -> int:
    """Return how many page views of a client's session have yet to be published to the cluster as
    training data.
    """
    if not session.view_count or session.is_remote or session.published_count >= SESSION_VIEWS_MAX:
        return 0
    if not session.is_human:  # A bot is due only once, to be counted as excluded.
        return 0 if session.published_count else 1
    return min(SESSION_VIEWS_MAX, session.view_count - session.published_count)
