"""Learns which regions of a site's pages differ without an edit. This module does no I/O.

Comments and hidden fields are volatile if they differ at two revalidations of a page in a row. Any
region is volatile if it differs between two immediate renderings, which only sites with checks
request. An edit could fall between those two, so a region is tested again at its first use, and
then daily. It is forgotten if it fails that test. A phrase such as "5 minutes ago" needs no test.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.edge.parsing.page_regions import DIFFERENCES_MAX, TOKENS_MAX

if TYPE_CHECKING:
    from collections.abc import Collection

    from neuro.edge.parsing.page_regions import Comparison, Difference

VISIBLE_SHARE_MAX: Final = 0.1
"""The share of a page's bytes that can be ignored, apart from comments and hidden fields."""
RETEST_S: Final = 86_400.0
SECOND_RENDERINGS_MAX: Final = 4
"""The most times in `PERIOD_S` that pages of one site are requested again at once, to learn which
regions differ at each rendering.
"""
CONFIRMATIONS_MAX: Final = 16
"""The higher limit on second renderings that applies if an ignored region has not been confirmed as
volatile yet. Such a region may be hiding an edit, so its test is more urgent.
"""
PERIOD_S: Final = 300.0


class _Volatility(NamedTuple):
    changed_count_max: int
    """More differences are an edit, because volatile and edited text can share a region."""
    seen_s: float
    is_confirmed: bool
    has_asset_names: bool
    """Whether the names of scripts or stylesheets vary. Otherwise, a new one is a deployment."""


class VolatileRegions:
    """The volatile regions of one site. Times are in Unix seconds."""

    def __init__(self) -> None:
        self.url_regions: dict[int, None] = {}
        """The regions of any size in which a URL has varied between two immediate renderings."""
        self._regions: dict[int, _Volatility] = {}
        self._period = 0
        self._second_rendering_count = 0

    def list_ignored(self, comparison: Comparison, *, includes_visible: bool) -> list[Difference]:
        """Return the differences that are not a change."""
        known = [each for each in comparison.differences if self._covers(each)]
        if includes_visible and is_small(known, comparison):
            return known
        return [each for each in known if each.is_hidden]

    def needs_test(self, comparison: Comparison, now_s: float) -> bool:
        """Whether a second rendering could show that a differing region is volatile, or is not."""
        for each in comparison.differences:
            if each.has_varying_url and each.region not in self.url_regions:
                return True
            if not each.is_hidden and self._covers(each) and self._is_due(each.region, now_s):
                return True
        unknown = [each for each in comparison.differences if not self._covers(each)]
        return bool(unknown) and is_small(unknown, comparison) and not comparison.is_restructured

    def admit_second_rendering(self, now_s: float, ignored: Collection[Difference] = ()) -> bool:
        """Count a second rendering, unless the site has reached its limit."""
        period = int(now_s // PERIOD_S)
        if period != self._period:
            self._period = period
            self._second_rendering_count = 0
        known = (self._regions.get(each.region) for each in ignored if not each.is_hidden)
        is_confirmation = any(each is not None and not each.is_confirmed for each in known)
        count_max = CONFIRMATIONS_MAX if is_confirmation else SECOND_RENDERINGS_MAX
        if self._second_rendering_count >= count_max:
            return False
        self._second_rendering_count += 1
        return True

    def learn_repeated(
        self, comparison: Comparison, earlier: Collection[int], now_s: float
    ) -> None:
        """Learn from a revalidation, given the regions that differed at the page's previous one."""
        for each in comparison.differences:
            if each.is_hidden and each.region in earlier and each.region not in self._regions:
                self._add(each, now_s)

    def learn_pair(self, comparison: Comparison, tested: Collection[int], now_s: float) -> None:
        """Learn from two immediate renderings.

        They confirm only the `tested` regions, which were known before the first one. One edit can
        fall between the renderings of several pages (seed 1998 of the simulator).
        """
        is_minor = is_small(comparison.differences, comparison) and not comparison.is_restructured
        for each in comparison.differences:
            if is_minor or each.is_hidden:
                self._add(each, now_s, is_confirmed=each.region in tested)
            if each.has_varying_url:
                put_newest(self.url_regions, each.region, None, DIFFERENCES_MAX)

    def forget_constant(self, tested: set[int], comparison: Comparison, now_s: float) -> bool:
        """Forget the regions that were due for a test, and are the same in a second rendering.

        Returns:
            Whether one of them was never confirmed, so that an edit may have been ignored.
        """
        constant = tested - {each.region for each in comparison.differences}
        failed = [self._regions.pop(each) for each in constant if self._is_due(each, now_s)]
        return any(not each.is_confirmed for each in failed)

    def _covers(self, difference: Difference) -> bool:
        if difference.is_relative_time:
            return True
        known = self._regions.get(difference.region)
        if known is None or (difference.has_other_asset_name and not known.has_asset_names):
            return False
        return difference.changed_count <= known.changed_count_max

    def _is_due(self, region: int, now_s: float) -> bool:
        known = self._regions.get(region)
        return known is not None and (not known.is_confirmed or now_s > known.seen_s + RETEST_S)

    def _add(self, difference: Difference, now_s: float, *, is_confirmed: bool = False) -> None:
        count = difference.changed_count
        if 2 * count > difference.total_count:
            count = TOKENS_MAX  # Most of the region differs, so all of it may.
        known = self._regions.get(difference.region)
        if known is not None:
            count = max(count, known.changed_count_max)
            is_confirmed = is_confirmed or known.is_confirmed
        volatility = _Volatility(count, now_s, is_confirmed, difference.has_other_asset_name)
        put_newest(self._regions, difference.region, volatility, DIFFERENCES_MAX)


def put_newest[Key, Value](table: dict[Key, Value], key: Key, value: Value, count_max: int) -> None:
    """Set an entry, and drop the one that was set longest ago if the table is full."""
    table.pop(key, None)
    table[key] = value
    if len(table) > count_max:
        del table[next(iter(table))]


def is_small(differences: list[Difference], comparison: Comparison) -> bool:
    """Whether some differences are a small enough part of their page to be noise."""
    size_bytes = sum(each.size_bytes for each in differences if not each.is_hidden)
    return size_bytes <= VISIBLE_SHARE_MAX * comparison.page_bytes
