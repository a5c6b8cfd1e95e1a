"""Invalidation: which stored URIs an unsafe request spoils.

Owns RFC 9111 section 4.4. Gives target URIs; `neuro.cache.key` turns them into keys.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import urljoin, urlsplit

from neuro.errors import HttpSyntaxError
from neuro.http import structured_fields
from neuro.http.caching.cache_deception import STATIC_SUFFIXES
from neuro.http.caching.conditional_requests import stored_etag
from neuro.http.headers import Headers, is_header_value
from neuro.http.methods_and_statuses import is_non_error, is_safe, is_successful

REPEAT_STATUSES: Final = frozenset((301, 307, 308))
"""Redirects that send the request elsewhere instead of reporting its result."""
_WRITING_METHODS: Final = frozenset((b"PUT", b"PATCH", b"DELETE", b"MOVE"))
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
CACHE_GROUPS: Final = b"cache-groups"
CACHE_GROUP_INVALIDATION: Final = b"cache-group-invalidation"
# The RFC asks for at least 32 groups of at least 32 characters (section 2).
GROUPS_MAX: Final = 64
GROUP_BYTES_MAX: Final = 128


def invalidated_uris(
    method: bytes, target_uri: bytes, status: int, response: Headers
) -> list[bytes]:
    """Absolute URIs to invalidate after a response: the target, then same-origin locations.

    Empty for safe methods and error responses. Methods we do not know count as unsafe. Invalidating
    locations is optional, and a client can often choose where it is redirected. A redirect
    therefore counts only if it can be the result of a form: a 302 or 303 that leads to a page.
    Source: RFC 9111 section 4.4.
    """
    if is_safe(method) or not is_non_error(status):
        return []
    uris = [target_uri]
    if status in REPEAT_STATUSES:
        return uris
    for value in (*response.get_all(b"location"), *response.get_all(b"content-location")):
        uri = same_origin_uri(target_uri, value)
        if uri is None or uri in uris:
            continue
        if is_successful(status) or not uri.partition(b"?")[0].lower().endswith(STATIC_SUFFIXES):
            uris.append(uri)
    return uris


def find_current_etag(method: bytes, status: int, response: Headers) -> bytes | None:
    """Return the strong ETag that the target has after an unsafe request, if the response says.

    File servers respond to POST as they do to GET. A stored response with this ETag is as good as
    revalidated. Methods that write are excluded, since their responses may repeat the old ETag.
    Source: RFC 9110 section 8.8.
    """
    etag = stored_etag(response) if status == 200 and method not in _WRITING_METHODS else None
    return None if etag is None or etag.startswith(b"W/") else etag


def invalidated_destination(
    method: bytes, target_uri: bytes, status: int, request: Headers
) -> list[bytes]:
    """The URI that WebDAV has copied or moved something to: programs save by moving a new file
    over the old one, and no field of the response names that.

    The client chooses `Destination`, so only WebDAV's own success statuses count. An application
    that ignores the method responds with 200 or a redirect.
    Source: RFC 4918 sections 9.8.5, 9.9.4 and 10.3.
    """
    if method not in (b"COPY", b"MOVE") or status not in (201, 204, 207):
        return []
    uri = same_origin_uri(target_uri, request.get_single(b"destination") or b"")
    return [] if uri is None else [uri]


def same_origin_uri(base: bytes, reference: bytes) -> bytes | None:
    """The reference resolved against the base, without fragment, or None for another origin.

    Source: RFC 9111 section 4.4 (a different origin must not be invalidated); RFC 6454 section 4.
    """
    if not reference or not is_header_value(reference):
        return None
    try:
        base_text = base.decode("latin-1")
        joined = urljoin(base_text, reference.decode("latin-1"))
        parts, origin = urlsplit(joined), urlsplit(base_text)
        if (parts.scheme, parts.hostname) != (origin.scheme, origin.hostname):
            return None
        default = _DEFAULT_PORTS.get(origin.scheme)
        if (parts.port or default) != (origin.port or default):
            return None
    except ValueError:
        return None
    # The authority is written as the base writes it, so that equal URIs are equal bytes.
    path = parts.path or "/"
    query = f"?{parts.query}" if parts.query or joined.partition("#")[0].endswith("?") else ""
    return f"{origin.scheme}://{origin.netloc}{path}{query}".encode("latin-1")


# -- Cache groups: stored responses that an origin has given a common name.


def parse_groups(fields: Headers, name: bytes = CACHE_GROUPS) -> tuple[bytes, ...]:
    """The groups that a field lists, compared by the byte; members that are no string are ignored.

    A field that does not parse counts as absent, and what is beyond the limits is left out.
    Source: RFC 9875 section 2 (a List of Strings; parameters are ignored); RFC 9651 section 4.2.
    """
    value = fields.combined(name)
    if value is None:
        return ()
    try:
        members = structured_fields.parse_list(value)
    except HttpSyntaxError:
        return ()
    texts = (
        member.value.encode("ascii")
        for member in members
        if isinstance(member, structured_fields.Item) and isinstance(member.value, str)
    )
    return tuple(dict.fromkeys(text for text in texts if len(text) <= GROUP_BYTES_MAX))[:GROUPS_MAX]


def invalidated_groups(method: bytes, status: int, response: Headers) -> tuple[bytes, ...]:
    """The groups to invalidate after a response: none for safe methods and errors.

    Source: RFC 9875 section 3 (must be ignored on responses to safe methods).
    """
    if is_safe(method) or not is_non_error(status):
        return ()
    return parse_groups(response, CACHE_GROUP_INVALIDATION)


def origin_of(target_uri: bytes) -> bytes:
    """Scheme and authority: groups of different origins are different. Source: section 2.1."""
    parts = urlsplit(target_uri.decode("latin-1"))
    return f"{parts.scheme}://{parts.netloc}".encode("latin-1")
