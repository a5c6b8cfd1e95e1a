"""TTL rules of a site, which set the freshness lifetime of responses by path and status.

A rule is translated into an internal targeted header, which neuro.http evaluates like
CDN-Cache-Control (RFC 9213) but with higher precedence. There is therefore only one implementation
of freshness. The header never leaves the node: it is removed from origin responses, and is not
stored. A rule's stale windows use a second header, because they also apply when the origin's TTL is
kept.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.cache.cookie_sharing_rules import FOR_ALL, GRACE_FIELD, RULE_FIELD
from neuro.config.sites.rules import TtlRule
from neuro.http.caching.cache_control import DEFAULT_TARGETS, Directives, response_directives
from neuro.http.caching.cache_deception import is_deceptive
from neuro.http.caching.freshness import WINDOWS, explicit_lifetime_s
from neuro.http.methods_and_statuses import CONTENT_STATUSES, HEURISTIC_STATUSES
from neuro.rules.matchers import PathSet, is_status, path_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.cache import StoredResponse
    from neuro.http.headers import Headers

_S: Final = 1_000
_KEPT: Final = (b"public", b"must-revalidate", b"proxy-revalidate", b"must-understand")


class _Rule:
    def __init__(self, config: TtlRule) -> None:
        self.config = config
        self.paths = PathSet(config.path)
        windows = zip(
            WINDOWS, (config.stale_while_revalidate_ms, config.stale_if_error_ms), strict=True
        )
        self.grace = b", ".join(
            b"%b=%d" % (name, given_ms // _S) for name, given_ms in windows if given_ms is not None
        )

    def is_for(self, path: bytes, normal: bytes, status: int, content_type: bytes | None) -> bool:
        config = self.config
        statuses = config.status
        implied = HEURISTIC_STATUSES if config.mode == "cap" else CONTENT_STATUSES
        has_status = is_status(statuses, status) if statuses else status in implied
        if not has_status:
            return False
        if config.mode == "cap":
            return self.paths.guards(path, normal)
        if not self.paths.covers(path, normal):
            return False
        return not config.check_content_type or not is_deceptive(path, content_type)


class TtlRules:
    """The rules of one site; the first that is for a response speaks."""

    def __init__(self, configs: Iterable[TtlRule]) -> None:
        self._rules = [_Rule(config) for config in configs]
        # A rule without `status` never extends the TTL of an error, but it may shorten it.
        self._error_caps = [
            _Rule(TtlRule(path=rule.config.path, ttl_ms=rule.config.ttl_ms, mode="cap"))
            for rule in self._rules
            if not rule.config.status and rule.config.mode in ("override", "force")
        ]

    def __bool__(self) -> bool:
        return bool(self._rules)

    def name_matches(self, path: bytes, normal: bytes, stored: StoredResponse | None) -> list[str]:
        """The rules for this path, each with what kept it from speaking of what is stored."""
        named = []
        has_spoken = False
        for rule in self._rules:
            if not rule.paths.guards(path, normal):
                continue
            name = f"ttl {rule.config.mode} {' '.join(p.text for p in rule.paths.patterns) or '*'}"
            reason = "no response is cached"
            if stored is not None:
                content_type = stored.fields.get(b"content-type")
                is_for = rule.is_for(path, normal, stored.status, content_type)
                is_ours = RULE_FIELD.decode("ascii") in stored.meta.freshness_source
                has_grace = bool(rule.grace) and stored.meta.may_serve_stale
                reason = (
                    "" if is_ours or has_grace else "the origin's caching headers take precedence"
                )
                reason = "an earlier rule matches this response" if has_spoken else reason
                reason = reason if is_for else "the rule does not match this response"
                has_spoken = has_spoken or is_for
                name += "" if reason or is_ours else " (only its stale windows apply)"
            named.append(f"{name} (not applied: {reason})" if reason else name)
        return named

    def is_forced(self, path: bytes, normal: bytes, status: int, fields: Headers) -> bool:
        """Whether a rule with `mode = "force"` declares the response the same for all clients."""
        rule = self._find(path, normal, status, fields.get(b"content-type"))
        return rule is not None and rule.config.mode == "force"

    def _find(
        self, path: bytes, normal: bytes, status: int, content_type: bytes | None
    ) -> _Rule | None:
        rules = self._rules if status in CONTENT_STATUSES else self._rules + self._error_caps
        return next((r for r in rules if r.is_for(path, normal, status, content_type)), None)

    def apply(
        self,
        target: bytes,
        normal: bytes,
        status: int,
        fields: Headers,
        now_s: int,
        *,
        stored: Headers | None = None,
    ) -> Headers:
        """The response's fields with the rule's field, if a rule has something to say.

        Args:
            status: of the response; of the stored one where `fields` come with a 304.
            stored: the fields that a 304 will update; what they say still counts.
        """
        if not self._rules:
            return fields
        path = path_of(target)
        basis = fields if stored is None else _merged(stored, fields)
        rule = self._find(path, normal, status, basis.get(b"content-type"))
        if rule is None:
            return fields
        value = _speak(rule.config, basis, now_s)
        fields = fields.append(GRACE_FIELD, rule.grace) if rule.grace else fields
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
    value = _render(own, directives, b"max-age", explicit[0])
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
    if rule.mode == "cap" and (explicit is None or explicit[0] <= ttl_s):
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
