"""The interfaces through which learning uses two other features, which it may not import.

The freshness feature queues and sends all background requests, and the purge feature reports
purges.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from asyncio import Future
    from collections.abc import Callable, Mapping, Sequence

    from neuro.abi.records import FetchReport
    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.parsing.parser import Parser
    from neuro.engine.background_fetches import FetchResult
    from neuro.engine.cache.change_rates import ChangeRates
    from neuro.engine.cache.purge_rule import Purge


class Payment(Protocol):
    """The origin response time that one prefetch has been charged to its site's prefetch budget.

    The amount is an estimate until the response has arrived.
    """

    def record_duration(self, duration_s: float) -> None:
        """Correct the estimated charge for a prefetch to the time that the origin has really taken,
        up to the last byte of the response.
        """

    def cancel(self) -> None:
        """Return the estimated origin time of a prefetch to the budget, because it was not sent."""

    def record_use(self) -> None:
        """Return the origin time of a prefetch to the budget, because it has avoided a miss. The
        origin would have had the same work for that miss.
        """


class Budget(Protocol):
    """A token bucket that limits how much of its origin's response time a site may use for
    prefetches.
    """

    @property
    def fill(self) -> float:
        """The fraction of the site's origin time for prefetches that is still unspent, up to 1."""

    def prepay(self) -> Payment | None:
        """Deduct the mean origin time of a prefetch from the site's budget, before it is sent.

        Returns None if the budget is spent, so that the prefetch must not be sent.
        """

    def record_lost_hit(self) -> None:
        """Charge the site's prefetch budget for a miss that a prefetch has caused. An object that
        is fetched early also expires early.
        """


class Job(Protocol):
    """A prefetch, or a revalidation ahead of expiry, that waits in its site's queue of background
    requests.
    """

    def begin(self) -> Future[FetchResult] | None:
        """Send the queued background request to the origin, and return a future for its result.

        Returns None if the request may not be sent, for example because the URL is not public.
        """

    def end(self, result: FetchResult, duration_s: float, /) -> None:
        """Receive the result of the background request. This is called exactly once, with the
        outcome `SKIPPED` if the request was not sent.
        """


class Sender(Protocol):
    """The component that queues the background requests of all sites, and sends them within each
    site's budget of origin time.
    """

    @property
    def dropped(self) -> Mapping[str, int]: ...
    @property
    def is_limited(self) -> bool: ...
    def open_budget(self, key: bytes) -> Budget | None: ...
    def prefetch(self, key: bytes, job: Job, p: float, wait_s: float) -> None: ...
    def count_waiting(self) -> int: ...
    def list_origins(self) -> list[tuple[str, int, int, float]]: ...
    def list_prefetch_fills(self) -> dict[str, float]: ...


type FetchListener = Callable[[bytes, FetchReport], None]
"""Receives the primary key and the result of a fetch, after any comparison of the page."""


class Freshness(Protocol):
    """The feature that polls origins for changed pages, and sends all background requests,
    including prefetches.
    """

    @property
    def fetcher(self) -> BackgroundFetcher: ...
    @property
    def parser(self) -> Parser: ...
    @property
    def rates(self) -> ChangeRates: ...
    @property
    def sender(self) -> Sender: ...
    @property
    def watches_all_sites(self) -> bool: ...
    def listen_to_fetches(self, *, before: FetchListener, after: FetchListener) -> None: ...
    def record_accesses(self, block: bytes) -> None: ...
    def may_lack_listed_pages(self, key: bytes) -> bool: ...
    def select_listed(self, keys: Sequence[bytes]) -> list[bytes]: ...
    async def forget_urls(self, prefixes: tuple[bytes, ...]) -> None: ...


class PurgeListener(Protocol):
    """A component that is notified twice of each purge: when it arrives, and when it has taken
    effect.
    """

    def on_purge_begun(self, purge: Purge) -> None: ...
    def on_purge_ended(self, purge: Purge) -> None: ...


class Purges(Protocol):
    """The feature that executes purges, and notifies its listeners of each one."""

    def add_listener(self, listener: PurgeListener) -> None: ...
