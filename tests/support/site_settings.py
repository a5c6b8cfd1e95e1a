"""Builds a site's effective settings without a complete configuration."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from neuro.abi.records import CacheOptions, CachePolicy
from neuro.config.sections.cache import CacheConfig
from neuro.config.sites.schema import SiteConfig
from neuro.engine.http.proxying import IMPLICIT_VARY_NAMES
from neuro.engine.settings import SiteSettings
from neuro.engine.site_options import read_site_options

if TYPE_CHECKING:
    from neuro.abi.records import SiteOptions
    from neuro.engine.settings import OriginSettings, OriginsSettings

NODE_CACHE = CacheConfig(object_bytes_max=100 << 20)


def make_site_options(rules: SiteConfig | None = None, **cache: Any) -> SiteOptions:
    """Return a site's options with other values for `CacheOptions`. Slicing is off by default."""
    options = read_site_options(rules or SiteConfig(), NODE_CACHE)
    values: dict[str, Any] = {"slice_bytes": 0, **cache}
    return options._replace(cache=options.cache._replace(**values))


def make_site_settings(origins: OriginsSettings | OriginSettings, **values: Any) -> SiteSettings:
    """Build a site. `values` are fields of `SiteSettings` or of `CacheOptions`."""
    cache = {name: values.pop(name) for name in CacheOptions._fields if name in values}
    return SiteSettings(origins, make_site_options(values.get("rules"), **cache), **values)


def make_cache_policy(**values: Any) -> CachePolicy:
    """Build a policy. `values` are fields of `CachePolicy` or of `CacheOptions`."""
    cache = {name: values.pop(name) for name in CacheOptions._fields if name in values}
    values.setdefault("implicit_vary_names", IMPLICIT_VARY_NAMES)
    return CachePolicy(make_site_options(**cache), **values)
