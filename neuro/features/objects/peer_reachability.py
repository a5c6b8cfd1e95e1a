"""Tracks the nodes that hold a lease, but do not respond on their peer port.

A failed request or test connection makes a node a suspect, which is then probed in the background.
Uploads do not wait for a node that has failed all probes for `FAILING_S_MIN`.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import TYPE_CHECKING, Final

from neuro.engine.cache import Outcome
from neuro.engine.http.headers import Headers
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from neuro.edge.peers.service import PeerService
    from neuro.engine.client_exchange import ClientExchange

PROBE_PATH: Final = b"/probe"
POLL_S: Final = 1.0
FAILING_S_MIN: Final = 5.0
"""Longer than the restart of a worker, or a short stall of either node."""
_log = logging.getLogger("neuro.edge")


class PeerReachability:
    """Background service of one node. `run` it until canceled."""

    def __init__(self, peers: PeerService) -> None:
        self._peers = peers
        self._failing_since_s: dict[int, float] = {}
        self.unreachable: set[int] = set()
        peers.handlers[PROBE_PATH] = _respond

    def list_unreachable(self) -> list[int]:
        """Return the unreachable nodes that still hold a lease. The others are simply down."""
        return [node for node in sorted(self.unreachable) if node in self._peers.list_members()]

    def record(self, node: int, *, has_responded: bool) -> None:
        """Record the outcome of a request to a node."""
        if has_responded:
            self._forget(node)
        else:
            self._failing_since_s.setdefault(node, time.monotonic())

    async def run(self) -> None:
        """Probe the suspects until they respond or lose their lease."""
        while True:
            await sleep_until_tick(POLL_S)
            for node in self._peers.topology.list_silent():
                self.record(node, has_responded=False)
            await asyncio.gather(*(self._probe(*each) for each in self._failing_since_s.items()))

    async def _probe(self, node: int, since_s: float) -> None:
        is_last = time.monotonic() - since_s >= FAILING_S_MIN
        if (response := await self._peers.request(node, "control", PROBE_PATH)) is not None:
            response.close()
        if response is not None or node not in self._peers.list_members():
            self._forget(node)
        elif is_last and node in self._failing_since_s and node not in self.unreachable:
            self.unreachable.add(node)
            fix = "check that the peer is running, and that no firewall blocks its peer port"
            _log.warning("peer port unreachable", extra={"peer": node, "fix": fix})

    def _forget(self, node: int) -> None:
        self._failing_since_s.pop(node, None)
        self.unreachable.discard(node)


async def _respond(exchange: ClientExchange) -> None:
    exchange.send_bytes(200, Headers(), b"", outcome=Outcome.BYPASS)
