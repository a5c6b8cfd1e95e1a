"""Checks that every value of a site setting fits its field in zig/src/site_options.zig.

The engine rejects a value of another type or outside the range of its field, and the site then
responds with 503. Without this check, only a user who tries such a value would notice.
"""

from __future__ import annotations

import dataclasses
from types import NoneType
from typing import TYPE_CHECKING, Any, Final, get_args, get_type_hints

from neuro.config.sections.cache import CacheConfig
from neuro.config.sites.schema import SiteConfig
from neuro.engine.site_options import read_site_options
from tests.support import abi

if TYPE_CHECKING:
    from collections.abc import Iterator

_NODE_CACHE: Final = CacheConfig(object_bytes_max=1)
_WITHOUT_MAXIMUM: Final = 2**63


def find_mismatches(site: SiteConfig | None = None) -> Iterator[str]:
    """Yield a message for each extreme value of a setting that the engine does not accept.

    Raises:
        InvariantError: A field has no setting, or is not optional although its setting is.
    """
    site = site or SiteConfig()
    for name, value, changed in _vary(site, read_site_options(site, _NODE_CACHE)):
        try:
            abi.accept_site_options(read_site_options(changed, _NODE_CACHE))
        except TypeError, ValueError:
            yield (
                f"`{name}` can be {value!r}, which does not fit its field in "
                "zig/src/site_options.zig; change the type of one, or set `minimum` and `maximum`"
            )


def _vary(table: Any, record: Any) -> Iterator[tuple[str, object, Any]]:
    """Yield each setting that `record` reads, a value, and a copy of `table` with that value."""
    for item in dataclasses.fields(table):
        in_seconds = f"{item.name.removesuffix('_ms')}_s"
        if not hasattr(record, item.name) and not hasattr(record, in_seconds):
            continue
        if dataclasses.is_dataclass(inner := getattr(table, item.name)):
            changes = list(_vary(inner, getattr(record, item.name)))
        else:
            changes = [(item.name, value, value) for value in _list_extremes(table, item)]
        for name, value, new in changes:
            yield name, value, dataclasses.replace(table, **{item.name: new})


def _list_extremes(table: Any, item: dataclasses.Field[Any]) -> list[object]:
    option = item.metadata["option"]
    hint = get_type_hints(type(table))[item.name]
    kind = next((each for each in get_args(hint) if each is not NoneType), hint)
    if option.kind.choices:
        return list(option.kind.choices)
    if kind in (int, float):
        maximum = _WITHOUT_MAXIMUM if option.maximum is None else option.maximum
        return [kind(option.minimum or 0), kind(maximum)]
    return [kind()]
