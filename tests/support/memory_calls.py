"""Real `MemberCalls` on an in-memory network, for tests that have no replicated log."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from types import SimpleNamespace
from typing import Any, cast

from neuro.cluster.coordination.member_calls import MemberCalls
from neuro.cluster.coordination.responsiveness import Responsiveness
from neuro.cluster.metadata.node_registry import NodeRecord
from neuro.kvstore.transport import TransportError


class CallNetwork:
    """The cluster ports by node ID. `list_live` returns the nodes that hold a lease."""

    def __init__(self, list_live: Callable[[], Collection[int]]) -> None:
        self.list_live = list_live
        self.ports: dict[int, ClusterPort] = {}

    def add(self, node: int) -> ClusterPort:
        self.ports[node] = ClusterPort(self, node)
        return self.ports[node]

    def update_leases(self) -> None:
        """Pass the current leases to each node's `Responsiveness`, as a control plane does."""
        for port in self.ports.values():
            port.responsiveness.set_leases(dict.fromkeys(self.list_live(), 1))


class ClusterPort:
    """One node's calls. The object is also their log and their transport."""

    is_private = True
    call_handler: Callable[[int, Any], Awaitable[object]]

    def __init__(self, network: CallNetwork, node: int) -> None:
        self.node = node
        self.is_blocked = False
        """Whether the calls of other nodes time out."""
        self.is_closed = False
        """Whether they are refused."""
        self.before_call: Callable[[int, str], Awaitable[object]] | None = None
        """Receives the sender and the procedure's name of each call, before it arrives."""
        self._network = network
        self.responsiveness = Responsiveness()
        self.calls = MemberCalls(cast("Any", self), cast("Any", self), self.responsiveness)

    @property
    def machine(self) -> SimpleNamespace:
        leases = {node: NodeRecord(node, 1, node, "", "") for node in self._network.list_live()}
        return SimpleNamespace(registry=SimpleNamespace(leases=leases))

    def is_member(self, node: int) -> bool:
        return True

    async def call(self, node: int, _address: str, message: Any, timeout_s: float) -> object:
        receiver = self._network.ports[node]
        if receiver.before_call is not None:
            await receiver.before_call(self.node, message[0])
        if receiver.is_blocked:
            await asyncio.sleep(timeout_s)
            raise TransportError("no reply in time")
        if receiver.is_closed or node not in self._network.list_live():
            raise TransportError("connection refused")
        return await asyncio.ensure_future(receiver.call_handler(self.node, message))
