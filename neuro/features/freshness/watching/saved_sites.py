"""The file that preserves the state of each site's background checks across a restart: its
remaining budget of origin time, and the view counts of its pages.

The file does not say which pages are cached, because the cache itself shows that. If it is missing
or unusable, the node starts with full budgets and without view counts.
"""

from __future__ import annotations

from math import isfinite
from typing import TYPE_CHECKING, NamedTuple

import msgpack

from neuro.config.data_files import CHECKS

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path


class SavedSite(NamedTuple):
    """The state of one site's background checks that is saved to disk, so that it survives a
    restart.
    """

    fill: float = 1.0
    """The unspent fraction of the site's budget of origin time for background requests. It is saved
    so that a restart does not refill the budget.
    """
    variant: bytes = b""
    demand: Mapping[bytes, float] = {}
    """The view counts of the site's most viewed pages, by cache key. It has only pages that are in
    the sitemap or that several clients have received.
    """


def load_sites(directory: Path) -> dict[str, SavedSite]:
    """Read the saved state of each site's background checks, by site name. The result is empty if
    the file is missing, or if it is unusable, which is logged.
    """
    return CHECKS.load(CHECKS.locate(directory), _decode, {2: _decode_version_2}) or {}


def save_sites(directory: Path, sites: dict[str, SavedSite]) -> None:
    """Replace the file with the state of each site's background checks. This does blocking I/O. A
    failure is logged and not raised.
    """
    CHECKS.save(CHECKS.locate(directory), msgpack.packb((CHECKS.tag, sites)), is_durable=False)


def _decode(content: bytes) -> dict[str, SavedSite]:
    _tag, rows = msgpack.unpackb(content)
    return {site: _validate(SavedSite(*row)) for site, row in rows.items()}


def _decode_version_2(content: bytes) -> dict[str, SavedSite]:
    _tag, rows = msgpack.unpackb(content)
    return {
        site: _validate(SavedSite(fill, variant, demand))
        for site, (fill, _base, variant, demand) in rows.items()
    }


def _validate(site: SavedSite) -> SavedSite:
    if not all(isfinite(number) and number >= 0 for number in (site.fill, *site.demand.values())):
        raise ValueError("a number is negative or not finite")
    if site.fill > 1 or type(site.variant) is not bytes:
        raise ValueError("a field is invalid")
    if any(type(key) is not bytes for key in site.demand):
        raise ValueError("a cache key is invalid")
    return site
