"""Hash of the site rules that affect cached responses, which nodes compare before sharing objects.

It covers the settings that change the origin request, the stored response or its TTL. Origin
addresses are excluded, because each node may use a nearby origin.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.config.cache_sizing import OBJECT_BYTES_MAX
from neuro.config.file_snapshot import config_files
from neuro.config.option_declaration import CacheEffect, select_by_effect
from neuro.config.sections.cache import CacheConfig
from neuro.config.sites.origins import OriginsConfig, RouteRule
from neuro.config.sites.schema import SiteConfig
from neuro.engine.site_options import read_site_options

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from neuro.engine.settings import SiteSettings

_HASHED: Final = select_by_effect(
    SiteConfig, CacheEffect.STORED_RESPONSE, CacheEffect.ORIGIN_REQUEST
)
_INHERITED: Final = {
    "profile": "profile",
    "default_ttl_s": "default_ttl_s",
    "negative_ttl_s": "negative_ttl_s",
    "heuristic_percent": "heuristic_percent",
    "check_content_type": "checks_content_type",
}
"""The hashed fields of `CacheOptions` that may come from the node's `[cache]`, each with its name
in the hash. The hash is stored with cached objects, so those names must not change.
A test requires that each other inherited field is known not to affect stored responses.
"""
_DEFAULTS: Final = read_site_options(
    SiteConfig(), CacheConfig(object_bytes_max=OBJECT_BYTES_MAX)
).cache
_HASHED_IN_ROUTE: Final = {item.name for item in dataclasses.fields(RouteRule)}.difference(
    select_by_effect(OriginsConfig, CacheEffect.ORIGIN_CONNECTION)
)
_NOT_HASHED: Final = ("credentials_file", "region")
"""Settings that give access to a bucket without selecting its objects."""
_DIGEST_BYTES: Final = 8


def digest_rules(site: SiteSettings, config: SiteConfig) -> bytes:
    """Hash a site's caching rules to 16 hex digits, the same on every node; empty if all are
    default.
    """
    if site.canary_hash:
        return site.canary_hash
    written = list_non_default_settings(config, _HASHED)
    for name, hashed_name in _INHERITED.items():
        if (value := getattr(site.options.cache, name)) != getattr(_DEFAULTS, name):
            written[hashed_name] = str(value)
    for name in written.keys() & _HASHED_PARTS.keys():
        del written[name]
        if part := _HASHED_PARTS[name](config):
            written[name] = part
    if not written:
        return b""
    text = json.dumps(written, sort_keys=True)
    return blake2b(text.encode(), digest_size=_DIGEST_BYTES).hexdigest().encode("ascii")


def _list_stored_edits(config: SiteConfig) -> Any:
    edits = (rule.split()[0] for rule in config.response_headers)
    return [_to_plain(edit) for edit in edits if not edit.is_empty]


_HASHED_PARTS: Final[dict[str, Callable[[SiteConfig], Any]]] = {
    "response_headers": _list_stored_edits,
    "route": lambda site: [
        list_non_default_settings(rule, _HASHED_IN_ROUTE) for rule in site.route
    ],
    "cors": lambda site: bool(site.cors.origins) and not (site.cors.when or site.cors.unless),
}
"""Tables that are hashed only in part, because the rest applies to connections or at delivery."""


def list_non_default_settings(table: Any, names: Collection[str] = ()) -> dict[str, Any]:
    """Return the settings that differ from their defaults, so that new settings keep the hash."""
    found = {}
    for item in dataclasses.fields(table):
        value, default = getattr(table, item.name), item.default
        if item.default_factory is not dataclasses.MISSING:
            default = item.default_factory()
        if value != default and item.name not in _NOT_HASHED and (not names or item.name in names):
            found[item.name] = _to_plain(value)
    return found


def _to_plain(value: Any) -> Any:
    if isinstance(value, tuple):
        return [_to_plain(each) for each in value]
    if isinstance(value, Path):  # Hash the content, because paths differ by node.
        with contextlib.suppress(OSError):
            return blake2b(config_files.read(value), digest_size=_DIGEST_BYTES).hexdigest()
    return list_non_default_settings(value) if dataclasses.is_dataclass(value) else str(value)
