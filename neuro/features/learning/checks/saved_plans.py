"""The file in which what the checks have learned survives a restart.

It identifies pages by a digest, so it holds no URLs. The cache itself shows which pages have a
copy. If the file is missing or unusable, the node starts without this knowledge.
"""

from __future__ import annotations

import logging
import struct
from hashlib import blake2b
from math import isfinite
from typing import TYPE_CHECKING, Final, NamedTuple

import msgpack

from neuro.features.learning.checks.change_risk import ChangeCounts
from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.features.learning.checks.site_plan import Page

_log = logging.getLogger("neuro.learning")

FILE_NAME: Final = "checks"
FORMAT: Final = "neurocache-checks-1"
FILE_BYTES_MAX: Final = 64 << 20
_PAGE: Final = struct.Struct("<5f")


class SavedPlan(NamedTuple):
    """What is saved of one site."""

    level_s: float
    """The budget, so that a restart does not refill it."""
    mean_s: float
    base: bytes
    """The scheme and authority that visitors use, or nothing."""
    writes: list[tuple[int, bool, int]]
    pages: dict[bytes, bytes]

    def add_page(self, page: Page) -> None:
        """Include a page's demand and change counts."""
        counts = page.counts
        numbers = counts.changes, counts.watched_s, counts.edit_changes, counts.edits
        self.pages[_digest(page.key)] = _PAGE.pack(page.demand, *numbers)

    def pop_page(self, key: bytes) -> tuple[float, ChangeCounts]:
        """Remove and return a page's demand and change counts, which are 0 if it is unknown."""
        demand, *counts = _PAGE.unpack(self.pages.pop(_digest(key), bytes(_PAGE.size)))
        return demand, ChangeCounts(*counts)


def load_plans(directory: Path) -> dict[str, SavedPlan]:
    """Return the saved plans by site name. A failure is logged."""
    try:
        with (directory / FILE_NAME).open("rb") as file:
            name, rows = msgpack.unpackb(file.read(FILE_BYTES_MAX))
        if name != FORMAT:
            raise ValueError(f"expected the format `{FORMAT}`")
        return {site: _validate(SavedPlan(*row)) for site, row in rows.items()}
    except FileNotFoundError:
        pass
    except (OSError, ValueError, TypeError, AttributeError, struct.error) as error:
        _log.warning("saved background checks ignored", extra={"reason": str(error)})
    return {}


def save_plans(directory: Path, plans: dict[str, SavedPlan]) -> None:
    """Replace the file. This blocks. A failure is logged."""
    try:
        replace_file(directory / FILE_NAME, msgpack.packb((FORMAT, plans)), is_durable=False)
    except OSError as error:
        _log.warning("background checks not saved", extra={"reason": str(error)})


def _digest(key: bytes) -> bytes:
    return blake2b(key, digest_size=8).digest()


def _validate(plan: SavedPlan) -> SavedPlan:
    numbers = [plan.mean_s, *(each for row in plan.pages.values() for each in _PAGE.unpack(row))]
    if not isfinite(plan.level_s + sum(numbers)) or min(numbers) < 0:
        raise ValueError("a number is negative or not finite")
    if type(plan.base) is not bytes or any(
        [*map(type, row)] != [int, bool, int] for row in plan.writes
    ):
        raise ValueError("a field has the wrong type")
    return plan
