"""Typed calls between nodes. They carry everything except the log, bodies and the live access log.

    DIVIDE: Procedure[tuple[int, int], int] = Procedure("divide", tuple[int, int], int)

    with calls.offer(DIVIDE, divide):  # On each node.
        quotient = await calls.call(node, DIVIDE, (6, 3))

Calls use the cluster port (`cluster.raft_bind`) and its authentication with both back ends, and
work without a quorum. `call_codec` validates each request and reply, so a handler and a caller see
only the declared types. Canceling a call cancels its handler. Nothing is retried here.

The transport carries `[name, request]`, and returns the reply as bytes or an error as a string.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from neuro.cluster.coordination.call_codec import MessageInvalid, decode, encode
from neuro.cluster.coordination.responsiveness import Link
from neuro.errors import NeuroCacheError
from neuro.util.deadlines import scale_deadline
from neuro.util.service import cancel_tasks

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator

    from neuro.cluster.backends.replicated_log import ReplicatedLog
    from neuro.cluster.coordination.responsiveness import Responsiveness
    from neuro.kvstore.transport import MemberTransport

Request = TypeVar("Request")
Reply = TypeVar("Reply")

TIMEOUT_S: Final = scale_deadline(5.0)
"""Time for connecting and for the round trip of a call, in addition to the procedure's `wait_s`."""
HANDLER_GRACE_S: Final = TIMEOUT_S / 2
"""Time beyond `wait_s` after which a handler is canceled, so that its caller still gets a reply."""
HEARTBEAT_S: Final = 1.0
HEARTBEAT_TIMEOUT_S: Final = scale_deadline(2.5)
CONCURRENT_CALLS_MAX: Final = 64
"""Calls of one procedure on one member. More wait, so that they cannot delay other procedures."""
_NOT_OFFERED: Final = "it does not offer this procedure"
"""Callers of all versions compare the reply with this text."""
_log = logging.getLogger("neuro.cluster")


class CallFailed(NeuroCacheError):
    """A call has no valid reply. The member may or may not have executed it."""

    code = "call_failed"


class NotOffered(CallFailed):
    """The member does not know the procedure, as with another version, or does not serve it now."""


@dataclass(frozen=True)
class Procedure[Request, Reply]:
    """The declaration of a call, which the caller and the handler share."""

    name: str
    request_type: Any
    reply_type: Any
    wait_s: float = 0.0
    """The longest time that the handler waits before it returns."""
    is_confidential: bool = False
    """Whether the reply describes clients, so that other hosts get it only with encryption."""


PROBE: Final[Procedure[None, None]] = Procedure("probe", None, None)


@dataclass
class Replies[Reply]:
    """The outcome of a call to several members, by node ID."""

    results: dict[int, Reply] = field(default_factory=dict)
    errors: dict[int, str] = field(default_factory=dict)


class _Offer(NamedTuple):
    procedure: Procedure[Any, Any]
    handler: Callable[[Any], Awaitable[object]]
    decoding: contextlib.AbstractContextManager[object]


class Calls:
    """The procedures of a node without a cluster, which can call only itself."""

    def __init__(self, node: int) -> None:
        self.node = node
        self._offers = {PROBE.name: _Offer(PROBE, _respond, contextlib.nullcontext())}

    @contextlib.contextmanager
    def offer(
        self,
        procedure: Procedure[Request, Reply],
        handler: Callable[[Request], Awaitable[Reply]],
        cpu: contextlib.AbstractContextManager[object] | None = None,
    ) -> Iterator[None]:
        """Serve the calls of a procedure while the context is open.

        Args:
            handler: It can raise a `NeuroCacheError`, whose message the caller gets.
            cpu: A CPU budget that is charged for decoding the requests.
        """
        self._offers[procedure.name] = _Offer(procedure, handler, cpu or contextlib.nullcontext())
        try:
            yield
        finally:
            del self._offers[procedure.name]

    async def call(
        self, node: int, procedure: Procedure[Request, Reply], request: Request
    ) -> Reply:
        """Call a procedure on a live member or on this node. Raises `CallFailed`."""
        response: object
        try:
            data = encode(request)
            if node == self.node:
                response = await self._execute(procedure.name, data)
            else:
                response = await self._send(node, procedure, data)
            if response == _NOT_OFFERED:
                raise NotOffered(_NOT_OFFERED)
            if not isinstance(response, bytes):
                raise CallFailed(str(response))
            reply: Reply = decode(procedure.reply_type, response)
        except MessageInvalid as error:
            raise CallFailed(f"invalid message: {error.message}") from error
        return reply

    async def call_each(
        self,
        nodes: Iterable[int],
        procedure: Procedure[Request, Reply],
        request: Request,
        timeout_s: float,
    ) -> Replies[Reply]:
        """Call several nodes concurrently, and wait for at most `timeout_s`."""

        async def call_one(node: int) -> Reply | CallFailed:
            try:
                async with asyncio.timeout(timeout_s):
                    return await self.call(node, procedure, request)
            except TimeoutError:
                return CallFailed(f"no complete reply within {timeout_s} s")
            except CallFailed as error:
                return error

        nodes = list(nodes)
        replies = Replies[Reply]()
        for node, outcome in zip(nodes, await asyncio.gather(*map(call_one, nodes)), strict=True):
            if isinstance(outcome, CallFailed):
                replies.errors[node] = outcome.message
            else:
                replies.results[node] = outcome
        return replies

    async def _send(self, node: int, _procedure: Procedure[Any, Any], _data: bytes, /) -> object:
        raise CallFailed(f"node {node} is down or is not a member")

    async def _execute(self, name: str, data: bytes) -> bytes | str:
        """Run a handler. Return its encoded reply, or the reason why there is none."""
        if name not in self._offers:
            return _NOT_OFFERED
        procedure, handler, decoding = self._offers[name]
        try:
            with decoding:
                request = decode(procedure.request_type, data)
            async with asyncio.timeout(procedure.wait_s + HANDLER_GRACE_S):
                return encode(await handler(request))
        except TimeoutError:
            return "it has not finished in time"
        except NeuroCacheError as error:
            return error.message
        except Exception:  # noqa: BLE001  (without a reply, all calls on the connection would fail)
            _log.exception("call handler failed", extra={"procedure": name})
            return "it has an internal error"


class MemberCalls(Calls):
    """The procedures that this node offers to the other members, and its calls of theirs."""

    def __init__(
        self, log: ReplicatedLog, transport: MemberTransport, responsiveness: Responsiveness
    ) -> None:
        super().__init__(log.node)
        self._log = log
        self._transport = transport
        self._responsiveness = responsiveness
        self._epochs: dict[int, int] = {}
        self._slots: defaultdict[tuple[int, str], asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(CONCURRENT_CALLS_MAX)
        )
        self.count = 0
        """Number of calls that this node has made or served."""
        transport.call_handler = self._serve

    async def call_with_heartbeats(
        self,
        node: int,
        procedure: Procedure[Request, Reply],
        request: Request,
        on_heartbeat: Callable[[], None] = lambda: None,
    ) -> Reply:
        """Call a procedure that can take long, and fail as soon as the member stops responding."""
        call = asyncio.create_task(self.call(node, procedure, request))
        try:
            while True:
                await asyncio.wait([call], timeout=HEARTBEAT_S)
                if not call.done() and await self.probe(node):
                    on_heartbeat()
                elif call.done():
                    return call.result()
                else:
                    raise CallFailed(f"node {node} does not respond")
        finally:
            await cancel_tasks(call)

    async def probe(self, node: int) -> bool:
        """Return whether a member responds within `HEARTBEAT_TIMEOUT_S`."""
        try:
            async with asyncio.timeout(HEARTBEAT_TIMEOUT_S):
                await self.call(node, PROBE, None)
        except TimeoutError:
            self._responsiveness.suspect(node, Link.CLUSTER_PORT)
            return False
        except CallFailed:
            return False
        return True

    async def _send(self, node: int, procedure: Procedure[Any, Any], data: bytes, /) -> object:
        slots = self._slots[node, procedure.name]
        try:
            async with asyncio.timeout(procedure.wait_s + TIMEOUT_S):
                await slots.acquire()
        except TimeoutError:
            raise CallFailed(f"too many calls to node {node} are in progress") from None
        try:
            return await self._transmit(node, procedure, data)
        finally:
            slots.release()

    async def _transmit(self, node: int, procedure: Procedure[Any, Any], data: bytes) -> object:
        record = self._log.machine.registry.leases.get(node)
        if record is None:
            return await super()._send(node, procedure, data)
        previous_epoch = self._epochs.get(node, record.epoch)
        self._epochs[node] = record.epoch
        if previous_epoch != record.epoch:
            self._transport.reset_calls(node)
        self.count += 1
        message = [procedure.name, data]
        timeout_s = procedure.wait_s + TIMEOUT_S
        try:
            response = await self._transport.call(node, record.cluster_address, message, timeout_s)
        except NeuroCacheError as error:
            _log.debug("member call failed", extra={"peer": node, "reason": error.message})
            self._responsiveness.suspect(node, Link.CLUSTER_PORT)
            raise CallFailed(f"node {node} does not respond: {error.message}") from error
        self._responsiveness.record_response(node, Link.CLUSTER_PORT)
        return response

    async def _serve(self, node: int, message: object) -> bytes | str:
        self.count += 1
        # A member that has lost its lease must still be able to report an edit.
        if not self._log.is_member(node) and node not in self._log.cache_nodes:
            return f"node {node} is not a member"
        match message:
            case [str(name), bytes(data)]:
                offer = self._offers.get(name)
                if offer and offer.procedure.is_confidential and not self._transport.is_private:
                    return "reading the reports of another host requires cluster certificates"
                return await self._execute(name, data)
            case _:
                return "the call is malformed"


async def _respond(_request: None) -> None:
    pass
