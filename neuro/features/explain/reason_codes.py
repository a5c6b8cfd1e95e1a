"""Catalog of the reason codes for cache decisions, each with its explanation and source.

The codes appear in request plans, the access log and `Cache-Status`. A test fails if the node uses
a code that is missing here.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple


class Rule(NamedTuple):
    """A reason code (`word`), the RFC section or setting that it comes from, and its meaning."""

    word: str
    source: str
    text: str
    guide: str = ""
    """The page of the documentation that the reference links to. Messages do not show it."""


_OWN_SOURCE: Final = "NeuroCache"
"""The source of a rule that neither an RFC nor a setting defines."""

_UNCACHEABLE: Final = (
    Rule("method", "RFC 9111 section 3", "responses to this method are not cacheable"),
    Rule("status-not-final", "RFC 9111 section 3", "an interim (1xx) response is not cacheable"),
    Rule(
        "partial-content",
        "RFC 9111 section 3.3",
        "a 206 response is cached only if it can be sliced",
    ),
    Rule(
        "not-modified",
        "RFC 9111 section 3",
        "a 304 response updates the cached response and is not cached itself",
    ),
    Rule(
        "status-never-stored",
        "RFC 6585",
        "this status applies to one request or client; caching it would affect all clients",
        guide="concepts/what-is-cached.md",
    ),
    Rule(
        "must-understand",
        "RFC 9111 section 5.2.2.3",
        "the response has `must-understand`, and its status code is unknown",
    ),
    Rule("no-store", "RFC 9111 section 5.2.2.5", "the response has `no-store`"),
    Rule(
        "csp-nonce",
        "CSP Level 3 section 7.1",
        "the page's Content-Security-Policy has a nonce, which clients must not share, so it gets "
        "no TTL from a rule; allow its scripts by hashes instead",
    ),
    Rule(
        "private",
        "RFC 9111 section 5.2.2.7",
        "the response is `private`: it is intended for one user",
    ),
    Rule("request-no-store", "RFC 9111 section 5.2.1.5", "the request has `no-store`"),
    Rule(
        "authorization",
        "RFC 9111 section 3.5",
        "the request has an Authorization header, and the origin does not allow shared caching "
        "for this TTL",
    ),
    Rule(
        "set-cookie",
        "RFC 9111 section 7.3",
        "the response has Set-Cookie; caching it would give all clients the same cookie",
        guide="guides/caching/cookies.md",
    ),
    Rule("vary-star", "RFC 9111 section 4.1", "`Vary: *` never matches a later request"),
    Rule(
        "no-explicit-freshness",
        "RFC 9111 section 3",
        "the response has no TTL above 0, and nothing else allows the node to keep it",
    ),
)
_CACHEABLE: Final = (
    Rule("ttl-rule", "site.ttl", "a TTL rule of the site sets the TTL"),
    Rule("public", "RFC 9111 section 5.2.2.9", "the response is `public`"),
    Rule(
        "s-maxage",
        "RFC 9111 section 5.2.2.10",
        "the origin sets a TTL for shared caches with `s-maxage`",
    ),
    Rule("max-age", "RFC 9111 section 5.2.2.1", "the origin sets a TTL with `max-age`"),
    Rule("expires", "RFC 9111 section 5.3", "the origin sets an expiration time with Expires"),
    Rule("status", "RFC 9110 section 15.1", "the status is cacheable by default"),
)
_REUSE: Final = (
    Rule("fresh", "RFC 9111 section 4.2", "the cached response is fresh"),
    Rule(
        "stale",
        "RFC 9111 section 4.2.4",
        "the cached response has expired and may not be served stale",
    ),
    Rule(
        "stale-while-revalidate",
        "RFC 5861 section 3",
        "served stale while it is revalidated in the background",
    ),
    Rule(
        "stale-by-budget",
        "RFC 9111 section 4.2.4",
        "served stale within the staleness budget (`outdated_max`)",
    ),
    Rule(
        "stale-checked",
        "RFC 9111 section 4.2.4",
        "served after its TTL, because background checks watch the site and have checked this page",
    ),
    Rule(
        "file-removed",
        "site.checks",
        "served although the origin has removed the file, because cached pages may still refer to "
        "it; it disappears shortly after those pages",
    ),
    Rule(
        "site-changed",
        "site.checks",
        "the response was cached before a save, a change of the site or its settings, or a lost "
        "invalidation, so it is revalidated within its TTL, and served only if the origin is "
        "unreachable",
    ),
    Rule(
        "range-past-end",
        "site.ttl",
        "the range is past the end of a file whose TTL is from a rule, so the node checks whether "
        "the file has grown",
    ),
    Rule(
        "purge-lag",
        "cluster.purge_lag_max",
        "the node may be missing purges, so it revalidates the cached response, and serves it if "
        "the origin fails",
    ),
    Rule(
        "max-stale", "RFC 9111 section 5.2.1.2", "served stale because the request has `max-stale`"
    ),
    Rule(
        "request-no-cache",
        "RFC 9111 section 5.2.1.4",
        "the request has `no-cache` or `neurocache-refresh`, which requires revalidation",
    ),
    Rule(
        "request-max-age",
        "RFC 9111 section 5.2.1.1",
        "the cached response is older than the request's `max-age`",
    ),
    Rule(
        "request-min-fresh",
        "RFC 9111 section 5.2.1.3",
        "the cached response expires within the request's `min-fresh`",
    ),
    Rule(
        "only-if-cached",
        "RFC 9111 section 5.2.1.7",
        "the request has `only-if-cached`, so it is not sent to the origin",
    ),
)
_FORWARD: Final = (
    Rule("uri-miss", "RFC 9111 section 4", "no response is cached for this key"),
    Rule("vary-miss", "RFC 9111 section 4.1", "no cached variant matches the request headers"),
    Rule("partial", "RFC 9111 section 3.3", "the first slice of the response is not cached"),
    Rule("no-slices", "RFC 9111 section 3.3", "the range could not be cached, and was forwarded"),
    Rule(
        "bypass",
        "RFC 9111 section 3.5",
        "the request has credentials, and the cached response may not be shared with it",
    ),
    Rule(
        "request-body",
        "RFC 9110 section 9.3.1",
        "the request has a body, which is not part of the cache key",
    ),
    Rule(
        "origin-precondition",
        "RFC 9111 section 4.3.2",
        "the request has a precondition that only the origin can evaluate",
    ),
    Rule(
        "rule", "site.bypass", "a bypass rule, or a rule with `cache = false`, matches the request"
    ),
    Rule("upgrade", "RFC 9110 section 7.8", "the request is a protocol upgrade, such as WebSocket"),
    Rule(
        "tunnels-full",
        "edge.tunnels_max",
        "the limit on upgraded connections is reached, and no other client has more connections "
        "than this one",
    ),
    Rule("headers-too-large", "RFC 6585 section 5", "the request headers are too large to process"),
    Rule("site-unavailable", "site", "a reload changed the site during its first request"),
)
_FAILURE: Final = (
    Rule("origin-failed", "RFC 9111 section 4.2.4", "the request to the origin failed"),
    Rule("origin-timeout", "RFC 9110 section 15.6.5", "the request to the origin timed out"),
    Rule(
        "must-revalidate",
        "RFC 9111 section 5.2.2.2",
        "revalidation failed, and the origin forbids serving stale",
    ),
    Rule(
        "stale-if-error",
        "RFC 5861 section 4",
        "served stale because the origin failed and `stale-if-error` allows it",
    ),
    Rule(
        "disconnected",
        "RFC 9111 section 4.2.4",
        "served stale because the origin is unreachable and no directive forbids it",
    ),
)
_RESPONSE: Final = (
    Rule(
        "range-malformed",
        "RFC 9110 section 14.4",
        "the response has an invalid or inconsistent Content-Range",
    ),
    Rule(
        "client-precondition",
        "RFC 9110 section 13",
        "the origin responded to the client's own conditional request",
    ),
    Rule("head", "RFC 9111 section 4.3.5", "a HEAD response matched the cached response"),
    Rule("head-miss", "RFC 9110 section 9.3.2", "a HEAD response has no body to store"),
    Rule(
        "head-mismatch",
        "RFC 9111 section 4.3.5",
        "a HEAD response did not match the cached response",
    ),
    Rule("etag", "RFC 9111 section 4.3.4", "the ETag of the 304 matches the cached response"),
    Rule(
        "etag-mismatch",
        "RFC 9111 section 4.3.4",
        "the ETag of the 304 differs from the cached response",
    ),
    Rule(
        "last-modified",
        "RFC 9111 section 4.3.4",
        "the Last-Modified of the 304 matches the cached response",
    ),
    Rule(
        "last-modified-mismatch",
        "RFC 9111 section 4.3.4",
        "the Last-Modified of the 304 differs from the cached response",
    ),
    Rule(
        "sole-candidate",
        "RFC 9111 section 4.3.4",
        "the 304 applies to the only cached response that was being revalidated",
    ),
    Rule(
        "unkeyed-header",
        "site.key",
        "a request header may affect the response, but is not in the cache key",
        guide="guides/caching/cache-keys.md",
    ),
    Rule(
        "client-headers",
        _OWN_SOURCE,
        "only a rule makes the response cacheable, so it is stored from the next request, which is "
        "sent without the client's headers",
        guide="guides/caching/cache-rules.md",
    ),
    Rule(
        "unpublished",
        _OWN_SOURCE,
        "only the recipe would make the response cacheable, but its URL is neither in the sitemap "
        "nor linked from a cached page in a way that a crawler would follow",
        guide="guides/caching/published-pages.md",
    ),
    Rule(
        "copy-refused",
        _OWN_SOURCE,
        "the origin has refused the request for a shared copy, which lacks the client's headers "
        "and, under a recipe, its address",
        guide="guides/caching/published-pages.md",
    ),
    Rule(
        "personal-form",
        _OWN_SOURCE,
        "a form field of the page differs at each request, so visitors must not share it",
        guide="guides/caching/published-pages.md",
    ),
    Rule(
        "unreadable-page",
        _OWN_SOURCE,
        "the page's form fields cannot be checked, because it has more than 4 MiB, takes more than "
        "10 s to arrive, or has an unknown content coding",
        guide="guides/caching/published-pages.md",
    ),
    Rule(
        "consent-cookie",
        _OWN_SOURCE,
        "the request has a consent cookie, and the origin's page for these choices has not been "
        "found equal to the cached one",
        guide="guides/caching/published-pages.md",
    ),
    Rule(
        "vary-names",
        _OWN_SOURCE,
        "the response's Vary lists too many headers",
        guide="guides/caching/cache-keys.md",
    ),
    Rule(
        "vary-values",
        _OWN_SOURCE,
        "the values of the request headers listed in Vary are too long",
        guide="guides/caching/cache-keys.md",
    ),
    Rule(
        "content-type",
        "cache.check_content_type",
        "the path looks like that of a static file, but the Content-Type does not match it",
        guide="guides/caching/cookies.md",
    ),
    Rule("too-large", "cache.object_bytes_max", "the response exceeds the maximum object size"),
    Rule("live-stream", "NeuroCache", "the response is a live stream, such as server-sent events"),
    Rule("slab-full", "node.cache_size", "no cache space could be freed for the response"),
    Rule(
        "not-admitted",
        "node.cache_size",
        "the cache is full, and the eviction policy prefers the objects that it has",
    ),
    Rule(
        "incomplete",
        "RFC 9111 section 3.3; RFC 9530",
        "the body was truncated, did not match its digest, or was purged during the transfer",
    ),
    Rule(
        "too-many-fills",
        _OWN_SOURCE,
        "the limit of concurrent cache fills is reached",
        guide="concepts/what-is-cached.md",
    ),
    Rule(
        "no-freshness-no-validator",
        "RFC 9111 section 4.2.2",
        "the response has neither a TTL nor a validator, so it could never be reused",
    ),
    Rule(
        "cookie-without-freshness",
        _OWN_SOURCE,
        "the request has a cookie or signature, and the TTL does not come from the origin",
        guide="guides/caching/cookies.md",
    ),
)
_DENIAL: Final = (
    Rule("access", "site.access", "the client's IP address is not allowed"),
    Rule("rate-limited", "site.limits", "the client exceeded a rate or concurrency limit"),
    Rule("client-denied", "site.client", "a client rule denies this user agent or network"),
    Rule("client-throttled", "site.client", "a client rule throttles this user agent or network"),
    Rule("method-denied", "site.access", "the request method or its override is not allowed"),
    Rule("body-too-large", "site.body_limit", "the request body is larger than the site allows"),
    Rule("fixed-response", "site.respond", "a rule sends a fixed response"),
    Rule(
        "speculation-rules",
        "site.predictive_delivery",
        "the node serves a page's speculation rules",
    ),
    Rule(
        "browser-prefetch",
        "site.predictive_delivery",
        "a browser loads the cached response before a click; only the access log has this code",
    ),
    Rule(
        "prefetch-declined",
        "site.predictive_delivery",
        "the node's prediction caused the request, and the cache cannot or may not serve it",
    ),
    Rule(
        "image-preload",
        "site.predictive_delivery",
        "the node redirects a browser to the main image of a likely next page",
    ),
    Rule("no-route", "site.origins", "the site has no origin, and no rule responds to the request"),
    Rule("challenge", "site.challenge", "the client has no valid pass, and got the challenge page"),
    Rule(
        "retry-page",
        "site.challenge",
        "the node repeats another site's navigation after a challenge",
    ),
    Rule("auth-denied", "site.forward_auth", "the authentication server denied the request"),
    Rule(
        "auth-unavailable",
        "site.forward_auth",
        "the authentication server failed, or its response was not usable",
    ),
    Rule("password", "site.access", "the basic authentication credentials are missing or wrong"),
    Rule("redirect", "site.redirect", "a redirect rule of the site matches the request"),
    Rule(
        "path-traversal",
        "site.rewrite",
        "a route, rewrite, redirect or authentication request would contain a `..` path segment",
    ),
    Rule(
        "peer-redirect",
        "sharing.public_url",
        "the object is large, so the client was redirected to the node that has it",
    ),
    Rule("https-redirect", "https.redirect", "the site redirects HTTP to HTTPS"),
    Rule(
        "not-encoded",
        "RFC 9112 section 3",
        "the URL contains characters that must be percent-encoded",
    ),
    Rule("preflight", "site.cors", "the node responded to a CORS preflight request"),
    Rule("signature-missing", "site.signed", "the URL has no signature"),
    Rule("signature-malformed", "site.signed", "the URL signature is malformed"),
    Rule("signature-expired", "site.signed", "the URL signature has expired"),
    Rule("signature-wrong", "site.signed", "the URL signature is invalid"),
    Rule("unknown-host", "site.hosts", "no site is configured for this host"),
    Rule(
        "loop",
        "RFC 8586 section 2",
        "forwarding loop: the request has already passed through this node",
    ),
    Rule(
        "object-api",
        _OWN_SOURCE,
        "the object API (/cache/) handled the request",
        guide="guides/caching/object-api.md",
    ),
    Rule(
        "readiness", _OWN_SOURCE, "a readiness check of the node", guide="guides/cluster/geodns.md"
    ),
    Rule(
        "acme-challenge",
        "RFC 8555 section 8.3",
        "an ACME HTTP-01 challenge from a certificate authority",
    ),
    Rule("purge", _OWN_SOURCE, "a PURGE request", guide="guides/caching/purging.md"),
    Rule("aborted", "RFC 9112", "the request ended before its response was complete"),
    Rule("bad-request", "RFC 9112", "the request is malformed, too large or too slow"),
    Rule("failure", "neurocache", "internal error; see the node's log"),
)
REASONS: Final = {
    rule.word: rule
    for rules in (_UNCACHEABLE, _CACHEABLE, _REUSE, _FORWARD, _FAILURE, _RESPONSE, _DENIAL)
    for rule in rules
}
_PEER: Final = re.compile(r"peer-(\d+)")
_UNKNOWN_SOURCE: Final = "neurocache"


def get_rule(code: str) -> Rule:
    """Return the explanation and source of a cache decision's reason code.

    An unknown code, such as an error code, yields a rule whose text is the code itself.
    """
    if peer := _PEER.fullmatch(code):
        return Rule(code, _OWN_SOURCE, f"fetched from node {peer[1]}")
    return REASONS.get(code) or Rule(code, _UNKNOWN_SOURCE, code.replace("_", " "))
