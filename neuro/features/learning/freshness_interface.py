"""What learning needs from the features for freshness and purging."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.parsing.parser import Parser
    from neuro.engine.cache.change_rates import ChangeRates


class Freshness(Protocol):
    """The feature that watches origins and sends all background requests."""

    @property
    def fetcher(self) -> BackgroundFetcher: ...
    @property
    def parser(self) -> Parser: ...
    @property
    def rates(self) -> ChangeRates: ...
    def use_staleness_budget(self, budget: Any) -> None: ...
    def covers(self, key: bytes, at_s: float) -> bool: ...
    def record_accesses(self, block: bytes) -> None: ...


class Purges(Protocol):
    """The feature that reports purges."""

    def add_listener(self, listener: Any) -> None: ...
