"""Which popular objects are about to expire, and whether to renew them now.

Owns the lifetimes of the objects that clients ask for: how often each was asked for, when it ends,
and what came of the last one. At the end of each, the table of observed rates gives the chance of
another request, and the price (prefetch_budget.py) says whether that is worth a renewal. Never fetches, and
never sees a client: hits are counted by the caller, in bulk.

Bounded: OBJECTS_MAX objects. When there are more, the one that has been here longest goes, unless
it was asked for since it was looked at last.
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
"""About 8 MB; a site has few objects that are asked for again and again."""
LIFETIME_S_MIN: Final = 1.5
"""What lives shorter would be renewed all the time."""
LIFETIME_S_MAX: Final = 86_400.0
"""What lives longer is seldom worth watching for so long; it expires as it always did."""
REQUESTS_MIN: Final = 2
"""In two lifetimes. What was asked for once expires as its origin has said, and is then validated;
to renew it too gains nothing on public logs."""
LONG_S: Final = 600.0
LOOK_S: Final = 5.0
"""What was fetched ahead and lives longer than the first is looked at after the second, then ever
more seldom: until its use is known it counts as lost, and keeps others from being bought."""
SURE: Final = 0.9
"""What is asked for again with this chance is renewed although a stale answer would do: that costs
next to no request more, and risks nothing."""
LEAD_SHARE: Final = 1 / 32
LEAD_S_MIN: Final = 1.0
LEAD_S_MAX: Final = 5.0
"""How long before its end an object is renewed: time for an origin to answer, up to twice as long
so that what was stored together does not ask together for ever."""
LEAD_S_LEAST: Final = 0.2
"""For a log that is replayed many times faster than life: its origin still takes its time."""
_POINTS_MAX: Final = 8
HITS_PLACES: Final = 8
BEFORE_PLACES: Final = 4
SEEN_MAX: Final = 4_096
"""Lifetimes that a place of the table remembers; then both counts are halved, so that it follows a
site that changes."""
_PRIOR_WEIGHT: Final = 2.0
"""Lifetimes that the first guess counts for: a handful of observations replaces it."""


class Life(NamedTuple):
    """A stored object as the slab has it now."""

    key: bytes
    expires_s: float
    size_bytes: int
    """To be transferred for a renewal, as far as that is known; 0: the origin will confirm it."""
    grace_s: float = 0.0
    """How long a stale answer may be given while it is renewed; nobody waits within that time."""


class Objects(Protocol):
    """Where the objects are; a handle stands for one until it is replaced or evicted."""

    def look(self, handle: int) -> Life | None:
        """The object as it is now; None: it is gone, or must not be renewed."""
        ...

    def take_hits(self, handle: int) -> int:
        """Requests for it since the last call."""
        ...

    def follow(self, handle: int) -> bool:
        """Counts its requests until `forget`; False: there is no room."""
        ...

    def forget(self, handle: int) -> None:
        """Ends that."""
        ...


@dataclass(slots=True, eq=False)
class Followed:
    """An object, from its first request on."""

    life: Life
    handle: int
    begins_s: float
    due_s: float
    hits: int = 0
    """Taken from the caller's counters already."""
    hits_before: int = 0
    place: int | None = None
    """In the table, of the lifetime that ended last, until it is known what came of it."""
    would_expire_s: float = 0.0
    """Until when clients would have found it without us."""
    copy: Copy | None = None
    account: Outcomes | None = None
    """Where the copy's end is counted; None: among the renewals."""
    is_over: bool = False
    """It was not renewed; if clients want it again, they have fetched it by themselves."""
    is_watched: bool = False
    """It is due for a look at its copy, and not at its end."""
    is_fixed: bool = False
    """Its origin names the moment at which it expires, and does not move it."""


@dataclass(frozen=True, slots=True)
class Due:
    """Renew this object now, then tell `renewed` or `failed`."""

    key: bytes
    handle: int
    followed: Followed = field(repr=False)


class Lifetimes:
    """All of one node."""

    def __init__(
        self, objects: Objects, price: Price, table: RefreshTable | None = None, *, pace: int = 1
    ) -> None:
        """`pace`: how many times faster than life clients are, when a log is replayed."""
        self.table = table or RefreshTable()
        self._pace = pace
        self.outcomes = Outcomes()
        self.is_covered: Callable[[bytes], bool] = lambda _: False
        """Whether nobody would wait for the object at a key, by neuro.stale.budget."""
        self._objects = objects
        self._price = price
        self._followed: dict[bytes, Followed] = {}
        self._order: list[tuple[float, int, Followed]] = []
        self._entered = 0

    def __len__(self) -> int:
        return len(self._followed)

    def meet(self, handle: int, now_s: float) -> None:
        """An object was asked for that nobody had asked for before; or it has replaced another."""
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
        """An object was fetched for clients who may come; its copy is settled when it ends.

        False: it is gone already, or there is no room to follow it.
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
        """Requests a second in the lifetime that has ended last; 0: unknown."""
        followed = self._followed.get(key)
        if followed is None or not followed.is_over or now_s <= followed.begins_s:
            return 0.0
        return followed.hits_before / (now_s - followed.begins_s)

    @property
    def next_due_s(self) -> float:
        """Before then `take_due` has nothing to do."""
        return self._order[0][0] if self._order else inf

    def take_due(self, now_s: float) -> list[Due]:
        """The objects to be renewed now. Call it often: every half second or so."""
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
        """The renewal has succeeded; what is stored may be a new object, which `meet` tells."""
        followed = due.followed
        life = self._objects.look(followed.handle)
        if life is None:
            return  # replaced: `meet` comes before the end of the old one, or nobody wants it
        if life.expires_s > followed.life.expires_s:
            self._enter_lifetime(followed, life, now_s)
        else:
            followed.is_fixed = True
            self.failed(due)

    def failed(self, due: Due) -> None:
        """No answer that could be used: it expires as it would have."""
        copy, due.followed.copy = due.followed.copy, None
        self.outcomes.failed += 1
        if copy is not None:
            self._price.settle(copy)

    def cancelled(self, due: Due) -> None:
        """The origin was not asked."""
        copy, due.followed.copy = due.followed.copy, None
        if copy is not None:
            self._price.cancel(copy)

    # ------------------------------------------------------------- helpers

    def _schedule(self, followed: Followed, due_s: float) -> None:
        followed.due_s = due_s
        self._entered += 1
        heapq.heappush(self._order, (due_s, self._entered, followed))

    def _watch(self, followed: Followed, now_s: float) -> None:
        """What was fetched for clients who may come has saved all that it can with the first."""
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
        """Whether the next one is bought."""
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
        # Within the grace nobody would wait, so a request then earns nothing.
        share = max(0.0, 1 - life.grace_s / lifetime_s)
        copy = None
        is_ending = life.expires_s - now_s <= 2 * LEAD_S_MAX
        if hits and is_popular and share and is_ending and not followed.is_fixed:
            chance = self.table.chance(place) * share
            if chance >= SURE or not self.is_covered(life.key):
                copy = self._price.buy(chance, life.size_bytes, would_expire_s)
        followed.copy = copy
        followed.is_over = True
        # When a lifetime has passed, whoever wanted it has asked.
        self._schedule(followed, life.expires_s + lifetime_s - 2 * self._lead_s(life, now_s))
        return copy is not None

    def _enter_lifetime(self, followed: Followed, life: Life, now_s: float) -> None:
        followed.life = life
        followed.begins_s = now_s
        followed.is_over = followed.is_watched = False
        self._schedule(followed, life.expires_s - self._lead_s(life, now_s))

    def _begin_again(self, followed: Followed, life: Life, now_s: float) -> None:
        """Somebody else has renewed it: a client that found it stale, or a peer."""
        if followed.is_over:
            self._learn(followed, was_asked=True)
            self._note_miss(followed, now_s)
        self._enter_lifetime(followed, life, now_s)

    def _replace(self, followed: Followed, handle: int, life: Life, now_s: float) -> None:
        """The same URL has a new object, after a miss of a client or a renewal of ours."""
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
        """Closes the account of the copy that ends; its hits count as evenly spread."""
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
        """A client has fetched it; without us it might have been there yet."""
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
        """Drops the oldest that was not asked for of late, or the last that was looked at."""
        key, followed = next(iter(self._followed.items()))
        for _ in range(_POINTS_MAX):
            hits = self._objects.take_hits(followed.handle)
            if not hits:
                break
            followed.hits += hits
            self._followed[key] = self._followed.pop(key)
            key, followed = next(iter(self._followed.items()))
        self._drop(followed)


# -- Whether an object that is about to expire will be asked for again, learned by watching. That
# needs no history of clients, and follows the site: a news page and an archive get other rates.


def place_of(hits: int, hits_before: int) -> int:
    """The place in the table for an object that expires.

    Args:
        hits: Requests of clients in the lifetime that ends, the one that stored it included.
        hits_before: As many in the lifetime before; 0: there was none.
    """
    row = min(HITS_PLACES - 1, int(1.5 * log2(1 + hits)))
    return row * BEFORE_PLACES + min(BEFORE_PLACES - 1, int(log2(1 + hits_before)))


class RefreshTable:
    """Observed rates of "asked for again within the next lifetime"; 32 places, 512 bytes.

    Each lifetime that ends is told twice: `chance` when it ends, `settle` when it is known whether
    anybody asked within the next one. Whether the object was renewed meanwhile does not matter.
    """

    def __init__(self) -> None:
        self._seen = [0.0] * (HITS_PLACES * BEFORE_PLACES)
        self._asked = [0.0] * (HITS_PLACES * BEFORE_PLACES)

    def chance(self, place: int) -> float:
        """The chance that it is asked for again within a lifetime, above 0 and below 1."""
        # Before anything was seen: one request says nothing, eight in a lifetime say a lot.
        hits = 2 ** (place // BEFORE_PLACES / 1.5)
        guess = hits / (hits + 1)
        return (self._asked[place] + guess * _PRIOR_WEIGHT) / (self._seen[place] + _PRIOR_WEIGHT)

    def settle(self, place: int, *, was_asked: bool) -> None:
        """What came of an object that expired at this place."""
        self._seen[place] += 1
        self._asked[place] += was_asked
        if self._seen[place] >= SEEN_MAX:
            self._seen[place] /= 2
            self._asked[place] /= 2

    def rows(self) -> list[list[float]]:
        """All chances, for people: a row for each number of hits, a column for those before."""
        return [
            [round(self.chance(row * BEFORE_PLACES + column), 3) for column in range(BEFORE_PLACES)]
            for row in range(HITS_PLACES)
        ]
