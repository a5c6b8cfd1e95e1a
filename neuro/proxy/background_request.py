"""Origin requests for which no client waits: prefetches and background revalidations.

The response will be served to all clients, so neither this host nor the triggering client may
influence it. The request is therefore an anonymous GET (see `neuro.engine.internal_request_info`)
without credentials or cookies, except those that select the variant. Prefetches are marked with
`NeuroCache-Purpose`, not `Sec-Purpose`, which could make the origin respond differently.

A response is accepted only if it has the status that clients got. An origin or its firewall may
reject just the background request; the next client request shows whether the error is real.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from neuro.cache import Freshen, SlicePlan, StorePlan, Write
from neuro.cache.http_messages import PREFETCHED
from neuro.cache.key import url_of
from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS, RequestInfo, peer_node_of
from neuro.errors import UpstreamError
from neuro.http.caching.cache_control import parse_delta_seconds

if TYPE_CHECKING:
    from neuro.cache import Fetch, ResponsePlan, Revalidate
    from neuro.engine.internal_request_info import AnyRequest
    from neuro.rules.response_transform import BodySource

PURPOSE: Final = (b"NeuroCache-Purpose", b"prefetch")
_OK, _PARTIAL, _NOT_MODIFIED, _SERVER_ERRORS = 200, 206, 304, 500
_TRANSIENT = (408, 429)
# Request IDs of the engine start at 1, and those of peers at 2**62 (neuro.peers.inbound_request).
_request_ids = itertools.count(1 << 61)


class BackgroundFetchRejected(UpstreamError):
    """The response to a background request has an unexpected status or is not cacheable.

    `retry_after_s` is the response's `Retry-After` in seconds, or 0.
    """

    code = "background_fetch_rejected"
    status: int = 0
    retry_after_s: int = 0

    @property
    def is_url_specific(self) -> bool:
        """Whether the rejection is specific to the URL, as opposed to a 408, 429 or 5xx from a busy
        origin.
        """
        return self.status < _SERVER_ERRORS and self.status not in _TRANSIENT


class BackgroundFetchFailed(BackgroundFetchRejected):
    """The origin responded to a background request with a 5xx error."""

    code = "origin_error"


@dataclass(slots=True, kw_only=True)
class BackgroundRequest(RequestInfo):
    """Metadata of a prefetch or background revalidation, usable in place of a `RequestEvent`."""

    method: bytes = b"GET"
    client_address: str = ANONYMOUS_ADDRESS
    request: int = field(default_factory=_request_ids.__next__)
    has_body: bool = False
    is_upgrade: bool = False
    is_stale_hit: bool = False
    is_prefetch: bool = False
    """Whether this is a prefetch, which no client request has triggered."""
    is_copy: bool = False
    """Whether the object is only copied from a peer, without contacting the origin."""
    waited: int = 0
    """Number of clients that were waiting for the response when its headers arrived."""
    taken_ms: int = 0
    """Time until the response headers arrived."""


def make_prefetch_request(key: bytes) -> BackgroundRequest:
    """Build the prefetch request for a site's primary cache key (`neuro.cache.key`)."""
    scheme, _, rest = key.partition(b"://")
    authority, slash, _ = rest.partition(b"/")
    target = url_of(rest)[len(authority) :] if slash else b"/"
    return BackgroundRequest(
        target=target, authority=authority, key=key, scheme=scheme, is_prefetch=True
    )


def make_background_request(info: AnyRequest) -> BackgroundRequest:
    """Build an anonymous background request for the same URL as a client's request."""
    return BackgroundRequest(
        target=info.target,
        authority=info.authority,
        key=info.key,
        scheme=info.scheme,
        peer_node=peer_node_of(info),
    )


def as_background_request(info: object) -> BackgroundRequest | None:
    """Return `info` if it is one of this node's background requests, and None otherwise."""
    return info if isinstance(info, BackgroundRequest) else None


def check_status(response: BodySource, plan: Fetch | Revalidate) -> None:
    """Verify that a background request got the status that clients get for the URL.

    That is the status of the cached response, or 200 if there is none. A 304, or a 206 for a range
    request, is also accepted.

    Raises:
        BackgroundFetchRejected: The status is different.
    """
    status, stored = response.head.status, plan.stored
    known = _OK if stored is None or stored.status == _PARTIAL else stored.status
    if status in (known, _NOT_MODIFIED) or (status == _PARTIAL and b"range" in plan.fields):
        return
    retry_after = response.head.fields.get_single(b"retry-after")
    wait_s = None if retry_after is None else parse_delta_seconds(retry_after)
    raise (BackgroundFetchFailed if status >= _SERVER_ERRORS else BackgroundFetchRejected)(
        f"origin returned status {status}",
        origin=response.origin,
        status=status,
        retry_after_s=wait_s or 0,
    )


def accept_background_response(
    background: BackgroundRequest | None, plan: ResponsePlan, response: BodySource
) -> ResponsePlan:
    """Verify that a background request's response will be cached, and return the plan to execute.

    For a prefetch, the returned plan also marks the object as prefetched.

    Args:
        background: The request, or None if it came from a peer.

    Raises:
        BackgroundFetchRejected: The response cannot be shared. The cached response stays unchanged.
    """
    is_prefetch = background is not None and background.is_prefetch
    if isinstance(plan, Freshen) and plan.write is not Write.NOTHING:
        stored = replace(plan.stored, flags=plan.stored.flags | PREFETCHED)
        return replace(plan, stored=stored) if is_prefetch else plan
    if isinstance(plan, StorePlan):
        return replace(plan, flags=plan.flags | PREFETCHED) if is_prefetch else plan
    if isinstance(plan, SlicePlan):
        return plan
    status = response.head.status
    raise BackgroundFetchRejected(
        "the response is not cacheable for all clients", origin=response.origin, status=status
    )
