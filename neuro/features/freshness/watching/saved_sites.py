"""The file that preserves the state of each site's background checks across a restart: its
remaining budget of origin time, and the view counts of its pages.

The file does not say which pages are cached, because the cache itself shows that. If it is missing
or unusable, the node starts with full budgets and without view counts.
"""

from __future__ import annotations

import logging
from math import isfinite
from typing import TYPE_CHECKING, Final, NamedTuple

import msgpack

from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

_log = logging.getLogger("neuro.edge")

FILE_NAME: Final = "checks"
FORMAT: Final = "neurocache-checks-3"
FILE_BYTES_MAX: Final = 128 << 20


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
    try:
        with (directory / FILE_NAME).open("rb") as file:
            name, rows = msgpack.unpackb(file.read(FILE_BYTES_MAX))
        if name != FORMAT:
            raise ValueError(f"expected the format `{FORMAT}`")
        return {site: _validate(SavedSite(*row)) for site, row in rows.items()}
    except FileNotFoundError:
        pass
    except (OSError, ValueError, TypeError, AttributeError) as error:
        _log.warning("saved background checks ignored", extra={"reason": str(error)})
    return {}


def save_sites(directory: Path, sites: dict[str, SavedSite]) -> None:
    """Replace the file with the state of each site's background checks. This does blocking I/O. A
    failure is logged and not raised.
    """
    try:
        replace_file(directory / FILE_NAME, msgpack.packb((FORMAT, sites)), is_durable=False)
    except OSError as error:
        _log.warning("background checks not saved", extra={"reason": str(error)})


def _validate(site: SavedSite) -> SavedSite:
    if not all(isfinite(number) and number >= 0 for number in (site.fill, *site.demand.values())):
        raise ValueError("a number is negative or not finite")
    if site.fill > 1 or type(site.variant) is not bytes:
        raise ValueError("a field is invalid")
    if any(type(key) is not bytes for key in site.demand):
        raise ValueError("a cache key is invalid")
    return site
