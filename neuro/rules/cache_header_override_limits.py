"""Limits on `[[site.response_headers]]` rules that edit caching headers.

A rule such as `Cache-Control: public, max-age=31536000` is written for a path's regular content.
On an error or a personal response it would make browsers and other caches keep that response, and
no purge reaches them. On such responses a rule may restrict caching, but not extend it.

The result never depends on the current time, because the engine's response templates reuse it.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from neuro.cache.cookie_sharing_rules import is_static
from neuro.http.caching.cache_control import DEFAULT_TARGETS, Directives, response_directives
from neuro.http.caching.freshness import WINDOWS
from neuro.http.caching.vary import parse_vary
from neuro.http.dates import parse_date_s
from neuro.http.headers import Headers
from neuro.http.methods_and_statuses import CACHEABLE_METHODS, CONTENT_STATUSES

if TYPE_CHECKING:
    from neuro.cache import CacheRequest

_DIRECTIVE_HEADERS: Final = frozenset((b"cache-control", *DEFAULT_TARGETS))
CACHING_HEADERS: Final = _DIRECTIVE_HEADERS | {b"expires", b"last-modified", b"pragma"}
SET_COOKIE_HEADERS: Final = frozenset((b"set-cookie", b"set-cookie2"))
_YEAR_2020_S: Final = 1_577_836_800
"""An `Expires` date before this is in the past, whatever the current time is."""


class Scope(Enum):
    """The widest caching that a header rule may grant a response: any cache, browsers only, or
    none.
    """

    SHARED = auto()
    BROWSER = auto()
    NONE = auto()


def classify_response(
    request: CacheRequest, status: int, headers: Headers, keyed: tuple[bytes, ...]
) -> Scope:
    """Determine in which caches a site's header rules may make a response cacheable.

    The result is `NONE` for errors and uncacheable methods, `BROWSER` if the response may be
    personal, and `SHARED` otherwise. `Set-Cookie` is not considered.

    Args:
        headers: The origin's response headers.
        keyed: Lowercase names of the request headers that the site adds to the cache key.
    """
    if request.method not in CACHEABLE_METHODS or status not in CONTENT_STATUSES:
        return Scope.NONE
    directives = response_directives(headers)
    if b"no-store" in directives or directives.is_unqualified(b"private"):
        return Scope.BROWSER
    if b"authorization" in request.fields and not directives.allows_authorized:
        return Scope.BROWSER
    # An unknown header, such as `X-Api-Key`, may identify the client as a session cookie does.
    unkeyed = request.unkeyed.difference(keyed, parse_vary(headers) or ())
    may_be_personal = request.has_own_cookie or unkeyed
    if may_be_personal and not is_static(headers) and not _lifetime_s(directives):
        return Scope.BROWSER
    return Scope.SHARED


def limit_edits(original: Headers, edited: Headers, scope: Scope) -> Headers:
    """Return the `edited` response headers, without rule changes that would allow too much caching.

    A caching header, such as Cache-Control, reverts to its `original` value if the edit would let
    caches outside `scope` store the response.
    """
    if scope is Scope.SHARED:
        return edited
    for name in sorted(CACHING_HEADERS):
        before, after = original.combined(name), edited.combined(name)
        if before == after or _is_allowed(name, after, original, scope):
            continue
        edited = edited.without(name).extend(original.only({name}))
    return edited


def _is_allowed(name: bytes, value: bytes | None, original: Headers, scope: Scope) -> bool:
    """Whether the header `name` may be set to `value`, or removed if that is None."""
    if name == b"last-modified":  # It enables heuristic freshness.
        return value is None
    if name == b"pragma":
        return value is not None
    if name == b"expires":
        return value is not None and (parse_date_s(value, _YEAR_2020_S) or 0) < _YEAR_2020_S
    if value is None:
        removed = response_directives(original.only({name}))
        return _lifetime_s(removed) > 0 and b"private" not in removed
    new = response_directives(Headers([(name, value)]))
    return _is_within(new, response_directives(original), scope)


def _is_within(new: Directives, old: Directives, scope: Scope) -> bool:
    """Whether `new` allows no more caching than the origin's directives or the scope do."""
    if b"no-store" in new or b"no-store" in old:
        return b"no-store" in new
    is_private = new.is_unqualified(b"private")
    if scope is Scope.BROWSER and is_private:
        return True
    if old.is_unqualified(b"private") and not is_private:
        return False
    if scope is Scope.BROWSER and _lifetime_s(new) and new.allows_authorized:
        return old.allows_authorized and _lifetime_s(new) <= _lifetime_s(old)
    is_bounded = is_private or any(name in new for name in (b"max-age", b"s-maxage", b"no-cache"))
    return is_bounded and _lifetime_s(new) <= _lifetime_s(old)


def _lifetime_s(directives: Directives) -> int:
    """Return the longest time for which any cache may serve the response, fresh or stale."""
    if b"no-store" in directives or directives.is_unqualified(b"no-cache"):
        return 0
    fresh_s = max(directives.seconds(name) or 0 for name in (b"max-age", b"s-maxage"))
    return fresh_s + max(directives.seconds(name) or 0 for name in WINDOWS)
