"""Asking other nodes for what this one does not have.

Owns whom to ask in which order (neuro.peers.selection decides), the questions, and what becomes
of a peer that fails: the next source is asked. Never stores or answers a client.

The place in the log of purges goes along with each question: a node that is behind answers that it
does not have the object, because it may hold what this node was told to forget.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.cache import Fetch
from neuro.cache.cookie_sharing_rules import includes
from neuro.cache.key import has_implicit_vary, primary_of
from neuro.cache.rendezvous_hash import rank_nodes
from neuro.cache.slices.slice_layout import is_manifest
from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.engine.internal_request_info import is_background_request, peer_node_of
from neuro.errors import UpstreamError, UpstreamTimeout
from neuro.http.caching.vary import is_match
from neuro.http.proxying.hop_by_hop import remove_hop_by_hop
from neuro.peers.inbound_request import encode_peer_target, is_lookup
from neuro.peers.pool import SILENT_MS, Peer, PeerPool
from neuro.peers.protocol import (
    CLIENT,
    HASH,
    OPERATION_HEADER,
    OTHERWISE,
    OWN_FIELDS,
    POSITION,
    REQUESTER_HEADER,
    RESPONSE_KIND_HEADER,
    RULES,
    SCHEME,
    Entry,
    PeerFormError,
    ResponseKind,
    parse_hash,
)
from neuro.peers.response_body_reader import PeerBody, read_entry
from neuro.peers.selection import (
    PeerRequestKind,
    PreviousOwnerFallback,
    SharingRules,
    Source,
    choose_previous_owners,
    choose_sources,
)
from neuro.proxy.passthrough import discard
from neuro.upstream.request import UpstreamRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from neuro.cache import CacheRequest, Revalidate
    from neuro.clock import Clock
    from neuro.cluster.metadata.control_plane_interfaces import CacheEntry, ControlPlane
    from neuro.http.headers import Headers
    from neuro.native import RequestEvent
    from neuro.upstream.client_concurrency import InFlight
    from neuro.upstream.engine_request_bridge import Exchanges
    from neuro.upstream.response import UpstreamResponse

_log = logging.getLogger("neuro.edge")

LOOKUP_TIMEOUT_MS: Final = 1_000
"""For what a peer has in memory: one that takes longer is slower than most origins."""

REVALIDATION_BYTES_MAX: Final = 262_144
"""A stale copy up to here is renewed from its owner, so that one node alone asks the origin."""

# What asks for less than the whole, or only under a condition, is settled by this node.
_OF_THIS_CLIENT: Final = (
    *(b"range", b"if-range", b"if-none-match", b"if-modified-since", b"if-match"),
    *(b"if-unmodified-since", b"expect", b"content-length", b"host"),
)
_NOT_STORED: Final = re.compile(rb"; fwd-status=\d+; detail=(?!overload-)([a-z-]{1,40})$")
"""The end of a peer's `Cache-Status` for a response that it did not store, with the reason."""


@dataclass(slots=True)
class PeerStats:
    """Counts since the start."""

    entries: int = 0
    entry_bytes: int = 0
    plain: int = 0
    misses: int = 0
    failures: int = 0
    wrong: int = 0  # not what was announced
    skipped: int = 0  # peers that were not asked because they had failed


@dataclass(frozen=True, slots=True)
class PeerEntry:
    """A peer has it; the body is still unread."""

    node: int
    entry: Entry
    body: PeerBody
    is_owner: bool  # this node is responsible for the key

    @property
    def rules_digest(self) -> bytes:
        """Of the rules under which it was stored."""
        return self.entry.stored.meta.rules_digest

    def close(self) -> None:
        """It is not wanted."""
        self.body.close()


@dataclass(frozen=True, slots=True)
class PeerPlain:
    """The owner's answer as it would give it to a client."""

    node: int
    response: UpstreamResponse
    is_uncacheable: bool

    @property
    def fields(self) -> Headers:
        """The end-to-end fields, without what is said anew."""
        kept = remove_hop_by_hop(self.response.head.fields)
        return kept.without(*OWN_FIELDS, b"content-length", b"cache-status")

    @property
    def not_stored_reason(self) -> str | None:
        """The reason code for which the peer did not store the response, if it reported one."""
        match = _NOT_STORED.search(self.response.head.fields.combined(b"cache-status") or b"")
        return None if match is None else match[1].decode("ascii")

    @property
    def rules_digest(self) -> bytes:
        """Of the rules by which it was made."""
        return self.response.head.fields.get_single(RULES.lower()) or b""

    def close(self) -> None:
        """It is not wanted."""
        self.response.close()


@dataclass(slots=True)
class PeerSettings:
    """How this node takes part."""

    node: int
    rules: SharingRules = field(default_factory=SharingRules)
    fetch_timeout_ms: int = 15_000  # for an owner and its origin; then we ask the origin ourselves


class PeerClient:
    """The other nodes, as places to get objects from."""

    def __init__(
        self,
        settings: PeerSettings,
        control: ControlPlane,
        exchanges: Exchanges,
        *,
        tls: Sequence[Path] | None,
        identify: Callable[[asyncio.Transport], int],
        clock: Clock,
    ) -> None:
        self.settings = settings
        self.stats = PeerStats()
        self._control = control
        self._exchanges = exchanges
        self._tls = tls
        self._identify = identify
        self._clock = clock
        self._peers: dict[int, Peer] = {}
        self._succession = PreviousOwnerFallback()
        self.on_nodes_changed: Callable[[], None] = lambda: None

    @property
    def is_alone(self) -> bool:
        """Whether there is no other node in the group."""
        nodes = self._control.metadata.nodes()
        return not nodes or (len(nodes) == 1 and nodes[0].id == self.settings.node)

    @property
    def is_settled(self) -> bool:
        """Whether, for a key of its own that the log does not list, this node asks nobody but the
        origin. False for a while after it has come; it changes with time, too."""
        return self._succession.is_over(self._clock.monotonic_ms())

    def record_epoch(self, _epoch: int) -> None:
        """This node is new in the group, or back: others have owned its keys until now."""
        self._succession.renew(self._clock.monotonic_ms())
        self.on_nodes_changed()

    async def fetch(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        rules_digest: bytes = b"",
        *,
        may_fetch: bool = True,
        is_cold: bool = False,
        in_flight: InFlight | None = None,
    ) -> PeerEntry | PeerPlain | None:
        """What the first peer that can help has; None: the origin is to be asked.

        Args:
            rules_digest: of the site's rules here; what came about under others is no help.
            may_fetch: False: nobody asks the origin for it.
            is_cold: this node has nothing for it, not even something stale.
        """
        own = self.settings.node
        addresses = self._find_addresses()
        if not addresses or not self._control.purges.is_current:
            # Who has missed the same purges as this node would give it what they have struck.
            return None
        known = self._control.metadata.find(hash_key(request.key))
        holders = () if known is None else self._find_fresh(known)
        rules, requester = self.settings.rules, peer_node_of(facts)
        sources = choose_sources(request.key, own, addresses, holders, rules, requester=requester)
        if not may_fetch or b"range" in request.fields:
            # A part of what is nowhere yet: the origin is asked, the whole may be huge.
            sources = tuple(Source(source.node, PeerRequestKind.LOOKUP) for source in sources)
        is_owner = rank_nodes(request.key, {own, *addresses})[0] == own
        is_new_owner = is_owner and is_cold and not sources and not self.is_settled
        if is_new_owner:
            sources = choose_previous_owners(request.key, addresses, rules, requester=requester)
        is_warming = not may_fetch and is_background_request(facts)  # no origin is the faster way
        for source in sources:
            peer = self._find_peer(source.node, addresses[source.node])
            if not peer.is_available:
                self.stats.skipped += 1
                continue
            operation = self._make_request(source.kind, facts, request, rules_digest)
            operation.in_flight = in_flight
            is_hasty = source.kind is PeerRequestKind.LOOKUP and not is_warming
            timeout_ms = LOOKUP_TIMEOUT_MS if is_hasty else self.settings.fetch_timeout_ms
            try:
                response = await peer.send_request(operation, timeout_ms)
                found = await self._read_response(peer, source, response, request, known, is_owner)
            except (UpstreamError, PeerFormError) as error:
                self.stats.failures += 1
                _log.info("peer request failed", extra={"peer": source.node, "reason": str(error)})
                continue
            if found is not None and found.rules_digest != rules_digest:
                found.close()  # an earlier build, or stored before the rules were changed there
                continue
            if isinstance(found, PeerEntry) and not await self._has_whole(peer, found):
                continue
            if found is not None and (not is_new_owner or self._inherit(found)):
                return found
        if is_new_owner:
            self._succession.record_miss()
        return None

    async def fetch_popular(self, bytes_max: int) -> list[bytes]:
        """What each other node says to `PeerRequestKind.WANTED`; nothing of one that fails."""
        wanted = PeerRequestKind.WANTED.value.encode("ascii")
        fields = [
            (b"Host", b"node"),
            (OPERATION_HEADER, wanted),
            (REQUESTER_HEADER, b"%d" % self.settings.node),
        ]

        async def fetch(peer: Peer) -> bytes:
            text = bytearray()
            try:
                response = await peer.send_request(UpstreamRequest(b"GET", b"/", fields), SILENT_MS)
                with contextlib.closing(response):
                    while len(text) < bytes_max and (more := await response.read()):
                        text += more
            except UpstreamError as error:
                _log.info(
                    "peer request failed", extra={"peer": peer.pool.node, "reason": str(error)}
                )
                return b""
            return bytes(text)

        peers = [self._find_peer(*each) for each in self._find_addresses().items()]
        return await asyncio.gather(*map(fetch, peers))

    def is_owner(self, key: bytes) -> bool:
        """Whether this node is the one that asks the origin for a key, of all that live."""
        own = self.settings.node
        return rank_nodes(key, {own, *self._find_addresses()})[0] == own

    def find_nodes(self) -> tuple[int, ...] | None:
        """Those among which keys have their owners, this one first; empty: it is alone.

        None: for now an owner asks other nodes too."""
        if not self.is_settled and not self.is_alone:
            return None
        others = self._find_addresses()
        return (self.settings.node, *others) if others else ()

    def find_owner(self, key: bytes) -> str | None:
        """Return the ID of the peer that owns a key, or None if this node does."""
        own = self.settings.node
        owner = rank_nodes(key, {own, *self._find_addresses()})[0]
        return None if owner == own else str(owner)

    def find_holders(self, key: bytes) -> list[str]:
        """The other nodes that are said to hold a key."""
        known = self._control.metadata.find(hash_key(key))
        own = self.settings.node
        return [] if known is None else [str(node) for node in known.nodes if node != own]

    def close(self) -> None:
        """Closes all connections."""
        for peer in self._peers.values():
            peer.pool.close()
        self._peers.clear()

    # -------------------------------------------------------------- helpers

    async def _read_response(
        self,
        peer: Peer,
        source: Source,
        response: UpstreamResponse,
        request: CacheRequest,
        known: CacheEntry | None,
        is_owner: bool,
    ) -> PeerEntry | PeerPlain | None:
        kind = response.head.fields.get_single(RESPONSE_KIND_HEADER.lower())
        try:
            if kind == ResponseKind.ENTRY.value:
                entry, begun = await read_entry(response, self._clock.wall_s())
                peer.clock.record(entry.behind_s)
                if self._is_meant(entry, request):
                    self.stats.entries += 1
                    self.stats.entry_bytes += entry.stored.body_length or 0
                    said = parse_hash(response.head.fields.get_single(HASH.lower()))
                    content_hash = _hash_of(entry, request, known, source.node) or said
                    note = functools.partial(self._record_broken_body, peer)
                    body = PeerBody(response, entry, begun, content_hash, note)
                    return PeerEntry(source.node, entry, body, is_owner)
                self.stats.wrong += 1
                response.close()
            elif kind in (ResponseKind.PLAIN.value, ResponseKind.PASS.value):
                self.stats.plain += 1
                return PeerPlain(source.node, response, kind == ResponseKind.PASS.value)
            else:
                self.stats.misses += 1
                await discard(response)
        except BaseException:
            response.close()
            raise
        return None

    def _inherit(self, found: PeerEntry | PeerPlain) -> bool:
        """Whether what a former owner has is taken: what is stale, this node has to renew."""
        if isinstance(found, PeerPlain) or found.entry.stored.expires_s <= self._clock.wall_s():
            found.close()
            return False
        self._succession.renew(self._clock.monotonic_ms())
        return True

    async def _has_whole(self, peer: Peer, found: PeerEntry) -> bool:
        """Whether nothing that can still go wrong with this body would reach a client: a small one
        is here and right, a large one is checked while it is sent on."""
        if not found.body.is_small:
            return True
        timeout_ms = self.settings.fetch_timeout_ms
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                await found.body.read_whole()
        except TimeoutError:
            found.body.close()
            self._record_broken_body(
                peer,
                found.body,
                UpstreamTimeout(
                    "timed out reading a response body from a peer", timeout_ms=timeout_ms
                ),
            )
        except UpstreamError as error:
            found.body.close()
            _log.info("peer request failed", extra={"peer": found.node, "reason": str(error)})
        except BaseException:
            found.body.close()
            raise
        else:
            return True
        return False

    def _record_broken_body(self, peer: Peer, body: PeerBody, error: UpstreamError) -> None:
        """A body that had begun to arrive is no good."""
        if body.is_wrong:
            self.stats.wrong += 1
        else:
            self.stats.failures += 1
        peer.record_broken_body(error)

    def _make_request(
        self,
        operation: PeerRequestKind,
        facts: RequestEvent,
        request: CacheRequest,
        rules_digest: bytes,
    ) -> UpstreamRequest:
        # A purge known here but not in force yet does not strike what is stored from now on.
        purges = self._control.purges
        position = max(purges.position, purges.last_sequence)
        fields = remove_hop_by_hop(request.fields).without(*_OF_THIS_CLIENT)
        fields = fields.extend(
            (
                (b"Host", facts.authority),
                (OPERATION_HEADER, operation.value.encode("ascii")),
                (REQUESTER_HEADER, b"%d" % self.settings.node),
                (CLIENT, facts.client_address.encode("ascii")),
                (SCHEME, facts.scheme),
                (POSITION, b"%d" % position),
            )
        )
        if has_implicit_vary(facts.key):
            fields = fields.append(OTHERWISE, b"1")
        if rules_digest:
            # Builds that do not know the field drop what Connection names: RFC 9110 section 7.6.1.
            fields = fields.extend(((RULES, rules_digest), (b"Connection", RULES)))
        return UpstreamRequest(b"GET", encode_peer_target(facts.target, facts.key), list(fields))

    def _is_meant(self, entry: Entry, request: CacheRequest) -> bool:
        """Whether the entry is for this request: a peer with other site rules is not believed."""
        meta = entry.stored.meta
        return (
            primary_of(entry.stored.key) == request.key
            and not meta.is_marker
            and not meta.complete_length
            and not is_manifest(entry.stored)
            and includes(request, entry.stored)
            and is_match(meta.vary_names, meta.vary_values, request.fields)
        )

    def _find_fresh(self, known: CacheEntry) -> list[int]:
        """Who has it fresh; the time is by the clock of who announced it, one of them."""
        now_s, peers = self._clock.wall_s(), self._peers
        behind_s = {node: peers[node].clock.behind_s for node in known.nodes if node in peers}
        return [n for n in known.nodes if known.expires_at + behind_s.get(n, 0) > now_s]

    def _find_addresses(self) -> dict[int, str]:
        """Live nodes that can be asked, but for this one."""
        return {
            node.id: node.content_address
            for node in self._control.metadata.nodes()
            if node.is_alive and node.content_address and node.id != self.settings.node
        }

    def _find_peer(self, node: int, address: str) -> Peer:
        peer = self._peers.get(node)
        if peer is None or peer.pool.address != address or peer.pool.is_closed:
            if peer is not None:
                peer.pool.retire()
            pool = PeerPool(node, address, self._exchanges, tls=self._tls, identify=self._identify)
            peer = self._peers[node] = Peer(pool, self._clock)
        return peer


def may_query_peers(facts: RequestEvent, request: CacheRequest, plan: Fetch | Revalidate) -> bool:
    """Whether other nodes may know of this request: not with credentials, nor passed on twice."""
    if is_lookup(facts) or request.method != b"GET" or b"authorization" in request.fields:
        return False
    if isinstance(plan, Fetch):
        return plan.may_collapse or b"range" in request.fields
    # An origin may say "not modified"; a peer sends the body again, which must be worth it.
    length = plan.stored.whole_length
    return plan.may_collapse and length is not None and length <= REVALIDATION_BYTES_MAX


def _hash_of(entry: Entry, request: CacheRequest, known: CacheEntry | None, node: int) -> bytes:
    """The hash that this node has announced. A variant's key holds a number of its own node, so
    only what does not vary can be compared; and a newer response may have other content."""
    if known is None or node not in known.nodes or entry.stored.key != request.key:
        return b""
    expires_at = entry.stored.expires_s - entry.behind_s  # as that node has announced it
    if known.size_bytes != entry.stored.body_length or known.expires_at != expires_at:
        return b""
    return known.content_hash
