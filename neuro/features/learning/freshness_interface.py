"""What learning needs from the features for freshness and purging."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from asyncio import Future
    from collections.abc import Container, Mapping

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.parsing.parser import Parser
    from neuro.engine.background_fetches import FetchResult
    from neuro.engine.cache.change_rates import ChangeRates
    from neuro.engine.cache.purge_rule import Purge
    from neuro.features.learning.stale.serve_stale import StaleRegistry


class Payment(Protocol):
    """The origin time that one prefetch has cost. It is an estimate at first."""

    def record_duration(self, duration_s: float) -> None:
        """Replace the estimate with the time until the last byte of the response."""

    def cancel(self) -> None:
        """Refund a prefetch that was not sent."""

    def record_use(self) -> None:
        """Refund a prefetch that has avoided a miss."""


class Budget(Protocol):
    """A site's budget of origin time."""

    @property
    def prefetch_fill(self) -> float:
        """The unspent fraction of what prefetches may spend, up to 1."""

    def prepay(self) -> Payment | None:
        """Deduct the usual cost of a prefetch. Returns None if the budget is spent."""

    def record_lost_hit(self) -> None:
        """Charge for a miss that a prefetch has caused."""


class Job(Protocol):
    """A prefetch or a refresh in a site's queue."""

    def begin(self) -> Future[FetchResult] | None:
        """Start the request. Returns None if that is not allowed."""

    def end(self, result: FetchResult, duration_s: float, /) -> None:
        """Receive the result, once. Its outcome is `SKIPPED` if the request was not sent."""


class Sender(Protocol):
    """The queues and budgets of all sites."""

    @property
    def dropped(self) -> Mapping[str, int]: ...
    @property
    def is_limited(self) -> bool: ...
    def open_budget(self, key: bytes) -> Budget | None: ...
    def prefetch(self, key: bytes, job: Job, p: float, wait_s: float) -> None: ...
    def count_waiting(self) -> int: ...
    def list_origins(self) -> list[tuple[str, int, int, float]]: ...
    def list_prefetch_fills(self) -> dict[str, float]: ...


class Freshness(Protocol):
    """The feature that watches origins and sends all background requests."""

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
    def use_staleness_budget(self, budget: StaleRegistry) -> None: ...
    def covers(self, key: bytes, at_s: float) -> bool: ...
    def record_accesses(self, block: bytes) -> None: ...
    def find_partial_listing(self, key: bytes) -> Container[bytes] | None: ...
    async def forget_urls(self, prefixes: tuple[bytes, ...]) -> None: ...


class PurgeListener(Protocol):
    """A component that follows each purge, when it arrives and when it has taken effect."""

    def on_purge_begun(self, purge: Purge) -> None: ...
    def on_purge_ended(self, purge: Purge) -> None: ...


class Purges(Protocol):
    """The feature that reports purges."""

    def add_listener(self, listener: PurgeListener) -> None: ...
