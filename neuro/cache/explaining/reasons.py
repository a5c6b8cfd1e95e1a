"""Every reason that a decision of the cache can have, as a rule with its source.

Owns the catalogue: the words stand in plans, in the access log and in `Cache-Status`, what they
mean stands here. Never decides. A word that is not here is a fault that a test finds.
"""

from __future__ import annotations

import re
from typing import Final

from neuro.http.caching.storability import RULES as STORABILITY
from neuro.http.caching.storability import Rule

_REUSE: Final = (
    Rule("fresh", "RFC 9111 section 4.2", "the stored response is fresh"),
    Rule("stale", "RFC 9111 section 4.2.4", "the stored response is stale, nothing allows that"),
    Rule("stale-while-revalidate", "RFC 5861 section 3", "stale, and renewed in the background"),
    Rule("stale-by-budget", "RFC 9111 section 4.2.4", "stale, and `outdated_max` bears the risk"),
    Rule("max-stale", "RFC 9111 section 5.2.1.2", "stale, and the client takes it"),
    Rule("request-no-cache", "RFC 9111 section 5.2.1.4", "the client wants it validated"),
    Rule("request-max-age", "RFC 9111 section 5.2.1.1", "the client wants a younger one"),
    Rule("request-min-fresh", "RFC 9111 section 5.2.1.3", "it expires too soon for the client"),
    Rule("only-if-cached", "RFC 9111 section 5.2.1.7", "the client wants no origin to be asked"),
)
_FORWARD: Final = (
    Rule("uri-miss", "RFC 9111 section 4", "nothing is stored for this key"),
    Rule("vary-miss", "RFC 9111 section 4.1", "what is stored was chosen by other fields"),
    Rule("partial", "RFC 9111 section 3.3", "only a part is stored, and not the one wanted"),
    Rule("bypass", "RFC 9111 section 3.5", "credentials, and what is stored is not for all"),
    Rule("request-body", "RFC 9110 section 9.3.1", "a body is not in the key"),
    Rule("origin-precondition", "RFC 9111 section 4.3.2", "a precondition only an origin knows"),
    Rule(
        "range-unusable", "RFC 9110 section 15.3.7.3", "the part fits nothing: the whole is asked"
    ),
    Rule("rule", "site.bypass", "a rule of the site lets the request pass the cache"),
    Rule("upgrade", "RFC 9110 section 7.8", "the client wants to speak WebSocket"),
    Rule(
        "tunnels-full",
        "edge.tunnels_max",
        "all WebSocket connections are taken, and nobody has more of them",
    ),
    Rule("refresh-ahead", "prediction", "it is renewed before it expires: it will be asked for"),
    Rule("prefetch", "prediction", "it is fetched before anybody asks for it"),
    Rule("post", "RFC 9110 section 9.3.3", "the answer to a POST represents its target"),
)
_FAILURE: Final = (
    Rule("origin-failed", "RFC 9111 section 4.2.4", "the origin gave no answer"),
    Rule("origin-timeout", "RFC 9110 section 15.6.5", "the origin did not answer in time"),
    Rule("must-revalidate", "RFC 9111 section 5.2.2.2", "the origin forbids a stale answer"),
    Rule("stale-if-error", "RFC 5861 section 4", "the origin fails, and allows it stale then"),
    Rule("disconnected", "RFC 9111 section 4.2.4", "no origin, and nothing forbids it stale"),
)
_RESPONSE: Final = (
    Rule("range-unrequested", "RFC 9110 section 15.3.7", "a part that nobody asked for"),
    Rule("range-malformed", "RFC 9110 section 14.4", "the part is at odds with itself"),
    Rule("range-redundant", "RFC 9111 section 3.4", "the whole is stored already"),
    Rule("client-precondition", "RFC 9110 section 13", "the origin answered the client's own"),
    Rule("head", "RFC 9111 section 4.3.5", "a HEAD confirmed what is stored"),
    Rule("head-mismatch", "RFC 9111 section 4.3.5", "a HEAD told of something else"),
    Rule("etag", "RFC 9111 section 4.3.4", "the 304 names the stored entity-tag"),
    Rule("etag-mismatch", "RFC 9111 section 4.3.4", "the 304 names another entity-tag"),
    Rule("last-modified", "RFC 9111 section 4.3.4", "the 304 names the stored Last-Modified"),
    Rule("last-modified-mismatch", "RFC 9111 section 4.3.4", "the 304 names another date"),
    Rule("sole-candidate", "RFC 9111 section 4.3.4", "the 304 can only mean what was asked about"),
    Rule(
        "unkeyed-header",
        "site.key; docs/development/decisions/0241",
        "the request had a field that is not known to be harmless and not in the key",
    ),
    Rule("vary-names", "site.cache.variants", "it varies by more fields than are followed"),
    Rule("vary-values", "site.cache.variants", "the selecting fields are too long"),
    Rule("content-type", "cache.check_content_type", "path and Content-Type do not agree"),
    Rule("too-large", "cache.object_bytes_max", "it is larger than what is stored"),
    Rule("live-stream", "NeuroCache", "it tells what happens now, to whoever listens"),
    Rule("slab-full", "node.cache_size", "the slab has no room now"),
    Rule(
        "incomplete",
        "RFC 9111 section 3.3; RFC 9530",
        "it ended early, had another digest than stated, or was purged while it came",
    ),
    Rule(
        "too-many-fills",
        "docs/development/internals/caching.md",
        "as many responses are being stored as may be",
    ),
    Rule("no-freshness-no-validator", "RFC 9111 section 4.2.2", "it could never be reused"),
    Rule(
        "cookie-without-freshness",
        "docs/development/decisions/0011",
        "a cookie, and no stated lifetime",
    ),
)
_DENIAL: Final = (
    Rule("access", "site.access", "the client's network is not let in"),
    Rule("rate-limited", "site.limits", "the client asks too much"),
    Rule("client-denied", "site.client", "a rule refuses the client by its name or network"),
    Rule("client-throttled", "site.client", "a rule slows the client down by its name or network"),
    Rule("password", "site.access", "the site's password is missing or wrong"),
    Rule("overload-queued", "site.overload", "the origin suffers: the request stood in its line"),
    Rule(
        "overload-waiting-page",
        "site.overload",
        "the origin suffers: the visitor is told to come back",
    ),
    Rule("overload-shed", "site.overload", "the origin suffers, and had no place in time"),
    Rule("redirect", "site.redirect", "a rule of the site redirects"),
    Rule("path-traversal", "site.rewrite", "a rewrite or redirect would get a `..` segment"),
    Rule("https-redirect", "https.redirect", "the site is for https"),
    Rule("not-encoded", "RFC 9112 section 3", "the URL has letters that must be encoded in it"),
    Rule("preflight", "site.cors", "a CORS preflight is answered here"),
    Rule("signature-missing", "site.signed", "the URL has no signature"),
    Rule("signature-malformed", "site.signed", "the signature cannot be read"),
    Rule("signature-expired", "site.signed", "the signature has expired"),
    Rule("signature-wrong", "site.signed", "the signature does not hold"),
    Rule("unknown-host", "docs/development/decisions/0010", "no site has this host"),
    Rule("loop", "RFC 8586 section 2", "the request has passed this node before"),
    Rule("object-api", "docs/development/decisions/0021", "the object API below /cache/"),
    Rule(
        "readiness",
        "docs/guides/cluster/geodns.md",
        "a health check asks whether the node is ready",
    ),
    Rule("acme-challenge", "RFC 8555 section 8.3", "an authority looks whether a name is ours"),
    Rule("purge", "docs/development/decisions/0059", "a request with the method PURGE"),
    Rule("bad-request", "RFC 9112", "the request is malformed, too large or too slow"),
    Rule("failure", "neurocache", "the node failed on this request; see its log"),
)
REASONS: Final = STORABILITY | {
    rule.word: rule for rule in (*_REUSE, *_FORWARD, *_FAILURE, *_RESPONSE, *_DENIAL)
}
_PEER: Final = re.compile(r"peer-(\d+)")
_UNKNOWN_SOURCE: Final = "neurocache"


def rule_of(word: str) -> Rule:
    """The rule of a reason; for the code of an error, which is no rule, the word itself."""
    if peer := _PEER.fullmatch(word):
        return Rule(word, "docs/development/decisions/0110", f"it came from node {peer[1]}")
    return REASONS.get(word) or Rule(word, _UNKNOWN_SOURCE, word.replace("_", " "))
