"""Refresh-ahead: selects popular objects to revalidate shortly before they expire.

For each tracked object, this module records the hits per freshness lifetime. Near expiry, a table
of observed rates gives the probability of another request, and `prefetch_budget` decides whether a
refresh is worthwhile. The caller counts hits and performs the fetches.

At most `OBJECTS_MAX` objects are tracked, with second-chance (CLOCK) eviction.
"""

from __future__ import annotations

import heapq
from dataclasses import dataclass, field
from math import inf, log2
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol
from zlib import crc32

from neuro.prefetch.predictors.prefetch_budget import Outcomes

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.prefetch.predictors.prefetch_budget import Copy, Price

OBJECTS_MAX: Final = 16_384
"""Objects tracked (about 8 MB). Few objects of a site are requested repeatedly."""
LIFETIME_S_MIN: Final = 1.5
"""Shortest TTL that is tracked. Shorter ones would be refreshed constantly."""
LIFETIME_S_MAX: Final = 86_400.0
"""Longest TTL that is tracked. Longer ones are rarely worth it and expire normally."""
REQUESTS_MIN: Final = 2
"""Minimum requests within two lifetimes. Refreshing objects that were requested once gains nothing
on public logs.
"""
LONG_S: Final = 600.0
LOOK_S: Final = 5.0
"""A prefetched object with a TTL above `LONG_S` is checked for use after this time, then at growing
intervals. Until its use is known, it counts as wasted and ties up budget.
"""
SURE: Final = 0.9
"""Probability from which an object is refreshed even if it could be served stale, since that adds
almost no requests and avoids the risk.
"""
LEAD_SHARE: Final = 1 / 32
LEAD_S_MIN: Final = 1.0
LEAD_S_MAX: Final = 5.0
"""Upper bound of the lead time before expiry, which lets the origin respond. Jitter of up to 2x
spreads out objects that were stored together.
"""
LEAD_S_LEAST: Final = 0.2
"""Minimum lead time when a log is replayed at high speed, since the origin is no faster."""
_POINTS_MAX: Final = 8
HITS_PLACES: Final = 8
BEFORE_PLACES: Final = 4
SEEN_MAX: Final = 4_096
"""Observations per table cell at which its counts are halved, so that it follows changes."""
_PRIOR_WEIGHT: Final = 2.0
"""Weight of the prior, in observations."""


class Life(NamedTuple):
    """Snapshot of a cached object's key, expiry time and refresh cost."""

    key: bytes
    expires_s: float
    size_bytes: int
    """Expected bytes transferred by a refresh; 0 if the origin will return 304."""
    grace_s: float = 0.0
    """The stale-while-revalidate window, during which no client waits."""


class Objects(Protocol):
    """Cache interface for refresh-ahead. A handle is valid until replacement or eviction."""

    def look(self, handle: int) -> Life | None:
        """Return an object's current state, or None if it is gone or must not be refreshed."""
        ...

    def take_hits(self, handle: int) -> int:
        """Return and reset an object's hit count."""
        ...

    def follow(self, handle: int) -> bool:
        """Start counting an object's hits. Return False if the counter table is full."""
        ...

    def forget(self, handle: int) -> None:
        """Stop counting an object's hits."""
        ...


@dataclass(slots=True, eq=False)
class Followed:
    """Refresh-ahead state of one cached object."""

    life: Life
    handle: int
    begins_s: float
    due_s: float
    hits: int = 0
    """Hits already collected from the caller's counters."""
    hits_before: int = 0
    place: int | None = None
    """Table cell of the previous lifetime, until its outcome is known."""
    would_expire_s: float = 0.0
    """Time until which clients would have had hits without refresh-ahead."""
    copy: Copy | None = None
    account: Outcomes | None = None
    """Counters that receive this prefetch's result, or None for the refresh counters."""
    is_over: bool = False
    """Whether the tracked lifetime has ended and no new one has begun."""
    is_watched: bool = False
    """Whether the next scheduled event is a usage check rather than the expiry."""
    is_fixed: bool = False
    """Whether the origin sets a fixed expiry time that revalidation does not extend."""


@dataclass(frozen=True, slots=True)
class Due:
    """An object to refresh now. Report the result with `record_refreshed` or `record_failed`."""

    key: bytes
    handle: int
    followed: Followed = field(repr=False)


class Lifetimes:
    """Tracker of popular cached objects that decides which to refresh before they expire."""

    def __init__(
        self, objects: Objects, price: Price, table: RefreshTable | None = None, *, pace: int = 1
    ) -> None:
        """Create an empty tracker. `time_scale` is the speedup factor when a log is replayed."""
        self.table = table or RefreshTable()
        self._pace = pace
        self.outcomes = Outcomes()
        self.is_covered: Callable[[bytes], bool] = lambda _: False
        """Whether the staleness budget (`neuro.stale.budget`) would serve this key without a wait.
        """
        self._objects = objects
        self._price = price
        self._followed: dict[bytes, Followed] = {}
        self._order: list[tuple[float, int, Followed]] = []
        self._entered = 0

    def __len__(self) -> int:
        return len(self._followed)

    def meet(self, handle: int, now_s: float) -> None:
        """Start tracking a newly requested object, or switch to it if it replaced a tracked one."""
        life = self._objects.look(handle)
        if life is None or not LIFETIME_S_MIN <= life.expires_s - now_s <= LIFETIME_S_MAX:
            return
        known = self._followed.get(life.key)
        if known is not None:
            if known.handle != handle:
                self._replace(known, handle, life, now_s)
            return
        if not self._objects.follow(handle):
            return
        if len(self._followed) >= OBJECTS_MAX:
            self._make_room()
        self._followed[life.key] = followed = Followed(life, handle, now_s, 0)
        self._schedule(followed, life.expires_s - self._lead_s(life, now_s))

    def adopt(self, handle: int, copy: Copy, account: Outcomes, now_s: float) -> bool:
        """Track a prefetched object, so that its cost is settled when it expires.

        Returns False if the object is already gone or cannot be tracked.
        """
        life = self._objects.look(handle)
        if life is None or life.expires_s <= now_s or not self._objects.follow(handle):
            return False
        known = self._followed.get(life.key)
        if known is not None:
            self._drop(known, keeps_handle=known.handle == handle)
        elif len(self._followed) >= OBJECTS_MAX:
            self._make_room()
        followed = Followed(life, handle, now_s, 0, copy=copy, account=account)
        self._followed[life.key] = followed
        self._watch(followed, now_s)
        return True

    def find_rate(self, key: bytes, now_s: float) -> float:
        """Return a key's requests per second in the lifetime that just ended, or 0 if unknown."""
        followed = self._followed.get(key)
        if followed is None or not followed.is_over or now_s <= followed.begins_s:
            return 0.0
        return followed.hits_before / (now_s - followed.begins_s)

    @property
    def next_due_s(self) -> float:
        """Earliest time at which `pop_due` has work to do; infinity if nothing is tracked."""
        return self._order[0][0] if self._order else inf

    def take_due(self, now_s: float) -> list[Due]:
        """Process due events and return the objects to refresh now. Call about every 0.5 s."""
        due: list[Due] = []
        while self._order and self._order[0][0] <= now_s:
            due_s, _, followed = heapq.heappop(self._order)
            if followed.due_s != due_s or self._followed.get(followed.life.key) is not followed:
                continue
            life = self._objects.look(followed.handle)
            if life is not None and life.expires_s > followed.life.expires_s:
                self._begin_again(followed, life, now_s)
            elif followed.is_over or life is None:
                self._drop(followed)
            elif followed.is_watched:
                self._watch(followed, now_s)
            elif self._end_lifetime(followed, now_s):
                due.append(Due(life.key, followed.handle, followed))
        return due

    def renewed(self, due: Due, now_s: float) -> None:
        """Record a successful refresh. If it replaced the object, `track` reports the new one."""
        followed = due.followed
        life = self._objects.look(followed.handle)
        if life is None:
            return  # Replaced. `track` follows if a client requests the new object.
        if life.expires_s > followed.life.expires_s:
            self._enter_lifetime(followed, life, now_s)
        else:
            followed.is_fixed = True
            self.failed(due)

    def failed(self, due: Due) -> None:
        """Record a refresh without a usable response, and charge its cost."""
        copy, due.followed.copy = due.followed.copy, None
        self.outcomes.failed += 1
        if copy is not None:
            self._price.settle(copy)

    def cancelled(self, due: Due) -> None:
        """Record that a refresh was not sent, and refund its cost."""
        copy, due.followed.copy = due.followed.copy, None
        if copy is not None:
            self._price.cancel(copy)

    # ------------------------------------------------------------- helpers

    def _schedule(self, followed: Followed, due_s: float) -> None:
        followed.due_s = due_s
        self._entered += 1
        heapq.heappush(self._order, (due_s, self._entered, followed))

    def _watch(self, followed: Followed, now_s: float) -> None:
        """Settle a prefetch at its first hit, which is its full benefit, or check again later."""
        life, age_s = followed.life, now_s - followed.begins_s
        followed.hits = self._take_hits(followed)
        if followed.hits and age_s:
            self._settle(followed, 1, now_s)
        end_s = min(life.expires_s, followed.begins_s + LIFETIME_S_MAX) - self._lead_s(life, now_s)
        look_s = now_s + max(LOOK_S, age_s)
        is_long = life.expires_s - followed.begins_s > LONG_S
        followed.is_watched = is_long and followed.copy is not None and look_s < end_s
        self._schedule(followed, look_s if followed.is_watched else end_s)

    def _end_lifetime(self, followed: Followed, now_s: float) -> bool:
        """Close the current lifetime, and return whether a refresh was admitted."""
        hits = self._take_hits(followed)
        self._learn(followed, was_asked=hits > 0)
        life = followed.life
        lifetime_s = life.expires_s - followed.begins_s
        would_expire_s = life.expires_s + life.grace_s
        if followed.copy is not None:
            self._settle(followed, hits, now_s)
            would_expire_s = followed.would_expire_s
        place = followed.place = place_of(hits, followed.hits_before)
        is_popular = hits + followed.hits_before >= REQUESTS_MIN
        followed.hits_before = hits
        # Requests within the stale window would not wait, so they add no benefit.
        share = max(0.0, 1 - life.grace_s / lifetime_s)
        copy = None
        is_ending = life.expires_s - now_s <= 2 * LEAD_S_MAX
        if hits and is_popular and share and is_ending and not followed.is_fixed:
            chance = self.table.chance(place) * share
            if chance >= SURE or not self.is_covered(life.key):
                copy = self._price.buy(chance, life.size_bytes, would_expire_s)
        followed.copy = copy
        followed.is_over = True
        # One lifetime later, it is known whether the object was requested again.
        self._schedule(followed, life.expires_s + lifetime_s - 2 * self._lead_s(life, now_s))
        return copy is not None

    def _enter_lifetime(self, followed: Followed, life: Life, now_s: float) -> None:
        followed.life = life
        followed.begins_s = now_s
        followed.is_over = followed.is_watched = False
        self._schedule(followed, life.expires_s - self._lead_s(life, now_s))

    def _begin_again(self, followed: Followed, life: Life, now_s: float) -> None:
        """Start a new lifetime after a client request or a peer revalidated the object."""
        if followed.is_over:
            self._learn(followed, was_asked=True)
            self._note_miss(followed, now_s)
        self._enter_lifetime(followed, life, now_s)

    def _replace(self, followed: Followed, handle: int, life: Life, now_s: float) -> None:
        """Switch to the object that replaced the tracked one after a miss or a refresh."""
        old, followed.handle = followed.handle, handle
        is_late = followed.is_over and followed.copy is None
        if is_late:
            lifetime_s = followed.life.expires_s - followed.begins_s
            self._learn(followed, was_asked=now_s - followed.life.expires_s <= lifetime_s)
            self._note_miss(followed, now_s)
        self._objects.forget(old)
        if self._objects.follow(handle):
            self._enter_lifetime(followed, life, now_s)
        else:
            self._drop(followed)

    def _learn(self, followed: Followed, *, was_asked: bool) -> None:
        if followed.place is not None:
            self.table.settle(followed.place, was_asked=was_asked)
            followed.place = None

    def _settle(self, followed: Followed, hits: int, now_s: float) -> None:
        """Settle the current prefetch, assuming that its hits were evenly spread."""
        copy, followed.copy = followed.copy, None
        if copy is None:
            return
        lifetime_s = followed.life.expires_s - followed.begins_s
        points = min(hits, _POINTS_MAX)
        for index in range(points):
            at_s = followed.begins_s + (now_s - followed.begins_s) * (index + 0.5) / points
            copy.note_asked(at_s, lifetime_s)
        followed.would_expire_s = copy.would_expire_s
        (followed.account or self.outcomes).note_end(copy)
        followed.account = None
        self._price.settle(copy)

    def _note_miss(self, followed: Followed, now_s: float) -> None:
        """Charge a client miss that would have been a hit without refresh-ahead."""
        if followed.would_expire_s > now_s:
            self._price.note_lost()
        followed.would_expire_s = 0

    def _lead_s(self, life: Life, now_s: float) -> float:
        least_s = max(LEAD_S_LEAST, LEAD_S_MIN / self._pace)
        lead_s = min(LEAD_S_MAX / self._pace, (life.expires_s - now_s) * LEAD_SHARE)
        if lead_s <= least_s:
            return least_s
        return lead_s * (1 + crc32(life.key) % 256 / 256)

    def _take_hits(self, followed: Followed) -> int:
        hits = followed.hits + self._objects.take_hits(followed.handle)
        followed.hits = 0
        return hits

    def _drop(self, followed: Followed, *, keeps_handle: bool = False) -> None:
        hits = self._take_hits(followed)
        self._learn(followed, was_asked=hits > 0)
        self._settle(followed, hits, followed.due_s)
        if not keeps_handle:
            self._objects.forget(followed.handle)
        self._followed.pop(followed.life.key, None)

    def _make_room(self) -> None:
        """Evict the oldest object without recent hits, or the last one examined."""
        key, followed = next(iter(self._followed.items()))
        for _ in range(_POINTS_MAX):
            hits = self._objects.take_hits(followed.handle)
            if not hits:
                break
            followed.hits += hits
            self._followed[key] = self._followed.pop(key)
            key, followed = next(iter(self._followed.items()))
        self._drop(followed)


# The probability of another request is learned from observation. It needs no client history and
# adapts to the site: a news page and an archive get different rates.


def place_of(hits: int, hits_before: int) -> int:
    """Return the refresh table's cell index for an expiring object's hit counts.

    Args:
        hits: Requests in the ending lifetime, including the one that stored the object.
        hits_before: Requests in the previous lifetime, or 0 if there was none.
    """
    row = min(HITS_PLACES - 1, int(1.5 * log2(1 + hits)))
    return row * BEFORE_PLACES + min(BEFORE_PLACES - 1, int(log2(1 + hits_before)))


class RefreshTable:
    """Learned probabilities that an expiring object is requested within its next lifetime.

    The 32 cells (512 bytes) are indexed by past hit counts. Call `probability` at expiry and
    `settle` once the outcome is known, whether or not the object was refreshed.
    """

    def __init__(self) -> None:
        self._seen = [0.0] * (HITS_PLACES * BEFORE_PLACES)
        self._asked = [0.0] * (HITS_PLACES * BEFORE_PLACES)

    def chance(self, place: int) -> float:
        """Return the probability, strictly between 0 and 1, of a request in the next lifetime."""
        # The prior: one request is weak evidence, and eight in a lifetime are strong evidence.
        hits = 2 ** (place // BEFORE_PLACES / 1.5)
        guess = hits / (hits + 1)
        return (self._asked[place] + guess * _PRIOR_WEIGHT) / (self._seen[place] + _PRIOR_WEIGHT)

    def settle(self, place: int, *, was_asked: bool) -> None:
        """Record whether an object in this cell was requested again within one lifetime."""
        self._seen[place] += 1
        self._asked[place] += was_asked
        if self._seen[place] >= SEEN_MAX:
            self._seen[place] /= 2
            self._asked[place] /= 2

    def rows(self) -> list[list[float]]:
        """Return all probabilities for display: rows by recent hits, columns by earlier hits."""
        return [
            [round(self.chance(row * BEFORE_PLACES + column), 3) for column in range(BEFORE_PLACES)]
            for row in range(HITS_PLACES)
        ]
