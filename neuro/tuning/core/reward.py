"""The live account: what the node's own fetches have earned, as it becomes known.

Owns the pages, one for each window of traffic. A copy that a client used after it would have
expired saved a miss: the wait of a client, and the request that the client would have caused. Each
fetch cost a request. In waits of clients that is

    saved * (1 + price) - price

and it stands on the page of the window in which the copy was bought, whenever it ends. So who
decided then gets the credit and the blame. On public logs this follows the true gain with r = 0.93
to 1.0.

What is out counts as lost until it is known, and may not come to more than was earned of late and a
hundredth of what clients and origins bear anyway. However wrong a prediction is, it cannot cost
more than that.

Never: what a copy is, or what is bought (neuro.prefetch.predictors.prefetch_budget).
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence

SHOWN: Final = 60
"""Windows whose earnings people see."""
KNOWN_AFTER_S: Final = 3_600.0
"""A page is closed then, whatever its copies still do: some live for a day."""
CREDIT_START: Final = 50.0
"""In waits of clients: two hundred fetches at the usual price, before anything is known."""
LOSS_MAX: Final = 0.01
CREDIT_WINDOWS: Final = 200
"""For which what was earned remains a credit; it fades."""


@dataclass(slots=True, eq=False)
class Page:
    """One window."""

    price: float
    """Of a request to an origin, in waits of clients."""
    requests: int = 0
    kept: float = 0.0
    """Hits that needed no fetch of the node's own."""
    ended_s: float = 0.0
    open: int = 0
    """Copies whose end is not known."""
    earned: float = 0.0
    """By the copies that were bought in this window."""
    earned_stale: float = 0.0
    """By its stale answers: waits spared, less what the outdated ones are worth."""

    def is_known(self, now_s: float) -> bool:
        """Whether hardly anything will be added."""
        return bool(self.ended_s) and (not self.open or now_s - self.ended_s >= KNOWN_AFTER_S)


def average_earnings(pages: Sequence[Page]) -> float:
    """What whoever decided in these windows has earned, for each request."""
    earned = sum(page.earned + page.earned_stale for page in pages)
    return earned / max(1, sum(page.requests for page in pages))


class Window(NamedTuple):
    """What has happened in one, in waits of clients."""

    page: Page
    earned: float
    """What has become known, whenever it was bought."""
    borne: float
    """What clients and origins would have borne without own fetches."""


class OwnCopy(Protocol):
    """What is asked of something that was fetched ahead (neuro.prefetch.predictors.prefetch_budget.Copy)."""

    page: Any
    saved: int


class LiveAccount:
    """Of one node."""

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
        """Whether one more fetch may be in vain."""
        return self._credit >= self._at_risk + self.page.price

    def note_bought(self, copy: OwnCopy) -> None:
        """A copy will be fetched."""
        copy.page = self.page
        self.page.open += 1
        self._at_risk += self.page.price

    def note_ended(self, copy: OwnCopy, *, was_fetched: bool) -> None:
        """A copy has expired, has left or is renewed; or it never came."""
        page = copy.page
        page.open -= 1
        self._at_risk -= page.price
        if was_fetched:
            self._note_saved(copy.saved)
            self.fetched += 1
            self.unused += not copy.saved
            self._enter(page, copy.saved * (1 + page.price) - page.price)

    def note_lost(self, count: int) -> None:
        """Clients missed what they would have found, had the node not fetched it earlier."""
        self._note_saved(-count)
        self._enter(self.page, -count * (1 + self.page.price))

    def end_window(self, requests: int, hits: int, price: float, now_s: float) -> Window:
        """Turns the page.

        Args:
            requests: Of clients in the window, `hits` of which did not wait for an origin.
            price: In the next window.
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
        """Since the start; plain JSON.

        Args:
            wait_ms: What a client waits for an origin.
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
