"""Setup of WebSocket tunnels after the origin has accepted an upgrade.

The engine relays the bytes (zig/src/downstream/tunnel.zig), and `fair_concurrency_limit` limits the
number of tunnels. Traffic to a TLS origin also passes through the event loop, because the engine's
tunnel does not implement TLS.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.http.headers import Headers
    from neuro.native import Engine
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.proxy.fair_concurrency_limit import FairSlots
    from neuro.upstream.response import UpstreamResponse

TUNNELS_FULL: Final = "tunnels-full"
"""The reason for a 503 when the tunnel limit is reached."""


class Tunnels:
    """The WebSocket tunnels of one site. All sites share one pool of slots."""

    def __init__(self, engine: Engine, slots: FairSlots, site: str, *, idle_ms: int) -> None:
        self._engine = engine
        self._slots = slots
        self._site = site
        self._idle_ms = idle_ms

    def has_slot(self, client: str) -> bool:
        """Whether the client could get a tunnel slot now. Check before contacting the origin."""
        return self._slots.can_acquire(client, self._site)

    async def join(
        self, exchange: ClientExchange, response: UpstreamResponse, headers: Headers
    ) -> bool:
        """Forward the origin's 101 response and tunnel the connection until either side closes it.

        Returns:
            False if no slot is available. No response has been sent in that case.

        Raises:
            ClientGone: The client has disconnected.
        """
        info = exchange.request
        if not self._slots.try_acquire(info.request, info.client_address, self._site):
            response.close()
            return False
        try:
            await self._join(exchange, response, headers)
        finally:
            self._slots.release(info.request)
        return True

    async def _join(
        self, exchange: ClientExchange, response: UpstreamResponse, headers: Headers
    ) -> None:
        descriptor, rest = response.detach()
        lines = headers.to_bytes()

        def begin(request: int) -> bool:
            number = descriptor.fileno()
            is_present = self._engine.tunnel(request, number, lines, rest, idle_ms=self._idle_ms)
            if is_present:
                descriptor.detach()  # The engine closes it.
            return is_present

        try:
            await exchange.switch_to_tunnel(begin)
        finally:
            descriptor.close()
