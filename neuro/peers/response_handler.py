"""What becomes of an answer of another node: a copy in the slab, or a stream to one client.

Owns the way from a peer's entry to the result of a fetch. Never asks (client.py) and never
answers clients. A copy keeps times, fields and tags of the original, so that it is as
old, goes stale at the same moment and falls to the same purges. A client is not sent to the other
node instead, however large the object: the key has the host in it, and a redirect cannot carry one
(docs/development/decisions/0110-peer-protocol.md).
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.cache import StorePlan
from neuro.cache.variants import place_variant
from neuro.engine.internal_request_info import is_background_request
from neuro.errors import UpstreamError, UpstreamTimeout
from neuro.http.proxying.proxy_status import (
    CONNECTION_READ_TIMEOUT,
    CONNECTION_TERMINATED,
    HTTP_PROTOCOL_ERROR,
    HTTP_RESPONSE_TIMEOUT,
    UNREACHED,
    find_own_error,
)
from neuro.peers.client import PeerPlain
from neuro.peers.popularity_sketch import Popularity
from neuro.peers.selection import CopyDecision, decide_copy
from neuro.proxy.background_request import as_background_request
from neuro.proxy.passthrough import discard

if TYPE_CHECKING:
    from neuro.cache import CacheRequest, SharedCachePolicy, StoredResponse
    from neuro.clock import Clock
    from neuro.native import RequestEvent
    from neuro.peers.client import PeerClient, PeerEntry
    from neuro.proxy.cache_storage import CacheStorage
    from neuro.proxy.lookup_result import LookupResult
    from neuro.rules.response_transform import BodySource
    from neuro.upstream.client_concurrency import ClientConcurrency

_FAILED: Final = frozenset(
    (
        *(HTTP_RESPONSE_TIMEOUT, HTTP_PROTOCOL_ERROR),
        *(CONNECTION_TERMINATED, CONNECTION_READ_TIMEOUT),
    )
)
"""The origin was asked; it would not do better for this node."""


@dataclass(frozen=True, slots=True)
class Copying:
    """The entry is to be stored by `plan`."""

    node: int
    plan: StorePlan
    body: BodySource


@dataclass(frozen=True, slots=True)
class Relaying:
    """The entry goes to this client only."""

    node: int
    stored: StoredResponse
    body: BodySource


class PeerFetcher:
    """Fetches from peers for one site."""

    def __init__(
        self,
        sources: PeerClient,
        popularity: Popularity,
        policy: SharedCachePolicy,
        limits: ClientConcurrency,
        clock: Clock,
    ) -> None:
        self._sources = sources
        self._popularity = popularity
        self._policy = policy
        self._limits = limits
        self._clock = clock

    @property
    def is_alone(self) -> bool:
        """Whether there is no peer to ask."""
        return self._sources.is_alone

    async def fetch(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        found: LookupResult | None,
        storage: CacheStorage,
    ) -> Copying | Relaying | PeerPlain | UpstreamError | None:
        """What a peer gives, its body unread; None: the origin is to be asked. An error: the owner
        has asked it, and got no answer that anybody could use."""
        count = self._popularity.increment(request.key)
        digest, in_flight = self._policy.rules_digest, self._limits.find(facts.request)
        is_copy = (own := as_background_request(facts)) is not None and own.is_copy
        is_cold = found is None or found.stored.meta.is_marker
        peer_response = await self._sources.fetch(
            facts, request, digest, may_fetch=not is_copy, is_cold=is_cold, in_flight=in_flight
        )
        if isinstance(peer_response, PeerPlain) and is_background_request(facts):
            peer_response.close()  # not for all, or refused: this node finds out by itself
            return None
        if isinstance(peer_response, PeerPlain):
            if reason := peer_response.not_stored_reason:
                status, source = peer_response.response.head.status, f"node {peer_response.node}"
                storage.decisions.record(request.key, "NOT-STORED", reason, status, source)
            return await _classify_plain(peer_response)
        if peer_response is None:
            return UpstreamError("no peer has the object") if is_copy else None
        stored = peer_response.entry.stored
        node = peer_response.node
        storage.decisions.record(request.key, "FROM-PEER", f"peer-{node}", stored.status)
        rules = self._sources.settings.rules
        # What renews a copy behind the back of clients has no reader but the slab.
        is_wanted = is_copy or (own is not None and found is not None and found.pinned is not None)
        keeping = decide_copy(
            stored.body_length,
            count,
            rules,
            is_owner=peer_response.is_owner,
            is_predicted=is_wanted,
        )
        if b"range" in request.fields and keeping is not CopyDecision.STORE:
            if stored.body_length is None or stored.body_length > rules.copy_bytes_max:
                peer_response.body.close()  # most of it would be moved for nothing
                return None
            keeping = CopyDecision.STORE
        if keeping is CopyDecision.STORE:
            plan = self._plan(request, peer_response, found, storage)
            if plan is not None:
                return Copying(peer_response.node, plan, peer_response.body)
        return Relaying(peer_response.node, stored, peer_response.body)

    def _plan(
        self,
        request: CacheRequest,
        peer_response: PeerEntry,
        found: LookupResult | None,
        storage: CacheStorage,
    ) -> StorePlan | None:
        """How to store a copy; a variant gets this node's own key."""
        stored = peer_response.entry.stored
        now_s = self._clock.wall_s()
        place = place_variant(
            request,
            stored.meta,
            storage.choose_marker(found, stored.fields, now_s, self._policy),
            secrets.randbits(62),
            now_s,
            self._policy,
            stored.fields,
        )
        if isinstance(place, str):
            return None
        return StorePlan(
            key=place.key,
            status=stored.status,
            fields=stored.fields,
            body_length=stored.body_length,
            born_s=stored.born_s,
            expires_s=stored.expires_s,
            stale_while_revalidate_s=stored.stale_while_revalidate_s,
            stale_if_error_s=stored.stale_if_error_s,
            last_modified_s=peer_response.entry.last_modified_s,
            flags=stored.flags,
            meta=place.meta,
            reason=f"peer-{peer_response.node}",
            may_share=stored.expires_s > now_s,
            marker=place.marker,
            delete=place.delete,
        )


async def _classify_plain(peer_response: PeerPlain) -> PeerPlain | UpstreamError | None:
    """What an owner's failure means here: this node may reach an origin that the owner does not,
    and it may have an older response that answers while the origin fails."""
    error = find_own_error(peer_response.response.head.fields)
    if error in UNREACHED:
        await discard(peer_response.response)
        return None
    if error not in _FAILED:
        return peer_response
    await discard(peer_response.response)
    text = f"origin request through node {peer_response.node} failed: {error.decode('ascii')}"
    if error == HTTP_RESPONSE_TIMEOUT:
        return UpstreamTimeout(text, phase="head")
    return UpstreamError(text)
