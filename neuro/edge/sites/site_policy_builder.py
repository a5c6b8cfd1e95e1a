"""Translation of a site's settings and profile into its compiled rules and cache policy.

The default `strict` profile stores less than the standards allow in cases that have caused leaks or
cache poisoning elsewhere. The `permissive` profile trusts the origin wherever a standard or common
practice allows it. See docs/development/decisions/0050-profiles.md.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.config.sites.schema import DEFAULT_HOST, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.edge.sites.site_rules import SiteRules
from neuro.engine.cache import SharedCachePolicy
from neuro.engine.http.caching import RULE_FIELD, HeuristicRule
from neuro.engine.http.proxying import IMPLICIT_VARY_GROUPS

if TYPE_CHECKING:
    from neuro.engine.settings import SiteSettings

PERMISSIVE: Final = "permissive"


def make_rules(site: SiteSettings) -> SiteRules:
    """Compile a site's settings into the rules that are applied to its requests.

    Raises:
        ConfigError, OSError: A file that the rules refer to is no longer usable.
    """
    config = site.rules
    if config is None:
        hosts = site.hosts or (DEFAULT_HOST,)
        origins = tuple(OriginEntry(origin.url) for origin in site.list_origins())
        config = SiteConfig(hosts=hosts, origins=origins)
    return SiteRules(
        config,
        obeys_directives=not site.ignore_request_cache_control,
        has_default_ttl=site.default_ttl_s > 0 or site.negative_ttl_s > 0,
        redirects_to_https=site.redirects_to_https,
        hsts_s=site.hsts_s,
    )


def make_policy(site: SiteSettings, rules: SiteRules) -> SharedCachePolicy:
    """Build a site's cache policy from its settings, profile and compiled rules."""
    cache = rules.config.cache
    is_permissive = site.profile == PERMISSIVE
    heuristic = HeuristicRule(site.heuristic_percent, site.heuristic_max_s)
    return SharedCachePolicy(
        default_ttl_s=site.default_ttl_s,
        negative_ttl_s=site.negative_ttl_s,
        heuristic=heuristic if site.heuristic_percent else None,
        object_bytes_max=site.object_bytes_max,
        slice_bytes=site.slice_bytes,
        respects_request_directives=not site.ignore_request_cache_control,
        stale_when_disconnected_s=site.stale_when_disconnected_s,
        rejects_deceptive_types=site.checks_content_type,
        stores_set_cookie=cache.set_cookie == "store" if cache.set_cookie else is_permissive,
        stores_bad_request=is_permissive,
        revalidates_on_other_etag=is_permissive,
        combines_without_validator=is_permissive,
        variants_max=cache.variants_max,
        selecting_names=rules.selecting_names,
        handled_vary=rules.handled_vary,
        implicit_vary_names=frozenset(
            name for group in rules.vary_names for name in IMPLICIT_VARY_GROUPS[group]
        ),
        rules_digest=digest_rules(site, rules.config),
        targets=(RULE_FIELD, *SharedCachePolicy().targets),
    )
