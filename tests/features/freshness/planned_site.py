"""A site, its cache and its plan, in simulated time and without I/O."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from neuro.engine.cache.change_rates import PAGE, CachedCopy, ChangeRates
from neuro.features.freshness.sending.budget import OriginBudget
from neuro.features.freshness.messages import Decision, ExpiredCopy, Fetched, Opened, Outcome, View
from neuro.features.freshness.rules.pages import PageAllowance, Pages
from neuro.features.freshness.rules.plan import PROBE_KEY, SitePlan
from neuro.features.freshness.sending.queue import Reason, RequestQueue

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

BASE = b"http://site.test"
FRONT = BASE + b"/"
START_S = 1_000_000.0
TTL_S = 600
SHARE = 0.05


@dataclass
class Listing:
    pages: Collection[bytes]
    added: Sequence[bytes] = ()
    removed: Sequence[bytes] = ()
    modified: Sequence[bytes] = ()
    has_changed: bool = False


class Stored(NamedTuple):
    version: int
    assets: int
    born_s: float
    expires_s: float


@dataclass
class PlannedSite:
    """Each page has a version at the origin. The sitemap lists those in `lastmod`."""

    page_count: int = 100
    render_s: float = 0.2
    now_s: float = START_S
    assets: int = 0
    is_down: bool = False
    volatile: set[bytes] = field(default_factory=set)
    """The pages that differ at every rendering."""
    redirects: dict[bytes, bytes] = field(default_factory=dict)
    cache: dict[bytes, Stored] = field(default_factory=dict)
    checks: list[tuple[float, bytes, Reason]] = field(default_factory=list)
    replaced: list[bytes] = field(default_factory=list)
    """The pages that were purged on other nodes."""

    def __post_init__(self) -> None:
        self.keys = [FRONT, *(b"%b/post-%05d/" % (BASE, n) for n in range(1, self.page_count))]
        self.versions = dict.fromkeys(self.keys, 0)
        self.lastmod = dict.fromkeys(self.keys, 0)
        self.budget = OriginBudget(SHARE, self.now_s)
        self.restart()

    def restart(self) -> None:
        """Start a new plan, which keeps only the cache and the budget."""
        self._rates = ChangeRates()
        self._read: dict[bytes, int] | None = None
        self.pages = Pages(FRONT, self._rates, PageAllowance(), self.now_s)
        self.plan = SitePlan(self.pages, RequestQueue(self.budget), self.now_s)

    def warm(self) -> PlannedSite:
        """Run until all pages are cached, and forget the checks so far."""
        self.run(self.page_count * self.render_s + 200)
        self.checks.clear()
        return self

    def run(self, duration_s: float, each_second: Callable[[], object] | None = None) -> None:
        """Send the checks of some time."""
        end_s = self.now_s + duration_s
        tick_s = self.now_s if each_second else inf
        while self.now_s < end_s:
            while each_second and tick_s <= self.now_s:
                each_second()
                tick_s += 1
            request = self.plan.pop_check(self.now_s)
            self._expire()
            if request is None:
                due_s = self.plan.find_due_s(self.now_s)
                assert due_s > self.now_s, "the plan would keep its node busy"
                self.now_s = min(due_s, end_s, tick_s)
            elif request.key == PROBE_KEY:
                self._probe()
            else:
                self._check(request.key, request.reason)

    def edit(self, *keys: bytes, shows_in_sitemap: bool = False) -> None:
        for key in keys:
            self.versions[key] = self.versions.get(key, 0) + 1
            if shows_in_sitemap:
                self.lastmod[key] = self.lastmod.get(key, 0) + 1

    def hint(self) -> None:
        self.plan.record_hint(self.now_s)

    def open(self, key: bytes, client: int = 1) -> None:
        self.plan.record_opened(Opened(key, client), self.now_s)

    def view(self, key: bytes, client: int = 1, *, has_origin_ttl: bool = False) -> Decision | None:
        """Request a page. Return the plan's decision, or None for a fresh copy or a miss."""
        decision, stored = None, self.cache.get(key)
        if stored is not None and stored.expires_s <= self.now_s:
            copy = ExpiredCopy(key, self.now_s - stored.born_s, has_origin_ttl)
            decision = self.plan.decide(copy, self.now_s)
            self.plan.record_decision(key, decision, self.now_s)
        if stored is None:
            self.plan.record_fetch(self._render(key), self.now_s, self.now_s)
        self.plan.record_view(View(key, client), self.now_s)
        return decision

    def list_outdated(self) -> list[bytes]:
        return [
            key
            for key, stored in self.cache.items()
            if (stored.version, stored.assets) != (self.versions.get(key), self.assets)
        ]

    def count_checks(self, *reasons: Reason) -> int:
        return sum(reason in reasons for _, _, reason in self.checks)

    def _expire(self) -> None:
        while self.plan.expired_keys:
            if (key := self.plan.expired_keys.pop()) in self.cache:
                self.cache[key] = self.cache[key]._replace(expires_s=self.now_s)

    def _probe(self) -> None:
        started_s = self.now_s
        self._pay()
        if not self.is_down:
            deque(self.plan.record_sitemap(self._read_sitemap(), self.now_s), maxlen=0)
        if (page := self.pages.choose_probed()) is not None:
            self._check(page.key, Reason.PROBE)
        self.plan.probes.end(self.now_s, self.now_s - started_s, has_succeeded=not self.is_down)

    def _read_sitemap(self) -> Listing:
        previous = self._read
        if previous == self.lastmod:
            return Listing(self.pages.entries)
        self._read = current = dict(self.lastmod)
        if previous is None:
            return Listing(current)
        return Listing(
            current,
            added=[key for key in current if key not in previous],
            removed=[key for key in previous if key not in current],
            modified=[key for key in current if previous.get(key, current[key]) != current[key]],
            has_changed=True,
        )

    def _check(self, key: bytes, reason: Reason) -> None:
        started_s, stored = self.now_s, self.cache.get(key)
        if stored and reason == Reason.REQUIRED and self.pages.by_key[key].lacks_known_copy:
            born_s = stored.born_s
            found = Fetched(key, Outcome.FOUND, born_s=born_s, ttl_s=TTL_S, previous_born_s=born_s)
            self.plan.record_fetch(found, born_s, self.now_s, reason)
            return
        self.checks.append((self.now_s, key, reason))
        fetched = self._render(key)
        self._pay()
        if self.plan.record_fetch(fetched, started_s, self.now_s, reason):
            self.replaced.append(key)

    def _render(self, key: bytes) -> Fetched:
        if self.is_down:
            return Fetched(key, Outcome.FAILED)
        previous = self.cache.pop(key, None)
        fetched = Fetched(
            key, Outcome.STORED, 1, self.now_s, TTL_S, previous.born_s if previous else 0
        )
        if key in self.redirects or key not in self.versions:
            redirect = self.redirects.get(key, b"")
            return fetched._replace(outcome=Outcome.UNUSABLE, redirect=redirect, problem="gone")
        self.cache[key] = Stored(self.versions[key], self.assets, self.now_s, self.now_s + TTL_S)
        if previous is None:
            return fetched
        is_changed = key in self.volatile or previous[:2] != self.cache[key][:2]
        cached = CachedCopy.from_key(key, PAGE, previous.born_s, previous.born_s + TTL_S)
        self._rates.record(cached, self.now_s, is_changed=is_changed)
        return fetched._replace(
            outcome=Outcome.CHANGED if is_changed else Outcome.UNCHANGED,
            has_new_assets=previous.assets != self.assets,
        )

    def _pay(self) -> None:
        self.budget.charge(self.render_s)
        self.now_s += self.render_s
