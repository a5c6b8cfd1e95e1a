"""Deprecated names of settings, and their translation to the current names.

Stored revisions and existing files contain the old names, so they keep working and produce one
warning each. Settings that were removed altogether are listed in `neuro.config.removed_settings`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.config.removed_settings import (
    REMOVED_KEYS,
    REMOVED_VALUES,
    describe_removed_key,
    describe_removed_value,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


class RenamedKey(NamedTuple):
    """A configuration key or nested table in `table` that was renamed from `old` to `new`.

    `old_flag` is the former command-line flag. It is empty if that flag can be derived from the old
    name.
    """

    table: str
    old: str
    new: str
    old_flag: str = ""

    @property
    def old_path(self) -> str:
        """The deprecated name, as `table.key`."""
        return f"{self.table}.{self.old}"

    @property
    def path(self) -> str:
        """The current name, as `table.key`."""
        return f"{self.table}.{self.new}"


class RenamedValue(NamedTuple):
    """A value of the setting `path` that was renamed from `old` to `new`.

    `path` is the setting's current dotted name.
    """

    path: str
    old: str
    new: str


ALIASES: Final = (
    RenamedKey("edge", "also", "extra_binds"),
    RenamedKey("dns", "answers_per_s", "responses_per_s"),  # dialect: ok
    RenamedValue("cache.profile", "careful", "strict"),
    RenamedKey("cluster", "enrolled", "managed_ca", "--enrolled"),  # dialect: ok
    RenamedKey("cluster", "first_config", "initial_config", "--first-config"),
    RenamedKey("prediction", "pace", "time_scale"),  # dialect: ok
    RenamedKey("policy", "origin_work", "origin_cost"),  # dialect: ok
    RenamedValue("policy.origin_cost", "spare", "low"),  # dialect: ok
    RenamedValue("policy.origin_cost", "precious", "high"),  # dialect: ok
    RenamedKey("policy", "lifetimes", "adaptive_ttl"),
    RenamedKey("policy", "own_requests_max", "prefetch_requests_max"),
    RenamedKey("policy", "own_bytes_max", "prefetch_bytes_max"),
    RenamedKey("policy", "practice", "online_learning"),  # dialect: ok
    RenamedKey("site.key", "harmless_headers", "ignored_headers"),  # dialect: ok
    RenamedKey("site.key", "harmless_cookies", "ignored_cookies"),  # dialect: ok
    RenamedValue("site.cache.profile", "careful", "strict"),
    RenamedValue("site.cache.set_cookie", "refuse", "no-store"),  # dialect: ok
    RenamedKey("site.limits", "counts", "applies_to"),
    RenamedKey("site.client", "agents", "user_agents"),
    RenamedKey("site.client", "counts", "applies_to"),
    RenamedValue("site.client.action", "refuse", "deny"),  # dialect: ok
    RenamedValue("site.client.action", "slow", "throttle"),
    RenamedKey("site", "line", "overload"),
    RenamedKey("site.overload", "first", "priority_paths"),
    RenamedKey("site.overload", "members", "session_cookies"),
    RenamedValue("site.overload.mode", "watch", "dry-run"),
)
"""Every deprecated name. Never delete a row: stored revisions may still use it."""

RENAMED_KEYS: Final = {each.old_path: each for each in ALIASES if isinstance(each, RenamedKey)}
_RENAMED_VALUES: Final = {
    (each.path, each.old): each.new for each in ALIASES if isinstance(each, RenamedValue)
}


class Setting(NamedTuple):
    """The unparsed value of a setting, and the dotted name, possibly deprecated, that set it."""

    value: Any
    written_as: str


@dataclass(slots=True)
class Diagnostics:
    """Errors and warnings that are collected while a configuration is loaded.

    Warnings are keyed by the setting that they concern, so each is reported once.
    """

    errors: list[str] = field(default_factory=list)
    warnings: dict[str, str] = field(default_factory=dict)


def resolve_aliases(
    given: Mapping[str, Any],
    diagnostics: Diagnostics,
    source_of: Callable[[str], str],
    spell: Callable[[str], str] = str,
) -> dict[str, Setting]:
    """Translate the settings of one table, of the environment or of the flags to current names.

    Removed keys and values are dropped with a warning. Unknown keys are returned unchanged.

    Args:
        given: Unparsed values by path.
        source_of: Returns where a path was set: file and line, flag or variable.
        spell: Returns the name of a path in this source; by default the path itself.
    """
    resolved: dict[str, Setting] = {}
    for written, value in given.items():
        if written in REMOVED_KEYS:
            diagnostics.warnings.setdefault(
                written, describe_removed_key(source_of(written), written)
            )
            continue
        path = RENAMED_KEYS[written].path if written in RENAMED_KEYS else written
        if path != written:
            if path in given:
                diagnostics.errors.append(
                    f"{source_of(written)}: both `{spell(written)}` and its replacement "
                    f"`{spell(path)}` are set; remove `{spell(written)}`"
                )
                continue
            if written not in diagnostics.warnings:
                old, new = f"`{spell(written)}`", f"`{spell(path)}`"
                warn_deprecated(diagnostics, written, source_of(written), old, new)
        if isinstance(value, str) and (path, value) in REMOVED_VALUES:
            warning = describe_removed_value(source_of(written), path, value)
            diagnostics.warnings.setdefault(f"{path}={value}", warning)
        elif isinstance(value, str) and (current := _RENAMED_VALUES.get((path, value))):
            old = f"the value `{value}` of `{path}`"
            warn_deprecated(diagnostics, f"{path}={value}", source_of(written), old, f"`{current}`")
            resolved[path] = Setting(current, written)
        else:
            resolved[path] = Setting(value, written)
    return resolved


def warn_deprecated(
    diagnostics: Diagnostics, subject: str, source: str, old: str, new: str
) -> None:
    """Record the warning "`old` is deprecated; use `new`", at most once per `subject`.

    Args:
        subject: Key that identifies the deprecated setting, to suppress duplicates.
        source: Where it was set: file and line, flag or environment variable.
    """
    diagnostics.warnings.setdefault(subject, f"{source}: {old} is deprecated; use {new}")
