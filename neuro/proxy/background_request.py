"""Requests that the node makes for everybody: before a client asks, or behind the back of one.

Owns their facts, what they may send, and which answers count. Such a request comes from a stranger
(neuro.engine.request_info): the answer is for all, so neither this machine nor the visitor who made
us ask may decide what it is. It is a GET without credentials or cookies, but for what selects among
the responses of its URL. What is fetched before anybody asks says so in a field of this program:
by `Sec-Purpose` an application may answer otherwise, and visitors would get that.

Only an answer of the kind that clients got is taken. An origin, or what protects it, may refuse a
request because it is one of these; whether that is meant for clients, the next of them finds out.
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
# What a visitor's program can show or is; the rest of his request says who he is, or was written by
# this node.
_OF_PROGRAMS: Final = frozenset((b"accept", b"accept-encoding", b"accept-language", b"user-agent"))
_OF_THIS_NODE: Final = frozenset(
    (b"host", b"via", b"cdn-loop", b"x-forwarded-host", b"x-forwarded-proto")
)
# Requests of the engine count from 1, other nodes' from 2**62 (neuro.peers.request).
_numbers = itertools.count(1 << 61)


class OwnFetchRefused(UpstreamError):
    """The answer is not what clients get; `retry_after_s` is what it asks for, 0: nothing."""

    code = "background_fetch_rejected"
    status: int = 0
    retry_after_s: int = 0

    @property
    def is_about_the_url(self) -> bool:
        """Whether it says something of the URL, rather than that the origin is busy."""
        return self.status < _SERVER_ERRORS and self.status != _TOO_MANY


class OwnFetchFailed(OwnFetchRefused):
    """The origin has answered with an error of its own, as it would to anybody."""

    code = "origin_error"


@dataclass(slots=True, kw_only=True)
class OwnRequest(RequestFacts):
    """The fields of RequestEvent that a GET without a body needs."""

    method: bytes = b"GET"
    client_address: str = STRANGER
    request: int = field(default_factory=_numbers.__next__)
    has_body: bool = False
    is_upgrade: bool = False
    is_stale_hit: bool = False
    is_ahead: bool = False
    """Whether no client has asked yet."""
    is_copy: bool = False
    """Whether it is for what another node holds, and no origin is asked."""
    waited: int = 0
    """Clients that had come to wait for the answer when its head arrived."""
    taken_ms: int = 0
    """Until then."""


def make_own_request(key: bytes) -> OwnRequest:
    """A request for a site's primary key (neuro.cache.key), before anybody asks for it."""
    scheme, _, rest = key.partition(b"://")
    authority, slash, _ = rest.partition(b"/")
    target = url_of(rest)[len(authority) :] if slash else b"/"
    return OwnRequest(target=target, authority=authority, key=key, scheme=scheme, is_ahead=True)


def repeat_for_all(facts: AnyRequest) -> OwnRequest:
    """A client's request as one for everybody; `speak_for_all` gives its fields."""
    return OwnRequest(
        target=facts.target,
        authority=facts.authority,
        key=facts.key,
        scheme=facts.scheme,
        asker=asker_of(facts),
    )


def speak_for_all(fields: Fields, selecting: Iterable[bytes]) -> Fields:
    """A client's fields as a stranger would send them who is to get the same response.

    Args:
        selecting: the lower-case names by which that was chosen among those of its URL.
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
    """The request of the node itself; None: it is a client's, or another node's."""
    return facts if isinstance(facts, OwnRequest) else None


def check_status(response: BodySource, asked: Fetch | Revalidate) -> None:
    """Looks whether an answer is of the kind that clients got.

    Raises:
        OwnFetchRefused: it is another one.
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
    """The plan for an answer that others may have; of what was fetched ahead the first hit says so.

    Args:
        own: None where another node asks.

    Raises:
        OwnFetchRefused: it is for nobody else, and what is stored stays.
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
