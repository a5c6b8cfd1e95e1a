"""Decides whether a page's headers have changed since its previous background check.

Only checks are compared with each other, because a visitor's request may get other headers. A
header is *volatile* if it differs without a change, as a request ID does. `stored_copies` omits the
well-known ones. Any other one counts as a change at first, and is ignored once it has differed
again in an immediate second check. This module does no I/O and has no clock.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from neuro.features.freshness.comparison.page_comparer import PAIR_GAP_S_MAX
from neuro.features.freshness.comparison.volatile_regions import put_newest
from neuro.features.freshness.rules.pages import NODE_PAGES_MAX

if TYPE_CHECKING:
    from collections.abc import Container, Mapping

HEADERS_MAX: Final = 64
"""The most headers of a page that are compared, and the most volatile ones of a site."""
SECOND_CHECK_GAP_S: Final = 10.0
"""The least time between two second checks of a site's pages. A header that has really changed
differs on every page, and must not double the sweep.
"""
_CHECKSUM_BYTES: Final = 4
_ENTRY_BYTES: Final = 2 * _CHECKSUM_BYTES


class HeaderFinding(NamedTuple):
    """How the headers of a page differ from those of its previous check."""

    is_changed: bool = False
    has_ignored_difference: bool = False
    needs_second_check: bool = False


class _LastCheck(NamedTuple):
    checksums: bytes
    """Those of each header's name and value. They are packed, because a node has many pages."""
    ended_s: float
    suspected_names: tuple[bytes, ...] | None
    """The checksums of the names that have differed at this check. None if it was the first."""


@dataclass(slots=True)
class _Site:
    volatile_names: dict[bytes, None] = field(default_factory=dict)
    second_check_s: float = -inf


class HeaderChanges:
    """Remembers the headers of the pages that this node has checked. Times are monotonic."""

    def __init__(self) -> None:
        self._sites: dict[str, _Site] = {}
        self._pages: dict[int, _LastCheck] = {}

    def retain_sites(self, titles: Container[str]) -> None:
        """Forget the volatile headers of all sites except those named in `titles`."""
        self._sites = {title: site for title, site in self._sites.items() if title in titles}

    def record_check(
        self, title: str, page: int, headers: Mapping[bytes, bytes], started_s: float, now_s: float
    ) -> HeaderFinding:
        """Compare the headers of a check with those of the previous one, and remember them.

        Args:
            page: A hash of the page's key and variant.
        """
        checksums = _pack(headers)
        if (last := self._pages.get(page)) is None:
            put_newest(self._pages, page, _LastCheck(checksums, now_s, None), NODE_PAGES_MAX)
            return HeaderFinding()
        differing = _unpack(checksums) ^ _unpack(last.checksums)
        names = {entry[:_CHECKSUM_BYTES] for entry in differing}
        site = self._sites.setdefault(title, _Site())
        if started_s - last.ended_s <= PAIR_GAP_S_MAX:
            suspected = names if last.suspected_names is None else last.suspected_names
            for name in names.intersection(suspected):
                put_newest(site.volatile_names, name, None, HEADERS_MAX)
        changed = tuple(names.difference(site.volatile_names))
        put_newest(self._pages, page, _LastCheck(checksums, now_s, changed), NODE_PAGES_MAX)
        if not changed:
            return HeaderFinding(has_ignored_difference=bool(names))
        needs_second_check = now_s >= site.second_check_s + SECOND_CHECK_GAP_S
        if needs_second_check:
            site.second_check_s = now_s
        return HeaderFinding(is_changed=True, needs_second_check=needs_second_check)


def _pack(headers: Mapping[bytes, bytes]) -> bytes:
    parts = (part for header in sorted(headers.items())[:HEADERS_MAX] for part in header)
    return b"".join(crc32(part).to_bytes(_CHECKSUM_BYTES) for part in parts)


def _unpack(checksums: bytes) -> set[bytes]:
    offsets = range(0, len(checksums), _ENTRY_BYTES)
    return {checksums[offset : offset + _ENTRY_BYTES] for offset in offsets}
