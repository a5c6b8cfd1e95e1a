"""A simulated site for tests of refresh-ahead."""

from __future__ import annotations

import random

from neuro.features.freshness.sending.prefetch_budget import PrefetchBudget
from neuro.features.learning.actions.admission import Admission
from neuro.features.learning.actions.expiry import DueRefresh, ExpiryPolicy
from neuro.features.learning.actions.request_history import ObjectState

TTL_S = 60.0
LATENCY_S = 0.2


class Site:
    """Simplified model of a node: a cache with TTLs, and its clients."""

    def __init__(self, *, is_refreshing: bool = True, grace_s: float = 0) -> None:
        self.budget = PrefetchBudget(0)
        self.price = Admission(lambda _: self.budget)
        self.price.mean_bytes.add(100)
        self.price.disabled = () if is_refreshing else ("refresh",)
        self.lifetimes = ExpiryPolicy(self, self.price)
        self.stored: dict[int, ObjectState] = {}
        self.handles: dict[bytes, int] = {}
        self.counts: dict[int, int] = {}
        self.requested_s: dict[int, float] = {}
        self.seen: set[int] = set()
        self.grace_s = grace_s
        self.now_s = 0.0
        self.hits = self.misses = self.own = 0

    def inspect(self, handle: int) -> ObjectState | None:
        return self.stored.get(handle)

    def pop_hits(self, handle: int) -> int:
        return self.counts.pop(handle, 0)

    def get_requested_s(self, handle: int) -> float:
        return self.requested_s.get(handle, 0)

    def retain(self, handle: int) -> None:
        pass

    def track(self, handle: int) -> bool:
        return True

    def forget(self, handle: int) -> None:
        self.seen.discard(handle)

    def request(self, key: bytes) -> bool:
        """Simulate a client request and return whether it was a hit."""
        handle = self.handles.get(key, 0)
        life = self.stored.get(handle)
        is_hit = life is not None and life.expires_s > self.now_s
        if not is_hit:
            self.budget.advance(self.now_s)
            self.budget.record_client_time(LATENCY_S)
            self.stored.pop(handle, None)
            handle = self.handles[key] = len(self.handles) + 1_000_000 + self.misses
            self.stored[handle] = ObjectState(key, self.now_s + TTL_S, 100, TTL_S, self.grace_s)
        self.hits += is_hit
        self.misses += not is_hit
        self.counts[handle] = self.counts.get(handle, 0) + 1
        self.requested_s[handle] = self.now_s
        if handle not in self.seen:
            self.seen.add(handle)
            self.lifetimes.track(handle, self.now_s)
        return is_hit

    def run(self, until_s: float, rates: dict[bytes, float], seed: int = 1) -> None:
        """Simulate in steps of 0.5 s. `rates` are in requests per second."""
        luck = random.Random(seed)
        while self.now_s < until_s:
            self.now_s += 0.5
            for key, rate in rates.items():
                if luck.random() < rate / 2:
                    self.request(key)
            for due in self.lifetimes.pop_due(self.now_s):
                self.renew(due)

    def renew(self, due: DueRefresh) -> None:
        self.own += 1
        due.record.payment.record_duration(LATENCY_S)
        life = self.stored[due.handle]
        self.stored[due.handle] = life._replace(expires_s=self.now_s + TTL_S)
        self.lifetimes.record_refreshed(due, self.now_s)
