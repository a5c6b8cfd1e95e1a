"""What is worth fetching ahead, and how much of it: one price, and the budgets that move it.

Owns the account of everything that was fetched ahead, whatever proposed it. An object is bought
when

    p / ((1 - p) * (size + one request))  >=  price

with sizes in mean objects: the hits it will save for what it costs if nobody comes. The budgets are
purses. Each request of a client puts a little in, each copy that saved nothing takes something out,
and the emptier the emptiest purse, the higher the price: it settles where spending equals income.

Never: what may be fetched, how, or any clock but the caller's.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Any, Final, Literal, Protocol

Reason = Literal["refresh", "prefetch"]
"""Why something is bought: it is about to expire, or visitors may ask for it next."""
PRICE_MIN: Final = 0.05
"""With full purses: an object of mean size is bought from a chance of one in eleven on."""
PRICE_EMPTY: Final = 10.0
"""With an empty purse: twenty chances in twenty-one. The price moves gently between the two: what
is bought while it is low is missing when it is high."""
HORIZON: Final = 2_048
"""Clients' requests whose income a purse holds: what may be spent at once after a quiet time."""
AT_RISK_MAX: Final = 8
"""Purses full that may be out in copies of which nobody knows yet whether they are used. However
clients behave, more than this and one purse is never spent beyond the budget."""
_MEAN_WINDOW: Final = 10_000


@dataclass(frozen=True, slots=True)
class Budgets:
    """What fetching ahead may cost, as shares."""

    extra_requests: float = 0.10
    """Requests to origins that it adds, for each request of a client."""
    origin_growth: float = 0.2
    """The same, for each request that the origin would get without it. It protects the origins of
    sites whose visitors hardly ever miss."""
    wasted_bytes: float = 0.15
    """Bytes fetched ahead for nobody, for each byte that clients asked for."""


@dataclass(slots=True)
class Copy:
    """One object that was fetched ahead, from `Price.buy` to `Price.settle`."""

    p: float
    size: float
    """What it cost to transfer, in mean objects."""
    size_bytes: int
    would_expire_s: float
    """Until then clients would have found the object without us."""
    was_used: bool = False
    saved: int = 0
    """Requests that would have gone to the origin without us."""
    page: Any = None
    """For the ledger."""

    def note_asked(self, now_s: float, lifetime_s: float) -> None:
        """A client was answered from it; `lifetime_s` is for how long the origin lets it live."""
        self.was_used = True
        if now_s >= self.would_expire_s:
            self.saved += 1
            self.would_expire_s = now_s + lifetime_s


class Ledger(Protocol):
    """Who else keeps account of copies; see neuro.tuning.core.reward."""

    def may_buy(self) -> bool:
        """Whether there is any credit left."""
        ...

    def note_bought(self, copy: Copy) -> None:
        """A copy will be fetched."""
        ...

    def note_ended(self, copy: Copy, *, was_fetched: bool) -> None:
        """It has ended, or never came."""
        ...

    def note_lost(self, count: int) -> None:
        """Clients missed what they would have found without us."""
        ...


@dataclass(slots=True)
class _Purse:
    """What may be spent, in requests or in mean objects."""

    share: float
    start_fill: float
    level: float = field(init=False)
    at_risk: float = 0.0

    def __post_init__(self) -> None:
        self.level = self.capacity * self.start_fill

    @property
    def capacity(self) -> float:
        return self.share * HORIZON

    @property
    def fill(self) -> float:
        return self.level / self.capacity if self.capacity else 0.0

    def change(self, share: float) -> None:
        fill, self.share = self.fill, share
        self.level = fill * self.capacity

    def earn(self, amount: float) -> None:
        self.level = min(self.capacity, self.level + self.share * amount)

    def may_pay(self, p: float, amount: float) -> bool:
        if not self.capacity:
            return amount == 0
        return (
            self.level >= (1 - p) * amount
            and self.at_risk + p * amount <= AT_RISK_MAX * self.capacity
        )

    def pay(self, p: float, amount: float) -> None:
        self.level -= (1 - p) * amount
        self.at_risk += p * amount

    def settle(self, p: float, amount: float, cost: float) -> None:
        """`cost` is what it came to; what was expected, (1 - p) * amount, is paid already."""
        self.at_risk -= p * amount
        self.level = min(self.capacity, self.level + (1 - p) * amount - cost)


class Price:
    """The one price of a node, or of a site."""

    def __init__(self, budgets: Budgets | None = None) -> None:
        budgets = budgets or Budgets()
        self.ledger: Ledger | None = None
        self.cautions: dict[Reason, float] = {"refresh": 1.0, "prefetch": 1.0}
        """How many times its price something must be worth; infinite: nothing is bought."""
        self.floor = PRICE_MIN
        """The least price, however full the purses are: what origin work is worth to people."""
        self._requests = _Purse(budgets.extra_requests, 0.5)
        self._growth = _Purse(budgets.origin_growth, 1.0)  # where nobody misses, it hardly fills
        self._bytes = _Purse(budgets.wasted_bytes, 0.5)
        self._mean_bytes = 0.0
        self._mean_count = 0

    @property
    def value(self) -> float:
        """The price now, at least `floor`."""
        fill = max(0.0, min(self.fills))
        return float(max(self.floor, PRICE_MIN * (PRICE_EMPTY / PRICE_MIN) ** (1 - fill)))

    @property
    def mean_bytes(self) -> float:
        """The size of an object that clients ask for, on average."""
        return self._mean_bytes

    @property
    def fills(self) -> tuple[float, float, float]:
        """How full the purses are: extra requests, growth of the origin's, wasted bytes."""
        return self._requests.fill, self._growth.fill, self._bytes.fill

    def note_requests(self, count: int, size_bytes: int, miss_count: int) -> None:
        """Clients have asked for so many cacheable objects, of so many bytes together.

        Args:
            miss_count: How many of them went to an origin.
        """
        if count <= 0:
            return
        self._mean_count = min(self._mean_count + count, max(_MEAN_WINDOW, count))
        self._mean_bytes += (size_bytes / count - self._mean_bytes) * count / self._mean_count
        self._requests.earn(count)
        self._growth.earn(miss_count)
        self._bytes.earn(size_bytes / self._mean_bytes if self._mean_bytes else 0)

    def worth(self, p: float, size_bytes: int) -> float:
        """What an object is worth that somebody asks for with chance `p`, to compare with `value`.

        Args:
            size_bytes: To be transferred; 0 where the origin will only confirm what is here.
        """
        size = size_bytes / self._mean_bytes if self._mean_bytes else 1.0
        return p / (max(1 - p, 1e-3) * (size + 1))

    def set_budgets(self, budgets: Budgets) -> None:
        """Other budgets from here on; the purses stay as full as they are."""
        self._requests.change(budgets.extra_requests)
        self._growth.change(budgets.origin_growth)
        self._bytes.change(budgets.wasted_bytes)

    def is_worth(self, p: float, size_bytes: int, reason: Reason) -> bool:
        """Whether `buy` might take it."""
        return self.worth(p, size_bytes) >= self.cautions[reason] * self.value

    def buy(
        self, p: float, size_bytes: int, would_expire_s: float, reason: Reason = "refresh"
    ) -> Copy | None:
        """Pays for an object, if it is worth its price; the caller fetches it.

        Args:
            p: The chance that anybody asks for it while the copy is fresh.
            would_expire_s: Until when clients find the object anyway; the past where they do not.
        """
        size = size_bytes / self._mean_bytes if self._mean_bytes else 1.0
        if not self.is_worth(p, size_bytes, reason):
            return None
        if self.ledger is not None and not self.ledger.may_buy():
            return None
        if not (
            self._requests.may_pay(p, 1)
            and self._growth.may_pay(p, 1)
            and self._bytes.may_pay(p, size)
        ):
            return None
        self._requests.pay(p, 1)
        self._growth.pay(p, 1)
        self._bytes.pay(p, size)
        copy = Copy(p, size, size_bytes, would_expire_s)
        if self.ledger is not None:
            self.ledger.note_bought(copy)
        return copy

    def note_lost(self, count: int = 1) -> None:
        """Clients missed what they would have found without us: a copy has expired that was fetched
        earlier than theirs would have been, `now` is before its `would_expire_s`."""
        self._requests.level -= count
        self._growth.level -= count
        if self.ledger is not None:
            self.ledger.note_lost(count)

    def cancel(self, copy: Copy) -> None:
        """It was not fetched after all, and has cost nothing."""
        self._requests.settle(copy.p, 1, 0)
        self._growth.settle(copy.p, 1, 0)
        self._bytes.settle(copy.p, copy.size, 0)
        if self.ledger is not None:
            self.ledger.note_ended(copy, was_fetched=False)

    def settle(self, copy: Copy) -> None:
        """The copy has expired, has left, or is renewed: what it cost is known now.

        It is told once. Its `would_expire_s` outlives it: for the next copy, or `note_lost`.
        """
        self._growth.earn(copy.saved)
        self._requests.settle(copy.p, 1, 1 - copy.saved)
        self._growth.settle(copy.p, 1, 1 - copy.saved)
        self._bytes.settle(copy.p, copy.size, 0 if copy.was_used else copy.size)
        if self.ledger is not None:
            self.ledger.note_ended(copy, was_fetched=True)


# -- What became of everything that was fetched ahead: the account that people see.


@dataclass(slots=True)
class Outcomes:
    """Counts since the start; what is neither used nor wasted yet is still fresh."""

    fetched: int = 0
    """Answers that were taken, 304 included."""
    confirmed: int = 0
    """Of these the 304: the origin sent no body."""
    late: int = 0
    """Of these those for which a client had come already, and waited."""
    failed: int = 0
    """The origin was asked and gave nothing that could be used."""
    used: int = 0
    wasted: int = 0
    saved: int = 0
    """Requests of clients that would have gone to an origin."""
    fetched_bytes: int = 0
    used_bytes: int = 0
    wasted_bytes: int = 0

    def note_answer(self, copy: Copy | None, size_bytes: int, *, was_waited_for: bool) -> None:
        """An answer was taken; `size_bytes` is 0 for a 304."""
        self.fetched += 1
        self.confirmed += not size_bytes
        self.late += was_waited_for
        self.fetched_bytes += size_bytes
        if copy is not None:
            copy.size_bytes = size_bytes

    def note_end(self, copy: Copy) -> None:
        """The copy has expired, has left, or is renewed."""
        self.saved += copy.saved
        if copy.was_used:
            self.used += 1
            self.used_bytes += copy.size_bytes
        else:
            self.wasted += 1
            self.wasted_bytes += copy.size_bytes

    def describe(self) -> dict[str, int]:
        """All of them, by name."""
        return asdict(self)
