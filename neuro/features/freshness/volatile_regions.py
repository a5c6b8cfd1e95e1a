"""Learns which regions of a site's pages differ without an edit. This module does no I/O.

Comments and hidden fields are volatile if they differ at two revalidations of a page in a row. Any
region is volatile if it differs between two immediate renderings, which only sites with checks
request. An edit could fall between those two, so a region is tested again at its first use, and
then daily. It is forgotten if it fails that test, or has not passed one for `EXPIRY_S`.
"""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from neuro.edge.parsing.page_regions import DIFFERENCES_MAX, TOKENS_MAX
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Collection

    from neuro.edge.parsing.page_regions import Comparison, Difference

REGIONS_MAX: Final = DIFFERENCES_MAX
VISIBLE_SHARE_MAX: Final = 0.1
RETEST_S: Final = 86_400.0
EXPIRY_S: Final = 3 * RETEST_S
SAMPLES_PER_SECTION: Final = 2
SAMPLES_MAX: Final = 10
"""First fetches of a site that get a second rendering, so that an edit finds the regions known."""
TESTS_BURST: Final = 8
TEST_INTERVAL_S: Final = 120.0
"""The sustained rate of all other second renderings of a site."""
_BACKOFF_S: Final = (0.0, 300.0, 3_600.0, RETEST_S)
"""Pauses after tests of a region that keeps being edited. Two renderings may agree by chance."""
_TESTED_MAX: Final = 2 * DIFFERENCES_MAX
_DIGITS: Final = re.compile(rb"[0-9]+")
_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class Volatility(NamedTuple):
    """What is known about one volatile region."""

    changed_count_max: int
    """More differences are an edit, because volatile and edited text can share a region."""
    seen_s: float
    is_confirmed: bool


class _Tests(NamedTuple):
    """The second renderings for a region that is not known to be volatile."""

    done_count: int
    next_s: float


_NO_TESTS: Final = _Tests(done_count=0, next_s=0.0)


class VolatileRegions:
    """The volatile regions of one site. Times are in Unix seconds."""

    def __init__(self) -> None:
        self.regions: dict[int, Volatility] = {}
        self._tested: dict[int, _Tests] = {}
        self._samples = Counter[int]()
        self._tests_repaid_s = 0.0

    def list_ignored(
        self, comparison: Comparison, now_s: float, *, includes_visible: bool
    ) -> list[Difference]:
        """Return the differences that are not a change."""
        known = [each for each in comparison.differences if self._covers(each, now_s)]
        if includes_visible and _is_small(known, comparison):
            return known
        return [each for each in known if each.is_hidden]

    def learn_repeated(
        self, comparison: Comparison, earlier: Collection[int], now_s: float
    ) -> None:
        """Learn from a revalidation, given the regions that differed at the page's previous one."""
        for each in comparison.differences:
            if each.is_hidden and each.region in earlier:
                self._add(each, now_s, may_widen=False)

    def learn_pair(self, comparison: Comparison, tested: Collection[int], now_s: float) -> bool:
        """Learn from two immediate renderings, and return whether an edit may have been ignored.

        Args:
            tested: The regions that were ignored in the first rendering.
        """
        is_small = _is_small(comparison.differences, comparison)
        for each in comparison.differences:
            if is_small or each.is_hidden:
                self._add(each, now_s, may_widen=True)
        differing = {each.region for each in comparison.differences}
        was_wrong = False
        for region in set(tested) - differing:
            if self._is_due(region, now_s):
                forgotten = self.regions.pop(region)
                if not forgotten.is_confirmed:
                    was_wrong = True
        return was_wrong

    def admit_sample(self, key: bytes) -> bool:
        """Decide whether a page gets a second rendering as one of the first of its section."""
        section = _hash_section(key)
        if self._samples[section] >= SAMPLES_PER_SECTION or self._samples.total() >= SAMPLES_MAX:
            return False
        self._samples[section] += 1
        return True

    def admit_test(self, comparison: Comparison, now_s: float) -> bool:
        """Decide whether a page whose bytes have changed gets a second rendering."""
        repaid_s = max(self._tests_repaid_s, now_s) + TEST_INTERVAL_S
        if repaid_s > now_s + TESTS_BURST * TEST_INTERVAL_S:
            return False
        untested = self._list_untested(comparison, now_s)
        if not untested and not self._needs_retest(comparison, now_s):
            return False
        for region in untested:
            self._record_test(region, now_s)
        self._tests_repaid_s = repaid_s
        return True

    def _list_untested(self, comparison: Comparison, now_s: float) -> list[int]:
        """Return the differing regions that may be volatile, and whose tests are not paused."""
        unknown = [each for each in comparison.differences if not self._covers(each, now_s)]
        if not _is_small(unknown, comparison):
            return []
        regions = [each.region for each in unknown]
        return [each for each in regions if self._tested.get(each, _NO_TESTS).next_s <= now_s]

    def _needs_retest(self, comparison: Comparison, now_s: float) -> bool:
        """Whether a visible difference is in a volatile region whose next test is due."""
        return any(
            not each.is_hidden and self._covers(each, now_s) and self._is_due(each.region, now_s)
            for each in comparison.differences
        )

    def _record_test(self, region: int, now_s: float) -> None:
        count = min(self._tested.get(region, _NO_TESTS).done_count, len(_BACKOFF_S) - 1)
        tests = _Tests(done_count=count + 1, next_s=now_s + _BACKOFF_S[count])
        put_newest(self._tested, region, tests, _TESTED_MAX)

    def _find(self, region: int, now_s: float) -> Volatility | None:
        known = self.regions.get(region)
        return known if known is not None and abs(now_s - known.seen_s) < EXPIRY_S else None

    def _covers(self, difference: Difference, now_s: float) -> bool:
        known = self._find(difference.region, now_s)
        return known is not None and difference.changed_count <= known.changed_count_max

    def _is_due(self, region: int, now_s: float) -> bool:
        known = self._find(region, now_s)
        return known is not None and (not known.is_confirmed or now_s > known.seen_s + RETEST_S)

    def _add(self, difference: Difference, now_s: float, *, may_widen: bool) -> None:
        count = difference.changed_count
        if 2 * count > difference.total_count:
            count = TOKENS_MAX  # Most of the region differs, so all of it may.
        if (known := self._find(difference.region, now_s)) is not None:
            if may_widen:
                count = max(count, known.changed_count_max)
            elif self._covers(difference, now_s):
                count = known.changed_count_max
            else:
                return
        volatility = Volatility(count, now_s, is_confirmed=known is not None)
        put_newest(self.regions, difference.region, volatility, REGIONS_MAX)
        self._tested.pop(difference.region, None)


def put_newest(table: dict[_Key, _Value], key: _Key, value: _Value, count_max: int) -> None:
    """Set an entry, and drop the one that was set longest ago if the table is full."""
    table.pop(key, None)
    table[key] = value
    if len(table) > count_max:
        del table[next(iter(table))]


def _hash_section(key: bytes) -> int:
    """Identify a page's section by its depth and its top directory, whatever their numbers."""
    segments = split_key(key).target.rstrip(b"/").split(b"/")[1:]
    top_directory = segments[0] if len(segments) > 1 else b""
    return hash((len(segments), _DIGITS.sub(b"0", top_directory)))


def _is_small(differences: list[Difference], comparison: Comparison) -> bool:
    size_bytes = sum(each.size_bytes for each in differences if not each.is_hidden)
    return size_bytes <= VISIBLE_SHARE_MAX * comparison.page_bytes
