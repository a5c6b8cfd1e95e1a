"""A site's compiled rules.

The rules are implemented in zig/src/rules. This module compiles their settings, and evaluates them
for `ctl explain`, rollouts and prefetching.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.abi import calls
from neuro.abi.constants import ImplicitVaryFlag, SiteFlag
from neuro.abi.records import ApplicationTags, OriginRuleSettings, SetCookieMode
from neuro.config.sites.conditions import find_geo_conditions
from neuro.config.value_types import directory_of
from neuro.edge.sites.application_tags import make_all_tag, make_overflow_tag
from neuro.edge.sites.compiler import Tag, compile_rules
from neuro.edge.sites.rule_table import (
    Decision,
    RuleTable,
    list_selecting_names,
    make_key_rules,
)
from neuro.engine.http.proxying import (
    IMPLICIT_VARY_GROUPS,
    IgnoredCookies,
    NamePatterns,
    list_consent_cookies,
)
from neuro.engine.internal_request_info import RequestInfo

if TYPE_CHECKING:
    from neuro.config.sites.origins import OriginsConfig
    from neuro.config.sites.schema import SiteConfig
    from neuro.engine.internal_request_info import AnyRequest

_NO_IMPLICIT_VARY: Final = {
    b"accept": ImplicitVaryFlag.ANY_ACCEPT,
    b"content-type": ImplicitVaryFlag.ANY_TYPE,
    b"x-requested-with": ImplicitVaryFlag.ANY_SCRIPT,
    b"sec-purpose": ImplicitVaryFlag.ANY_PURPOSE,
}
_LOGIN_TEST_COOKIE: Final = "wordpress_test_cookie"
"""It is ignored, but WordPress rejects a login unless the form's page has set it."""


class SiteRules:
    """A site's compiled rules, and the properties that follow from them."""

    def __init__(
        self,
        config: SiteConfig,
        *,
        obeys_directives: bool = False,
        has_default_ttl: bool = False,
        redirects_to_https: bool = False,
        hsts_s: int = 0,
    ) -> None:
        """Compile the rules.

        Args:
            obeys_directives: Whether the `Cache-Control` of requests counts.
            has_default_ttl: Whether the site sets or inherits `default_ttl` or `negative_ttl`.

        Raises:
            ConfigError, OSError: A file that a rule refers to is no longer usable.
        """
        self.config = config
        self.title = config.title
        self.hosts = config.hosts
        self.x_cache = config.x_cache
        self.is_https_shared = redirects_to_https and not config.key.scheme
        """Whether clients use only HTTPS, although the keys that they share start with `http`."""
        self.geo_conditions = find_geo_conditions(config)
        self.selecting_names = list_selecting_names(config)
        cors = config.cors
        self._owns_cors = bool(cors.origins) and not (cors.when or cors.unless)
        handled = {b"cookie": config.key.cookies, b"user-agent": config.key.device}
        handled[b"origin"] = self._owns_cors
        self.handled_vary = frozenset(name for name, is_so in handled.items() if is_so)
        """Names in an origin's `Vary` that the key settings or the CORS rules stand in for."""
        self._classify_request_headers()
        flags = {
            SiteFlag.X_CACHE: self.x_cache,
            SiteFlag.RESPECTS_DIRECTIVES: obeys_directives,
            SiteFlag.REDIRECTS_DOWNLOADS: config.redirect_downloads,
            SiteFlag.SPECULATION_RULES: config.sends_speculation_rules,
            SiteFlag.PRERENDERS: config.predictive_delivery == "prerender",
            **{flag: name not in self.vary_names for name, flag in _NO_IMPLICIT_VARY.items()},
        }
        self.table = RuleTable(
            compile_rules(config, redirects_to_https=redirects_to_https, hsts_s=hsts_s),
            key=make_key_rules(config),
            flags=sum(flag for flag, is_set in flags.items() if is_set),
            codings=[coding.encode("ascii") for coding in config.compression.effective_encodings],
            origin=self._make_origin_settings(has_default_ttl=has_default_ttl),
            ignored_cookies=self.ignored_cookies.patterns,
        )

    def _classify_request_headers(self) -> None:
        """Determine which request headers and cookies can influence the origin's response."""
        config = self.config
        everywhere = [rule for rule in config.request_headers if rule.is_unconditional]
        removed = NamePatterns(name.lower() for rule in everywhere for name in rule.remove)
        self.edited_patterns = [
            name.lower()
            for rule in config.request_headers
            for name in (*rule.remove, *dict(rule.set), *["cookie"] * bool(rule.remove_cookies))
        ]
        ignored = NamePatterns(name.lower() for name in config.key.ignored_headers)
        self.vary_names = [
            group
            for group, members in IMPLICIT_VARY_GROUPS.items()
            if group not in ignored and not all(name in removed for name in members)
        ]
        """The groups of request headers that implicit Vary applies to."""
        # A cookie in the key selects its own variant, so it does not make a request personal.
        names = [*config.key.cookies, *config.key.ignored_cookies]
        covering = (rule for rule in config.request_headers if rule.covers_cacheable_requests)
        self._required_cookies = [name for rule in covering for name in rule.remove_cookies]
        names += self._required_cookies
        if b"cookie" in removed or "*" in names:
            names = self._required_cookies = ["*"]
        self.ignored_cookies = IgnoredCookies(name.encode("ascii") for name in names)

    def _make_origin_settings(self, *, has_default_ttl: bool) -> OriginRuleSettings:
        config, key, purge = self.config, self.config.key, self.config.purge
        app = b"x-requested-with"
        routes = list(enumerate((config, *config.route)))
        shares_published = any(rule.published_only for rule in config.ttl)
        configured_cookies = (*key.cookies, *key.ignored_cookies, *self._required_cookies)
        verifies_consent = shares_published and "*" not in configured_cookies
        return OriginRuleSettings(
            ignored_headers=[name.lower() for name in key.ignored_headers],
            shares_apps=app in self.vary_names and app not in self.selecting_names,
            has_signed_urls=bool(config.signed.key),
            bucket_routes=[index for index, each in routes if each.bucket.is_enabled],
            file_routes=[index for index, each in routes if _serves_files(each)],
            has_default_ttl=has_default_ttl,
            shares_published=shares_published,
            ignored_fields=key.ignored_fields,
            consent_cookies=list_consent_cookies(configured_cookies) if verifies_consent else None,
            removes_only_tracking=key.removes_only_tracking and not config.signed.key,
            set_cookie=SetCookieMode(config.cache.set_cookie or "no-store"),
            required_cookies=[*self._required_cookies, _LOGIN_TEST_COOKIE],
            owns_cors=self._owns_cors,
            added_vary=[
                *key.headers,
                *["Cookie"] * bool(key.cookies),
                *["User-Agent"] * key.device,
            ],
            compressed_types=list(config.compression.types),
            compressed_bytes_min=config.compression.bytes_min,
            tags=ApplicationTags(
                (purge.tag_header or "").lower(),
                make_all_tag(purge.request_header_name),
                make_overflow_tag(purge.request_header_name),
            ),
        )

    def decide(self, info: AnyRequest) -> Decision:
        """Return the decision for a request that has been admitted, computing it only once."""
        known = info.decision
        if isinstance(known, Decision) and known.table is self.table:
            return known
        skip = Tag.ACCESS | Tag.CLIENT_SPECIFIC if isinstance(info, RequestInfo) else Tag.ACCESS
        decision = info.decision = self.table.evaluate(
            info, getattr(info, "headers", ()), skip=skip
        )
        return decision

    def find_route(self, info: AnyRequest) -> int:
        """Return which origins serve a request, as an index into the site's `origin_sets`."""
        return calls.route_index(self.decide(info).evaluated) if self.config.route else 0

    def origin_target(self, info: AnyRequest, *, is_cached: bool) -> bytes:
        """Return the target of the origin request. If it is cached, its query is the key's."""
        rules = self.decide(info).evaluated
        return calls.origin_target(rules, info.target, info.key, info.authority, is_cached)


def _serves_files(route: OriginsConfig) -> bool:
    """Whether a site's or a route's origins are a bucket or directories."""
    is_directory = [bool(directory_of(origin.url)) for origin in route.origins]
    return route.bucket.is_enabled or (bool(is_directory) and all(is_directory))
