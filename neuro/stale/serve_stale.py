"""Applies the staleness budget (`neuro.stale.budget`) to requests.

This module decides which requests and responses are eligible, detects whether content has changed,
and tracks stale responses until their revalidation ends. Nothing is written to the slab, so no
grace period has to be revoked after a restart or purge, or on another node.
"""

from __future__ import annotations

import zlib
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar, cast

from neuro import native
from neuro.cache import EntryMalformed, Fetch, Outcome, Revalidate, StoredResponse
from neuro.cache.key import SITE_PREFIXES, primary_of, url_of
from neuro.cache.purge_rule import SelectorKind
from neuro.cache.request_decision import (
    may_borrow,
    may_use_stale_budget,
    plan_stale_hit,
    variant_keys_for,
)
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES
from neuro.engine.internal_request_info import is_background_request, peer_node_of
from neuro.errors import InvalidHeaderError
from neuro.proxy.background_request import BackgroundFetchRejected, make_prefetch_request
from neuro.proxy.fetch_result import Failed, Filling, Freshened, Streaming
from neuro.rules.condition_encoding import PathMode
from neuro.rules.rule_table import ConditionList
from neuro.stale.budget import PROJECTED_ONE_IN, StalenessBudget, StalenessState, Tally
from neuro.stale.change_history import CODE, DATA, DURATION, MEDIA, PAGE, CachedCopy, url_pattern
from neuro.stale.retention import EVICT, Fetched, RetentionPolicy
from neuro.storage.async_slab_io import is_resident

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.cache import CacheRequest, Plan, Serve, SharedCachePolicy
    from neuro.cache.purge_rule import Purge
    from neuro.clock import Clock
    from neuro.config.sites.schema import SiteConfig
    from neuro.engine.access_log_feed import AccessFeed, AccessSubscription
    from neuro.learning.agent import Agent
    from neuro.native import Object, RequestEvent, Slab
    from neuro.proxy.background_revalidation import BackgroundRevalidator
    from neuro.proxy.fetch_result import FetchResult
    from neuro.proxy.lookup_result import LookupResult
    from neuro.proxy.site_table import SiteTable

SAMPLED_MAX: Final = 32
"""Access records sampled per 100 ms block to attribute requests to sites."""
COMPARED_BYTES_MAX: Final = 1 << 20
"""Largest body that is compared by checksum. Larger ones are compared by validators."""
ENTRIES_MAX: Final = 16_384
"""Entries in the tables of pending stale responses and fast-path fetches; 4 MB each."""
SHOWN_MAX: Final = 20
_KINDS: Final = (
    (PAGE, (b"text/html", b"application/xhtml")),
    (CODE, (b"text/css", b"text/javascript", b"application/javascript", b"font/")),
    (MEDIA, (b"image/", b"audio/", b"video/")),
)
_INCONCLUSIVE: Final = frozenset((206, 304, 408, 429))
_SERVER_ERRORS: Final = 500
_MS_PER_S: Final = 1_000
ValueT = TypeVar("ValueT")


class Version(NamedTuple):
    """Fingerprint for detecting changed content: status and checksums (None if unknown)."""

    status: int
    body: int | None
    validators: int | None

    @classmethod
    def read(cls, pinned: Object) -> Version:
        """Compute the fingerprint of a complete cached object, without waiting for the disk."""
        length, body = pinned.body_length or 0, None
        if length <= COMPARED_BYTES_MAX and is_resident(pinned, 0, length):
            body = at = 0
            while at < length and (chunk := pinned.chunk(at)):
                body, at = native.crc32c(chunk, body), at + len(chunk)
        validator_text = b"%b %d %d" % (pinned.etag, pinned.last_modified, length)
        has_validator = pinned.etag or pinned.last_modified
        return cls(pinned.status, body, zlib.crc32(validator_text) if has_validator else None)

    def differs(self, other: Version) -> bool:
        """Whether two response fingerprints differ. If they cannot be compared, they do."""
        if self.status != other.status:
            return True
        if self.body is not None and other.body is not None:
            return self.body != other.body
        return self.validators is None or self.validators != other.validators


@dataclass(slots=True)
class _PendingStale:
    """Stale responses served from one object whose revalidation result is not yet known."""

    born_s: int
    tally: Tally
    """Counters of the budget that was charged for them."""
    count: int = 0
    is_revalidating: bool = True


class StaleRegistry:
    """Registry of a node's staleness budgets, which keeps them across configuration reloads."""

    def __init__(
        self,
        slab: Slab,
        agent: Agent,
        feed: AccessFeed,
        clock: Clock,
        get_sites: Callable[[], SiteTable],
    ) -> None:
        self.staleness = StalenessState(agent.learner(DURATION))
        self._retention = RetentionPolicy(
            agent.learner(EVICT), cast("int", slab.stats()["arena_bytes"])
        )
        self.clock = clock
        self.pending_stale: OrderedDict[int, _PendingStale] = OrderedDict()
        self.fast_path_fetches: OrderedDict[int, tuple[CachedCopy, Version]] = OrderedDict()
        self._slab = slab
        self._feed = feed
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
        """Return one staleness budget per rule of the site named `title`, reusing existing budgets.

        Args:
            rules: Pairs of path patterns and N, where 1 in N responses for those paths may be
                outdated.
        """
        known, budgets = self._budgets.get(title, {}), []
        kept = self._budgets[title] = {}
        for paths, one_in in rules:
            if paths not in kept:
                kept[paths] = known.get(paths) or StalenessBudget(self.staleness)
                kept[paths].set_limit(one_in)
            budgets.append(kept[paths])
        if self._subscription is None:
            self._subscription = self._feed.subscribe(pick=self._count)
        return budgets

    def retain(self, titles: set[str]) -> None:
        """Drop the budgets of all sites except those with these titles."""
        self._budgets = {title: each for title, each in self._budgets.items() if title in titles}

    def find_site(self, key: bytes) -> SiteStaleness | None:
        """Return the staleness budget handler of the site that a cache key belongs to, if any."""
        key = primary_of(key)
        if not key.startswith(SITE_PREFIXES):
            return None
        site = self._get_sites().find(key.partition(b"://")[2].partition(b"/")[0])
        return None if site is None else site.stale_server

    def peek(self, request: CacheRequest) -> tuple[StoredResponse, Version] | None:
        """Return a request's cached response and fingerprint, without counting an access."""
        keys = [request.key]
        while keys:
            if (pinned := self._slab.acquire(keys.pop(0), touch=False)) is None:
                continue
            try:
                stored = StoredResponse.from_object(pinned)
                if not stored.meta.is_marker:
                    return stored, Version.read(pinned)
                keys = variant_keys_for(request, stored)
            except (EntryMalformed, InvalidHeaderError):
                return None
            finally:
                pinned.release()
        return None

    def decide_retention(self, stored: StoredResponse, budget: StalenessBudget) -> None:
        """Decide whether a response that was just fetched is retained after it expires.

        Without an active budget nothing would be served stale, so the decision only trains.
        """
        if (pinned := self._slab.acquire(stored.key, touch=False)) is None:
            return
        try:
            fetched = Fetched(
                hash(stored.key),
                _to_cached_copy(stored)._replace(size_bytes=pinned.body_length or 0),
                max(stored.stale_while_revalidate_s, stored.stale_if_error_s),
                bool(pinned.etag or pinned.last_modified),
            )
            is_retained = self._retention.decide(fetched, budget, self.now_s)
            if pinned.state == "live":
                pinned.set_retained(is_retained and budget.is_active)
        finally:
            pinned.release()

    def record_purge(self, purge: Purge) -> None:
        """Notify the affected sites' staleness budgets of a purge, so that they serve stale less
        readily.

        A purge suggests that related pages have changed too. A tag purge affects every site.
        """
        is_anywhere = False
        for selector in purge.selectors:
            is_anywhere |= selector.kind is SelectorKind.TAG
            if site_staleness := self.find_site(selector.text):
                site_staleness.record_edit(selector.urls())
        for budgets in self._budgets.values() if is_anywhere else ():
            for budget in budgets.values():
                budget.record_edit(None, self.now_s)

    def describe(self) -> dict[str, Any]:
        """Return the results of active budgets and the projections of inactive ones, as JSON."""
        totals, rows = {True: Tally(), False: Tally()}, []
        for title, budgets in self._budgets.items():
            for number, (paths, budget) in enumerate(budgets.items(), 1):
                if budget.is_active or not paths:
                    totals[budget.is_active].add(budget.tally)
                    rows.append((title, number if paths else 0, budget))
        rows.sort(key=lambda row: (not row[2].is_active, -row[2].tally.served_stale))
        return {
            "active": totals[True].describe(),
            "projected": totals[False].describe(),
            "projected_one_in": PROJECTED_ONE_IN,
            "budgets": [
                {"site": title, "rule": number, "is_active": budget.is_active}
                | {"one_in": budget.one_in, **budget.tally.describe()}
                for title, number, budget in rows[:SHOWN_MAX]
            ],
        }

    def _count(self, block: bytes) -> bytes:
        """Refill the budgets from a sample of access records.

        Uncached and evicted objects are skipped. Stale objects are soon replaced, so
        `SiteStaleness.serve_stale` counts those requests itself.
        """
        count, now_s = len(block) // RECORD_BYTES, self.now_s
        sampled = min(count, SAMPLED_MAX)
        for index in range(sampled):
            at = index * count // sampled * RECORD_BYTES
            *_, handle, _, _, outcome, _, _ = RECORD.unpack_from(block, at)
            pinned = self._slab.pin(handle) if handle and outcome != Outcome.STALE else None
            if pinned is not None:
                key = pinned.key
                pinned.release()
                site_staleness = self.find_site(key)
                if (
                    site_staleness is not None
                    and (budget := site_staleness.find_budget(key)) is not None
                ):
                    budget.record_requests(count / sampled, now_s)
        return b""


class SiteStaleness:
    """Per-site handler that serves expired objects within the site's staleness budgets."""

    def __init__(
        self,
        registry: StaleRegistry,
        config: SiteConfig,
        policy: SharedCachePolicy,
        one_in: int,
        *,
        should_project: bool,
    ) -> None:
        """Set up the budgets of a site.

        Args:
            one_in: Limit for paths without their own rule; 0 disables it.
            should_project: Whether to project the effect of a budget if none is active.
        """
        self._registry = registry
        self._policy = policy
        self._rules = ConditionList(config.stale, PathMode.BROAD)
        rules = [*((rule.path, rule.outdated_max) for rule in config.stale), ((), one_in)]
        self.is_active = any(allowed for _, allowed in rules)
        self._budgets: list[StalenessBudget | None] = [None] * len(rules)
        if self.is_active or should_project:
            pairs = zip(rules, registry.open(config.title, rules), strict=True)
            self._budgets = [
                each if limit_rule[1] or not limit_rule[0] else None for limit_rule, each in pairs
            ]

    def find_budget(self, key: bytes) -> StalenessBudget | None:
        """Return the staleness budget of the first path rule that matches a key, or the site's
        default.

        Returns None if there is no budget, or if the match depends on how the path is normalized.
        """
        if len(self._budgets) > 1:
            found = self._rules.find(make_prefetch_request(primary_of(key)))
            if found is not None:
                return self._budgets[found[0]] if found[1] else None
        return self._budgets[-1]

    def covers(self, stored: StoredResponse, at_s: float) -> bool:
        """Whether the staleness budget allows serving `stored` stale at Unix time `at_s`."""
        budget = self.find_budget(stored.key) if self.is_active else None
        if budget is None or not budget.is_active or not may_use_stale_budget(stored, self._policy):
            return False
        if (pending := self._find_pending(stored)) is not None and not pending.is_revalidating:
            return False  # Its revalidation failed, so the next client must wait.
        return budget.may_serve_stale(_to_cached_copy(stored), at_s)

    def plan_stale(self, request: CacheRequest, plan: Plan) -> Serve | None:
        """Return a plan to serve stale instead of waiting, or None. Has no side effects."""
        if not self.is_active or not isinstance(plan, Fetch | Revalidate) or plan.stored is None:
            return None
        if not self.covers(plan.stored, self._registry.now_s):
            return None
        return plan_stale_hit(request, plan, self._registry.clock.wall_s(), self._policy)

    def serve_stale(
        self,
        info: RequestEvent,
        request: CacheRequest,
        plan: Plan,
        found: LookupResult | None,
        revalidations: BackgroundRevalidator,
    ) -> Serve | None:
        """Charge the budget, start a background revalidation and return a plan to serve stale.

        Returns None if the client has to wait for the origin.
        """
        serve = self.plan_stale(request, plan)
        if serve is None or serve.refresh is None or found is None or peer_node_of(info):
            return None  # Peers have their own budgets.
        stored, budget = found.stored, self.find_budget(found.stored.key)
        assert budget is not None
        if (pending := self._find_pending(stored)) is None:
            new = pending = _PendingStale(stored.born_s, budget.tally)

            def end() -> None:
                new.is_revalidating = False

            if not revalidations.refresh(info, request, serve.refresh, found, end):
                return None
            _put_lru(self._registry.pending_stale, stored.key, pending)
        pending.count += 1
        budget.record_requests(1, self._registry.now_s)
        budget.charge()
        return serve

    def withhold(self, stored: StoredResponse) -> None:
        """Stop serving this cached response stale until a revalidation confirms it."""
        budget = self.find_budget(stored.key) if self.is_active else None
        pending = self._registry.pending_stale.get(hash(stored.key))
        if budget is not None and (
            pending is None or not (pending.is_revalidating and pending.count)
        ):
            _put_lru(
                self._registry.pending_stale,
                stored.key,
                _PendingStale(stored.born_s, budget.tally, 0, False),
            )

    def record_edit(self, keys: Iterable[bytes]) -> None:
        """Record a purge or modification, after which objects are revalidated, not served stale.

        Args:
            keys: The affected cache keys. Empty if they are not known, as for a purge by tag.
        """
        names: list[int | None] = [hash(key) for key in keys]
        for name in names or [None]:
            for budget in filter(None, self._budgets):
                budget.record_edit(name, self._registry.now_s)

    def record_result(
        self,
        info: RequestEvent,
        request: CacheRequest,
        found: LookupResult | None,
        result: FetchResult,
        latency_s: float,
    ) -> None:
        """Learn from a fetch whether the content had changed, and decide on retention.

        Args:
            found: The cached object from before the fetch, if there was one.
            result: The result of the fetch from the origin or a peer.
            latency_s: Time until the response headers arrived.
        """
        if (budget := self.find_budget(request.key)) is None:
            return
        old = None
        if found is not None and may_use_stale_budget(found.stored, self._policy):
            old = found.pinned
        is_client = not is_background_request(info) and not peer_node_of(info)
        waited = int(is_client and may_borrow(request))

        def learn(*, is_changed: bool) -> None:
            assert found is not None
            key, cached = found.stored.key, _to_cached_copy(found.stored)
            self._registry.fast_path_fetches.pop(hash(key), None)
            self._learn(budget, key, cached, waited, latency_s, is_changed=is_changed)

        if isinstance(result, Freshened):
            if old is not None:
                learn(is_changed=False)
            self._decide_retention(result.stored, budget)
        elif request.is_personal:
            return  # The response may be personalized.
        elif isinstance(result, Filling):
            stored, before = result.run.stored, None
            # A peer or an upstream cache may have nothing newer.
            if found and old and stored.born_s >= found.stored.born_s + bool(result.peer):
                before = Version.read(old)

            def finish(new: Object) -> None:
                if before is not None:
                    learn(is_changed=before.differs(Version.read(new)))
                self._decide_retention(stored, budget)

            result.run.when_whole(finish)
        elif found and old and _is_gone_or_private(result) and not request.unknown_headers:
            learn(is_changed=True)
            self.withhold(found.stored)

    def record_fast_path_fetch(
        self,
        request: CacheRequest,
        weight: int,
        latency_s: float,
        *,
        was_stale: bool,
        is_background: bool,
    ) -> None:
        """Update the estimates of how often content changes, from a fetch that the engine made
        itself.

        Such fetches are sampled, so a change is detected only if the previous version was sampled
        too.

        Args:
            weight: Number of fetches that this sample stands for.
            was_stale: Whether the fetch replaced or revalidated an expired object.
            is_background: Whether no client waited for the fetch.
        """
        budget, seen = self.find_budget(request.key), self._registry.peek(request)
        if budget is None or seen is None or not may_use_stale_budget(seen[0], self._policy):
            return
        (stored, version), known = seen, self._registry.fast_path_fetches
        before = known.get(hash(stored.key))
        _put_lru(known, stored.key, (_to_cached_copy(stored), version))
        if before is not None and was_stale:
            waited = weight * (may_borrow(request) and not is_background)
            is_changed = version.differs(before[1])
            self._learn(budget, stored.key, before[0], waited, latency_s, is_changed=is_changed)
        if weight == 1:  # Otherwise the object's next fetch is likely to be missed.
            self._registry.decide_retention(stored, budget)

    # ------------------------------------------------------------- helpers

    def _decide_retention(self, stored: StoredResponse, budget: StalenessBudget) -> None:
        if may_use_stale_budget(stored, self._policy):
            self._registry.decide_retention(stored, budget)

    def _find_pending(self, stored: StoredResponse) -> _PendingStale | None:
        pending = self._registry.pending_stale.get(hash(stored.key))
        return pending if pending is not None and pending.born_s == stored.born_s else None

    def _learn(
        self,
        budget: StalenessBudget,
        key: bytes,
        cached: CachedCopy,
        waited: int,
        latency_s: float,
        *,
        is_changed: bool,
    ) -> None:
        # Whole seconds, like `born_s`. Otherwise a change would seem later than the new copy.
        now_s, pending = self._registry.clock.wall_s(), self._registry.pending_stale.get(hash(key))
        served_stale = 0
        if pending is not None and pending.born_s == cached.born_s:
            served_stale, pending.count = pending.count * (pending.tally is budget.tally), 0
            if not is_changed:  # Otherwise the entry keeps blocking the outdated object.
                del self._registry.pending_stale[hash(key)]
        budget.learn(
            cached,
            now_s,
            is_changed=is_changed,
            served_stale=served_stale,
            waited=waited,
            latency_s=latency_s,
        )


def _to_cached_copy(stored: StoredResponse) -> CachedCopy:
    media_type = (stored.fields.get(b"content-type") or b"").lower()
    kind = next((kind for kind, starts in _KINDS if media_type.startswith(starts)), DATA)
    key = primary_of(stored.key)
    pattern = url_pattern(_target_of(key))
    return CachedCopy(
        hash(key), kind, stored.born_s, stored.expires_s, pattern, stored.body_length or 0
    )


def _target_of(primary_key: bytes) -> bytes:
    return b"/" + url_of(primary_key).partition(b"://")[2].partition(b"/")[2]


def _is_gone_or_private(result: FetchResult) -> bool:
    """Whether the origin's response shows that the object is gone or no longer cacheable."""
    if isinstance(result, Streaming):
        status = result.response.head.status
        return status < _SERVER_ERRORS and status not in _INCONCLUSIVE
    error = result.error if isinstance(result, Failed) else None
    return isinstance(error, BackgroundFetchRejected) and error.is_url_specific


def _put_lru(table: OrderedDict[int, ValueT], key: bytes, value: ValueT) -> None:
    table[hash(key)] = value
    table.move_to_end(hash(key))
    if len(table) > ENTRIES_MAX:
        table.popitem(last=False)
