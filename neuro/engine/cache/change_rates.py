"""Estimates how often a cached object changes at its origin. This module does no I/O.

Revalidations are counted at three levels: a site's content kind, the URL pattern and the object.
Each level's change rate is the mean of a gamma posterior whose prior is the level above. The
estimate sets the intervals of background checks, and is an input of the learned cache duration.

Source: Cho and Garcia-Molina, "Estimating Frequency of Change", ACM TOIT 3(3), 2003.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from neuro.engine.cache.key import primary_of, target_of
from neuro.util.key_parts import split_key
from neuro.util.record_table import RecordTable
from neuro.util.scaled_clock import to_real_s

KINDS: Final = ("page", "code", "media", "data")
"""Content kinds: HTML; styles, scripts and fonts; images, audio and video; the rest."""
PAGE, CODE, MEDIA, DATA = range(len(KINDS))
PAGE_AGE_S_MAX: Final = round(to_real_s(10 * 3_600))
"""Age from which a page is not served stale. WordPress form tokens can expire after 12 hours."""
RECORDS_MAX: Final = 32_768
"""Objects with counts, per node (about 2 MB). Kinds and patterns have a table of this size too."""
PRIOR_CHANGES: Final = 0.003
"""Changes per TTL of a kind without revalidations: about one a day if the TTL is 5 minutes."""
PRIOR_WEIGHT: Final = 0.5
"""Weight, in changes, of the level above."""
REMEMBERED: Final = 16_384
"""Revalidations after which a level's counts are halved."""
RECENT: Final = 8
UNLIKELY_RISK: Final = 0.1
PATTERN_BYTES_MAX: Final = 256
_SLUG: Final = re.compile(rb"(?<![^/?.])[^/?._-]*[-_][^/?.]*|=.*")
_NUMBER: Final = re.compile(rb"\d+")
_CONTENT_TYPE: Final = re.compile(rb"\ncontent-type:[ \t]*([^\r]*)", re.IGNORECASE)
_MEDIA_TYPES: Final = (
    (PAGE, (b"text/html", b"application/xhtml")),
    (CODE, (b"text/css", b"text/javascript", b"application/javascript", b"font/")),
    (MEDIA, (b"image/", b"audio/", b"video/")),
)


class CachedCopy(NamedTuple):
    """Identity, content kind and freshness times of a cached object."""

    url_hash: int
    kind: int
    born_s: float
    """When the origin generated or last revalidated it."""
    expires_s: float
    pattern: bytes = b""
    """The result of `url_pattern`."""
    size_bytes: int = 0
    host_hash: int = 0

    @classmethod
    def from_key(
        cls, key: bytes, kind: int, born_s: float, expires_s: float, size_bytes: int = 0
    ) -> CachedCopy:
        """Describe the object with a primary or variant key."""
        key = primary_of(key)
        pattern = url_pattern(target_of(key))
        host_hash = hash(split_key(key).authority)
        return cls(hash(key), kind, born_s, expires_s, pattern, size_bytes, host_hash)


@dataclass(slots=True)
class ChangeCounts:
    """What the revalidations at one level have shown."""

    changes: float = 0.0
    watched_s: float = 0.0
    revalidations: int = 0
    recent_share: float = 0.0
    """Share of about the last `RECENT` revalidations that found a change."""
    changed_s: float = -inf
    unlikely_change_s: float = -inf
    """When the last change was found whose risk was below `UNLIKELY_RISK`."""

    def record(self, age_s: float, now_s: float, *, is_changed: bool) -> None:
        """Count the revalidation of a copy of this age."""
        self.revalidations += 1
        weight = 1 / min(RECENT, self.revalidations)
        self.recent_share *= 1 - weight
        if is_changed:
            self.recent_share += weight
            self.changes += 1
            self.changed_s = now_s
            self.watched_s += age_s / 2  # The expected time until the change.
        else:
            self.watched_s += age_s
        if self.revalidations >= REMEMBERED:
            self.changes /= 2
            self.watched_s /= 2
            self.revalidations //= 2


class Level(NamedTuple):
    """The counts of a kind, a pattern or an object, and its estimated changes per second."""

    counts: ChangeCounts
    rate: float


class ChangeRates:
    """The counts of all sites of a node."""

    def __init__(self) -> None:
        self._groups = RecordTable(ChangeCounts, RECORDS_MAX)
        self._objects = RecordTable(ChangeCounts, RECORDS_MAX)

    def estimate_rate(self, cached: CachedCopy) -> float:
        """Return an object's changes per second."""
        return self.list_levels(cached)[-1].rate

    def list_levels(self, cached: CachedCopy) -> list[Level]:
        """Return the levels of an object's kind, of its pattern and of itself."""
        rate = PRIOR_CHANGES / max(1.0, cached.expires_s - cached.born_s)
        levels = []
        for table, slot in self._locate(cached):
            counts = table.get(slot) or ChangeCounts()
            rate = (counts.changes + PRIOR_WEIGHT) / (counts.watched_s + PRIOR_WEIGHT / rate)
            levels.append(Level(counts, rate))
        return levels

    def record(
        self, cached: CachedCopy, now_s: float, *, is_changed: bool, omitted_count: int = 0
    ) -> None:
        """Count the revalidation of a copy.

        Args:
            omitted_count: Revalidations of similar objects that have found no change, and that a
                sample has left out.
        """
        age_s = now_s - cached.born_s
        if age_s <= 0:
            return
        levels = self.list_levels(cached)
        is_unlikely = is_changed and levels[-1].rate * age_s < UNLIKELY_RISK
        for (table, slot), (counts, _) in zip(self._locate(cached), levels, strict=True):
            counts.record(age_s, now_s, is_changed=is_changed)
            if table is self._groups:
                counts.watched_s += omitted_count * age_s
            if is_unlikely:
                counts.unlikely_change_s = now_s
            table[slot] = counts

    def _locate(self, cached: CachedCopy) -> list[tuple[RecordTable[ChangeCounts], int]]:
        return [
            (self._groups, hash((cached.host_hash, cached.kind))),
            (self._groups, hash((cached.host_hash, cached.pattern))),
            (self._objects, cached.url_hash),
        ]


def url_pattern(target: bytes) -> bytes:
    """Reduce a path and query to what URLs of one template share: `/2015/a-title/` is `/0/w/`."""
    return _NUMBER.sub(b"0", _SLUG.sub(b"w", target[:PATTERN_BYTES_MAX]))


def read_content_type(header_lines: bytes) -> bytes:
    """Return the lowercase Content-Type of a stored response, or nothing."""
    found = _CONTENT_TYPE.search(b"\n" + header_lines)
    return found[1].lower() if found else b""


def classify(content_type: bytes) -> int:
    """Return the content kind of a Content-Type."""
    content_type = content_type.lower()
    return next((kind for kind, starts in _MEDIA_TYPES if content_type.startswith(starts)), DATA)
