"""Applies the staleness budget (`neuro.stale.budget`) to requests.

This module decides which requests and responses are eligible, detects whether content has changed,
and tracks stale responses until their revalidation ends. Nothing is written to the slab, so no
grace period has to be revoked after a restart or purge, or on another node.
"""

from __future__ import annotations

import zlib
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from neuro import native
from neuro.cache import EntryMalformed, Fetch, Outcome, Revalidate, StoredResponse
from neuro.cache.key import SITE_PREFIXES, primary_of, url_of
from neuro.cache.purge_rule import Kind
from neuro.cache.request_planner import may_be_lent, may_borrow, plan_loan, variant_keys_for
from neuro.engine.access_events import RECORD, RECORD_BYTES
from neuro.engine.request_info import asker_of, is_for_everybody
from neuro.errors import InvalidFieldError
from neuro.proxy.background_request import OwnFetchRefused
from neuro.proxy.fetch_result import Failed, Filling, Freshened, Streaming
from neuro.rules.matchers import PathSet, normal_path, path_of
from neuro.stale.budget import (
    ADVISED_ONE_IN,
    CODE,
    DATA,
    MEDIA,
    PAGE,
    Budget,
    Held,
    Staleness,
    Tally,
)
from neuro.storage.async_io import is_at_hand

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.cache import CacheRequest, Plan, Serve, SharedCachePolicy
    from neuro.cache.purge_rule import Purge
    from neuro.clock import Clock
    from neuro.config.sites.schema import SiteConfig
    from neuro.engine.access_events import AccessFeed, AccessSubscription
    from neuro.native import Object, RequestEvent, Slab
    from neuro.proxy.background_revalidation import Renewals
    from neuro.proxy.fetch_result import FetchResult
    from neuro.proxy.lookup_result import Found
    from neuro.proxy.site_table import SiteTable

LOOKED_MAX: Final = 32
"""Access records sampled per 100 ms block to attribute requests to sites."""
COMPARED_BYTES_MAX: Final = 1 << 20
"""Largest body that is compared by checksum. Larger ones are compared by validators."""
NOTED_MAX: Final = 16_384
"""Entries in the tables of pending stale responses and fast-path fetches; 4 MB each."""
SHOWN_MAX: Final = 20
_KINDS: Final = (
    (PAGE, (b"text/html", b"application/xhtml")),
    (CODE, (b"text/css", b"text/javascript", b"application/javascript", b"font/")),
    (MEDIA, (b"image/", b"audio/", b"video/")),
)
_SAYS_NOTHING: Final = frozenset((206, 304, 408, 429))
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
        if length <= COMPARED_BYTES_MAX and is_at_hand(pinned, 0, length):
            body = at = 0
            while at < length and (chunk := pinned.chunk(at)):
                body, at = native.crc32c(chunk, body), at + len(chunk)
        told = b"%b %d %d" % (pinned.etag, pinned.last_modified, length)
        has_validator = pinned.etag or pinned.last_modified
        return cls(pinned.status, body, zlib.crc32(told) if has_validator else None)

    def differs(self, other: Version) -> bool:
        """Whether two response fingerprints differ. If they cannot be compared, they do."""
        if self.status != other.status:
            return True
        if self.body is not None and other.body is not None:
            return self.body != other.body
        return self.validators is None or self.validators != other.validators


@dataclass(slots=True)
class _Loan:
    """Stale responses served from one object whose revalidation result is not yet known."""

    born_s: int
    tally: Tally
    """Counters of the budget that was charged for them."""
    count: int = 0
    is_renewing: bool = True


class Lending:
    """Registry of a node's staleness budgets, which keeps them across configuration reloads."""

    def __init__(
        self, slab: Slab, feed: AccessFeed, clock: Clock, get_sites: Callable[[], SiteTable]
    ) -> None:
        self.staleness = Staleness()
        self.clock = clock
        self.loans: OrderedDict[int, _Loan] = OrderedDict()
        self.fetched_alone: OrderedDict[int, tuple[Held, Version]] = OrderedDict()
        self._slab = slab
        self._feed = feed
        self._get_sites = get_sites
        self._budgets: dict[str, dict[tuple[str, ...], Budget]] = {}
        self._subscription: AccessSubscription | None = None

    @property
    def now_s(self) -> float:
        """Current Unix time in seconds."""
        return self.clock.wall_ms() / _MS_PER_S

    def open(self, title: str, terms: Iterable[tuple[tuple[str, ...], int]]) -> list[Budget]:
        """Return a site's budget for each (paths, 1-in-N limit) rule, reusing existing ones."""
        known, budgets = self._budgets.get(title, {}), []
        kept = self._budgets[title] = {}
        for paths, one_in in terms:
            if paths not in kept:
                kept[paths] = known.get(paths) or Budget(self.staleness)
                kept[paths].allow(one_in)
            budgets.append(kept[paths])
        if self._subscription is None:
            self._subscription = self._feed.subscribe(pick=self._count)
        return budgets

    def keep(self, titles: set[str]) -> None:
        """Drop the budgets of all sites except those with these titles."""
        self._budgets = {title: each for title, each in self._budgets.items() if title in titles}

    def find_lender(self, key: bytes) -> Lender | None:
        """Return the staleness budget handler of the site that a cache key belongs to, if any."""
        key = primary_of(key)
        if not key.startswith(SITE_PREFIXES):
            return None
        site = self._get_sites().find(key.partition(b"://")[2].partition(b"/")[0])
        return None if site is None else site.lender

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
            except (EntryMalformed, InvalidFieldError):
                return None
            finally:
                pinned.release()
        return None

    def note_purge(self, purge: Purge) -> None:
        """Warn the affected budgets that related content may have changed with a purge.

        A tag purge affects every site.
        """
        is_anywhere = False
        for selector in purge.selectors:
            is_anywhere |= selector.kind is Kind.TAG
            if lender := self.find_lender(selector.text):
                lender.touch(selector.urls())
        for budgets in self._budgets.values() if is_anywhere else ():
            for budget in budgets.values():
                budget.touch(None, self.now_s)

    def describe(self) -> dict[str, Any]:
        """Return the results of active budgets and the projections of inactive ones, as JSON."""
        totals, rows = {True: Tally(), False: Tally()}, []
        for title, budgets in self._budgets.items():
            for number, (paths, budget) in enumerate(budgets.items(), 1):
                if budget.is_in_force or not paths:
                    totals[budget.is_in_force].add(budget.tally)
                    rows.append((title, number if paths else 0, budget))
        rows.sort(key=lambda row: (not row[2].is_in_force, -row[2].tally.spared))
        return {
            "active": totals[True].describe(),
            "projected": totals[False].describe(),
            "projected_one_in": ADVISED_ONE_IN,
            "budgets": [
                {"site": title, "rule": number, "is_active": budget.is_in_force}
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
        looked = min(count, LOOKED_MAX)
        for index in range(looked):
            at = index * count // looked * RECORD_BYTES
            *_, handle, _, _, outcome, _, _ = RECORD.unpack_from(block, at)
            pinned = self._slab.pin(handle) if handle and outcome != Outcome.STALE else None
            if pinned is not None:
                key = pinned.key
                pinned.release()
                lender = self.find_lender(key)
                if lender is not None and (budget := lender.find_budget(key)) is not None:
                    budget.note_requests(count / looked, now_s)
        return b""


class Lender:
    """Per-site handler that serves expired objects within the site's staleness budgets."""

    def __init__(
        self,
        lending: Lending,
        config: SiteConfig,
        policy: SharedCachePolicy,
        one_in: int,
        *,
        advises: bool,
    ) -> None:
        """Set up the budgets of a site.

        Args:
            one_in: Limit for paths without their own rule; 0 disables it.
            should_project: Whether to project the effect of a budget if none is active.
        """
        self._lending = lending
        self._policy = policy
        self._paths = [PathSet(rule.path) for rule in config.stale]
        terms = [*((rule.path, rule.outdated_max) for rule in config.stale), ((), one_in)]
        self.is_in_force = any(allowed for _, allowed in terms)
        self._budgets: list[Budget | None] = [None] * len(terms)
        if self.is_in_force or advises:
            pairs = zip(terms, lending.open(config.title, terms), strict=True)
            self._budgets = [each if term[1] or not term[0] else None for term, each in pairs]

    def find_budget(self, key: bytes) -> Budget | None:
        """Return the budget for a cache key, or None if it has none or its path is ambiguous."""
        if self._paths:
            path = path_of(b"/" + url_of(primary_of(key)).partition(b"://")[2].partition(b"/")[2])
            for paths, budget in zip(self._paths, self._budgets, strict=False):
                if paths.protects(path):
                    return budget if paths.covers(path, normal_path(path)) else None
        return self._budgets[-1]

    def covers(self, stored: StoredResponse, at_s: float) -> bool:
        """Whether this response is expected to be served stale, without a wait, at `at_s`."""
        budget = self.find_budget(stored.key) if self.is_in_force else None
        if budget is None or not budget.is_in_force or not may_be_lent(stored, self._policy):
            return False
        if (loan := self._find_loan(stored)) is not None and not loan.is_renewing:
            return False  # Its revalidation failed, so the next client must wait.
        return budget.may_lend(_hold(stored), at_s)

    def offer(self, request: CacheRequest, plan: Plan) -> Serve | None:
        """Return a plan to serve stale instead of waiting, or None. Has no side effects."""
        if not self.is_in_force or not isinstance(plan, Fetch | Revalidate) or plan.stored is None:
            return None
        if not self.covers(plan.stored, self._lending.now_s):
            return None
        return plan_loan(request, plan, self._lending.clock.wall_s(), self._policy)

    def lend(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        plan: Plan,
        found: Found | None,
        renewals: Renewals,
    ) -> Serve | None:
        """Charge the budget, start a background revalidation and return a plan to serve stale.

        Returns None if the client has to wait for the origin.
        """
        serve = self.offer(request, plan)
        if serve is None or serve.refresh is None or found is None or asker_of(facts):
            return None  # Peers have their own budgets.
        stored, budget = found.stored, self.find_budget(found.stored.key)
        assert budget is not None
        if (loan := self._find_loan(stored)) is None:
            new = loan = _Loan(stored.born_s, budget.tally)

            def end() -> None:
                new.is_renewing = False

            if not renewals.refresh(facts, request, serve.refresh, found, end):
                return None
            _note(self._lending.loans, stored.key, loan)
        loan.count += 1
        budget.note_requests(1, self._lending.now_s)
        budget.lend()
        return serve

    def withhold(self, stored: StoredResponse) -> None:
        """Stop serving this cached response stale until a revalidation confirms it."""
        budget = self.find_budget(stored.key) if self.is_in_force else None
        loan = self._lending.loans.get(hash(stored.key))
        if budget is not None and (loan is None or not (loan.is_renewing and loan.count)):
            _note(self._lending.loans, stored.key, _Loan(stored.born_s, budget.tally, 0, False))

    def touch(self, keys: Iterable[bytes]) -> None:
        """Record that these cache keys were purged or modified; empty means unknown URLs."""
        names: list[int | None] = [hash(key) for key in keys]
        for name in names or [None]:
            for budget in filter(None, self._budgets):
                budget.touch(name, self._lending.now_s)

    def note_result(
        self, facts: RequestEvent, request: CacheRequest, found: Found, result: FetchResult
    ) -> None:
        """Learn from an origin or peer fetch whether the previously cached content changed."""
        stored, budget = found.stored, self.find_budget(found.stored.key)
        if budget is None or found.pinned is None or not may_be_lent(stored, self._policy):
            return
        is_client = not is_for_everybody(facts) and not asker_of(facts)
        has_waited = is_client and not budget.is_in_force and may_borrow(request)
        key, held = stored.key, _hold(stored)

        def learn(*, is_changed: bool) -> None:
            self._lending.fetched_alone.pop(hash(key), None)
            self._learn(budget, key, held, int(has_waited), is_changed=is_changed)

        if isinstance(result, Freshened):
            learn(is_changed=False)
        elif request.is_personal:
            return  # The response may be personalized.
        elif isinstance(result, Filling):
            if result.run.stored.born_s < stored.born_s + bool(result.peer):
                return  # The peer or upstream cache has nothing newer.
            before = Version.read(found.pinned)
            result.run.when_whole(lambda new: learn(is_changed=before.differs(Version.read(new))))
        elif _is_other(result) and not request.unkeyed:
            learn(is_changed=True)
            self.withhold(stored)

    def note_alone(self, request: CacheRequest, weight: int, *, was_stale: bool) -> None:
        """Learn from a sampled fast-path fetch that represents `weight` fetches.

        A change can be detected only if the previous version was sampled too.
        """
        budget, seen = self.find_budget(request.key), self._lending.peek(request)
        if budget is None or seen is None or not may_be_lent(seen[0], self._policy):
            return
        (stored, version), known = seen, self._lending.fetched_alone
        before = known.get(hash(stored.key))
        _note(known, stored.key, (_hold(stored), version))
        if before is not None and was_stale:
            waited = weight * may_borrow(request)
            is_changed = version.differs(before[1])
            self._learn(budget, stored.key, before[0], waited, is_changed=is_changed)

    # ------------------------------------------------------------- helpers

    def _find_loan(self, stored: StoredResponse) -> _Loan | None:
        loan = self._lending.loans.get(hash(stored.key))
        return loan if loan is not None and loan.born_s == stored.born_s else None

    def _learn(
        self, budget: Budget, key: bytes, held: Held, waited: int, *, is_changed: bool
    ) -> None:
        now_s, loan = self._lending.now_s, self._lending.loans.get(hash(key))
        if loan is not None and loan.born_s == held.born_s:
            count, loan.count = loan.count, 0
            if loan.tally is budget.tally:
                budget.settle(count, is_changed=is_changed)
            if not is_changed:  # Otherwise the entry keeps blocking the outdated object.
                del self._lending.loans[hash(key)]
        if waited and not budget.is_in_force:
            budget.rehearse(held, now_s, waited, is_changed=is_changed)
        budget.learn(held, now_s, is_changed=is_changed)


def _hold(stored: StoredResponse) -> Held:
    media_type = (stored.fields.get(b"content-type") or b"").lower()
    kind = next((kind for kind, starts in _KINDS if media_type.startswith(starts)), DATA)
    return Held(hash(primary_of(stored.key)), kind, stored.born_s, stored.expires_s)


def _is_other(result: FetchResult) -> bool:
    """Whether the origin's response shows that the object is gone or no longer cacheable."""
    if isinstance(result, Streaming):
        status = result.response.head.status
        return status < _SERVER_ERRORS and status not in _SAYS_NOTHING
    error = result.error if isinstance(result, Failed) else None
    return isinstance(error, OwnFetchRefused) and error.is_about_the_url


def _note(table: OrderedDict[int, ValueT], key: bytes, value: ValueT) -> None:
    table[hash(key)] = value
    table.move_to_end(hash(key))
    if len(table) > NOTED_MAX:
        table.popitem(last=False)
