"""Whether each member responds to this node. No other component keeps that state.

A member can lose its lease, which the log shows, or fail on each `Link` separately. The components
that use a port report what they see: any failure makes the member a suspect, and any response
clears it. Only a failed probe confirms a suspicion, so a burst of failed requests counts once.

This is one node's view, and covers only the ports that it uses. Members that respond get no probes
from here.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.callback_list import Signal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping

PROBE_INTERVAL_S: Final = 1.0
FAILURES_MIN: Final = 2
"""Consecutive failures after which a port is unresponsive."""
STARTING_FAILURES_MIN: Final = 8
"""That limit for a peer port that has not been open yet. A node gets its lease before it opens."""
LASTING_S: Final = 5.0
"""Longer than the restart of a worker, or a short stall of either node."""
_log = logging.getLogger("neuro.cluster")


class Link(StrEnum):
    """A port on which a member can fail to respond."""

    CLUSTER_PORT = "cluster_port"
    PEER_PORT = "peer_port"
    PUBLIC_PORT = "public_port"
    """The port of its clients. It is probed only if the cluster has a DNS zone."""


@dataclass(slots=True)
class _Failures:
    """The consecutive failures of one port. Times are those of the event loop."""

    first_s: float
    last_s: float
    count: int = 1

    @property
    def span_s(self) -> float:
        return self.last_s - self.first_s


class Responsiveness:
    """The state of the leases of all members, and of all links to them."""

    def __init__(self) -> None:
        self._now_s = asyncio.get_running_loop().time
        self._started_s = self._now_s()
        self._epochs: Mapping[int, int] = {}
        self._lease_ends_s: dict[int, float] = {}
        self._failures: dict[Link, dict[int, _Failures]] = {link: {} for link in Link}
        self._reached: dict[Link, set[int]] = {link: set() for link in Link}
        self._has_suspects = {link: asyncio.Event() for link in Link}
        self._on_change: Signal[[]] = Signal()

    # ------------------------------------------------------------- queries

    def list_unresponsive(self, link: Link, for_s: float = 0.0) -> set[int]:
        """Return the members that have not responded on a link for at least `for_s`.

        A member without a lease is not listed for its cluster port or its peer port.
        """
        return {
            node
            for node, failures in self._failures[link].items()
            if failures.count >= self._get_failures_min(node, link) and failures.span_s >= for_s
        }

    def list_responsive(self, port: Link) -> set[int]:
        """Return the members whose port has been reached, and is not unresponsive."""
        return self._reached[port] - self.list_unresponsive(port)

    def list_down(self, nodes: Iterable[int], for_s: float) -> set[int]:
        """Return those of `nodes` that have had no lease for `for_s`, even if they have left."""
        down = (node for node in nodes if node not in self._epochs)
        ends_s = {node: self._lease_ends_s.get(node, self._started_s) for node in down}
        return {node for node, at_s in ends_s.items() if self._now_s() - at_s >= for_s}

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` when an outage may have begun or ended, until the result is called."""
        return self._on_change.watch(listener)

    def _get_failures_min(self, node: int, port: Link) -> int:
        is_starting = port is Link.PEER_PORT and node not in self._reached[port]
        return STARTING_FAILURES_MIN if is_starting else FAILURES_MIN

    # ------------------------------------------------------------- evidence

    def set_leases(self, epochs: Mapping[int, int]) -> None:
        """Record the ID of each live member's lease. A new lease clears the member's failures."""
        kept = {node for node, epoch in epochs.items() if self._epochs.get(node) == epoch}
        for node in self._epochs.keys() - epochs.keys():
            self._lease_ends_s[node] = self._now_s()
        self._epochs = epochs
        self.retain(Link.CLUSTER_PORT, kept)
        self.retain(Link.PEER_PORT, kept)

    def retain(self, port: Link, nodes: Collection[int]) -> None:
        """Forget what is known about a port of all members except `nodes`."""
        failures = self._failures[port]
        for node in failures.keys() - nodes:
            del failures[node]
        self._reached[port].intersection_update(nodes)
        self._on_change()

    def record_connection(self, node: int, port: Link) -> None:
        """Record that a port is open. That is no response: the kernel of a paused node accepts."""
        self._reached[port].add(node)

    def record_response(self, node: int, port: Link) -> None:
        """Record that a member has responded, which ends any outage of that port."""
        self._reached[port].add(node)
        if self._failures[port].pop(node, None) is not None:
            self._on_change()

    def suspect(self, node: int, port: Link) -> None:
        """Record that a request or a connection has failed, unless the member has no lease."""
        if node in self._epochs and node not in self._failures[port]:
            self.record_failed_probe(node, port)
            self._has_suspects[port].set()

    def record_failed_probe(self, node: int, port: Link) -> None:
        """Count a failure. Probes of one port must be at least `PROBE_INTERVAL_S` apart."""
        now_s = self._now_s()
        failures = self._failures[port].setdefault(node, _Failures(now_s, now_s, 0))
        failures.last_s = now_s
        failures.count += 1
        self._on_change()

    async def probe_suspects(self, port: Link, probe: Callable[[int], Awaitable[object]]) -> None:
        """Probe each suspect until it responds or loses its lease. Runs until canceled.

        Args:
            probe: Sends a request to a member's port, and calls `record_response` if it succeeds.
        """
        while True:
            await self._has_suspects[port].wait()
            suspects = self._failures[port].copy()
            await asyncio.sleep(PROBE_INTERVAL_S)
            await asyncio.gather(*(self._probe(port, probe, *each) for each in suspects.items()))
            if not self._failures[port]:
                self._has_suspects[port].clear()

    async def _probe(
        self, port: Link, probe: Callable[[int], Awaitable[object]], node: int, failures: _Failures
    ) -> None:
        if self._failures[port].get(node) is failures:
            await probe(node)
        if self._failures[port].get(node) is not failures:  # It has responded in the meantime.
            return
        was_lasting = node in self.list_unresponsive(port, LASTING_S)
        self.record_failed_probe(node, port)
        if not was_lasting and node in self.list_unresponsive(port, LASTING_S):
            fix = "check that the peer is running, and that no firewall blocks this port"
            _log.warning("peer unresponsive", extra={"peer": node, "port": port.value, "fix": fix})
