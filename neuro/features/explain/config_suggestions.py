"""Configuration suggestions that would raise the hit ratio of a URL.

Each suggestion states the condition under which it is safe. None overrides a response that the
origin marks as private: that must be fixed at the origin.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final

from neuro.engine.http.caching import RULE_FIELD, response_directives
from neuro.telemetry.miss_causes import Suggestion, suggest_for_causes

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.engine.cache.http_messages import StoredResponse

_NO_LIFETIME: Final = ("no-explicit-freshness", "no-freshness-no-validator")
_USUAL_STATUS: Final = 200
_DENIALS: Final = (401, 403)
_ERRORS_FROM: Final = 500
_SHARING_ADVICE: Final = {
    "unpublished": "If the page is public, add it to the sitemap, or let the origin set a TTL",
    "personal-form": "If visitors may share the field, add its name to `key.ignored_fields`",
    "consent-cookie": "If the page depends on the cookie, add that to `key.cookies`",
    "copy-refused": "If the page is public, let the origin's firewall accept `192.88.99.0/24`",
}
_ADVICE: Final = {
    ("uri-miss", "partial", "slice", "head-miss", "client-headers"): "A first request is always a "
    "miss. If these repeat, remove unused query parameters in `[site.key]`, or raise "
    "`node.cache_size`",
    ("stale",): "Raise `ttl` or set `stale_while_revalidate` in a `[[site.ttl]]` rule",
    ("private", "no-store"): "If the response is the same for all users, change the origin's "
    "`Cache-Control` header",
    ("csp-nonce",): "If the page is the same for all users, allow its scripts by hashes instead of "
    "a nonce",
    ("set-cookie",): "Make the origin set this cookie only on the pages that need it",
    ("vary-miss", "vary-names", "vary-values", "vary-star"): "Make the origin list fewer headers "
    "in `Vary`",
    ("rule",): "If this is not intended, narrow the conditions of the rule",
    ("too-large",): "Raise `cache.object_bytes_max`",
    ("slab-full", "not-admitted"): "Raise `node.cache_size`",
    ("content-type",): "Make the origin send the `Content-Type` of the file extension",
    ("method", "request-body", "upgrade", "live-stream", "auth-denied"): "None: such responses "
    "are never cached",
    ("peer",): "None: another node has supplied the response",
}
"""Fixes for the reasons that have no setting to suggest."""


def suggest_for_miss(path: str, reason: str, causes: Sequence[str], status: int) -> Suggestion:
    """Return the fix for misses with this reason. It has no lines if it is not a site setting."""
    advice = (text for reasons, text in _ADVICE.items() if reason in reasons)
    return (
        (suggest_for_causes(path, reason, causes) if causes else None)
        or suggest_for_uncacheable(path, reason, status)
        or Suggestion(next(advice, "Run `neurocache ctl explain` with the URL for details"), [])
    )


def suggest_for_uncacheable(path: str, reason: str, status: int) -> Suggestion | None:
    """Suggest what would make an uncacheable URL cacheable, such as a TTL rule.

    `reason` and `status` describe the last response that was not stored. Returns None if
    nothing would help.
    """
    if reason in _NO_LIFETIME and status < _ERRORS_FROM and status not in _DENIALS:
        return _suggest_ttl(path, status)
    return Suggestion(_SHARING_ADVICE[reason], []) if reason in _SHARING_ADVICE else None


def suggest_for_stored(path: str, stored: StoredResponse) -> Suggestion | None:
    """Suggest a TTL rule for a cached URL whose clients still wait for revalidation.

    Returns None if no rule would help.
    """
    if RULE_FIELD in stored.meta.freshness_source:
        return None  # A second rule would never match.
    lifetime_s = stored.expires_s - stored.born_s
    if lifetime_s <= 0:
        return None if stored.stale_while_revalidate_s else _suggest_ttl(path, stored.status)
    directives = response_directives(stored.fields)
    wanted_s = directives.seconds(b"stale-while-revalidate")
    is_strict = b"must-revalidate" in directives or b"proxy-revalidate" in directives
    if not wanted_s or is_strict or stored.meta.may_serve_stale:
        return None
    lines = [*_begin_rule(path, stored.status), f'ttl = "{lifetime_s}s"']
    lines.append(f'stale_while_revalidate = "{wanted_s}s"')
    return Suggestion(
        "`s-maxage` forbids serving the response stale. If clients should not wait for "
        "revalidation",
        lines,
    )


def _suggest_ttl(path: str, status: int) -> Suggestion:
    lines = [*_begin_rule(path, status), 'ttl = "5m"', 'mode = "override"']
    condition = (
        "If the origin cannot set a TTL, the URL performs no action, and its response is the same "
        "for all anonymous users and may be up to 5 minutes old"
    )
    return Suggestion(condition, lines)


def _begin_rule(path: str, status: int) -> list[str]:
    lines = ["[[site.ttl]]", f"path = {json.dumps([path])}"]
    return lines if status == _USUAL_STATUS else [*lines, f"status = [{status}]"]
