"""WebSocket: clients that leave HTTP for a protocol that their origin agrees to.

Owns the step in which the two are joined. Never: the bytes of a tunnel (zig/src/downstream/tunnel.zig
carries them), what they mean, or who gets a place (fair_slots.py). Only those of an origin behind TLS
pass the event loop on their way, because a tunnel speaks no TLS.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.http.headers import Fields
    from neuro.native import Engine
    from neuro.proxy.fair_slots import Places
    from neuro.proxy.session import ClientExchange
    from neuro.upstream.response import UpstreamResponse

TUNNELS_FULL: Final = "tunnels-full"
"""Why a client gets 503 instead of a WebSocket."""


class Tunnels:
    """The upgraded connections of one site; all sites share their places."""

    def __init__(self, engine: Engine, places: Places, site: str, *, idle_ms: int) -> None:
        self._engine = engine
        self._places = places
        self._site = site
        self._idle_ms = idle_ms

    def has_place(self, client: str) -> bool:
        """Whether a client would get one now: else its origin need not be asked."""
        return self._places.has_one(client, self._site)

    async def join(
        self, exchange: ClientExchange, response: UpstreamResponse, fields: Fields
    ) -> bool:
        """Passes a 101 on and joins the client to the origin; returns when they have parted.

        False: there is no place for it, and the client has no answer yet.

        Raises:
            ClientGone: the client has left.
        """
        facts = exchange.request
        if not self._places.try_take(facts.request, facts.client_address, self._site):
            response.close()
            return False
        try:
            await self._join(exchange, response, fields)
        finally:
            self._places.give_back(facts.request)
        return True

    async def _join(
        self, exchange: ClientExchange, response: UpstreamResponse, fields: Fields
    ) -> None:
        descriptor, rest = response.detach()
        lines = fields.to_bytes()

        def begin(request: int) -> bool:
            number = descriptor.fileno()
            is_present = self._engine.tunnel(request, number, lines, rest, idle_ms=self._idle_ms)
            if is_present:
                descriptor.detach()  # the engine closes it
            return is_present

        try:
            await exchange.leave_http(begin)
        finally:
            descriptor.close()
