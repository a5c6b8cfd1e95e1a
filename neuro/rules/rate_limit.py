"""How much a client may ask: rates by a leaky bucket, and requests in flight.

Owns the buckets and their bound. Never: which requests count, what a refusal says, or who is one
client (client_network_grouping.py).

A bucket is one number: the moment at which it would be empty (the "theoretical arrival time" of the
generic cell rate algorithm). A bucket whose moment has passed is empty and can be forgotten, so the
table needs no timer: when it is full, the oldest ones go first.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from neuro.rules.client_network_grouping import ClientCounts, networks_of
from neuro.rules.matchers import NetworkSet

if TYPE_CHECKING:
    from neuro.config.sites.rules import LimitsConfig
    from neuro.config.sites.site_value_types import Rate
    from neuro.rules.client_network_grouping import Networks

CLIENTS_MAX: Final = 65_536
"""Buckets kept; beyond, the client seen longest ago begins anew."""

_ROUNDING_MS: Final = 0.001  # the sum of many thirds; else a burst would be one too short
EVERYBODY: Final[Networks] = (("", 1),)


class RateLimit:
    """One rate for many names. Source: ITU-T I.371, the generic cell rate algorithm."""

    def __init__(self, rate: Rate, burst: int, names_max: int = CLIENTS_MAX) -> None:
        self._interval_ms = rate.period_ms / rate.events
        self._burst = burst
        self._names_max = names_max
        self._empty_at_ms: OrderedDict[str, float] = OrderedDict()

    def take(self, networks: Networks, now_ms: float) -> float:
        """Counts one event of a client and of the networks around it, which have so many times the
        rate and the burst; 0, or the milliseconds to wait, and then it does not count."""
        known = self._empty_at_ms
        if wait_ms := self.find_wait_ms(networks, now_ms):
            return wait_ms
        for name, size in networks:
            known[name] = max(known.get(name, 0.0), now_ms) + self._interval_ms / size
            known.move_to_end(name)
        while len(known) > self._names_max:
            known.popitem(last=False)
        return 0.0

    def find_wait_ms(self, networks: Networks, now_ms: float) -> float:
        """What `take` would give; nothing is counted."""
        wait_ms = max(
            self._empty_at_ms.get(name, 0.0) - now_ms - self._interval_ms * (self._burst - 1 / size)
            for name, size in networks
        )
        return wait_ms if wait_ms > _ROUNDING_MS else 0.0


class InFlight:
    """One request of a client. It counts for as long as anybody works on it, be it the one who
    answers or a connection to an origin: a client that takes a request back leaves its work behind.
    """

    __slots__ = ("_counts", "_holder_count", "_networks")

    def __init__(self, counts: ClientCounts, networks: Networks) -> None:
        self._counts = counts
        self._networks = networks
        self._holder_count = 0

    def hold(self) -> None:
        """One more works on it."""
        if not self._holder_count:
            self._counts.add(self._networks, 1)
        self._holder_count += 1

    def let_go(self) -> None:
        """One fewer."""
        self._holder_count -= 1
        if not self._holder_count:
            self._counts.add(self._networks, -1)


class Limits:
    """The limits of one site."""

    def __init__(self, config: LimitsConfig) -> None:
        self._client = (
            RateLimit(config.client_rate, config.client_burst) if config.client_rate else None
        )
        self._site = RateLimit(config.site_rate, config.site_burst, 1) if config.site_rate else None
        self._in_flight_max = config.client_in_flight_max
        self._counts = ClientCounts()
        self._in_flight: dict[int, InFlight] = {}  # by the number of the request
        self._exempt = NetworkSet(config.exempt)
        self.is_needed = bool(self._client or self._site or self._in_flight_max)
        self.counts_hits = self.is_needed and config.applies_to == "all"

    def enter(self, request: int, address: str, now_ms: float) -> float:
        """Counts a request, until `leave` and for as long as an origin works on it.

        Returns:
            The milliseconds to wait before another try; 0: it may go on.
        """
        if not self.is_needed or address in self._exempt:
            return 0.0
        networks = networks_of(address)
        if self._in_flight_max and not self._counts.are_below(networks, self._in_flight_max):
            return 1_000.0
        # The site's bucket first: a client it turns away has not used up its own.
        for limit, who in ((self._site, EVERYBODY), (self._client, networks)):
            wait_ms = 0.0 if limit is None else limit.take(who, now_ms)
            if wait_ms > 0:
                return wait_ms
        if self._in_flight_max:
            entered = self._in_flight[request] = InFlight(self._counts, networks)
            entered.hold()
        return 0.0

    def find(self, request: int) -> InFlight | None:
        """A request that was counted and has not left, for whoever works on it further."""
        return self._in_flight.get(request)

    def leave(self, request: int) -> None:
        """The request has its answer, or its client has gone and nobody answers it any more."""
        entered = self._in_flight.pop(request, None)
        if entered is not None:
            entered.let_go()
