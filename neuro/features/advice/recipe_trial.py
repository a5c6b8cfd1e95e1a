"""A dry run of a site's rules: whether the engine would cache a response, also with a recipe."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING

from neuro.abi import calls
from neuro.abi.records import Response
from neuro.config.sites.recipe_detection import GENERAL_RECIPE
from neuro.config.sites.recipe_merge import expand_site
from neuro.config.sites.recipes import RECIPES
from neuro.edge.sites.cache_rules_hash import list_non_default_settings
from neuro.edge.sites.site_rules import SiteRules
from neuro.engine.cache.http_messages import CacheRequest
from neuro.engine.http.headers import Headers
from neuro.engine.internal_request_info import make_anonymous_request
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from neuro.abi.records import CachePolicy
    from neuro.config.sites.schema import SiteConfig
    from neuro.edge.sites.site import Site
    from neuro.features.advice.samples import Sample


class Trial:
    """A site's compiled rules, for anonymous requests at one point in time.

    Raises:
        ConfigError, OSError: A file that the rules refer to is gone.
    """

    def __init__(self, config: SiteConfig, policy: CachePolicy, now_s: int) -> None:
        self.config = config
        self._now_s = now_s
        self._rules = rules = SiteRules(config)
        self.policy = policy._replace(
            selecting_names=rules.selecting_names, handled_vary=rules.handled_vary
        )

    def with_recipe(self, recipe: str) -> Trial:
        """Return a trial of the same site with a recipe, which the site must not have yet."""
        written = list_non_default_settings(self.config)
        config = expand_site(replace(self.config, recipe=recipe), written)
        return Trial(config, self.policy, self._now_s)

    def with_rules(self, added: SiteConfig) -> Trial:
        """Return a trial of the same site with the keyed cookies and the TTL rules of `added`."""
        key = replace(self.config.key, cookies=self.config.key.cookies + added.key.cookies)
        config = replace(self.config, key=key, ttl=added.ttl + self.config.ttl)
        return Trial(config, self.policy, self._now_s)

    @cached_property
    def for_personal_forms(self) -> Trial:
        """The trial for pages with a form field that differs at each request."""
        ttl = tuple(rule for rule in self.config.ttl if not rule.published_only)
        return Trial(replace(self.config, ttl=ttl), self.policy, self._now_s)

    def bypasses(self, url: bytes) -> bool:
        """Whether a rule keeps a request from the cache."""
        decision = self._rules.table.evaluate(make_anonymous_request(url), ())
        return decision.response is not None or decision.bypasses_cache

    def would_cache(self, url: bytes, headers: Headers) -> bool:
        """Whether a response with status 200 and these headers would be stored, and be fresh."""
        if self.bypasses(url):
            return False
        info = make_anonymous_request(url)
        decision = self._rules.table.evaluate(info, ())
        request = CacheRequest(b"GET", info.key, Headers()).native
        response = Response(200, headers, None, self._now_s, self._now_s)
        path = info.target.partition(b"?")[0]
        return calls.would_cache(decision.evaluated, request, path, response, self.policy)


def may_add_recipe(config: SiteConfig) -> bool:
    """Whether a site gets a recipe offered. With `strip`, its TTL would share session pages."""
    return not config.recipe and config.cache.set_cookie != "strip"


def list_candidates(suggested: Iterable[str]) -> list[str]:
    """Return the recipes to try in order: those of the applications, and then the general one."""
    own = sorted(name for name in set(suggested) - {"", GENERAL_RECIPE} if RECIPES[name].purges)
    return [*own, GENERAL_RECIPE]


def try_recipes(site: Site, samples: Sequence[Sample], now_s: int) -> Sequence[Sample]:
    """Return the samples, with `Observation.recipe` set where it would help. This blocks.

    The application's own recipe is preferred, unless it would cache none of the pages.
    """
    suggested = [each.suggested_recipe for each in samples]
    if not may_add_recipe(site.rules.config) or not any(suggested):
        return samples
    tried = samples
    for name in list_candidates(suggested):
        try:
            trial = Trial(site.rules.config, site.policy, now_s).with_recipe(name)
        except ConfigError, OSError:
            return samples
        tried = [_try_sample(trial, name, sample) for sample in samples]
        if any(each.observation.recipe for each in tried if each.observation.kind == "pages"):
            break
    return tried


def _try_sample(trial: Trial, recipe: str, sample: Sample) -> Sample:
    seen = sample.observation
    if not sample.suggested_recipe:
        return sample
    host = trial.config.hosts[0].replace("*", "www")
    url = f"https://{host}{seen.path or seen.directory}".encode()
    if not trial.would_cache(url, Headers.from_bytes(sample.caching_headers)):
        return sample
    return sample._replace(observation=replace(seen, recipe=recipe))
