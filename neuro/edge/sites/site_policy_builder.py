"""Translation of a site's settings and profile into its compiled rules and cache policy.

The default `strict` profile stores less than the standards allow in cases that have caused leaks or
cache poisoning elsewhere. The `permissive` profile trusts the origin wherever a standard or common
practice allows it. See docs/development/decisions/0050-profiles.md.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.abi.records import CachePolicy, Profile
from neuro.config.sites.schema import DEFAULT_HOST, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.edge.sites.site_rules import SiteRules
from neuro.engine.http.caching import DEFAULT_TARGETS, RULE_FIELD
from neuro.engine.http.proxying import IMPLICIT_VARY_GROUPS

if TYPE_CHECKING:
    from neuro.engine.settings import SiteSettings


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
    cache = site.options.cache
    return SiteRules(
        config,
        obeys_directives=cache.request_directives,
        has_default_ttl=cache.default_ttl_s > 0 or cache.negative_ttl_s > 0,
        redirects_to_https=site.redirects_to_https,
        hsts_s=site.hsts_s,
    )


def make_policy(site: SiteSettings, rules: SiteRules) -> CachePolicy:
    """Build a site's cache policy from its settings, profile and compiled rules."""
    set_cookie = rules.config.cache.set_cookie
    is_permissive = site.options.cache.profile is Profile.PERMISSIVE
    return CachePolicy(
        options=site.options,
        stores_set_cookie=set_cookie == "store" if set_cookie else is_permissive,
        selecting_names=rules.selecting_names,
        handled_vary=sorted(rules.handled_vary),
        implicit_vary_names=sorted(
            name for group in rules.vary_names for name in IMPLICIT_VARY_GROUPS[group]
        ),
        targets=(RULE_FIELD, *DEFAULT_TARGETS),
    )
