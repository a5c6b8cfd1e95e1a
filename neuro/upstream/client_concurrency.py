"""Limit on the cache misses that one client may have in flight at a site."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.upstream.client_networks import ClientCounts, networks_of

if TYPE_CHECKING:
    from neuro.upstream.client_networks import Networks


class InFlight:
    """One request of a client, which counts as long as its handler or an origin works on it.

    A client therefore gains nothing by cancelling requests.
    """

    __slots__ = ("_counts", "_holder_count", "_networks")

    def __init__(self, counts: ClientCounts, networks: Networks) -> None:
        self._counts = counts
        self._networks = networks
        self._holder_count = 0

    def hold(self) -> None:
        """Keep the request counted until a matching `release`."""
        if not self._holder_count:
            self._counts.add(self._networks, 1)
        self._holder_count += 1

    def release(self) -> None:
        """Undo one `hold`."""
        self._holder_count -= 1
        if not self._holder_count:
            self._counts.add(self._networks, -1)


class ClientConcurrency:
    """Enforces `site.limits.client_in_flight_max` for one site."""

    def __init__(self, requests_max: int) -> None:
        self._requests_max = requests_max
        self._counts = ClientCounts()
        self._by_request: dict[int, InFlight] = {}

    def enter(self, request: int, address: str) -> bool:
        """Count a request until `leave`, or return False if its client is at the limit."""
        networks = networks_of(address)
        if request not in self._by_request:
            if not self._counts.are_below(networks, self._requests_max):
                return False
            self._by_request[request] = InFlight(self._counts, networks)
            self._by_request[request].hold()
        return True

    def find(self, request: int) -> InFlight | None:
        """Return a request that has entered and not left, so that an origin request can hold it."""
        return self._by_request.get(request)

    def leave(self, request: int) -> None:
        """End the handler's part of a request. Does nothing if it never entered."""
        if (entered := self._by_request.pop(request, None)) is not None:
            entered.release()
