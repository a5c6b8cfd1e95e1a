"""Decides for the engine whether an expired object may be served without waiting for the origin.

The staleness budget (`neuro.features.learning.stale.budget`) limits how many such responses may
turn out to have changed. The engine queries this module before it serves an expired object, and
reports what each fetch has found (zig/src/fetch/learning/staleness_budget.zig). Stale responses are
tracked until their revalidation ends. No permission is stored with the object, so none has to be
revoked after a restart or purge, or on another node.

The work is charged to the CPU budget of learning, and is the last that an overloaded node skips.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple
from weakref import WeakKeyDictionary

from neuro.abi import calls
from neuro.abi.constants import Outcome
from neuro.abi.records import BudgetCandidate, FetchReport, Finding, StalePermission
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, isolate_failure
from neuro.engine.cache import EntryMeta
from neuro.engine.cache.change_rates import RECORDS_MAX, CachedCopy, classify, read_content_type
from neuro.engine.cache.key import SITE_PREFIXES, primary_of
from neuro.engine.work_budget import WorkBudget
from neuro.features.learning.stale.budget import (
    PROJECTED_ONE_IN,
    StalenessBudget,
    StalenessState,
    Tally,
)
from neuro.features.learning.stale.budget_pool import BudgetPool
from neuro.features.learning.stale.change_history import DURATION
from neuro.util.bounded_table import BoundedTable
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.edge.peers.service import PeerService
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.edge.sites.site_table import SiteTable
    from neuro.edge.sites.stale_rules import StaleRules
    from neuro.engine.access_log_feed import AccessFeed, AccessSubscription
    from neuro.engine.cache.change_rates import ChangeRates
    from neuro.engine.queries import Query
    from neuro.features.learning.ppo.agent import OnlineAgent
    from neuro.features.learning.status.policy import Stale, StaleBudget
    from neuro.native import Object, Slab
    from neuro.util.clock import Clock

SHOWN_MAX: Final = 20
_SHORT_TTL_S: Final = 3
"""If an object has at most this much of its TTL left on arrival, the engine must report its
revalidations at once. In a later batch, the result could come after the object has expired again.
"""
_MS_PER_S: Final = 1_000
_US_PER_S: Final = 1_000_000


@dataclass(slots=True)
class _PendingStale:
    """Stale responses served from one object whose revalidation result is not yet known."""

    born_s: int
    tally: Tally
    """The counters of the staleness budget that was charged for these stale responses. If the
    budget has other counters by the time of the revalidation, its limit has changed, and nothing is
    refunded.
    """
    count: int = 0
    has_failed: bool = False
    """Whether the object was served stale and its revalidation has then failed. It is not served
    stale under the budget again, since those tokens could not be refunded either.
    """
    is_short_lived: bool = False

    def record_failure(self) -> None:
        """Record that the revalidation of an object has not shown whether it has changed.

        If the object was served stale, it is not served so again, since the tokens for that cannot
        be refunded.
        """
        if self.count:
            self.has_failed = True


class Coverage(NamedTuple):
    """The permission to serve an expired object stale: the token bucket to charge for it, and the
    Unix time from which the age of this copy counts.
    """

    budget: StalenessBudget
    born_s: int
    is_short_lived: bool
    """Whether the object expired within seconds of its arrival. Its next copy probably will too, so
    the result of the revalidation is needed at once.
    """


class StaleRegistry:
    """Holds a node's limits on outdated responses across configuration reloads, and replies to the
    engine's queries about serving an expired object stale.
    """

    def __init__(
        self,
        slab: Slab,
        agent: OnlineAgent,
        rates: ChangeRates,
        feed: AccessFeed,
        clock: Clock,
        get_sites: Callable[[], SiteTable],
        peers: PeerService | None = None,
    ) -> None:
        self.staleness = StalenessState(rates, agent.learner(DURATION))
        self.clock = clock
        self.pending_stale: BoundedTable[int, _PendingStale] = BoundedTable(RECORDS_MAX)
        self.sites: WeakKeyDictionary[SiteRules, SiteStaleness] = WeakKeyDictionary()
        self.slab = slab
        self.pool = BudgetPool(feed.cpu, lambda: self.now_s, peers)
        self._feed = feed
        self._work = feed.add_budget(WorkBudget("staleness"))
        self._get_sites = get_sites
        self._budgets: dict[str, dict[tuple[str, ...], StalenessBudget]] = {}
        self._subscription: AccessSubscription | None = None

    @property
    def now_s(self) -> float:
        """Current Unix time in seconds."""
        return self.clock.wall_ms() / _MS_PER_S

    def open(
        self, title: str, rules: Iterable[tuple[tuple[str, ...], int]]
    ) -> list[StalenessBudget]:
        """Return the token buckets that limit a site's outdated responses, one per path rule.

        The buckets that the site named `title` had before a reload are reused.

        Args:
            rules: Pairs of path patterns and N, where 1 in N responses for those paths may be
                outdated.
        """
        known = self._budgets.get(title, {})
        by_paths: dict[tuple[str, ...], StalenessBudget] = {}
        self._budgets[title] = by_paths
        budgets = []
        for paths, one_in in rules:
            if paths not in by_paths:  # Of two rules with the same paths, the first sets the limit.
                budget = known.get(paths) or StalenessBudget(self.staleness, f"{title} {paths}")
                budget.set_limit(one_in)
                by_paths[paths] = budget
            budgets.append(by_paths[paths])
        if self._subscription is None:
            self._subscription = self._feed.subscribe(pick=self._count)
        return budgets

    def retain(self, titles: set[str]) -> None:
        """Drop the limits on outdated responses of the sites that a reload has removed. `titles`
        names the remaining sites.
        """
        self._budgets = {title: each for title, each in self._budgets.items() if title in titles}
        budgets = (each for site in self._budgets.values() for each in site.values())
        active = {each.name: each for each in budgets if each.is_active}
        self.pool.budgets = active
        self.staleness.learner.unused_reason = "" if active else "no site has a staleness budget"

    def find_site(self, key: bytes) -> SiteStaleness | None:
        """Return the handler that serves expired objects for the site of a cache key, or None if
        the key belongs to no site.
        """
        key = primary_of(key)
        if not key.startswith(SITE_PREFIXES):
            return None
        site = self._get_sites().find(split_key(key).authority)
        return None if site is None else self.sites[site.rules]

    def covers(self, key: bytes, at_s: float) -> bool:
        """Whether the object with this key has expired at `at_s`, but may be served stale."""
        site = self.find_site(key)
        return site is not None and site.find_coverage(key, at_s) is not None

    def describe(self) -> Stale:
        """Return how many responses were served stale, and how many of them were outdated, as JSON
        data.

        For sites without a limit on outdated responses, the numbers are estimates of what one would
        achieve.
        """
        active, projected = Tally(), Tally()
        rows: list[StaleBudget] = []
        for title, budgets in self._budgets.items():
            for number, (paths, budget) in enumerate(budgets.items(), 1):
                if budget.is_active:
                    active.add(budget.tally)
                elif not paths:
                    projected.add(budget.tally)
                else:
                    continue
                rows.append(
                    {
                        "site": title,
                        "rule": number if paths else 0,
                        "is_active": budget.is_active,
                        "one_in": budget.one_in,
                        **budget.tally.describe(),
                    }
                )
        rows.sort(key=lambda row: (not row["is_active"], -row["served_stale"]))
        return {
            "active": active.describe(),
            "projected": projected.describe(),
            "projected_one_in": PROJECTED_ONE_IN,
            "budgets": rows[:SHOWN_MAX],
        }

    def decide(self, query: Query[bytes, StalePermission], *, may_wait: bool = True) -> None:
        """Reply to the engine's query whether an expired object may be served without waiting for
        the origin, and take a token if so. A reply without a value means that it may not.

        Args:
            may_wait: Whether to request tokens from the peers first if this node has none.
        """
        with self._feed.cpu:
            key = query.payload
            now_s = self.now_s
            site = self.find_site(query.request.key) if self._is_sampled(key) else None
            coverage = site.find_coverage(key, now_s) if site else None
            if site is None or coverage is None:
                query.reply()
                return
            budget, born_s, is_short_lived = coverage
            if budget.can_pay:
                site.charge(key, budget, born_s, is_for_peer=query.request.is_from_node)
                # If the result of the revalidation came in a later batch, the object could have
                # expired again by then, and the token would not be refunded.
                may_batch = budget.has_spare_tokens and not is_short_lived
                query.reply(StalePermission.SPARE if may_batch else StalePermission.SCARCE)
            elif may_wait:
                self.pool.request_tokens(budget, partial(self.decide, query, may_wait=False))
            else:
                query.reply()

    def record_fetch(self, key: bytes, report: FetchReport) -> None:
        """Pass the result of an origin fetch to the site of `key`, so that it learns whether the
        content had changed. `key` is that of the URL, without a `Vary` variant.
        """
        if (site := self.find_site(key)) is not None:
            site.record_fetch(key, report)

    def _is_sampled(self, key: bytes) -> bool:
        """Whether there is CPU time to decide on serving this expired object stale. Under extreme
        overload, only a sample of the keys is considered, and clients wait for the others.
        """
        share = self._feed.cpu.find_essential_share()
        return hash(key) % sys.maxsize < share * sys.maxsize

    def _count(self, block: bytes) -> bytes:
        """Add tokens for stale responses for the requests in a block of access log records.

        A sample of the records stands for all. Requests for uncached or evicted objects are
        skipped. So are those that were served stale: their object is soon replaced, so
        `SiteStaleness.charge` counts them itself.
        """
        count = len(block) // RECORD_BYTES
        now_s = self.now_s
        sample = self._work.sample(count)
        for index in sample:
            *_, handle, _, _, outcome, _, _ = RECORD.unpack_from(block, index * RECORD_BYTES)
            if not handle or outcome == Outcome.STALE:
                continue
            if (pinned := self.slab.pin(handle)) is not None:
                key = pinned.key
                pinned.release()
                with isolate_failure:
                    self._refill(key, count / len(sample), now_s)
        return b""

    def _refill(self, key: bytes, request_count: float, now_s: float) -> None:
        site = self.find_site(key)
        budget = site.find_budget(key) if site else None
        if budget is not None:
            budget.record_requests(request_count, now_s)


class SiteStaleness:
    """Decides which expired objects of one site are served without waiting for the origin, within
    the site's limits on the share of responses whose content has changed.
    """

    def __init__(
        self,
        registry: StaleRegistry,
        title: str,
        rules: StaleRules,
        rules_digest: bytes,
        *,
        should_project: bool,
    ) -> None:
        """Set up a site's limits on outdated responses, one for each of its path rules.

        Args:
            should_project: Whether to estimate what serving stale would achieve if the site has no
                such limit. This is true if prediction is enabled.
        """
        self._registry = registry
        self._rules_digest = rules_digest
        self._rules = rules
        self.is_active = any(limit for _, limit in rules.limits)
        self._budgets: list[StalenessBudget | None] = [None] * len(rules.limits)
        if self.is_active or should_project:
            budgets = registry.open(title, rules.limits)
            for index, (paths, limit) in enumerate(rules.limits):
                if limit or not paths:  # Without a limit, only the whole site is projected.
                    self._budgets[index] = budgets[index]

    def find_budget(self, key: bytes) -> StalenessBudget | None:
        """Return the token bucket that limits outdated responses for a cache key, or None if the
        path rule that matches the key has none.
        """
        index = self._rules.find_index(key)
        return None if index is None else self._budgets[index]

    def charge(
        self, key: bytes, budget: StalenessBudget, born_s: int, *, is_for_peer: bool
    ) -> None:
        """Take a token for serving an expired object, and remember it, so that it can be refunded
        if the object proves unchanged. `budget` and `born_s` are from `find_coverage`.
        """
        pending = self._track(key, born_s, budget)
        pending.count += 1
        if not is_for_peer:  # The peer counts the request for its own budget.
            budget.record_requests(1, self._registry.now_s)
        budget.charge()

    def record_fetch(self, primary_key: bytes, report: FetchReport) -> None:
        """Process the result of an origin fetch: refund the tokens for stale responses if the
        content is unchanged, and keep the new copy cached beyond its TTL if it may be served stale.
        """
        if (budget := self.find_budget(primary_key)) is None:
            return
        if report.finding != Finding.UNKNOWN and report.is_covered:
            self._learn(budget, report)
        elif (pending := self._find_pending(report.key, report.born_s)) is not None:
            pending.record_failure()
        self._retain(budget, report)

    def _retain(self, budget: StalenessBudget, report: FetchReport) -> None:
        """Mark a newly stored response so that the cache keeps it after it expires, if it may then
        be served stale. Also note whether its TTL is very short.
        """
        pinned = self._registry.slab.pin(report.handle) if report.handle else None
        if pinned is None:
            return
        try:
            if budget.is_active and pinned.expires - self._registry.now_s <= _SHORT_TTL_S:
                self._track(pinned.key, pinned.born, budget).is_short_lived = True
            # The budget can serve an expired object only if the slab does not evict it first.
            if pinned.state == "live":
                pinned.set_retained(budget.is_active and self._is_eligible(pinned))
        finally:
            pinned.release()

    def find_coverage(self, key: bytes, at_s: float) -> Coverage | None:
        """Return the token bucket that would pay for serving an expired object at the Unix time
        `at_s`.

        Returns None if the object is not expired by then, or must not be served stale. The engine
        has already checked that the response's own headers allow it.
        """
        budget = self.find_budget(key) if self.is_active else None
        if budget is None or not budget.is_active:
            return None
        if (pinned := self._registry.slab.acquire(key, touch=False)) is None:
            return None
        try:
            if at_s < pinned.expires or self._has_failed(pinned) or self._is_ttl_final(pinned):
                return None
            cached = _read_cached_copy(pinned)
            coverage = Coverage(budget, pinned.born, self._is_short_lived(pinned))
        finally:
            pinned.release()
        return coverage if budget.may_serve_stale(cached, at_s) else None

    def _is_ttl_final(self, pinned: Object) -> bool:
        return calls.has_origin_ttl(pinned.meta) and not self._rules.extends_origin_ttl(pinned.key)

    def _has_failed(self, pinned: Object) -> bool:
        pending = self._find_pending(pinned.key, pinned.born)
        return pending is not None and pending.has_failed

    def _is_short_lived(self, pinned: Object) -> bool:
        """Whether a cached object had only a few seconds of its TTL left when it arrived.

        That can be due to a short TTL or a high `Age`. The object does not record when a 304
        response arrived, so for a revalidated object, this relies on what was noted at that fetch.
        """
        pending = self._find_pending(pinned.key, pinned.born)
        if pending is not None and pending.is_short_lived:
            return True
        arrived_s = max(pinned.born, EntryMeta.from_bytes(pinned.meta).response_time_s)
        return pinned.expires - arrived_s <= _SHORT_TTL_S

    def _is_eligible(self, pinned: Object) -> bool:
        if self._is_ttl_final(pinned):
            return False
        stored = BudgetCandidate(
            pinned.status,
            pinned.flags,
            pinned.born,
            pinned.expires,
            pinned.headers,
            pinned.meta,
        )
        return calls.is_eligible_for_staleness_budget(stored, self._rules_digest)

    def _find_pending(self, key: bytes, born_s: int) -> _PendingStale | None:
        pending = self._registry.pending_stale.get(hash(key))
        return pending if pending is not None and pending.born_s == born_s else None

    def _track(self, key: bytes, born_s: int, budget: StalenessBudget) -> _PendingStale:
        pending = self._find_pending(key, born_s) or _PendingStale(born_s, budget.tally)
        self._registry.pending_stale[hash(key)] = pending
        return pending

    def _learn(self, budget: StalenessBudget, report: FetchReport) -> None:
        """Pass on whether a revalidation has found an object changed, together with the number of
        stale responses that were served from the old copy. Their tokens are refunded if it has not.
        """
        key, born_s = report.key, report.born_s
        is_changed = report.finding == Finding.CHANGED
        served_stale = 0
        if (pending := self._find_pending(key, born_s)) is not None:
            del self._registry.pending_stale[hash(key)]
            if pending.tally is budget.tally:  # A new limit resets the tally.
                served_stale = pending.count
        kind = classify(report.content_type)
        budget.learn(
            CachedCopy.from_key(key, kind, born_s, report.expires_s, report.size_bytes),
            # Whole seconds, like `born_s`. Otherwise a change would seem later than the new copy.
            self._registry.clock.wall_s(),
            is_changed=is_changed,
            served_stale=served_stale,
            waited=report.weight if report.has_waited else 0,
            latency_s=report.first_byte_us / _US_PER_S,
        )


def _read_cached_copy(pinned: Object) -> CachedCopy:
    kind = classify(read_content_type(pinned.headers))
    size_bytes = pinned.body_length or 0
    return CachedCopy.from_key(pinned.key, kind, pinned.born, pinned.expires, size_bytes)
