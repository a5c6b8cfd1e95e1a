"""A dry run of a recipe: whether the engine's rules would then cache the sampled responses."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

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
    from collections.abc import Sequence

    from neuro.edge.sites.site import Site
    from neuro.features.advice.samples import Sample


def try_recipes(site: Site, samples: Sequence[Sample], now_s: int) -> Sequence[Sample]:
    """Return the samples, with `Observation.recipe` set where it would help. This blocks.

    The application's own recipe is preferred, unless it would cache none of the pages.
    """
    config = site.rules.config
    suggested = sorted({each.suggested_recipe for each in samples} - {""})
    # With `strip`, a TTL would also share the pages that start a session.
    if config.recipe or config.cache.set_cookie == "strip" or not suggested:
        return samples
    own = [name for name in suggested if name != GENERAL_RECIPE and RECIPES[name].purges]
    for name in (*own, GENERAL_RECIPE):
        try:
            trial = _Trial(site, name, now_s)
        except (ConfigError, OSError):  # A file that the site's rules refer to is gone.
            break
        tried = [trial.run(sample) for sample in samples]
        if name == GENERAL_RECIPE or any(
            each.observation.recipe for each in tried if each.observation.kind == "pages"
        ):
            return tried
    return samples


class _Trial:
    """A site's rules together with those of a recipe."""

    def __init__(self, site: Site, recipe: str, now_s: int) -> None:
        config, self._recipe, self._now_s = site.rules.config, recipe, now_s
        written = list_non_default_settings(config)
        self._rules = rules = SiteRules(expand_site(replace(config, recipe=recipe), written))
        self._policy = replace(
            site.policy, selecting_names=rules.selecting_names, handled_vary=rules.handled_vary
        )

    def run(self, sample: Sample) -> Sample:
        seen = sample.observation
        if not sample.suggested_recipe:
            return sample
        host = self._rules.hosts[0].replace("*", "www")
        info = make_anonymous_request(f"https://{host}{seen.path or seen.directory}".encode())
        decision = self._rules.table.evaluate(info, ())
        if decision.response is not None or decision.bypasses_cache:
            return sample
        request = CacheRequest(b"GET", info.key, Headers()).native
        headers = Headers.from_bytes(sample.caching_headers)
        response = (200, headers, None, self._now_s, self._now_s)
        if not decision.call("would_cache", request, info.target, response, self._policy.native):
            return sample
        return sample._replace(observation=replace(seen, recipe=self._recipe))
