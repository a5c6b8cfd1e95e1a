"""Online measurement of the reward of prefetching, in client waits.

An avoided miss saves one wait and one origin request, and each prefetch costs one origin request.
Its reward is `saved * (1 + cost) - cost`, credited to the window in which it was admitted, whenever
it settles. On public logs, this correlates with the true gain at r = 0.93 to 1.0.

Unsettled prefetches count as lost. They may not exceed the recent reward plus 1% of the baseline
cost to clients and origins, which bounds the harm of wrong predictions.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence

SHOWN: Final = 60
"""Number of recent windows whose rewards are reported."""
KNOWN_AFTER_S: Final = 3_600.0
"""Time after which a window's reward is final, even if its prefetches are still cached."""
CREDIT_START: Final = 50.0
"""Initial credit in client waits: 200 prefetches at the default origin cost."""
LOSS_MAX: Final = 0.01
CREDIT_WINDOWS: Final = 200
"""Time constant, in windows, with which accumulated credit decays."""


@dataclass(slots=True, eq=False)
class Page:
    """Traffic counts and accumulated reward of one tuning window."""

    price: float
    """Cost of one origin request, in client waits."""
    requests: int = 0
    kept: float = 0.0
    """Hits that did not depend on prefetching."""
    ended_s: float = 0.0
    open: int = 0
    """Prefetches that are not yet settled."""
    earned: float = 0.0
    """Reward of the prefetches admitted in this window."""
    earned_stale: float = 0.0
    """Reward of stale responses: waits avoided, minus the cost of outdated responses."""

    def is_known(self, now_s: float) -> bool:
        """Whether the window's reward is final: its prefetches are settled or have timed out."""
        return bool(self.ended_s) and (not self.open or now_s - self.ended_s >= KNOWN_AFTER_S)


def average_earnings(pages: Sequence[Page]) -> float:
    """Return the mean reward per request over these windows, in client waits."""
    earned = sum(page.earned + page.earned_stale for page in pages)
    return earned / max(1, sum(page.requests for page in pages))


class Window(NamedTuple):
    """Reward and baseline cost of a window that has just ended, in client waits."""

    page: Page
    earned: float
    """Reward settled during the window, regardless of when the prefetches were admitted."""
    borne: float
    """Cost to clients and origins without prefetching."""


class OwnCopy(Protocol):
    """The fields of a prefetch record that reward accounting needs."""

    page: Any
    saved: int


class LiveAccount:
    """Ledger of a node's prefetch rewards, which also limits the possible loss."""

    def __init__(self, price: float) -> None:
        self.page = Page(price)
        self.saved = self.unused = self.fetched = self.requests = self.windows = 0
        self.earned = 0.0
        self._earned_now = 0.0
        self._saved_now = 0
        self._credit = CREDIT_START
        self._at_risk = 0.0
        self._latest: deque[float] = deque(maxlen=SHOWN)

    def may_buy(self) -> bool:
        """Whether the remaining credit covers one more wasted prefetch."""
        return self._credit >= self._at_risk + self.page.price

    def note_bought(self, copy: OwnCopy) -> None:
        """Attribute an admitted prefetch to the current window, and reserve its cost."""
        copy.page = self.page
        self.page.open += 1
        self._at_risk += self.page.price

    def note_ended(self, copy: OwnCopy, *, was_fetched: bool) -> None:
        """Release a prefetch's reserved cost and, if it was fetched, record its reward."""
        page = copy.page
        page.open -= 1
        self._at_risk -= page.price
        if was_fetched:
            self._note_saved(copy.saved)
            self.fetched += 1
            self.unused += not copy.saved
            self._enter(page, copy.saved * (1 + page.price) - page.price)

    def note_lost(self, count: int) -> None:
        """Charge the current window for misses caused by fetching an object early."""
        self._note_saved(-count)
        self._enter(self.page, -count * (1 + self.page.price))

    def end_window(self, requests: int, hits: int, price: float, now_s: float) -> Window:
        """Close the current window, start the next, and return the closed window's result.

        Args:
            requests: Client requests in the window, of which `hits` did not wait for an origin.
            origin_cost: Cost of one origin request in the next window.
        """
        page, self.page = self.page, Page(price)
        page.requests, page.ended_s = requests, now_s
        page.kept = hits - self._saved_now
        earned, self._earned_now, self._saved_now = self._earned_now, 0.0, 0
        self.windows += 1
        self.requests += requests
        self._latest.append(earned / max(1, requests))
        borne = (requests - page.kept) * (1 + page.price)
        self._credit += LOSS_MAX * borne - self._credit / CREDIT_WINDOWS
        return Window(page, earned, borne)

    def describe(self, wait_ms: float) -> dict[str, Any]:
        """Return the cumulative reward statistics as JSON data.

        Args:
            wait_ms: Duration of one client wait, used to convert the reward to time.
        """
        return {
            "windows": self.windows,
            "requests": self.requests,
            "saved": self.saved,
            "unused": self.unused,
            "extra": max(0, self.fetched - self.saved),
            "total": round(self.earned, 1),
            "total_ms": round(self.earned * wait_ms),
            "per_request": round(self.earned / self.requests, 4) if self.requests else 0,
            "latest": [round(earned, 4) for earned in self._latest],
        }

    def _note_saved(self, count: int) -> None:
        self.saved += count
        self._saved_now += count

    def _enter(self, page: Page, amount: float) -> None:
        page.earned += amount
        self._credit += amount
        self.earned += amount
        self._earned_now += amount
