"""The file in which the budgets and the demand of watched sites survive a restart.

The cache itself shows which pages have a copy. If the file is missing or unusable, the node starts
without this knowledge.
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
    """What is saved of one site."""

    fill: float = 1.0
    """The unspent fraction of the budget, so that a restart does not refill it."""
    variant: bytes = b""
    demand: Mapping[bytes, float] = {}
    """By cache key, for the most viewed pages that are listed or that several clients have got."""


def load_sites(directory: Path) -> dict[str, SavedSite]:
    """Return the saved sites by name. A failure is logged."""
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
    """Replace the file. This blocks. A failure is logged."""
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
