"""Origin requests for which no client waits: prefetches and background revalidations.

The response will be served to all clients, so neither this host nor the triggering client may
influence it. The request is therefore an anonymous GET (see `neuro.engine.request_info`) without
credentials or cookies, except those that select the variant. Prefetches are marked with
`NeuroCache-Purpose`, not `Sec-Purpose`, which could make the origin respond differently.

A response is accepted only if it has the status that clients got. An origin or its firewall may
reject just the background request; the next client request shows whether the error is real.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from neuro.cache import Freshen, SlicePlan, StorePlan, Write
from neuro.cache.key import url_of
from neuro.cache.messages import PREFETCHED
from neuro.engine.request_info import STRANGER, RequestFacts, asker_of
from neuro.errors import UpstreamError
from neuro.http.caching.cache_control import parse_delta_seconds
from neuro.rules.key_selection import find_keyed_cookies

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.cache import Fetch, ResponsePlan, Revalidate
    from neuro.engine.request_info import AnyRequest
    from neuro.http.headers import Fields
    from neuro.rules.response_transform import BodySource

PURPOSE: Final = (b"NeuroCache-Purpose", b"prefetch")
_OK, _PARTIAL, _CONFIRMED, _TOO_MANY, _SERVER_ERRORS = 200, 206, 304, 429, 500
# Headers that describe the client software. The other headers identify the user or were added by
# this node.
_OF_PROGRAMS: Final = frozenset((b"accept", b"accept-encoding", b"accept-language", b"user-agent"))
_OF_THIS_NODE: Final = frozenset(
    (b"host", b"via", b"cdn-loop", b"x-forwarded-host", b"x-forwarded-proto")
)
# Request IDs of the engine start at 1, and those of peers at 2**62 (neuro.peers.request).
_numbers = itertools.count(1 << 61)


class OwnFetchRefused(UpstreamError):
    """The response to a background request has an unexpected status or is not cacheable.

    `retry_after_s` is the response's `Retry-After` in seconds, or 0.
    """

    code = "background_fetch_rejected"
    status: int = 0
    retry_after_s: int = 0

    @property
    def is_about_the_url(self) -> bool:
        """Whether the rejection is specific to the URL, as opposed to a 429 or 5xx from a busy
        origin.
        """
        return self.status < _SERVER_ERRORS and self.status != _TOO_MANY


class OwnFetchFailed(OwnFetchRefused):
    """The origin responded to a background request with a 5xx error."""

    code = "origin_error"


@dataclass(slots=True, kw_only=True)
class OwnRequest(RequestFacts):
    """Metadata of a prefetch or background revalidation, usable in place of a `RequestEvent`."""

    method: bytes = b"GET"
    client_address: str = STRANGER
    request: int = field(default_factory=_numbers.__next__)
    has_body: bool = False
    is_upgrade: bool = False
    is_stale_hit: bool = False
    is_ahead: bool = False
    """Whether this is a prefetch, which no client request has triggered."""
    is_copy: bool = False
    """Whether the object is only copied from a peer, without contacting the origin."""
    waited: int = 0
    """Number of clients that were waiting for the response when its headers arrived."""
    taken_ms: int = 0
    """Time until the response headers arrived."""


def make_own_request(key: bytes) -> OwnRequest:
    """Build the prefetch request for a site's primary cache key (`neuro.cache.key`)."""
    scheme, _, rest = key.partition(b"://")
    authority, slash, _ = rest.partition(b"/")
    target = url_of(rest)[len(authority) :] if slash else b"/"
    return OwnRequest(target=target, authority=authority, key=key, scheme=scheme, is_ahead=True)


def repeat_for_all(facts: AnyRequest) -> OwnRequest:
    """Build an anonymous background request for the same URL as a client's request."""
    return OwnRequest(
        target=facts.target,
        authority=facts.authority,
        key=facts.key,
        scheme=facts.scheme,
        asker=asker_of(facts),
    )


def speak_for_all(fields: Fields, selecting: Iterable[bytes]) -> Fields:
    """Strip a client's request headers down to an anonymous request for the same variant.

    Args:
        selecting: Lowercase names of the headers that select the variant; these are kept.
    """
    names = frozenset(selecting)
    kept = fields.only(_OF_PROGRAMS | _OF_THIS_NODE | names)
    cookies = [name + b"=" + value for name, value in find_keyed_cookies(fields, names)]
    if cookies:
        kept = kept.replace(b"Cookie", b"; ".join(cookies))
    if b"x-forwarded-for" in names:
        return kept
    return kept.append(b"X-Forwarded-For", STRANGER.encode("ascii"))


def own_request(facts: object) -> OwnRequest | None:
    """Return `info` if it is one of this node's background requests, and None otherwise."""
    return facts if isinstance(facts, OwnRequest) else None


def check_status(response: BodySource, asked: Fetch | Revalidate) -> None:
    """Verify that a background request got the same status as the cached response, or 200 or 304.

    Raises:
        BackgroundFetchRejected: The status is different.
    """
    status, stored = response.head.status, asked.stored
    known = _OK if stored is None or stored.status == _PARTIAL else stored.status
    if status in (known, _CONFIRMED) or (status == _PARTIAL and b"range" in asked.fields):
        return
    told = response.head.fields.get_single(b"retry-after")
    wait_s = None if told is None else parse_delta_seconds(told)
    raise (OwnFetchFailed if status >= _SERVER_ERRORS else OwnFetchRefused)(
        f"origin returned status {status}",
        origin=response.origin,
        status=status,
        retry_after_s=wait_s or 0,
    )


def take_for_all(own: OwnRequest | None, plan: ResponsePlan, response: BodySource) -> ResponsePlan:
    """Accept the response plan of a background request, and flag a prefetched object as such.

    Args:
        background: The request, or None if it came from a peer.

    Raises:
        BackgroundFetchRejected: The response cannot be shared. The cached response stays unchanged.
    """
    is_ahead = own is not None and own.is_ahead
    if isinstance(plan, Freshen) and plan.write is not Write.NOTHING:
        stored = replace(plan.stored, flags=plan.stored.flags | PREFETCHED)
        return replace(plan, stored=stored) if is_ahead else plan
    if isinstance(plan, StorePlan):
        return replace(plan, flags=plan.flags | PREFETCHED) if is_ahead else plan
    if isinstance(plan, SlicePlan):
        return plan
    status = response.head.status
    raise OwnFetchRefused(
        "the response is not cacheable for all clients", origin=response.origin, status=status
    )
