"""The predictor of a node in a thread of its own: visits in, candidates out.

Owns that thread, how many clients are looked at, and the key under which they are known, which is
drawn anew every day. Never on a request's path: the engine's records are read a quarter of a second
later, and dropped when there are too many. The thread rests as long as it works, so that the event
loop never waits for the interpreter, and never interrupts the engine's threads, which answer hits.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import time
from collections import Counter, OrderedDict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro import native
from neuro.engine.access_events import RECORD
from neuro.prefetch.pattern_collector import ClientShare
from neuro.prefetch.predictors.model_predictor import ModelInUse
from neuro.prefetch.predictors.model_store import ModelFolder
from neuro.prefetch.predictors.predictor import CANDIDATES_MAX, Predictor, PredictorOptions
from neuro.prefetch.url_tracker import Pages

if TYPE_CHECKING:
    from neuro.engine.access_events import AccessFeed
    from neuro.engine.settings import PredictionSettings
    from neuro.native import Slab
    from neuro.prefetch.predictors.predictor import Candidate

VISITS_MAX: Final = 128
"""Looked at in a turn of the prediction: 512 a second, some 4 % of a core. Of busier sites fewer
clients are looked at, each of them whole; what many ask for is renewed without this."""
SLICE: Final = 8
"""Visits before the thread rests: less than half a millisecond."""
REST_S: Final = 0.0005
ADDRESS_BYTES: Final = 16
DAY_S: Final = 24 * 3_600.0
LEARN_S: Final = 1.0
"""Between lessons of the networks."""
LESSONS_MAX: Final = 8
"""In a row, of two milliseconds each. The thread rests after each: a hit that has to wait for a
core waits for one of them, not for all."""
LESSON_REST_S: Final = 0.002
REPORT_S: Final = 5.0
HORIZON_S_MIN: Final = 2.0
"""Of what lives shorter nothing fetched ahead is there in time."""
HORIZON_STEP: Final = 0.02
"""By which a visit moves it: it follows a site within some hundred."""
HORIZON_WEIGHT_MIN: Final = 0.01
"""However long something lives: a site whose pages live longer than before is followed, too."""
HORIZON_WEIGHT_MAX: Final = 4.0
_FATES: Final = ("learned", "cookie", "bot", "ineligible", "not_stored", "private_url", "too_many")
_US_PER_S: Final = 1_000_000
PAGES_MAX: Final = 4_096
"""With their ways about 5 MB; the longest unvisited goes."""
WAYS_MAX: Final = 6
"""From each page; of more the least used goes."""
VOTERS_MAX: Final = 8
WAY_CLIENTS_MAX: Final = 8_192
WAY_GAP_S: Final = 30 * 60
"""Of silence, after which a client begins anew; as in neuro.prefetch.predictors."""
WAY_COUNT_MAX: Final = 64
"""Then all ways of a page are halved: what visitors do changes."""


class Visit(NamedTuple):
    """One request, as the predictor is told of it."""

    client: int
    url: str
    at_s: float
    size_bytes: int
    is_document: bool


class Forecast:
    """What clients will ask for; `close` once."""

    def __init__(self, settings: PredictionSettings, feed: AccessFeed, slab: Slab) -> None:
        self._slab = slab
        self.pages = Pages(slab, settings.patterns.exclude or ())
        self.ways = Ways()
        self._successors: list[Visit] = []
        self.horizon_s = self._horizon_s_max = settings.horizon_s
        self._pace = settings.config.time_scale
        self._feed = feed
        self._share = ClientShare(1 << 32, with_cookies=settings.patterns.cookies)
        self._with_cookies = settings.patterns.cookies
        self._requests = Counter[str]()
        self._subscription = feed.subscribe(VISITS_MAX, self._pick)
        self._dropped = 0
        self._secret = b""
        self._day_ends_s = 0.0
        self._thread = ThreadPoolExecutor(
            1, thread_name_prefix="predict", initializer=_wait_for_turns
        )
        self._predictor: Predictor | None = None
        self._trained = ModelInUse(ModelFolder(settings.models)) if settings.models else None
        self._learn_due_s = self._report_due_s = 0.0
        self.report: dict[str, Any] = {"evaluated": 0, "experts": []}

    async def take_turn(self) -> list[tuple[int, Candidate]]:
        """Learns from what came since the last turn; what may follow, with the client behind it."""
        now_s = time.monotonic()
        if now_s >= self._day_ends_s:
            self._day_ends_s = now_s + DAY_S
            self._secret = secrets.token_bytes(32)
            self._share.draw()
        records = self._subscription.poll(VISITS_MAX)
        has_overflowed = self._subscription.dropped > self._dropped
        self._dropped = self._subscription.dropped
        self._share.adapt(len(records) // RECORD.size, VISITS_MAX, has_overflowed=has_overflowed)
        visits = list[Visit]()
        for index, row in enumerate(RECORD.iter_unpack(records), 1):
            visit = self._read(row)
            self._requests["private_url" if visit is None else "learned"] += 1
            if visit is not None:
                visits.append(visit)
            if index % SLICE == 0:
                await asyncio.sleep(0)  # a page that is new is read: up to a millisecond
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._work, visits)

    def take_successors(self) -> list[Visit]:
        """What follows the visits of the last turn by its name, each in the place of their URL."""
        found, self._successors = self._successors, []
        return found

    def count_requests(self) -> dict[str, int]:
        """How many were `learned` from since the start, and why not the others."""
        counts = {name: self._requests[name] for name in _FATES}
        counts["too_many"] += self._subscription.dropped
        return counts

    async def find_followers(self, url: str) -> list[dict[str, Any]]:
        """Where visitors went from a URL, the most frequent first."""

        def find() -> list[dict[str, Any]]:
            return [each._asdict() for each in self._get().followers(url)]

        return await asyncio.get_running_loop().run_in_executor(self._thread, find)

    async def forget_urls(self, prefix: str) -> int:
        """Forgets URLs that begin so, and all that is known of them; how many there were."""
        self.pages.forget(prefix)
        self.ways.forget(prefix)
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._thread, lambda: self._get().forget_urls(prefix))

    async def forget_client(self, packed: bytes) -> bool:
        """Forgets the visit of an address; whether there was one. What it has taught others stays:
        nothing there says who it was."""
        # As the engine names a client in its records: see Address.hash of zig/src/net/remote_address.zig.
        is_short = len(packed) < ADDRESS_BYTES
        named = self._slab.hash(packed.ljust(ADDRESS_BYTES, b"\0") if is_short else packed[:8])[0]
        number = self._number(named)
        self.ways.forget_client(number)
        self.pages.sequences.forget_client(number)

        def forget() -> bool:
            expert = None if self._trained is None else self._trained.expert
            was_known = expert is not None and expert.forget_client(number)
            return self._get().forget_client(number) or was_known

        return await asyncio.get_running_loop().run_in_executor(self._thread, forget)

    def close(self) -> None:
        """Ends the thread with what it does now. Idempotent."""
        self._feed.unsubscribe(self._subscription)
        self._thread.shutdown(wait=True, cancel_futures=True)

    # ------------------------------------------------------------- helpers

    def _pick(self, block: bytes) -> bytes:
        counts, picked = native.count_visits(block, self._with_cookies), self._share.pick(block)
        counts["too_many"] = counts.pop("visit") - len(picked) // RECORD.size
        self._requests.update(counts)
        return picked

    def _read(self, row: tuple[Any, ...]) -> Visit | None:
        time_us, page_hash, address, _, handle, *_ = row
        number = self._number(address)
        page = self.pages.find(page_hash, handle, number)
        if page is None:
            return None
        self._follow_lifetime(page.lifetime_s * self._pace)
        now_s = time_us / _US_PER_S * self._pace
        if page.is_document:
            self.ways.note(number, page.url, now_s)
        visit = Visit(number, page.url, now_s, page.size_bytes, page.is_document)
        if successor := self.pages.sequences.follow(number, page.url, now_s):
            self._successors.append(visit._replace(url=successor))
        return visit

    def _follow_lifetime(self, lifetime_s: float) -> None:
        """What is fetched ahead must be asked for while it lives, so the horizon goes to the median
        lifetime of what visitors miss: what lives half as long is missing twice as often."""
        if lifetime_s > 0:
            weight = max(HORIZON_WEIGHT_MIN, self.horizon_s / lifetime_s)
            step = HORIZON_STEP * min(HORIZON_WEIGHT_MAX, weight)
            share = 1 + step if lifetime_s > self.horizon_s else 1 - step
            self.horizon_s = min(self._horizon_s_max, max(HORIZON_S_MIN, self.horizon_s * share))

    def _number(self, named: int) -> int:
        """By which a client is known until the end of the day."""
        digest = blake2b(named.to_bytes(8, "little"), key=self._secret, digest_size=8).digest()
        return int.from_bytes(digest, "little") or 1

    def _get(self) -> Predictor:
        if self._predictor is None:
            self._predictor = Predictor(PredictorOptions(horizon_s=self.horizon_s))
        return self._predictor

    def _work(self, visits: list[Visit]) -> list[tuple[int, Candidate]]:
        """In the thread."""
        predictor = self._get()
        predictor.set_horizon(self.horizon_s)
        is_report_due = time.monotonic() >= self._report_due_s
        if self._trained is not None and is_report_due:
            self._trained.follow()
        trained = self._trained.expert if self._trained is not None else None
        found: list[tuple[int, Candidate]] = []
        for index, visit in enumerate(visits, 1):
            predictor.observe(*visit)
            candidates = predictor.candidates(visit.client, visit.at_s)
            found += [(visit.client, candidate) for candidate in candidates[:CANDIDATES_MAX]]
            if trained is not None:
                trained.observe(visit.client, visit.url, visit.at_s, visit.size_bytes)
            if index % SLICE == 0:
                time.sleep(REST_S)
        now_s = time.monotonic()
        if visits and now_s >= self._learn_due_s:
            self._learn_due_s = now_s + LEARN_S
            for _ in range(LESSONS_MAX):
                if not predictor.learn(1):
                    break
                time.sleep(LESSON_REST_S)
        if is_report_due:
            self._report_due_s = now_s + REPORT_S
            self.report = predictor.report()
            if self._trained is not None:
                self.report["model"] = self._trained.describe()
        return found if self._trained is None else self._trained.add_to(found)


def _wait_for_turns() -> None:
    """This thread gets a core when one is free or its turn has come, and never interrupts another.

    Its share stays the same. With a lower priority it could hold the interpreter's lock and not be
    let run, and the event loop would wait for it.
    """
    with suppress(AttributeError, OSError):  # not on Linux; not allowed in this container
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


# -- From which page visitors go on to which: documents only, whatever their browsers load between.
# A client has one vote for each way until others have used it too, so that nobody alone decides
# what others are told. One thread owns it.


@dataclass(slots=True)
class _Way:
    count: int = 0
    voters: tuple[int, ...] = field(default=())


class Ways:
    """Those of one node."""

    def __init__(self) -> None:
        self._ways: OrderedDict[str, dict[str, _Way]] = OrderedDict()
        self._last: OrderedDict[int, tuple[str, float]] = OrderedDict()

    def note(self, client: int, url: str, now_s: float) -> None:
        """A client has asked for a document."""
        before, at_s = self._last.pop(client, ("", 0.0))
        self._last[client] = url, now_s
        if len(self._last) > WAY_CLIENTS_MAX:
            self._last.popitem(last=False)
        if not before or before == url or now_s - at_s > WAY_GAP_S:
            return
        ways = self._ways.setdefault(before, {})
        self._ways.move_to_end(before)
        if len(self._ways) > PAGES_MAX:
            self._ways.popitem(last=False)
        way = ways.get(url)
        if way is None:
            if len(ways) == WAYS_MAX:
                del ways[min(ways, key=lambda other: ways[other].count)]
            way = ways[url] = _Way()
        if client in way.voters:
            return
        way.voters = (*way.voters, client)[-VOTERS_MAX:]
        way.count += 1
        if way.count >= WAY_COUNT_MAX:
            for each in ways.values():
                each.count = (each.count + 1) // 2

    def find(self, url: str) -> list[tuple[str, float]]:
        """Where visitors of a page go next, and the share of each, the largest first."""
        ways = self._ways.get(url, {})
        total = sum(way.count for way in ways.values())
        shares = [(to, way.count / total) for to, way in ways.items()]
        return sorted(shares, key=lambda each: -each[1])

    def forget(self, prefix: str) -> None:
        """Pages that begin so are unknown again."""
        for url in [url for url in self._ways if url.startswith(prefix)]:
            del self._ways[url]
        for ways in self._ways.values():
            for url in [url for url in ways if url.startswith(prefix)]:
                del ways[url]

    def forget_client(self, client: int) -> bool:
        """Forgets where a client is; whether it was known."""
        return self._last.pop(client, None) is not None
