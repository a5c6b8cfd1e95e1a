"""TTL rules of a site, which set the freshness lifetime of responses by path and status.

A rule is translated into an internal targeted header, which neuro.http evaluates like
CDN-Cache-Control (RFC 9213) but with higher precedence. There is therefore only one implementation
of freshness. The header never leaves the node: it is removed from origin responses, and is not
stored. A rule's stale windows use a second header, because they also apply when the origin's TTL is
kept.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from neuro.cache.cookie_sharing_rules import FOR_ALL, GRACE_FIELD, RULE_FIELD
from neuro.http.caching.cache_control import DEFAULT_TARGETS, Directives, response_directives
from neuro.http.caching.cache_deception import is_deceptive
from neuro.http.caching.freshness import WINDOWS, explicit_lifetime_s

if TYPE_CHECKING:
    from neuro.cache import StoredResponse
    from neuro.config.sites.rules import TtlRule
    from neuro.http.headers import Headers
    from neuro.rules.rule_table import Decision

_S: Final = 1_000
_KEPT: Final = (b"public", b"must-revalidate", b"proxy-revalidate", b"must-understand")


def _find_rule(decision: Decision, path: bytes, status: int, fields: Headers) -> TtlRule | None:
    """Return the first TTL rule that applies to a response."""
    content_type = fields.get(b"content-type")
    for row in decision.find("ttl", status, content_type):
        rule = cast("TtlRule", row.conditions)
        if (
            rule.mode == "cap"
            or not rule.check_content_type
            or not is_deceptive(path, content_type)
        ):
            return rule
    return None


def _render_grace(rule: TtlRule) -> bytes:
    windows = zip(WINDOWS, (rule.stale_while_revalidate_ms, rule.stale_if_error_ms), strict=True)
    return b", ".join(b"%b=%d" % (name, ms // _S) for name, ms in windows if ms is not None)


def describe_outcome(decision: Decision, path: bytes, index: int, stored: StoredResponse) -> str:
    """Say whether the TTL rule at `index`, which matches the request, set the TTL of `stored`."""
    rule = _find_rule(decision, path, stored.status, stored.fields)
    rows = list(decision.find("ttl", stored.status, stored.fields.get(b"content-type")))
    applied = next((row.index for row in rows if row.conditions is rule), None)
    if rule is None or applied != index:
        is_later = applied is not None and applied < index and any(r.index == index for r in rows)
        other = "an earlier rule matches" if is_later else "the rule does not match"
        return f"not applied: {other} this response"
    if RULE_FIELD.decode("ascii") in stored.meta.freshness_source:
        return "applies to the stored response"
    if _render_grace(rule) and stored.meta.may_serve_stale:
        return "only its stale windows apply"
    return "not applied: the origin's caching headers take precedence"


def is_forced(decision: Decision, path: bytes, status: int, fields: Headers) -> bool:
    """Whether a rule with `mode = "force"` declares the response the same for all clients."""
    rule = _find_rule(decision, path, status, fields)
    return rule is not None and rule.mode == "force"


def apply_ttl_rules(
    decision: Decision,
    path: bytes,
    status: int,
    fields: Headers,
    now_s: int,
    *,
    stored: Headers | None = None,
) -> Headers:
    """Return the response's headers with the internal headers of the TTL rule that applies.

    Args:
        status: Of the response; of the stored one if `fields` come with a 304.
        stored: The headers that a 304 will update, which still count.
    """
    basis = fields if stored is None else _merged(stored, fields)
    rule = _find_rule(decision, path, status, basis)
    if rule is None:
        return fields
    value, grace = _speak(rule, basis, now_s), _render_grace(rule)
    fields = fields.append(GRACE_FIELD, grace) if grace else fields
    return fields if value is None else fields.append(RULE_FIELD, value)


def evaluate_edit(evaluated: Headers, told: Headers, now_s: int) -> Headers:
    """A response in which an operator has edited the lifetime, as the cache is to judge it.

    What he states is his word and not the origin's, like that of a rule that overrides: what the
    origin means for one user, or forbids to store, stays so.

    Args:
        evaluated: after edits and rules.
        told: as the origin said it.
    """
    if FOR_ALL in (evaluated.get(RULE_FIELD) or b""):
        return evaluated
    own = response_directives(told)
    if _forbids(own):
        return evaluated.without(RULE_FIELD).append(RULE_FIELD, b"no-store")
    directives = response_directives(evaluated, (RULE_FIELD, *DEFAULT_TARGETS))
    explicit = explicit_lifetime_s(evaluated, directives, now_s)
    if explicit is None:
        return evaluated
    value = _render(own, directives, b"max-age", explicit)
    return evaluated.without(RULE_FIELD).append(RULE_FIELD, value)


def _forbids(directives: Directives) -> bool:
    """Whether the origin wants nobody to have a response but the one who asked."""
    is_secret = b"no-store" in directives and b"must-understand" not in directives
    return is_secret or directives.is_unqualified(b"private")


def _merged(stored: Headers, update: Headers) -> Headers:
    return stored.without(*update.names()).extend(update)


def _speak(rule: TtlRule, fields: Headers, now_s: int) -> bytes | None:
    """The value of the rule's field, or None where the origin's own word stands."""
    ttl_s = rule.ttl_ms // _S
    directives = response_directives(fields)
    if rule.mode == "force":
        return _render(Directives(), Directives(), b"max-age", ttl_s) + b", " + FOR_ALL
    if _forbids(directives):
        return None
    # It says for how long, not for whom: for no time at all.
    if directives.is_unqualified(b"no-cache") and rule.mode != "override":
        return None
    explicit = explicit_lifetime_s(fields, directives, now_s)
    if rule.mode == "default" and explicit is not None:
        return None
    if rule.mode == "cap" and (explicit is None or explicit <= ttl_s):
        return None
    name = b"s-maxage" if b"s-maxage" in directives else b"max-age"
    value = _render(directives, directives, name, ttl_s)
    return value + b", " + FOR_ALL if rule.mode == "cap" else value


def _render(directives: Directives, windows: Directives, name: bytes, ttl_s: int) -> bytes:
    """As a structured dictionary, with what the first restrict and the grace that the second give.

    Source: RFC 9213 section 2.1.
    """
    parts = [b"%b=%d" % (name, ttl_s)]
    parts += [kept for kept in _KEPT if kept in directives]
    for listing in (b"no-cache", b"private"):
        names = directives.named_fields(listing)
        if names:
            parts.append(b'%b="%b"' % (listing, b", ".join(sorted(names))))
    for window in WINDOWS:
        if seconds := windows.seconds(window):
            parts.append(b"%b=%d" % (window, seconds))
    return b", ".join(parts)
