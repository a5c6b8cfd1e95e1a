"""Direct requests between members, for the state that needs no consensus.

They use the cluster port (`cluster.raft_bind`) with both back ends, and work without a quorum.
"""

from __future__ import annotations

import contextlib
import logging
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import NeuroCacheError
from neuro.kvstore.transport import TransportError
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from neuro.cluster.backends.replicated_log import ReplicatedLog
    from neuro.kvstore.transport import MemberTransport

TIMEOUT_S: Final = scale_deadline(5.0)
"""Time for connecting and for the round trip of a call."""
_log = logging.getLogger("neuro.cluster")


class MemberCalls:
    """The procedures that this node offers to the other members, and its calls of theirs."""

    def __init__(self, log: ReplicatedLog, transport: MemberTransport) -> None:
        self._log = log
        self._transport = transport
        self._procedures: dict[str, Callable[..., Awaitable[object]]] = {}
        self._epochs: dict[int, int] = {}
        self.count = 0
        """Number of calls that this node has made or served."""
        transport.call_handler = self._serve

    @contextlib.contextmanager
    def offer(self, name: str, procedure: Callable[..., Awaitable[object]]) -> Iterator[None]:
        """Serve the calls of `name` while the context is open."""
        self._procedures[name] = procedure
        try:
            yield
        finally:
            del self._procedures[name]

    async def call(self, node: int, name: str, *arguments: object, wait_s: float) -> Any:
        """Call a live member's procedure. Return its result, or None after any failure.

        Args:
            wait_s: The longest time that the procedure waits before it returns.
        """
        record = self._log.machine.registry.leases.get(node)
        if record is None:
            return None
        previous_epoch = self._epochs.get(node, record.epoch)
        self._epochs[node] = record.epoch
        if previous_epoch != record.epoch:
            self._transport.reset_calls(node)
        self.count += 1
        address = record.cluster_address
        request = [name, *arguments]
        try:
            return await self._transport.call(node, address, request, wait_s + TIMEOUT_S)
        except TransportError as error:
            _log.debug("member call failed", extra={"peer": node, "reason": error.message})
            return None

    async def _serve(self, node: int, request: Any) -> object:
        self.count += 1
        try:
            name, *arguments = request
            if not self._log.is_member(node) or name not in self._procedures:
                return None
            return await self._procedures[name](*arguments)
        except (TypeError, ValueError, NeuroCacheError) as error:
            _log.debug("member call rejected", extra={"peer": node, "reason": str(error)})
            return None
