"""Several nodes with the object API on the virtual event loop.

Each node runs the real `ObjectFeature` with a real slab and object table. The engine, the
ports and the replicated log are fakes. Every request reaches Python, and `Node.read_hit` returns
what the engine would serve by itself. Peers are ranked by their ID, so a write at node 1 has the
holders 1 and 2.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, NamedTuple, Self, cast

from neuro.abi.encoding import encode
from neuro.abi.records import Handling
from neuro.cluster.coordination.member_calls import HEARTBEAT_TIMEOUT_S
from neuro.cluster.coordination.responsiveness import LASTING_S, PROBE_INTERVAL_S, Link
from neuro.config.schema import ObjectsConfig
from neuro.edge.peers.node_requests import PEER_HEADER, Operation, format_peer_header
from neuro.edge.peers.settings import SHARING_RULES
from neuro.engine.client_exchange import ClientExchange
from neuro.engine.http.headers import Header, Headers
from neuro.engine.settings import ObjectApiSettings
from neuro.engine.storage import ObjectHead, ObjectStore
from neuro.engine.storage.async_slab_io import Transfers
from neuro.errors import SlabFull, UpstreamError
from neuro.features.objects.feature import ObjectFeature
from neuro.features.objects.object_api import PENDING_HEADER
from neuro.native import Fill, Object, Slab
from neuro.util.service import cancel_tasks, run_tasks
from tests.support.engine_stub import EngineStub
from tests.support.memory_calls import CallNetwork
from tests.support.memory_object_log import NodeLog, SharedLog

if TYPE_CHECKING:
    from neuro.cluster.metadata.object_table import ObjectRecord
    from neuro.engine.storage.restore_status import RestoreStatus
    from neuro.telemetry.schemas.counters import SlabStats
    from tests.support.manual_clock import ManualClock

ARENA_BYTES = 16 << 20
PATH = b"/cache/key"
KEY = b"cache:" + PATH
SILENT_S = SHARING_RULES.silent_timeout_ms / 1_000
"""A request to a peer fails if nothing arrives for this long."""
MOMENT_S = 0.1
"""Enough for all work that does not wait for a timer."""
PROBE_PATH = b"/"
PROBE_S = PROBE_INTERVAL_S + max(SILENT_S, HEARTBEAT_TIMEOUT_S)
"""The longest time between two probes of a suspect."""
REQUEST_S_MAX = 200.0
COMPARISON_S = 0.1
"""The CPU time that the repair measures for each step of a comparison."""

Hook = Callable[[], Awaitable[object]]
StartCluster = Callable[..., Awaitable["MemoryCluster"]]


class FaultyTransfers(Transfers):
    """Slab transfers that can be slow or fail."""

    def __init__(self) -> None:
        super().__init__()
        self.is_corrupt = False
        self.write_s = 0.0
        self.before_copy: Hook | None = None
        """Runs once, before the next copy within the slab."""

    async def verify(self, stored: Object) -> bool:
        return not self.is_corrupt and await super().verify(stored)

    async def write(self, fill: Fill, data: bytes | bytearray | memoryview) -> None:
        if self.write_s:
            await asyncio.sleep(self.write_s)
        await super().write(fill, data)

    async def copy(self, source: Object, offset: int, length: int, fill: Fill) -> None:
        if (hook := self.before_copy) is not None:
            self.before_copy = None
            await hook()
        await super().copy(source, offset, length, fill)


class FaultyStore(ObjectStore):
    """An object store in memory that can be full, evict on demand, or still be scanning."""

    transfers: FaultyTransfers

    def __init__(self, slab: Slab | None = None) -> None:
        super().__init__(Slab(ARENA_BYTES) if slab is None else slab)
        self.transfers = FaultyTransfers()
        self.is_full = False
        self.is_scanning = False
        self.sync_error: OSError | None = None
        self.has_deleted = asyncio.Event()
        self._eviction_count = 0

    def delete(self, key: bytes) -> bool:
        self.has_deleted.set()
        return super().delete(key)

    def evict(self, key: bytes) -> None:
        assert self.delete(key)
        self._eviction_count += 1

    def list_keys(self) -> list[bytes]:
        return sorted(stored.key for stored in self.scan())

    async def begin_async(self, key: bytes, head: ObjectHead, body_length: int | None) -> Fill:
        if self.is_full:
            raise SlabFull
        return await super().begin_async(key, head, body_length)

    async def make_durable(self) -> None:
        if self.sync_error is not None:
            raise self.sync_error

    def restore_status(self) -> RestoreStatus:
        return dataclasses.replace(super().restore_status(), is_scanning=self.is_scanning)

    def stats(self) -> SlabStats:
        return {**super().stats(), "evictions": self._eviction_count}


class Response:
    """One response. It is the `Engine` of its exchange and the `UpstreamResponse` of a peer."""

    def __init__(self, slab: Slab, request: SimpleNamespace, request_body: bytes) -> None:
        self.status = 0
        self.headers = Headers()
        self.content_length: int | None = None
        self.body = b""
        self.is_complete = False
        self.is_closed = False
        self.has_requested_body = False
        self.alter: Callable[[bytes], bytes] = bytes
        """Changes each piece of the body on its way to a peer."""
        self.exchange = ClientExchange(cast("Any", self), cast("Any", request))
        self._slab = slab
        self._request = request
        self._request_body = request_body
        self._read_bytes = 0
        self._is_aborted = False
        self._progress = asyncio.Event()

    @property
    def pending(self) -> list[int]:
        """The nodes that have not confirmed a write."""
        value = self.headers.get(PENDING_HEADER)
        return [] if value is None else [int(node) for node in value.split(b",")]

    # The methods of the engine.

    def call_function(self, *_: object) -> bytes:
        return encode(None)

    def respond(
        self,
        _request: int,
        status: int,
        headers: bytes,
        *,
        length: int | None,
        object_handle: int,
        offset: int,
        **_: object,
    ) -> bool:
        assert not self.status, "a second response"
        self.status = status
        self.headers = Headers.from_bytes(headers)
        self.content_length = length
        self._progress.set()
        if length == 0 or status in (204, 304) or self._request.method == b"HEAD":
            self.finish(0)
        elif object_handle:
            self.write_object(0, object_handle, offset, length or 0)
            self.finish(0)
        return True

    def write(self, _request: int, data: bytes) -> bool:
        assert not self.is_complete, "data after the end"
        self.body += data
        self._progress.set()
        return True

    def write_object(self, _request: int, handle: int, offset: int, length: int) -> bool:
        stored = self._slab.pin(handle)
        assert stored is not None
        assert length
        body = stored.read()
        stored.release()
        return self.write(0, body[offset : offset + length])

    def finish(self, _request: int) -> bool:
        assert not self.is_complete, "a second end"
        self.is_complete = True
        self._progress.set()
        return True

    def abort(self, _request: int) -> bool:
        self._is_aborted = True
        self._progress.set()
        return True

    def read(self, *grant: int) -> Any:
        """Deliver the request body (`Engine.read`), or return `UpstreamResponse.read`."""
        if not grant:
            return self._read_piece()
        self.has_requested_body = True
        asyncio.get_running_loop().call_soon(self.exchange.on_body, self._request_body, True)
        return True

    # The methods of the receiver.

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.is_closed = True
        if not self.is_complete:
            self.exchange.abandon()

    async def wait_for_headers(self) -> None:
        while not self.status:
            await self._wait()

    async def _read_piece(self) -> bytes:
        assert not self.is_closed
        while self._read_bytes == len(self.body):
            if self.is_complete:
                return b""
            await self._wait()
        piece = self.body[self._read_bytes : self._read_bytes + 4_096]
        self._read_bytes += len(piece)
        return self.alter(piece)

    async def _wait(self) -> None:
        if self._is_aborted:
            raise UpstreamError("connection reset")
        self._progress.clear()
        try:
            async with asyncio.timeout(SILENT_S):
                await self._progress.wait()
        except TimeoutError:
            raise UpstreamError("timeout") from None


class PeerRequest(NamedTuple):
    """A request that one node has sent to another. The `path` of a call is its name."""

    sender: int
    receiver: int
    path: bytes | str


class Peers:
    """The parts of `PeerService` that uploads use."""

    def __init__(self, cluster: MemoryCluster, node: int) -> None:
        self.port = cluster.network.add(node)
        self.port.before_call = partial(cluster.announce, node)
        self.calls = self.port.calls
        self.responsiveness = self.port.responsiveness
        self.send_upload: Callable[[ClientExchange], Awaitable[None]]
        self.other_groups: set[int] = set()
        """The nodes outside this node's sharing group."""
        self.handling = Handling.PROXY
        self._cluster = cluster
        self._node = node

    def is_alone(self) -> bool:
        return len(self._cluster.log.members) == 1

    def list_members(self) -> dict[int, str]:
        return {node: "" for node in self._cluster.log.live if node != self._node}

    def list_peers(self) -> dict[int, str]:
        return {node: "" for node in self.list_members() if node not in self.other_groups}

    def rank(self, key: bytes, nodes: Iterable[int]) -> list[int]:
        return sorted(node for node in nodes if node != self._node)

    def choose_handling(self, *_: object, size_bytes: int, fits: bool) -> Handling:
        return self.handling if fits else Handling.PROXY

    async def probe_suspects(self) -> None:
        async def probe(node: int) -> None:
            if (response := await self.request(node, "object", PROBE_PATH)) is not None:
                response.close()

        await asyncio.gather(
            self.responsiveness.probe_suspects(Link.PEER_PORT, probe),
            self.responsiveness.probe_suspects(Link.CLUSTER_PORT, self.calls.probe),
        )

    async def request(
        self,
        node: int,
        operation: Operation,
        target: bytes,
        headers: Iterable[Header] = (),
        method: bytes = b"GET",
        *,
        position: int = 0,
    ) -> Response | None:
        if node not in self.list_members():
            return None
        receiver = self._cluster[node]
        await self._cluster.announce(node, self._node, target.partition(b"?")[0])
        if receiver.is_blocked or node not in self.list_members():
            await asyncio.sleep(SILENT_S)
            self.responsiveness.suspect(node, Link.PEER_PORT)
            return None
        lines = [(PEER_HEADER, format_peer_header(operation, self._node, position)), *headers]
        handler = receiver.handle if operation == "object" else receiver.peers.send_upload
        response = receiver.begin(handler, method, target, lines, is_from_node=True)
        try:
            await response.wait_for_headers()
        except UpstreamError:
            response.close()
            return None
        self.responsiveness.record_response(node, Link.PEER_PORT)
        response.headers = response.headers.append(PEER_HEADER, b"plain http://node-%d" % node)
        response.alter = receiver.alter_body
        self._cluster.responses.append(response)
        return response


class ObjectEngine(EngineStub):
    """Keeps the values that the object API publishes to the engine. Each is None until then."""

    objects_end: int | None = None
    is_standalone: bool | None = None

    def set_objects_end(self, position: int) -> None:
        self.objects_end = position

    def set_standalone(self, is_standalone: bool) -> None:
        self.is_standalone = is_standalone


class Node:
    """One node from its start to its stop. Without `has_cluster`, it has no control plane."""

    handle: Callable[[ClientExchange], Awaitable[None]]

    def __init__(
        self,
        cluster: MemoryCluster,
        node: int,
        *,
        has_cluster: bool = True,
        has_peer_port: bool = True,
        leaves_on_shutdown: bool = False,
        **api_settings: Any,
    ) -> None:
        self.store = cluster.stores[node]
        self.log = NodeLog(cluster.log, node)
        self.peers = Peers(cluster, node)
        self.engine = ObjectEngine()
        """The last value of each setting of the engine."""
        self.alter_body: Callable[[bytes], bytes] = bytes
        self.before_request: dict[bytes | str, Hook] = {}
        """Each runs once, before the next request of a peer for its path arrives."""
        self.faults: list[str] = []
        api_settings.setdefault("config", ObjectsConfig(hosts=(), copies=cluster.copies))
        self.settings = SimpleNamespace(
            object_api=ObjectApiSettings(**api_settings),
            sites=(),
            requires_client_certificates=False,
        )
        self.control = SimpleNamespace(plane=self.log, status=None, find_faults=self.faults.copy)
        edge: Any = SimpleNamespace(
            store=self.store,
            peers=self.peers if has_peer_port else None,
            settings=self.settings,
            engine=self.engine,
            clock=cluster.clock,
            router=SimpleNamespace(register=self._register),
        )
        control: Any = self.control if has_cluster else None
        self.feature = ObjectFeature(edge, control, leaves_on_shutdown=leaves_on_shutdown)
        self.services = contextlib.AsyncExitStack()
        self.tasks: list[asyncio.Task[None]] = []

    @property
    def is_blocked(self) -> bool:
        """Whether the peer port and the cluster port do not respond."""
        return self.peers.port.is_blocked

    @is_blocked.setter
    def is_blocked(self, value: bool) -> None:
        self.peers.port.is_blocked = value

    def fail_reads(self) -> None:
        """Respond to all further requests for objects with 500, as a failed handler does."""

        async def fail(exchange: ClientExchange) -> None:
            exchange.send_bytes(500, Headers(), b"", outcome=0)

        self.handle = fail

    def _register(self, _name: str, handle: Callable[[ClientExchange], Awaitable[None]]) -> None:
        self.handle = handle

    def begin(
        self,
        handler: Callable[[ClientExchange], Awaitable[None]],
        method: bytes,
        target: bytes,
        headers: Iterable[Header],
        body: bytes = b"",
        **fields: object,
    ) -> Response:
        """Start the handler of a request. `fields` replace those of a local client's request."""
        request = SimpleNamespace(
            request=0,
            method=method,
            target=target,
            key=b"cache:" + target.partition(b"?")[0],
            headers=list(headers),
            scheme=b"http",
            authority=b"localhost",
            content_length=len(body),
            has_body=bool(body),
            is_from_node=False,
            is_relayed=False,
            peer_is_loopback=True,
        )
        vars(request).update(fields)
        response = Response(self.store.slab, request, body)

        async def respond() -> None:
            try:
                await handler(response.exchange)
                assert response.exchange.is_finished
            finally:
                response.exchange.abort()

        response.exchange.task = asyncio.create_task(respond())
        self.tasks.append(response.exchange.task)
        return response

    async def request(
        self, method: bytes, *lines: bytes, path: bytes = PATH, body: bytes = b"", **fields: object
    ) -> Response:
        """Send a client's request with these header lines, and wait for the whole response."""
        headers = Headers.from_bytes(b"".join(line + b"\r\n" for line in lines))
        response = self.begin(self.handle, method, path, headers, body, **fields)
        assert response.exchange.task is not None
        async with asyncio.timeout(REQUEST_S_MAX):
            await response.exchange.task
        return response

    async def get(self, *lines: bytes, path: bytes = PATH) -> Response:
        return await self.request(b"GET", *lines, path=path)

    async def put(self, body: bytes, *lines: bytes, path: bytes = PATH) -> Response:
        return await self.request(b"PUT", *lines, path=path, body=body)

    async def delete(self, *lines: bytes, path: bytes = PATH) -> Response:
        return await self.request(b"DELETE", *lines, path=path)

    async def upload(self, body: bytes, *lines: bytes, path: bytes = PATH) -> Response:
        """Write an object successfully, and wait until its copies are no longer staged."""
        response = await self.put(body, *lines, path=path)
        assert response.status in (201, 204), response.body
        await asyncio.sleep(MOMENT_S)
        return response

    def read_hit(self, key: bytes = KEY) -> bytes | None:
        """Return the body that the engine would serve to a client without Python."""
        if self.engine.objects_end == 0:
            return None
        if (stored := self.store.find(key, touch=False)) is None:
            return None
        with stored:
            return stored.pinned.read()

    def list_bodies(self) -> list[bytes]:
        """Return the bodies of all copies, including the staged ones."""
        return sorted(stored.pinned.read() for stored in self.store.scan())

    def read_metrics(self) -> dict[str, Any]:
        metrics: dict[str, Any] = {}
        for _, values in self.feature.read_metrics():
            metrics.update(values or {})
        return metrics


class MemoryCluster:
    """The nodes by their ID. A node's store outlasts its restarts."""

    def __init__(self, clock: ManualClock, node_count: int, copies: int) -> None:
        self.clock = clock
        self.copies = copies
        self.log = SharedLog(range(1, node_count + 1))
        self.network = CallNetwork(lambda: self.log.live)
        self.nodes: dict[int, Node] = {}
        self.stores: dict[int, FaultyStore] = {}
        self.requests: list[PeerRequest] = []
        self.responses: list[Response] = []

    def __getitem__(self, node: int) -> Node:
        return self.nodes[node]

    async def announce(self, receiver: int, sender: int, path: bytes | str) -> None:
        """Record a request or a call, and run the receiver's hook for it."""
        self.requests.append(PeerRequest(sender, receiver, path))
        if (hook := self[receiver].before_request.pop(path, None)) is not None:
            await hook()

    def _update_leases(self) -> None:
        self.network.update_leases()
        for node in self.nodes.values():
            for other in self.log.live:
                node.peers.responsiveness.record_connection(other, Link.PEER_PORT)

    async def start(self, node: int, *, is_connected: bool = True, **options: Any) -> Node:
        """Start a node, which becomes a member if it is not one."""
        self.log.members.add(node)
        if node not in self.stores:
            self.stores[node] = FaultyStore()
        started = self.nodes[node] = Node(self, node, **options)
        self._update_leases()
        await started.services.enter_async_context(run_tasks(started.peers.probe_suspects))
        await started.services.enter_async_context(started.log.objects)
        await started.services.enter_async_context(started.feature)
        if is_connected:
            started.log.reconnect()
        else:
            started.log.disconnect()
        await asyncio.sleep(MOMENT_S)
        return started

    async def stop(self, node: int) -> None:
        """Stop a node, which loses its lease. Raises the first error of one of its handlers."""
        stopped = self.nodes.pop(node)
        del self.log.live[node]
        self._update_leases()
        await cancel_tasks(*stopped.tasks)
        await stopped.services.aclose()
        for task in stopped.tasks:
            if not task.cancelled():
                task.result()

    async def restart(self, node: int, **options: Any) -> Node:
        await self.stop(node)
        return await self.start(node, **options)

    async def close(self) -> None:
        """Stop all nodes, and check that no response, fill or pin has leaked."""
        for node in list(self.nodes):
            await self.stop(node)
        for store in self.stores.values():
            store.close()
        assert all(response.is_closed for response in self.responses)

    def get_record(self, key: bytes = KEY) -> ObjectRecord:
        record = self.log.table.get(key)
        assert record is not None
        return record

    def list_hits(self, key: bytes = KEY) -> dict[int, bytes]:
        """Return the body that each running node with a copy would serve as a hit."""
        bodies = {node: each.read_hit(key) for node, each in self.nodes.items()}
        return {node: body for node, body in bodies.items() if body is not None}

    def list_bodies(self) -> dict[int, list[bytes]]:
        """Return `Node.list_bodies` of each running node that stores anything."""
        bodies = {node: each.list_bodies() for node, each in self.nodes.items()}
        return {node: found for node, found in bodies.items() if found}

    def list_receivers(self, path: bytes | str) -> list[int]:
        """Return the receivers of the requests for a path so far, in their order."""
        return [request.receiver for request in self.requests if request.path == path]


async def make_unreachable(cluster: MemoryCluster, node: int) -> None:
    """Block a node's ports until node 1 has noticed that."""
    cluster[node].is_blocked = True
    for port in Link.PEER_PORT, Link.CLUSTER_PORT:
        cluster[1].peers.responsiveness.suspect(node, port)
    await asyncio.sleep(LASTING_S + 2 * PROBE_S)
    assert cluster[1].read_metrics()["unreachable"] == 1


def cut_body(piece: bytes) -> bytes:
    """A value of `Node.alter_body` that breaks the connection."""
    raise UpstreamError("connection reset")
