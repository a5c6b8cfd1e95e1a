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

from neuro.config.file_snapshot import config_files
from neuro.config.sites.origins import OriginsConfig

if TYPE_CHECKING:
    from neuro.config.sites.schema import SiteConfig
    from neuro.engine.settings import SiteSettings

_TABLES: Final = (
    *("origin_host", "pass_host", "key", "cache", "ttl", "rewrite", "request_headers"),
    *("compression", "error_page", "purge", "images", "bucket"),
)
_INHERITED: Final = (
    *("profile", "default_ttl_s", "negative_ttl_s", "heuristic_percent", "heuristic_max_s"),
    "checks_content_type",
)
_CONNECTION_SETTINGS: Final = {item.name for item in dataclasses.fields(OriginsConfig)} - {*_TABLES}
"""Settings of a route that do not change the request that its origins receive."""
_NOT_HASHED: Final = ("credentials_file", "region")
"""Settings that give access to a bucket without selecting its objects."""
_DIGEST_BYTES: Final = 8


def digest_rules(site: SiteSettings, config: SiteConfig) -> bytes:
    """Hash a site's caching rules to 16 hex digits, the same on every node; empty if all are
    default.
    """
    if site.canary_hash:
        return site.canary_hash
    written = {**_non_default_settings(config, _TABLES), **_non_default_settings(site, _INHERITED)}
    # What the engine changes at delivery is not stored, so it does not count.
    if edits := [
        edit for rule in config.response_headers if not (edit := rule.split()[0]).is_empty
    ]:
        written["response_headers"] = _to_plain(tuple(edits))
    for rule in config.route:
        names = tuple({item.name for item in dataclasses.fields(rule)} - _CONNECTION_SETTINGS)
        written.setdefault("route", []).append(_non_default_settings(rule, names))
    if config.cors.origins and not (config.cors.when or config.cors.unless):
        written["cors"] = True
    if not written:
        return b""
    text = json.dumps(written, sort_keys=True)
    return blake2b(text.encode(), digest_size=_DIGEST_BYTES).hexdigest().encode("ascii")


def _non_default_settings(table: Any, names: tuple[str, ...] = ()) -> dict[str, Any]:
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
    return _non_default_settings(value) if dataclasses.is_dataclass(value) else str(value)
