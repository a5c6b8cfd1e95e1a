"""Python's part of cache sharing. The engine sends and serves the requests for sites.

`PeerService` publishes the live peers, their certificates, the routes and the purge log positions
to the engine (zig/src/shared/cluster.zig), and answers its queries about the object directory.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.abi import calls, topics
from neuro.abi.constants import Outcome
from neuro.abi.encoding import encode
from neuro.abi.records import (
    ClusterPeer,
    ClusterView,
    Handling,
    KnownCertificate,
    Listing,
    OriginPeerRoutes,
    PeerCounter,
    PeerFailure,
    PeerRead,
    PeerResponse,
    PeerRoute,
    RedirectClient,
    Scheme,
    SharingRules,
)
from neuro.cluster.coordination.responsiveness import Link
from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.edge.peers.connections import PeerCertificates, PeerPool, read_file_stamps
from neuro.edge.peers.node_requests import (
    ACCESS_LOG_PATH,
    DOWNLOAD_PATH,
    PEER_HEADER,
    format_peer_header,
    parse_result,
)
from neuro.edge.peers.settings import SHARING_RULES
from neuro.edge.peers.topology import Topology
from neuro.engine.cache.rendezvous_hash import rank_nodes
from neuro.engine.http.headers import Headers
from neuro.errors import UpstreamError
from neuro.telemetry.miss_causes import list_causes
from neuro.util.key_parts import split_key
from neuro.util.service import Service
from neuro.util.tasks import keep_running, sleep_until_tick

if TYPE_CHECKING:
    import socket
    from collections.abc import (
        AsyncGenerator,
        AsyncIterator,
        Awaitable,
        Callable,
        Collection,
        Iterable,
        Mapping,
        Sequence,
    )
    from pathlib import Path

    from neuro.cluster.coordination.member_calls import MemberCalls
    from neuro.cluster.coordination.responsiveness import Responsiveness
    from neuro.cluster.metadata.control_plane_interfaces import ControlPlane
    from neuro.cluster.metadata.member_reports import MemberReport
    from neuro.edge.origins.client import UpstreamResponse
    from neuro.edge.origins.origin_set import OriginSet
    from neuro.edge.origins.pool import Upstreams
    from neuro.edge.peers.node_requests import Operation
    from neuro.edge.sites.cache_decision_log import DecisionLog
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.client_exchange import ClientExchange
    from neuro.engine.http.headers import Header
    from neuro.engine.queries import Queries, Query
    from neuro.engine.settings import OriginsSettings
    from neuro.telemetry.schemas.counters import PeerStats
    from neuro.util.clock import Clock
    from neuro.util.tasks import Changes

_log = logging.getLogger("neuro.edge")

BACKLOG: Final = 1_024
POLL_S: Final = 0.25
"""Interval at which the certificate files and the node's readiness are checked for changes."""


@dataclass(frozen=True, slots=True)
class PeerServiceParts:
    """What a node needs to share its cache."""

    node: int
    control: ControlPlane
    calls: MemberCalls
    responsiveness: Responsiveness
    listener: socket.socket
    """The bound socket of the peer port, which the service closes."""
    identify: Callable[[asyncio.Transport], int]
    """Returns the node ID in a connection's certificate, or raises `PeerRejected`."""
    is_alone: Callable[[], bool] = lambda: False
    """Whether the cluster has no other member, not even one that is down."""
    has_peers: asyncio.Event | None = None
    """If given, the port stays closed until this is set."""
    tls_files: Sequence[Path] | None = None
    """The cluster's CA, this node's certificate and its key."""
    rules: SharingRules = SHARING_RULES
    public_url: str = ""
    """The URL to which peers may redirect clients for this node's large objects, if any."""
    find_public_url_problem: Callable[[], str] = str
    """Returns why clients might fail to connect to `public_url`, or an empty string."""
    get_unready_reasons: Callable[[], Sequence[str]] = tuple
    read_reports: Callable[[Iterable[int]], Mapping[int, MemberReport]] = lambda _: {}
    """Returns the current health reports of the given nodes."""
    log_source: Callable[[bytes], AsyncGenerator[bytes]] | None = None
    """Yields the reply to a request for the access log; see `access_log_relay`."""


class PeerService(Service):
    """Cache sharing of one node."""

    def __init__(
        self,
        parts: PeerServiceParts,
        upstreams: Upstreams,
        *,
        queries: Queries,
        decisions: DecisionLog,
        origins: Mapping[str, Collection[OriginSet]],
        get_sites: Callable[[], SiteTable],
        activity: Changes,
        clock: Clock,
    ) -> None:
        self._parts = parts
        self._control = parts.control
        self.calls = parts.calls
        self.responsiveness = parts.responsiveness
        self.topology = Topology(
            parts.node,
            parts.control.metadata,
            parts.responsiveness,
            activity,
            on_change=self._update_routes,
            read_reports=parts.read_reports,
            origins=origins,
        )
        self._upstreams = upstreams
        self._engine = upstreams.engine
        self._decisions = decisions
        self._origins = origins  # By the URL of each member.
        # Only the routes that are not the default.
        self._routes: dict[OriginSet, tuple[PeerRoute, PeerRoute]] = {}
        self._get_sites = get_sites
        self._clock = clock
        self._certificates = PeerCertificates(parts.identify, self._on_certificates_changed)
        self._pools: dict[int, PeerPool] = {}
        self._published = b""
        self.route_listeners: list[Callable[[], None]] = []
        """Each is called whenever the owner of a key may have changed."""
        self._tls_stamps: object = None
        self._is_running = False
        self._accepts_redirects = False
        self._cleanups = contextlib.ExitStack()
        self._tasks: list[asyncio.Task[None]] = []
        self._log_streams: set[ClientExchange] = set()
        self.port: int = parts.listener.getsockname()[1]
        self.is_alone = parts.is_alone
        self.send_upload: Callable[[ClientExchange], Awaitable[None]] | None = None
        """Responds to a request for `DOWNLOAD_PATH`."""
        queries.register(topics.DIRECTORY, self._look_up_directory)
        queries.register(topics.PEER_RESPONSE, self._record_response)
        queries.register(topics.PEER_FAILED, self._record_failure)
        upstreams.verifiers[0] = self._verify_inbound

    async def _lifespan(self) -> AsyncIterator[None]:
        """Share the cache. The port opens as soon as the cluster has another member."""
        membership, purges = self._control.membership, self._control.purges
        self._is_running = True
        calls.set_directory(self._engine, native.KEY_COUNTERS_ADDRESS)
        self._cleanups.callback(membership.watch_epoch(self._on_joined))
        self._cleanups.callback(membership.watch_nodes(self._on_nodes_changed))
        self._cleanups.callback(purges.watch_purges(self._publish_positions))
        self._cleanups.callback(purges.watch_position(self._publish_positions))
        self._publish_positions()
        self._on_nodes_changed()
        if self._parts.tls_files is not None:
            self._load_tls()
            self._tasks.append(keep_running(self._watch_tls, "watch peer certificates"))
        if self._parts.public_url:
            self._tasks.append(keep_running(self._watch_readiness, "offer peer redirects"))
        if (has_peers := self._parts.has_peers) is None or has_peers.is_set():
            self._listen()
        else:
            self._tasks.append(asyncio.create_task(self._listen_later(has_peers)))
        yield
        self._is_running = False
        self._cleanups.close()
        self.drain()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        while self._pools:
            self._pools.popitem()[1].close()

    def drain(self) -> None:
        """End the access log streams, and free the port if the engine does not have it yet."""
        for task in self._tasks:
            task.cancel()
        self._parts.listener.close()
        for exchange in tuple(self._log_streams):
            exchange.abort()

    def stats(self) -> PeerStats:
        """Return the counters of the requests to peers ("sent") and from peers ("received")."""

        def read(name: str) -> int:
            return calls.read_peer_counter(self._engine, PeerCounter[name.upper()]) or 0

        both = ("entry", "plain", "miss")
        closed_count = read("connections_closed")
        return {
            "sent": {name: read(f"sent_{name}") for name in (*both, "failed", "wrong", "skipped")},
            "received": {name: read(f"received_{name}") for name in both},
            # The engine counts the bytes of a response under the direction of its request.
            "received_bytes": read("sent_entry_bytes"),
            "sent_bytes": read("received_entry_bytes"),
            "connections": read("connections_opened") - closed_count,
        }

    def list_peers(self) -> Mapping[int, str]:
        """Return the address of each other live node in this node's sharing group."""
        return self.topology.peers

    def list_members(self) -> Mapping[int, str]:
        """Return the address of each other live node that has a peer port."""
        return self.topology.members

    def list_owners(
        self, origins: Iterable[OriginsSettings] = (), *, is_cluster_wide: bool = False
    ) -> tuple[int, ...]:
        """Return the nodes that own the keys of these origins for this node, which may be one."""
        return tuple(self.topology.route(origins, is_cluster_wide=is_cluster_wide).owners)

    def find_owner(
        self, key: bytes, origins: Iterable[OriginsSettings] = (), *, is_cluster_wide: bool = False
    ) -> int | None:
        """Return the peer that owns a key of these origins, or None if this node does."""
        owners = self.list_owners(origins, is_cluster_wide=is_cluster_wide)
        return next((n for n in rank_nodes(key, owners)[:1] if n != self._parts.node), None)

    def find_site_owner(self, key: bytes) -> int | None:
        """Return the peer that owns a primary cache key of a site, or None if this node does."""
        if (site := self._get_sites().find(split_key(key).authority)) is None:
            return None
        origins, scope = [site.origins.own.settings], site.rules.config.peer_scope
        return self.find_owner(key, origins, is_cluster_wide=scope == "cluster")

    def find_holders(self, key: bytes) -> list[int]:
        """Return the peers that the object directory lists for a key."""
        entry = self._control.metadata.find(hash_key(key))
        return [] if entry is None else [n for n in entry.nodes if n != self._parts.node]

    def rank(self, key: bytes, nodes: Iterable[int]) -> list[int]:
        """Return the other nodes among `nodes`: near ones in rendezvous order, then far ones.

        The nodes of other groups come last, because their distance is unknown.
        """
        route = self.topology.route((), is_cluster_wide=False)
        distances = {node: rank for rank, node in enumerate(route.fallbacks) if node in route.far}
        others = rank_nodes(key, [node for node in nodes if node != self._parts.node])
        return sorted(others, key=lambda n: (self._is_in_other_group(n), distances.get(n, -1)))

    def _is_in_other_group(self, node: int) -> bool:
        return node in self.list_members() and node not in self.list_peers()

    def choose_handling(
        self,
        exchange: ClientExchange,
        node: int,
        response: UpstreamResponse,
        *,
        size_bytes: int,
        fits: bool,
    ) -> Handling:
        """Count a client's GET of an uploaded object that a peer has, and decide what to do.

        Args:
            response: The response of the peer `node`, which may be only a range of the object.
            fits: Whether this node can store an object of `size_bytes`.
        """
        request, headers = exchange.request, exchange.headers
        is_far = node in self.topology.route((), is_cluster_wide=False).far
        is_far |= self._is_in_other_group(node)
        client = RedirectClient(
            scheme=Scheme(request.scheme.decode()),
            authority=request.authority,
            target=request.target,
            headers=headers,
            has_session_cookie=b"cookie" in headers,
            is_relayed=request.is_relayed,
            is_object_api=True,
        )
        read = PeerRead(
            key=request.key,
            size_bytes=size_bytes,
            response_bytes=response.content_length or 0,
            fits=fits,
            is_far=is_far,
            public_url=parse_result(response.headers)[1],
            response_headers=response.headers.without(b"connection", PEER_HEADER.lower()),
            client=client,
        )
        return calls.choose_handling(self._engine, read) or Handling.PROXY

    # ---------------------------------------------------------- publishing

    def add_origins(self, origins: OriginSet) -> None:
        """Publish the routes of newly opened origins, unless the default routes apply."""
        self.topology.add_origins(origins.settings)
        if (routes := self._list_routes([origins.settings])) != self._list_routes([]):
            self._routes[origins] = routes
            self._publish()

    def remove_origins(self, origins: OriginSet) -> None:
        """Forget the routes of origins that no site uses any longer."""
        self._routes.pop(origins, None)

    def _update_routes(self, urls: Collection[str]) -> None:
        """Compute the routes of the origins with these URLs again, and publish all routes."""
        default = self._list_routes([])
        for origins in {each for url in urls for each in self._origins.get(url, ())}:
            self._routes[origins] = self._list_routes([origins.settings])
            if self._routes[origins] == default:
                del self._routes[origins]
        self._publish()

    def _publish(self) -> None:
        if not self._is_running:
            return
        parts, default = self._parts, self._list_routes([])
        pools = [self._get_pool(*each) for each in self.list_peers().items()]
        exceptions = [
            OriginPeerRoutes(o.native.number, routes) for o, routes in self._routes.items()
        ]
        view = ClusterView(
            own=parts.node,
            uses_tls=parts.tls_files is not None,
            rules=parts.rules,
            public_url=parts.public_url,
            accepts_redirects=self._accepts_redirects,
            peers=[ClusterPeer(pool.node, pool.origin_set.number) for pool in pools],
            certificates=[KnownCertificate(*each) for each in self._certificates.nodes.items()],
            routes=default,
            exceptions=sorted(exceptions, key=lambda each: each.origin_set),
        )
        if (encoded := encode(view)) != self._published:
            self._published = encoded
            calls.set_cluster(self._engine, encoded)
            for listener in self.route_listeners:
                listener()

    async def _watch_readiness(self) -> None:
        """Keep peers from redirecting clients to this node while it might not serve them."""
        logged = ""
        while True:
            if (problem := self._parts.find_public_url_problem()) and problem != logged:
                _log.warning("public URL not used for redirects", extra={"reason": problem})
            logged = problem
            is_usable = not (problem or self._parts.get_unready_reasons())
            if is_usable != self._accepts_redirects:
                self._accepts_redirects = is_usable
                self._publish()
            await sleep_until_tick(POLL_S)

    def _list_routes(self, origins: list[OriginsSettings]) -> tuple[PeerRoute, PeerRoute]:
        """Return the routes for both peer scopes, as the engine reads them."""
        near = self.topology.route(origins, is_cluster_wide=False)
        return near, self.topology.route(origins, is_cluster_wide=True)

    def _get_pool(self, node: int, address: str) -> PeerPool:
        pool = self._pools.get(node)
        if pool is None or pool.address != address:
            if pool is not None:
                pool.retire()
            tls_files = self._parts.tls_files
            pool = PeerPool(node, address, self._upstreams, tls_files, self._certificates)
            self._pools[node] = pool
        return pool

    def _find_known_position(self) -> int | None:
        """Return how far a peer must have applied the purge log for its objects to be usable.

        This includes purges that are not applied here yet, because a purge does not match objects
        that are stored while it is being applied. Returns None while that position is unknown.
        """
        purges = self._control.purges
        newest = max(purges.position, purges.last_sequence)
        return newest if purges.is_current and not purges.has_uncommitted else None

    def _publish_positions(self) -> None:
        calls.set_known_position(self._engine, self._find_known_position())
        calls.set_applied_position(self._engine, self._control.purges.position)

    def _on_joined(self, _epoch: int) -> None:
        calls.query_previous_owners(self._engine)
        self._on_nodes_changed()

    def _on_nodes_changed(self) -> None:
        peers = self.list_peers()
        self.topology.refresh_members()
        if peers != self.list_peers() or not self._published:
            self._publish()

    def _on_certificates_changed(self, revoked_node: int) -> None:
        if (pool := self._pools.pop(revoked_node, None)) is not None:
            pool.close()
        self._publish()

    # ----------------------------------------------------------- peer port

    def _listen(self) -> None:
        with self._parts.listener as listener:
            try:
                listener.listen(BACKLOG)
            except OSError as error:
                _log.error("cannot open the peer port", extra={"reason": error.strerror})
                return
            listener.setblocking(False)
            if not calls.listen_for_peers(self._engine, listener.fileno()):
                _log.error("cannot open the peer port", extra={"reason": "too many open files"})

    async def _listen_later(self, has_peers: asyncio.Event) -> None:
        await has_peers.wait()
        self._listen()

    async def _watch_tls(self) -> None:
        while True:
            await sleep_until_tick(POLL_S)
            self._load_tls()

    def _load_tls(self) -> None:
        """Load the port's TLS files if they have changed. While unusable, the old ones stay."""
        if (files := self._parts.tls_files) is None:
            return
        with contextlib.suppress(OSError):
            if (stamps := read_file_stamps(files)) != self._tls_stamps:
                ca_file, certificate_file, key_file = map(os.fsencode, files)
                if calls.load_peer_credentials(self._engine, ca_file, certificate_file, key_file):
                    self._tls_stamps = stamps

    def _verify_inbound(self, _fetch: int, certificate: bytes) -> None:
        self._certificates.check(certificate)

    async def handle(self, exchange: ClientExchange) -> None:
        """Stream the body of an upload or the access log to a peer. All else is a call."""
        path, _, query = exchange.request.target.partition(b"?")
        if not exchange.request.is_object_api:  # The request is for an unknown site.
            exchange.send_bytes(404, Headers(), b"", outcome=Outcome.ERROR)
        elif path == DOWNLOAD_PATH and self.send_upload is not None:
            await self.send_upload(exchange)
        elif path != ACCESS_LOG_PATH or self._parts.log_source is None:
            exchange.send_bytes(404, Headers(), b"", outcome=Outcome.ERROR)
        elif self._parts.tls_files is None and not exchange.request.peer_is_loopback:
            # The log has client addresses, which `--insecure` alone must not expose to the network.
            text = b"following the log of another host requires cluster certificates\n"
            exchange.send_bytes(403, Headers(), text, outcome=Outcome.ERROR)
        else:
            await self._stream_log(exchange, self._parts.log_source(query))

    async def _stream_log(self, exchange: ClientExchange, blocks: AsyncGenerator[bytes]) -> None:
        self._log_streams.add(exchange)
        try:
            exchange.start(200, Headers(), length=None, outcome=Outcome.BYPASS)
            async for block in blocks:
                await exchange.write(block)
            exchange.finish()
        finally:
            self._log_streams.discard(exchange)
            await blocks.aclose()

    async def request(
        self,
        node: int,
        operation: Operation,
        target: bytes,
        headers: Iterable[Header] = (),
        method: bytes = b"GET",
        *,
        position: int = 0,
    ) -> UpstreamResponse | None:
        """Send a request to a peer. Returns None if it is down, fails or declines.

        The caller must close the response. `position` is the last write of an object that the peer
        must have applied.
        """
        if (address := self.list_members().get(node)) is None:
            return None
        value = format_peer_header(operation, self._parts.node, position)
        lines = [(b"Host", b"node"), (PEER_HEADER, value), *headers]
        try:
            async with asyncio.timeout(self._parts.rules.silent_timeout_ms / 1_000):
                pool = self._get_pool(node, address)
                response = await pool.open(method, target, lines)
        except (UpstreamError, TimeoutError) as error:
            _log.info(
                "peer request failed", extra={"peer": node, "reason": str(error) or "timeout"}
            )
            self.responsiveness.suspect(node, Link.PEER_PORT)
            return None
        self.responsiveness.record_response(node, Link.PEER_PORT)
        if parse_result(response.headers)[0] == b"plain":
            return response
        response.close()
        return None

    async def probe_suspects(self) -> None:
        """Probe the peer ports that have failed, until canceled."""
        await self.responsiveness.probe_suspects(Link.PEER_PORT, self._probe)

    async def _probe(self, node: int) -> None:
        if (response := await self.request(node, "control", b"/")) is not None:  # A 404 suffices.
            response.close()

    # ------------------------------------------------ messages of the engine

    def _look_up_directory(self, query: Query[None, Listing]) -> None:
        """Reply with the live peers that have a fresh copy of the requested object."""
        entry = self._control.metadata.find(hash_key(query.request.key))
        if entry is None:
            query.reply()
            return
        # The expiry time is by the clock of a holder.
        left_s, pools = entry.expires_at - self._clock.wall_s(), self._pools
        holders = filter(self.list_peers().__contains__, entry.nodes)
        fresh = [n for n in holders if n in pools and left_s + pools[n].clock.behind_s > 0]
        query.reply(Listing(fresh, entry.size_bytes, entry.expires_at, entry.content_hash))

    def _record_response(self, query: Query[PeerResponse]) -> None:
        response, key = query.payload, query.request.key
        node, status = response.node, response.status
        self.responsiveness.record_response(node, Link.PEER_PORT)
        if response.peer_now_s:
            self._decisions.record(key, "FROM-PEER", f"peer-{node}", status)
            if node in self._pools:
                self._pools[node].clock.record(response.own_now_s - response.peer_now_s)
        elif reason := response.rejection.decode("latin-1"):
            causes = list_causes(reason, response.request_causes, response.header_lines)
            self._decisions.record(key, "NOT-STORED", reason, status, f"node {node}", causes)

    def _record_failure(self, query: Query[PeerFailure]) -> None:
        node, reason = query.payload.node, query.payload.detail.decode("latin-1")
        _log.info("peer request failed", extra={"peer": node, "reason": reason})
        self.responsiveness.suspect(node, Link.PEER_PORT)
