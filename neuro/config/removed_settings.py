"""Keys and values that were removed.

A file, stored revision, variable or flag that still uses one loads with a warning, and the setting
is ignored. Anything unknown that is not listed here is an error, so typos are still caught. When
you remove a key or a value, add it here. Renamed ones belong in `neuro.config.renamed_settings`.
"""

from __future__ import annotations

from typing import Final

REMOVED_KEYS: Final = {
    "edge.field_count_max": "",
    "edge.client_bytes_per_s_min": "",
    "edge.shadow_check_every": "",
    "edge.check_every": "",
    "edge.fast_path": "",
    "origin.idle_connections_max": "",
    "origin.retries_max": "site.retry.attempts_max",
    "cache.slice_bytes": "site.cache.slice_bytes",
    "cache.scrub_bytes_per_s": "",
    "cache.eviction_goal": "policy.goal",
    "cache.heuristic_max": "cache.heuristic_percent",
    "sharing.copy_bytes_max": "",
    "sharing.popular_bytes_max": "",
    "sharing.copy_after": "",
    "sharing.popular_after": "",
    "sharing.fetch_timeout": "",
    "patterns.sample_percent": "",
    "patterns.clients_min": "",
    "patterns.gap": "",
    "prediction.extra_requests_percent": "policy.origin_cost",
    "prediction.wasted_bytes_percent": "policy.origin_cost",
    "prediction.horizon": "",
    "policy.weights_file": "policy.online_learning",
    "policy.adviser_file": "policy.online_learning",  # dialect: ok
    "site.timeouts.bytes_per_s_min": "site.timeouts.total",
    "site.timeouts.upload_bytes_per_s_min": "",
    "site.retry.budget_percent": "site.retry.attempts_max",
    "site.health.failures": "site.health.interval",
    "site.health.successes": "site.health.interval",
    "site.cache.heuristic_percent": "cache.heuristic_percent",
    "site.cache.heuristic_max": "cache.heuristic_percent",
    "site.cache.request_directives": "cache.request_directives",
}
"""Removed keys, each with the closest remaining setting, if there is one."""
REMOVED_VALUES: Final[set[tuple[str, str]]] = {
    ("cache.eviction_policy", "sieve"),
    ("cache.eviction_policy", "w-tinylfu"),
}
"""Removed values, as (path, value). The key falls back to its default, so do not list values of
required keys.
"""
REMOVED_FLAGS: Final = {
    f"--{path}".replace(".", "-").replace("_", "-"): path
    for path in REMOVED_KEYS
    if not path.startswith("site.")
}


def describe_removed_key(source: str, path: str) -> str:
    """Return the warning for a removed key."""
    rest = f"; see `{REMOVED_KEYS[path]}`" if REMOVED_KEYS[path] else ""
    return f"{source}: {path}: this setting was removed and is ignored; delete it{rest}"


def describe_removed_value(source: str, path: str, value: str) -> str:
    """Return the warning for a removed value."""
    return f"{source}: {path}: the value `{value}` was removed; the default is used instead"
