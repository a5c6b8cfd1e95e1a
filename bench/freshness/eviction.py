"""Replays a log against a real slab that is too small for it, to measure the eviction decision.

The slab, its eviction policy, the staleness budget and the agent are the node's. Fetches take no
time and nothing is prefetched. Pages have no validator and all other objects have one, as on a
WordPress site. The learned policy makes all duration decisions.
"""

from __future__ import annotations

from bisect import bisect
from contextlib import closing
from typing import TYPE_CHECKING, Final, Literal

from neuro import native
from neuro.learning.ppo.learner import Learner
from neuro.learning.stale.budget import PROJECTED_ONE_IN, StalenessBudget, StalenessState
from neuro.learning.stale.change_history import DURATION, PAGE
from neuro.learning.stale.retention import EVICT, Fetched, RetentionPolicy

if TYPE_CHECKING:
    from neuro.learning.stale.change_history import CachedCopy
    from neuro.learning.train.policy.scenario_simulation import Scenario

Way = Literal["baseline", "always", "learned", "auto"]
"""A mode of the learner, or `always`, which retains every object without learning."""
OBJECT_BYTES_MAX: Final = 1 << 20
_BODY: Final = memoryview(bytes(OBJECT_BYTES_MAX))


def replay(scenario: Scenario, capacity_bytes: int, way: Way, seed: int) -> dict[str, float]:
    """Return `hits` in the last third and `outdated` in the entire log, per 100 requests."""
    budget = StalenessBudget(StalenessState(Learner(DURATION, seed, "learned")))
    budget.set_limit(PROJECTED_ONE_IN)
    learner = Learner(EVICT, seed, "baseline" if way == "always" else way)
    retention, requests = RetentionPolicy(learner, capacity_bytes), scenario.traffic.requests
    copies: dict[int, CachedCopy] = {}
    waits = []
    with closing(native.Slab(capacity_bytes, hash_key=(seed, 1))) as slab:
        slab.set_policy(native.policy_defaults("adaptive"))
        for now_s, number, has_session_cookie, *_ in requests:
            budget.record_requests(1, now_s)
            slab.tick(int(now_s))
            item, old = scenario.traffic.objects[number], copies.get(number)
            pinned = slab.acquire(b"%d" % number)
            waits.append(pinned is None)
            if pinned is not None and old is not None:
                if now_s < old.expires_s:
                    pinned.release()
                    continue
                is_stale = not has_session_cookie and budget.may_serve_stale(old, now_s)
                times, waits[-1] = scenario.changes[number] or (), not is_stale
                is_changed = bisect(times, old.born_s) != bisect(times, now_s)
                budget.charge(is_stale)
                budget.learn(
                    old, now_s, is_changed=is_changed, served_stale=is_stale, waited=not is_stale
                )
                if is_changed or item.kind == PAGE:
                    pinned.release()
                    pinned = None
            if item.size_bytes > OBJECT_BYTES_MAX:
                continue
            new = copies[number] = item.to_cached_copy(number, now_s, scenario.lifetimes_s[number])
            if pinned is None:
                pinned = _store(slab, new)
            else:
                pinned.refresh(int(new.born_s), int(new.expires_s), 0, 0)
            is_retained = retention.decide(
                Fetched(number, new, 0, item.kind != PAGE), budget, now_s
            )
            pinned.set_retained(is_retained or way == "always")
            pinned.release()
    last = waits[len(waits) * 2 // 3 :]
    return {
        "hits": 100 - 100 * sum(last) / len(last),
        "outdated": 100 * budget.tally.outdated / len(requests),
    }


def _store(slab: native.Slab, cached: CachedCopy) -> native.Object:
    fill = slab.begin_fill(
        b"%d" % cached.url_hash,
        status=200,
        headers=b"",
        headers_304=b"",
        meta=b"",
        body_length=cached.size_bytes,
        last_modified=cached.kind != PAGE,
        born=int(cached.born_s),
        expires=int(cached.expires_s),
    )
    fill.write(_BODY[: cached.size_bytes])
    return fill.publish()
