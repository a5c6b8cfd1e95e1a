"""Forwarding: the request as the origin sees it, and loops that must end here.

Owns Via, CDN-Loop and X-Forwarded-*. Never picks an origin. A client's own statements about who it
is and what it asked for are removed, because an origin that trusts them would let the client write
into everybody's cache.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final
from urllib.parse import urlsplit

from neuro.http.caching.cache_control import parse_delta_seconds
from neuro.http.caching.freshness import with_date
from neuro.http.headers import Headers
from neuro.http.proxying.hop_by_hop import HOP_BY_HOP, PROXY_FIELDS, remove_hop_by_hop
from neuro.http.proxying.ignored_cookies import without_own_cookies
from neuro.http.proxying.request_header_classification import (
    ADDRESSES,
    HOSTS,
    PORTS,
    SCHEMES,
    SWITCHES,
    is_internal,
    is_mount_header,
    is_proxy_header,
)
from neuro.record_decorator import record

_TRACES: Final = frozenset((b"cdn-loop", b"via"))
_REWRITTEN: Final = frozenset(
    (
        *(b"content-length", b"expect", b"host", b"forwarded", b"x-forwarded"),
        *(b"x-forwarded-for", b"x-forwarded-host", b"x-forwarded-proto"),
        b"surrogate-capability",  # what others in front can do is not for all who get the answer
    )
)
HOPS_MAX: Final = 64
"""Whoever has passed more proxies goes in circles, whatever their names. It bounds what is read."""
_VISITORS: Final = frozenset((b"cf-visitor",))  # JSON
# Of which an origin sees another value than the client sent, or none.
_CHANGED: Final = _TRACES | _REWRITTEN | HOP_BY_HOP | PROXY_FIELDS | {b"max-forwards"}
_NAMES: Final = frozenset((b"location", b"content-location", b"refresh"))
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
# Before the URL, Refresh has seconds: `5; url=http://...`.
_DELAY: Final = rb"((?:[\d.]+\s*[;,]\s*(?:url\s*=\s*)?[\"']?)?)"
_AUTHORITY: Final = rb"((?:https?:)?//[^/?#\s\"';,\\]+)"
_REFERENCE: Final = re.compile(_DELAY + _AUTHORITY, re.IGNORECASE)
_PATH_REFERENCE: Final = re.compile(_DELAY + _AUTHORITY + rb"?(/.*)", re.IGNORECASE)
_Place = tuple[str, str, int]


@record(frozen=True, slots=True)
class Hop:
    """This proxy and the client in front of it. `cdn_id` is a host name or a pseudonym token.

    `authority` is what the client asked for; `origin_host` goes into Host where it differs.
    """

    cdn_id: bytes
    client_address: bytes
    scheme: bytes
    authority: bytes
    minor_version: int = 1
    origin_host: bytes | None = None
    is_relayed: bool = False  # a trusted proxy stands between the client and this one
    trusts_forwarded_host: bool = False  # that proxy also vouches for X-Forwarded-Prefix


def is_client_claim(name: bytes) -> bool:
    """Whether a client has no business sending a field of this name: no origin sees it."""
    return is_internal(name) or is_proxy_header(name)


def is_rewritten(name: bytes) -> bool:
    """Whether an origin sees another value of this field than the client sent, or none."""
    return name in _CHANGED or is_client_claim(name)


def is_loop(request: Headers, cdn_id: bytes) -> bool:
    """Whether the request has passed this proxy before, or more than HOPS_MAX: 508.

    Source: RFC 8586 section 2; RFC 9110 section 7.6.3 for Via.
    """
    if not request.has_any(_TRACES):
        return False
    if any((request.combined(name) or b"").count(b",") >= HOPS_MAX for name in _TRACES):
        return True
    wanted = cdn_id.lower()
    for member in request.list_members(b"cdn-loop"):
        if member.split(b";", 1)[0].strip(b" \t").lower() == wanted:
            return True
    return any(
        len(words := member.split()) > 1 and words[1].lower() == wanted
        for member in request.list_members(b"via")
    )


def max_forwards(request: Headers) -> int | None:
    """How many more proxies may pass the request on; None: any number.

    Source: RFC 9110 section 7.6.2.
    """
    value = request.get_single(b"max-forwards")
    return None if value is None else parse_delta_seconds(value)


def origin_request_fields(request: Headers, hop: Hop) -> Headers:
    """The end-to-end request fields for the origin, with Via, CDN-Loop and X-Forwarded-* written.

    Content-Length and Expect are left out: framing and 100-continue belong to whoever sends. Host
    is replaced by the authority that was parsed, so that the origin and the cache key agree.
    Source: RFC 9110 sections 7.2 and 7.6.1 to 7.6.3; RFC 8586 section 2.
    """
    kept = without_own_cookies(remove_hop_by_hop(request))
    dropped = _names_kept_back(
        request.names(), is_relayed=hop.is_relayed, trusts_url=hop.trusts_forwarded_host
    )
    kept = kept.without_set(dropped)
    hops = max_forwards(kept) if b"max-forwards" in kept else None
    if hops is not None:
        kept = kept.replace(b"Max-Forwards", b"%d" % max(0, hops - 1))
    loop = kept.combined(b"cdn-loop")
    via = kept.combined(b"via")
    entry = b"1.%d %b" % (hop.minor_version, hop.cdn_id)
    return Headers(
        (
            (b"Host", hop.authority if hop.origin_host is None else hop.origin_host),
            *(_retell(kept, hop) if hop.is_relayed else kept).without_set(_TRACES),
            (b"Via", entry if via is None else via + b", " + entry),
            (b"CDN-Loop", hop.cdn_id if loop is None else loop + b", " + hop.cdn_id),
            (b"X-Forwarded-For", hop.client_address),
            (b"X-Forwarded-Host", hop.authority),
            (b"X-Forwarded-Proto", hop.scheme),
        )
    )


def _retell(fields: Headers, hop: Hop) -> Headers:
    """What a trusted proxy says of the client, in the fields that it uses and with what is known.

    Proxies hand on a client's own field of a name that they do not write, and cannot be told apart
    from it.
    """
    port = hop.authority.rpartition(b"]")[2].partition(b":")[2]
    is_secure = hop.scheme == b"https"
    for names, value in (
        (ADDRESSES, hop.client_address),
        (SCHEMES, hop.scheme),
        (SWITCHES, b"on" if is_secure else b"off"),
        (PORTS, port or (b"443" if is_secure else b"80")),
        (HOSTS, hop.authority),
        (_VISITORS, b'{"scheme":"%b"}' % hop.scheme),
    ):
        for name in names.intersection(fields.names()):
            fields = fields.replace(name, value)
    return fields


@lru_cache(maxsize=256)  # clients of one kind all send the same fields
def _names_kept_back(
    names: tuple[bytes, ...], *, is_relayed: bool, trusts_url: bool
) -> frozenset[bytes]:
    """Which of a request's fields are not for an origin, beside those of one hop."""
    is_dropped = is_internal if is_relayed else is_client_claim
    claims = {
        name for name in names if is_dropped(name) or (not trusts_url and is_mount_header(name))
    }
    return PROXY_FIELDS | claims | _REWRITTEN


def remove_own_hop(response: Headers) -> Headers:
    """The fields of an origin's response, interim or final, that mean something to a client.

    Alt-Svc names other ports of the origin: here nobody listens at them, or they lead round the
    cache. Source: RFC 7838 section 3.
    """
    return remove_hop_by_hop(response).without(b"alt-svc")


def client_response_fields(
    response: Headers,
    cdn_id: bytes,
    minor_version: int = 1,
    *,
    response_time_s: int | None = None,
) -> Headers:
    """The end-to-end fields of an origin's response, with this proxy in Via.

    Given the time of reception, a missing or invalid Date is filled in.

    Source: RFC 9110 sections 6.6.1, 7.6.1 and 7.6.3.
    """
    kept = remove_own_hop(response)
    if response_time_s is not None:
        kept = with_date(kept, response_time_s)
    via = kept.combined(b"via")
    entry = b"1.%d %b" % (minor_version, cdn_id)
    return kept.without(b"via").append(b"Via", entry if via is None else via + b", " + entry)


# -- References to the origin in the fields of its response, which a client could not follow.
# Another scheme of the same host is another place: who sends clients from http to https must not be
# sent back.


def name_client_side(
    fields: Headers, origin_url: str, origin_host: str | None, client_side: bytes
) -> Headers:
    """The fields with what the client asked for in place of the origin.

    Args:
        origin_host: the Host field that the origin was sent, where it is not the client's.
        client_side: scheme, `://` and authority as the client wrote them.
    """
    if not fields.has_any(_NAMES):
        return fields
    positions = _positions_of(origin_url, origin_host, client_side)
    lines = [
        (name, _rewrite(value, positions, client_side) if name.lower() in _NAMES else value)
        for name, value in fields
    ]
    return Headers(lines)


def remove_base_path(fields: Headers, base_path: bytes, client_side: bytes) -> Headers:
    """Remove a route's base path from the URLs in `Location`, `Content-Location` and `Refresh`.

    Only URLs without a host or with the client's host change, so call `name_client_side` first.
    """
    if not fields.has_any(_NAMES):
        return fields
    authority = client_side.partition(b"//")[2]

    def remove(value: bytes) -> bytes:
        if (match := _PATH_REFERENCE.fullmatch(value)) is None:
            return value
        delay, start, path = match.groups(b"")
        rest = path.removeprefix(base_path)
        is_below = rest != path and rest[:1] in b"/?#\"'"
        if not is_below or start.partition(b"//")[2].lower() not in (b"", authority):
            return value
        if not start and rest.startswith((b"//", b"/\\", b"/\t")):
            start = client_side  # A browser would take the next segment for a host.
        return delay + start + (rest if rest.startswith(b"/") else b"/" + rest)

    return Headers([(n, remove(value) if n.lower() in _NAMES else value) for n, value in fields])


@lru_cache(maxsize=1_024)
def _positions_of(
    origin_url: str, origin_host: str | None, client_side: bytes
) -> frozenset[_Place]:
    origin = _place(origin_url, "") or ("http", "localhost", 80)  # as a unix socket is called
    scheme, _, port = origin
    names: list[_Place | None] = [origin]
    if origin_host is not None:
        names.append(_place(f"{scheme}://{origin_host}", ""))
    client = _place(client_side.decode("latin-1"), "")
    if client is not None and port != _DEFAULT_PORTS[scheme]:
        # Servers that are told the client's host add the port on which they listen themselves.
        names.append((scheme, client[1], port))
    return frozenset(name for name in names if name is not None)


def _rewrite(value: bytes, positions: frozenset[_Place], client_side: bytes) -> bytes:
    match = _REFERENCE.match(value)
    if match is None:
        return value
    before, start = match.groups()
    is_relative = start.startswith(b"//")
    # Without a scheme it is the client's, whichever the origin speaks.
    named = {_place(start.decode("latin-1"), scheme) for scheme in _DEFAULT_PORTS}
    if not named & positions:
        return value
    new = client_side[client_side.index(b"//") :] if is_relative else client_side
    return before + new + value[match.end() :]


def _place(url: str, scheme: str) -> _Place | None:
    try:
        parts = urlsplit(url, scheme)
        port = parts.port
    except ValueError:
        return None
    if not parts.hostname or "@" in parts.netloc or parts.scheme not in _DEFAULT_PORTS:
        return None
    return parts.scheme, parts.hostname.rstrip("."), port or _DEFAULT_PORTS[parts.scheme]
