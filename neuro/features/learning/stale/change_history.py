"""Observations for the duration decision: what revalidations have shown about an object.

Changes are counted at three levels: the content kind, the URL pattern and the object. Each level's
change rate is the mean of a gamma posterior whose prior is the level above. The resulting odds are
the prior that the learned policy corrects. Among its features is whether something at a level has
changed since the object was cached, which is the sign of an edited template. Times are measured
in TTLs, so that a policy does not depend on a site's time scale.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from math import log, log1p
from typing import Final, NamedTuple

from neuro.features.learning.ppo.learner import Decision
from neuro.util.record_table import RecordTable

KINDS: Final = ("page", "code", "media", "data")
"""Content kinds: documents; styles, scripts and fonts; images, audio and video; the rest."""
PAGE, CODE, MEDIA, DATA = range(len(KINDS))
DURATION: Final = Decision(
    "duration",
    feature_count=27,
    price_min=1,
    price_max=150,
    title="Cache duration",
    baseline="Threshold on the change rate",
)
"""Whether to serve an expired object stale. It succeeds if the object is unchanged."""
PAGE_AGE_S_MAX: Final = 10 * 3_600
"""Age from which a page is not served stale. WordPress form tokens can expire after 12 hours."""
PATTERNS_MAX: Final = 4_096
OBJECTS_MAX: Final = 32_768
"""URL patterns and objects with counts, per node (about 2 MB)."""

_PRIOR_CHANGES: Final = 0.003
"""Changes per TTL of a kind without revalidations: about one a day if the TTL is 5 minutes."""
_TYPICAL_AGE_TTLS: Final = 12
_PRIOR_WEIGHT: Final = 0.5
_REMEMBERED: Final = 16_384
"""Revalidations after which a level's counts are halved."""
_RECENT: Final = 8
_UNLIKELY_PRIOR: Final = -log(0.1)
_NEVER_S: Final = -1e9
_SLUG: Final = re.compile(rb"(?<![^/?.])[^/?._-]*[-_][^/?.]*|=.*")
_NUMBER: Final = re.compile(rb"\d+")
_PATTERN_BYTES: Final = 40
_TARGET_BYTES_MAX: Final = 256


class CachedCopy(NamedTuple):
    """Identity, content kind and freshness times of a cached object."""

    url_hash: int
    """Hash of the object's URL."""
    kind: int
    born_s: float
    """When the origin generated or last revalidated it."""
    expires_s: float
    pattern: bytes = b""
    """The result of `url_pattern`."""
    size_bytes: int = 0
    risk: float | None = None
    """The probability of a change, if the site's checks estimate it. 1 forbids serving stale."""


def url_pattern(target: bytes) -> bytes:
    """Reduce a path and query to what URLs of one template share: `/2015/a-title/` is `/0/w/`."""
    return _NUMBER.sub(b"0", _SLUG.sub(b"w", target[:_TARGET_BYTES_MAX]))[:_PATTERN_BYTES]


def describe_object(cached: CachedCopy) -> list[float]:
    """Return the 5 features of an object itself: size, kind, and whether it has a query."""
    kind = cached.kind
    size = log(max(1, cached.size_bytes) / 1e4) / 3
    return [size, kind == PAGE, kind == CODE, kind == MEDIA, b"?" in cached.pattern]


@dataclass(slots=True)
class _Counts:
    changes: float = 0.0
    watched_s: float = 0.0
    revalidations: int = 0
    recent_share: float = 0.0
    """Share of about the last 8 revalidations that found a change."""
    changed_s: float = _NEVER_S
    unlikely_change_s: float = _NEVER_S


_NO_COUNTS: Final = _Counts()


class ChangeTables:
    """A node's counts per URL pattern and per object. All sites share them and their bounds."""

    def __init__(self) -> None:
        self.patterns = RecordTable(_Counts, PATTERNS_MAX)
        self.objects = RecordTable(_Counts, OBJECTS_MAX)


class ChangeHistory:
    """The revalidation counts of one staleness budget's objects."""

    def __init__(self, tables: ChangeTables) -> None:
        self._tables = tables
        self._kinds = [_Counts() for _ in KINDS]

    def describe(self, cached: CachedCopy, now_s: float) -> tuple[list[float], float]:
        """Return the features of an expired object, and the prior log odds that it is unchanged."""
        born_s = cached.born_s
        ttl_s = max(1.0, cached.expires_s - born_s)
        age_s = max(1.0, now_s - born_s)
        rate = _PRIOR_CHANGES / ttl_s
        features = [log(age_s / ttl_s / _TYPICAL_AGE_TTLS) / 2, *describe_object(cached)]
        for counts in (
            self._kinds[cached.kind],
            self._tables.patterns.get(hash((self, cached.pattern))) or _NO_COUNTS,
            self._tables.objects.get(cached.url_hash) or _NO_COUNTS,
        ):
            rate = (counts.changes + _PRIOR_WEIGHT) / (counts.watched_s + _PRIOR_WEIGHT / rate)
            has_changed = counts.changes > 0
            features += (
                log(rate * age_s) / 3 + 1,
                log1p(counts.revalidations) / 3,
                log(counts.recent_share + 0.003) / 3 + 1,
                has_changed,
                counts.changed_s > born_s,
                log1p(max(0.0, now_s - counts.changed_s) / age_s) / 3 if has_changed else 0.0,
                counts.unlikely_change_s > born_s,
            )
        return features, max(-3.0, -log(cached.risk or rate * age_s))

    def record(self, cached: CachedCopy, now_s: float, prior: float, *, is_changed: bool) -> None:
        """Count a revalidation. `prior` is from `describe`, before its result was known."""
        tables = self._tables
        pattern_hash = hash((self, cached.pattern))
        of_pattern = tables.patterns.get(pattern_hash) or _Counts()
        of_object = tables.objects.get(cached.url_hash) or _Counts()
        age_s = now_s - cached.born_s
        sample = 1.0 if is_changed else 0.0
        for counts in (self._kinds[cached.kind], of_pattern, of_object):
            if is_changed:
                counts.changes += 1
                counts.changed_s = now_s
                if prior > _UNLIKELY_PRIOR:
                    counts.unlikely_change_s = now_s
            counts.watched_s += age_s / 2 if is_changed else age_s
            counts.revalidations += 1
            window = min(_RECENT, counts.revalidations)
            counts.recent_share += (sample - counts.recent_share) / window
            if counts.revalidations >= _REMEMBERED:
                counts.changes /= 2
                counts.watched_s /= 2
                counts.revalidations //= 2
        tables.patterns[pattern_hash] = of_pattern
        tables.objects[cached.url_hash] = of_object
