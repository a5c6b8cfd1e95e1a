"""Passes likely URLs and hit counts to the cluster nodes that fetch those URLs from the origin.

Each cache key has one *owner* among the nodes. Only the owner prefetches it, so that the origin
gets one request. However, the visitors who make a key likely, and who then use it, are mostly at
other nodes. Each node therefore sends each owner one message per round of the prediction loop.
Messages are not retried, and do not go through the replicated log: a lost one only costs some
prefetches.

The messages also carry the client requests that the predictor learns from. Without them, each node
in a cluster of three would need three times as long to learn a quiet site.
"""

from __future__ import annotations

import asyncio
import bisect
import contextlib
import secrets
from collections import defaultdict
from functools import lru_cache
from math import ceil
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

from neuro.cluster.coordination.call_codec import Require, Unsigned, at_most
from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.edge.browser_headers import BROWSER_HEADERS
from neuro.edge.parsing.references import URL_LENGTH_MAX
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES
from neuro.engine.cache import EntryMalformed, EntryMeta
from neuro.engine.cache.key import KEY_BYTES_MAX, SITE_PREFIXES, primary_of, with_nonce
from neuro.engine.http.headers import Headers
from neuro.features.learning.sessions.access_patterns import Pseudonyms
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from neuro.edge.peers.service import PeerService
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.native import RequestCountTable, Slab, Url

ITEMS_MAX: Final = 1_024
"""The maximum number of prefetch proposals, of hit counts and of client requests in one message
between nodes. Each item takes about 20 µs to process.
"""
LEARNING_PEERS_MAX: Final = 4
"""The number of peers, nearest first, to which this node reports its client requests, so that their
predictors learn from them too.
"""
_COUNT_MAX: Final = 2**32 - 1


def _is_site_key(key: bytes) -> bool:
    return len(key) <= KEY_BYTES_MAX and primary_of(key).startswith(SITE_PREFIXES)


_SiteKey = Annotated[bytes, Require(_is_site_key, "the cache key of a site")]
_Probability = Annotated[float, Require(lambda p: 0 <= p <= 1, "a probability")]
_Count = Annotated[int, Require(lambda count: 0 < count <= _COUNT_MAX, "a request count")]


class Offer(NamedTuple):
    """A proposal to prefetch a URL, with the probability `p` that a client requests it.

    In a cluster, it is passed to the node that fetches this key from the origin.
    """

    key: bytes
    p: float
    size_bytes: int
    client: int
    """The hashed address of the client whose request has led to this prefetch proposal, or 0 if
    there is none. A peer receives a pseudonym instead.
    """
    source: str
    """Which predictor has proposed the prefetch, such as "model" or "subresources"."""
    headers: Headers = BROWSER_HEADERS
    """The request headers to send with the prefetch, which select the variant under `Vary`."""

    @property
    def is_listed(self) -> bool:
        """Whether the URL to prefetch is from the site's sitemap. It is then public, even if it
        seems to contain a secret token.
        """
        return self.source == "links"


class PackedOffer(NamedTuple):
    """A proposal to prefetch a URL, in the form in which it is sent to another node."""

    key: _SiteKey
    p: _Probability
    size_bytes: Unsigned
    client: Unsigned
    source: str
    header_lines: bytes


class Hits(NamedTuple):
    """The number of hits that a node has served from its copy of an object. It is sent to the node
    that fetches the object from the origin, which decides whether to refresh it before it expires.
    """

    key: _SiteKey
    requests: _Count


class RemoteRequest(NamedTuple):
    """A client request that one node reports to its peers, so that their predictors learn from it
    too. `client` is a pseudonym, not an address.
    """

    key: _SiteKey
    client: Unsigned
    size_bytes: Unsigned
    ttl_s: Unsigned
    is_document: bool
    is_shared: bool
    """Whether the reporting node has seen several clients request the URL. A URL that only one
    client has requested may be private, and is not predicted.
    """


class Message(NamedTuple):
    """One batch from a node to a peer: prefetch proposals and hit counts for the keys that the peer
    fetches from the origin, and client requests for its predictor to learn from.
    """

    offers: Annotated[list[PackedOffer], at_most(ITEMS_MAX)]
    hits: Annotated[list[Hits], at_most(ITEMS_MAX)]
    requests: Annotated[list[RemoteRequest], at_most(ITEMS_MAX)]


PASS_TO_OWNER: Final[Procedure[Message, None]] = Procedure("pass-to-owner", Message, None)


def _unpack_offer(offer: PackedOffer) -> Offer:
    """Decode a prefetch proposal that a peer has sent.

    Raises:
        NeuroCacheError: Its request headers are invalid.
    """
    headers = _decode_headers(offer.header_lines)
    return Offer(offer.key, offer.p, offer.size_bytes, offer.client, offer.source, headers)


@lru_cache(64)
def _decode_headers(lines: bytes) -> Headers:
    return Headers.checked(Headers.from_bytes(lines))


def _add_offer[T: (Offer, PackedOffer)](offers: list[T], offer: T) -> None:
    """Insert a prefetch proposal into a list that is sorted by falling probability, and keep only
    the `ITEMS_MAX` likeliest.
    """
    bisect.insort(offers, offer, key=lambda each: -each.p)
    del offers[ITEMS_MAX:]


class OwnerRelay(Service):
    """Exchanges prefetch proposals, hit counts and client requests with the other cluster nodes.

    Proposals and hits go to the *owner* of their key, the one node that fetches it from the origin.
    Without peers, the relay does nothing.
    """

    def __init__(
        self,
        slab: Slab,
        hit_counters: RequestCountTable,
        cpu: CpuBudget,
        peers: PeerService | None,
        on_request: Callable[[RemoteRequest], None],
    ) -> None:
        """Create the relay, which exchanges prefetch proposals and requests with other nodes.

        Args:
            on_request: Receives each client request that a peer reports, for this node's predictor
                to learn from.
        """
        self._cpu = cpu
        self._pseudonyms = Pseudonyms()
        self._slab = slab
        self._hit_counters = hit_counters
        self._peers = peers
        self._find_owner = peers.find_site_owner if peers else lambda _: None
        self._seed = secrets.token_bytes(8)  # Each node prefers other peers among the near ones.
        self._requests: list[RemoteRequest] = []
        self._requested: set[int] = set()  # Handles.
        self._outgoing: defaultdict[int, Message] = defaultdict(lambda: Message([], [], []))
        self._sending: dict[int, asyncio.Task[None]] = {}
        self._received: list[Offer] = []
        self._on_request = on_request

    def find_owner(self, key: bytes) -> int | None:
        """Return the ID of the peer that is responsible for fetching a cache key from the origin,
        or None if this node is.
        """
        return self._find_owner(primary_of(key)) if self.has_peers else None

    def pass_offer(self, owner: int, offer: Offer) -> None:
        """Add a prefetch proposal to the next message to `owner`, the node that fetches its key
        from the origin.
        """
        if len(offer.key) <= URL_LENGTH_MAX:
            client = self._make_pseudonym(offer.client) if offer.client else 0
            lines = offer.headers.to_bytes()
            packed = PackedOffer(offer.key, offer.p, offer.size_bytes, client, offer.source, lines)
            _add_offer(self._outgoing[owner].offers, packed)

    def pop_offers(self) -> list[Offer]:
        """Return and clear the prefetch proposals that peers have sent, likeliest first."""
        received = self._received
        self._received = []
        return received

    def pass_request(self, url: Url, client: int) -> None:
        """Queue a client's request for the nearest peers, so that their predictors learn from it
        too.

        The request is dropped if the queue is full or the URL is too long.
        """
        if len(self._requests) >= ITEMS_MAX or len(url.key) > URL_LENGTH_MAX:
            return
        request = RemoteRequest(
            key=url.key,
            client=self._make_pseudonym(client),
            size_bytes=url.size_bytes,
            ttl_s=max(0, int(url.ttl_s)),
            is_document=url.is_document,
            is_shared=url.is_shared,
        )
        self._requests.append(request)

    def record_accesses(self, block: bytes) -> None:
        """Sample the objects in a block of access log records, so that the next `flush` reports
        their hit counts to the nodes that fetch them from the origin.

        The hits of other objects stay in their counters until a later sample includes them.
        """
        free_count = round((ITEMS_MAX - len(self._requested)) * self._cpu.get_load().share)
        if free_count > 0 and self.has_peers:
            count = len(block) // RECORD_BYTES
            for index in range(0, count, ceil(count / free_count)):
                _, _, _, _, handle, *_ = RECORD.unpack_from(block, index * RECORD_BYTES)
                self._requested.add(handle)

    def flush(self) -> Iterator[None]:
        """Send the queued prefetch proposals, hit counts and client requests to the peers.

        If the previous message to a peer is still in flight, its next one waits for a later call.
        Yields after each object, so that other work can run.
        """
        for _ in range(len(self._requested)):
            self._pass_hits(self._requested.pop())
            yield
        self._pass_requests()
        for node in self._outgoing.keys() - self._sending.keys():
            message = self._outgoing.pop(node)
            self._sending[node] = asyncio.create_task(self._send(node, message))

    async def _lifespan(self) -> AsyncIterator[None]:
        with contextlib.ExitStack() as stack:
            if self._peers is not None:
                stack.enter_context(
                    self._peers.calls.offer(PASS_TO_OWNER, self._receive, self._cpu)
                )
            yield
        await cancel_tasks(*self._sending.values())

    @property
    def has_peers(self) -> bool:
        """Whether this node shares its cache with others."""
        return self._peers is not None and not self._peers.is_alone()

    @property
    def is_pending(self) -> bool:
        """Whether any data waits to be sent to a peer, or any prefetch proposal from a peer waits
        to be processed.
        """
        return bool(self._requested or self._requests or self._outgoing or self._received)

    def _make_pseudonym(self, client: int) -> int:
        return int.from_bytes(self._pseudonyms.make(client))

    def _pass_requests(self) -> None:
        """Copy the queued client requests into the messages for the nearest peers, whose predictors
        learn from them. Requests that do not fit in a message are dropped.
        """
        if not self._requests or self._peers is None:
            return
        ranked = self._peers.rank(self._seed, self._peers.list_peers())
        for node in ranked[:LEARNING_PEERS_MAX]:
            requests = self._outgoing[node].requests
            free_count = ITEMS_MAX - len(requests)
            requests.extend(self._requests[:free_count])
        self._requests.clear()

    def _pass_hits(self, handle: int) -> None:
        pinned = self._slab.pin(handle) if handle else None
        if pinned is None:
            return
        key = pinned.key
        pinned.release()
        if not primary_of(key).startswith(SITE_PREFIXES):
            return
        if (owner := self.find_owner(key)) is None:
            return
        hits = self._outgoing[owner].hits
        if len(hits) >= ITEMS_MAX or len(key) > URL_LENGTH_MAX:
            return
        requests = self._hit_counters.take(handle)
        if requests:
            hits.append(Hits(key, requests))

    async def _send(self, node: int, message: Message) -> None:
        assert self._peers is not None
        try:
            with contextlib.suppress(CallFailed):
                await self._peers.calls.call(node, PASS_TO_OWNER, message)
        finally:
            del self._sending[node]

    async def _receive(self, message: Message) -> None:
        await run_in_slices(self._apply(message), self._cpu)

    def _apply(self, message: Message) -> Iterator[None]:
        for offer in message.offers:
            _add_offer(self._received, _unpack_offer(offer))
        for request in message.requests:
            self._on_request(request)
            yield
        for key, requests in message.hits:
            if handle := self._find_original(key):
                self._hit_counters.add(handle, requests)
            yield

    def _find_original(self, key: bytes) -> int:
        """Return the handle of this node's copy of an object that a peer has named by its cache
        key, or 0 if it is not cached. The key of a `Vary` variant differs between nodes, and is
        translated.
        """
        primary = primary_of(key)
        pinned = self._slab.acquire(primary, touch=False)
        if pinned is not None and key != primary:
            try:  # The key of a variant contains a nonce, which differs between nodes.
                key = with_nonce(key, EntryMeta.from_bytes(pinned.meta).nonce)
            except EntryMalformed:
                return 0
            finally:
                pinned.release()
            pinned = self._slab.acquire(key, touch=False) if len(key) <= KEY_BYTES_MAX else None
        if pinned is None:
            return 0
        handle = pinned.handle
        pinned.release()
        return handle
