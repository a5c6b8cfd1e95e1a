"""For whom a response may be kept: for every client, or for those who show no sign of a person.

Owns one judgement, made when a response is stored, and who is asked to accept it. An origin that
gives a lifetime says with it that all who ask may share the response. Where the lifetime is a guess
(RFC 9111 section 4.2.2) or an operator's, nobody has said so: a page may be the one of whoever has
signed in. So requests with a cookie that may mean a person neither get such a response nor leave
one behind. What pages are made of is the same for all and stays shared.

Never: which cookies those are (neuro.http.proxying.ignored_cookies). The engine asks the same by
the object's flags: zig/src/proxy/credentialed_request_check.zig.
Source: docs/development/decisions/0011-cookies-and-explicit-freshness.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import (
    ANY_COOKIE,
    AUTHORIZED_OK,
    CacheRequest,
    OriginResponse,
    StoredResponse,
)
from neuro.cache.request_outcome_types import Fetch, Freshen, Revalidate, StreamOnly, Write
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.cache.variants import selecting_names
from neuro.http.headers import Headers

RULE_FIELD: Final = b"neurocache-control"
"""In which the operator's rules speak; it never leaves the node (neuro.rules.ttl)."""
GRACE_FIELD: Final = b"neurocache-grace"
"""The same for what they say of stale answers, whoever gives the lifetime."""
FOR_ALL: Final = b"any-cookie"
"""Its directive for a lifetime that all may share."""

_OF_PAGES: Final = (
    *(b"text/css", b"text/javascript", b"application/javascript", b"application/x-javascript"),
    *(b"font/", b"application/font", b"application/x-font", b"application/vnd.ms-fontobject"),
    b"application/wasm",
)
"""What pages are made of by themselves: the same for all, whoever was given it."""
_MEDIA: Final = (b"image/", b"audio/", b"video/")
"""The rest of what is static. A PDF or an archive may be an invoice, JSON an account."""


def is_for_all(fields: Headers, meta: EntryMeta, lifetime_s: int) -> bool:
    """Whether a response may answer requests with any cookie.

    Args:
        lifetime_s: for how long it is fresh. Who says 0 has not said that others may have it: each
            of them is to be asked about, whatever may be served stale.
    """
    if is_static(fields):
        return True
    return _has_leave(meta, by_origin=meta.is_explicit and lifetime_s > 0)


def is_static(fields: Headers) -> bool:
    """Whether the media type is that of a stylesheet, script, font, image, audio or video."""
    return _is_type(fields, _OF_PAGES + _MEDIA)


def may_keep_authorized(meta: EntryMeta, *, is_public: bool) -> bool:
    """Whether the answer to a request with credentials may have this lifetime.

    RFC 9111 section 3.5 lets `must-revalidate` stand for leave to share, as the origin is asked
    again when the time that it gave is over. With a time that it did not give, it would not be.
    """
    return _has_leave(meta, by_origin=meta.is_explicit or is_public)


def _has_leave(meta: EntryMeta, *, by_origin: bool) -> bool:
    if RULE_FIELD.decode("ascii") in meta.freshness_source:
        return meta.freshness_source.endswith(FOR_ALL.decode("ascii"))
    return by_origin


def may_guess(request: CacheRequest, fields: Headers) -> bool:
    """Whether a lifetime may be guessed for what this request was answered with.

    Not for what was given to a person, but for what pages are made of: where an application greets
    every visitor with a session, there would be no hits else.
    """
    return not request.has_own_cookie or _is_type(fields, _OF_PAGES)


def _is_type(fields: Headers, types: tuple[bytes, ...]) -> bool:
    media_type = fields.get_single(b"content-type") or b""
    return b"," not in media_type and media_type.lower().startswith(types)


def includes(request: CacheRequest, stored: StoredResponse) -> bool:
    """Whether a stored response is for this client too, as far as credentials and cookies tell.

    Source: RFC 9111 section 3.5 for credentials.
    """
    if b"authorization" in request.fields and not stored.flags & AUTHORIZED_OK:
        return False
    return not request.has_own_cookie or bool(stored.flags & ANY_COOKIE)


# -- Answers that are for one client, because its request had fields that are not in the key.


def is_for_one(request: CacheRequest, selecting: Iterable[bytes]) -> bool:
    """Whether the answer is for this client alone, if these fields select among the responses."""
    return bool(request.unkeyed) and not request.unkeyed.issubset(selecting)


def keep_from_others(
    request: CacheRequest,
    response: OriginResponse,
    plan: Fetch | Revalidate,
    policy: SharedCachePolicy,
) -> Freshen | StreamOnly | None:
    """What becomes of a response that is for one client; None: it is not."""
    if not request.unkeyed:
        return None
    selecting = set(selecting_names(request.key, response.fields, policy))
    if response.status == 304 and plan.stored is not None:
        selecting.update(plan.stored.meta.vary_names)
    if not is_for_one(request, selecting):
        return None
    if response.status == 304 and isinstance(plan, Revalidate):
        return Freshen(plan.stored, Write.NOTHING, "unkeyed-header", False)
    return StreamOnly("unkeyed-header", is_uncacheable=True)
