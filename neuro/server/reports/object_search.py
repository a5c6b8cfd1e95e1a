"""Search of cached objects by URL substring.

The scan is bounded, yields to the event loop regularly, and pins each object only while reading its
head.
"""

from __future__ import annotations

import asyncio
import heapq
from bisect import bisect
from collections import Counter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.engine.cache.entry_meta import EntryMalformed, EntryMeta
from neuro.engine.cache.http_messages import TIME_MAX_S
from neuro.engine.cache.key import primary_of, url_of
from neuro.native import VARIANTS, slice_nonce
from neuro.telemetry.schemas import SCHEMA_VERSION

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.storage import ObjectStore
    from neuro.telemetry.schemas.cache import ObjectList

SCANNED_MAX: Final = 500_000
"""Objects scanned per search, about one second of work. Beyond that, the result is incomplete."""
STEP: Final = 1_000
"""Objects scanned between yields to the event loop: a few milliseconds of work."""
ROWS_MAX: Final = 100
TEXT_LENGTH_MAX: Final = 2_048
SIZES: Final = tuple(4_096 << shift for shift in range(0, 14, 2))
AGES_S: Final = (60, 600, 3_600, 6 * 3_600, 86_400)
"""Upper bounds of the size-by-age histogram. An extra row and column hold the rest."""


class Row(NamedTuple):
    """One cached object in the search results. Rows sort by size, then by URL."""

    size: int
    url: str
    status: int
    born_s: int
    expires_s: int
    is_variant: bool


class _SearchTotals:
    """Accumulator of search results: totals, a histogram and the largest objects."""

    def __init__(self, now_s: int) -> None:
        self._now_s = now_s
        self._largest: list[Row] = []
        self._count = self._size = 0
        self._grid = [[0] * (len(AGES_S) + 1) for _ in range(len(SIZES) + 1)]

    def add(self, row: Row) -> None:
        self._count += 1
        self._size += row.size
        self._grid[bisect(SIZES, row.size)][bisect(AGES_S, self._now_s - row.born_s)] += row.size
        if len(self._largest) < ROWS_MAX:
            heapq.heappush(self._largest, row)
        else:
            heapq.heappushpop(self._largest, row)

    def describe(self, scanned: int) -> ObjectList:
        return {
            "schema_version": SCHEMA_VERSION,
            "scanned": scanned,
            "is_complete": scanned < SCANNED_MAX,
            "objects": self._count,
            "bytes": self._size,
            "grid": {"sizes": list(SIZES), "ages_s": list(AGES_S), "bytes": self._grid},
            "rows": [
                {
                    "url": row.url,
                    "status": row.status,
                    "bytes": row.size,
                    "age_s": self._now_s - row.born_s,
                    "ttl_s": None if row.expires_s >= TIME_MAX_S else row.expires_s - self._now_s,
                    "is_variant": row.is_variant,
                }
                for row in sorted(self._largest, reverse=True)
            ],
        }


async def search_objects(
    store: ObjectStore, text: str, now_s: int, is_wanted: Callable[[str], bool] | None = None
) -> ObjectList:
    """Return totals and the largest cached objects whose URL contains `text`, as a JSON document.

    A sliced file counts as one object, with its manifest's freshness and the size of its cached
    slices. `is_wanted` optionally filters by URL.
    """
    wanted = text.encode("latin-1", "replace")
    found, scanned = _SearchTotals(now_s), 0
    files: dict[int, Row] = {}
    sizes = Counter[int]()
    for stored in store.scan():
        scanned += 1
        pinned = stored.pinned
        row = _read(pinned, wanted)
        if row is None or (is_wanted is not None and not is_wanted(row.url)):
            pass
        elif (nonce := slice_nonce(pinned.key)) is not None:
            sizes[nonce] += row.size
            # Slices without a manifest use memory but cannot be served, so show them as expired.
            files.setdefault(nonce, row._replace(expires_s=now_s, is_variant=False))
        elif not row.size and (nonce := _nonce_of_manifest(pinned.meta)) is not None:
            files[nonce] = row
        else:
            found.add(row)
        if scanned >= SCANNED_MAX:
            break
        if scanned % STEP == 0:
            await asyncio.sleep(0)
    for count, (nonce, row) in enumerate(files.items(), 1):
        found.add(row._replace(size=sizes[nonce]))
        if count % STEP == 0:
            await asyncio.sleep(0)
    return found.describe(scanned)


def _nonce_of_manifest(data: bytes) -> int | None:
    try:
        meta = EntryMeta.from_bytes(data)
    except EntryMalformed:  # Objects stored through the object API have no such metadata.
        return None
    return meta.slice_nonce if meta.slice_bytes else None


def _read(pinned: Any, wanted: bytes) -> Row | None:
    """Return the object's row, or None if it does not match or is only a variant index."""
    if pinned.flags & VARIANTS:
        return None
    key: bytes = pinned.key
    primary = primary_of(key)
    if wanted not in primary:
        return None
    url = url_of(primary)[:TEXT_LENGTH_MAX].decode("latin-1")
    length = pinned.body_length or 0
    return Row(length, url, pinned.status, pinned.born, pinned.expires, primary != key)
