"""What an operator decides where RFC 9111 leaves a choice, and the limits of a shared cache.

Owns values only. Never reads configuration: neuro.config fills this in. Defaults are the careful
ones, so that a cache without a configuration file never leaks and never guesses.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass

from neuro.http.caching.cache_control import DEFAULT_TARGETS
from neuro.http.caching.freshness import DEFAULT_HEURISTIC, HeuristicRule
from neuro.http.proxying.implicit_vary import ASKING_NAMES


@dataclass(frozen=True, slots=True)
class SharedCachePolicy:
    """The choices and limits of one site; times in seconds, sizes in bytes."""

    # Lifetime of responses that state none; 0: such responses are validated before every reuse.
    default_ttl_s: int = 0
    # Lifetime of error responses (4xx, 5xx) that state none; 0: never without explicit freshness.
    negative_ttl_s: int = 0
    # Guessing from Last-Modified (RFC 9111 section 4.2.2); None: off. Requests with a cookie that
    # may mean a person never lead to a guess: what was made for one user carries a date as well.
    heuristic: HeuristicRule | None = DEFAULT_HEURISTIC
    # Requests a second for a key, 0 where that is unknown; a guess then follows them.
    find_rate: Callable[[bytes], float] | None = None
    # Larger bodies are streamed, not stored.
    object_bytes_max: int = 100 * 2**20
    # Size of the slices in which larger bodies, and those first asked for in ranges, are kept; 0:
    # none are.
    slice_bytes: int = 0
    # Cache-Control of requests; ignored by default, or any client could make the origin work.
    respects_request_directives: bool = False
    # Stored responses with Vary for one URL; the oldest goes. Bounds a flood of field values.
    variants_max: int = 1_024
    # Field names in one Vary; more make the response uncacheable.
    vary_names_max: int = 8
    # Responses with Set-Cookie are not stored, unless the operator says so.
    stores_set_cookie: bool = False
    # 400 with explicit freshness; it may blame fields of one request that are not in the key.
    stores_bad_request: bool = False
    # A 304 with another strong validator than the stored one renews the stored response; RFC 9111
    # section 4.3.4 forbids it, and deployed caches do it.
    renews_on_other_etag: bool = False
    # Joins parts of a response that have no strong validator, as long as they are fresh; RFC 9110
    # section 15.3.7.3 asks for one.
    combines_without_validator: bool = False
    # Serves a response in the language that a request likes best although other languages were
    # asked for when it was stored (RFC 9110 section 12.5.4); only where Content-Language names it.
    selects_language: bool = True
    # Does not store what the end of its path and its Content-Type name differently.
    refuses_deceptive_types: bool = False
    # Keep responses without a lifetime but with a validator, to save transfers by revalidation.
    stores_for_validation: bool = True
    # Stale answers when the origin cannot be reached and forbids nothing (RFC 9111 section 4.2.4);
    # 0: only stale-if-error.
    stale_when_disconnected_s: int = 86_400
    # s-maxage implies proxy-revalidate (RFC 9111 section 5.2.2.10); False lets
    # stale-while-revalidate and stale-if-error win over it, as some hosted CDNs do.
    s_maxage_forbids_stale: bool = True
    # Request fields that select among the responses of every URL, whatever Vary says; and names in
    # Vary that they stand for. Lower case.
    selecting_names: tuple[bytes, ...] = ()
    handled_vary: frozenset[bytes] = frozenset()
    # Request fields by which those answers differ that are not the page; names in lower case.
    asking_names: frozenset[bytes] = ASKING_NAMES
    # Request fields that the site's rules change on the way to the origin. Lower case.
    edited_names: Container[bytes] = frozenset()
    # What nodes call the rules that shape what is stored; none: no rule is set.
    rules_digest: bytes = b""
    # Targeted cache control (RFC 9213), first match wins.
    targets: tuple[bytes, ...] = DEFAULT_TARGETS
