"""Copies a site's settings into `SiteOptions`, by the names of its fields.

zig/src/site_options.zig declares which settings the engine reads, so a new one needs no code here.
"""

from __future__ import annotations

from enum import EnumType
from functools import cache
from types import NoneType
from typing import TYPE_CHECKING, Any, Final, get_args, get_type_hints

from neuro.abi.records import SiteOptions
from neuro.util.invariants import check

if TYPE_CHECKING:
    from neuro.config.sections.cache import CacheConfig
    from neuro.config.sites.schema import SiteConfig

_ZIG_FILE: Final = "zig/src/site_options.zig"
_list_fields = cache(get_type_hints)


def read_site_options(site: SiteConfig, node_cache: CacheConfig) -> SiteOptions:
    """Return the effective settings of a site. `[site.cache]` inherits from the node's `[cache]`.

    Raises:
        InvariantError: A field of the Zig struct does not match a setting.
    """

    def read_record(record: Any, tables: list[object]) -> Any:
        values = []
        for name, kind in _list_fields(record).items():
            value = _read_setting(name, tables)
            if value is None:
                is_optional = NoneType in get_args(kind)
                check(is_optional, f"`{name}` in {_ZIG_FILE} must be optional, like its setting")
            elif hasattr(kind, "_fields"):
                value = read_record(kind, [value, node_cache] if name == "cache" else [value])
            elif isinstance(kind, EnumType):
                value = kind(value)
            values.append(value)
        return record._make(values)

    options: SiteOptions = read_record(SiteOptions, [site])
    return options


def _read_setting(name: str, tables: list[object]) -> Any:
    """Return a field's value from the first of `tables` that sets it, or None."""
    is_in_seconds = name.endswith("_s")
    setting = f"{name.removesuffix('_s')}_ms" if is_in_seconds else name
    found = [getattr(table, setting) for table in tables if hasattr(table, setting)]
    check(bool(found), f"`{name}` in {_ZIG_FILE} has no setting `{setting}`")
    value = next((each for each in found if each is not None), None)
    return value // 1_000 if is_in_seconds and value is not None else value
