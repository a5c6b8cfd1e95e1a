"""Learns which regions of a site's pages are *volatile*, which means that they differ without an
edit, as a nonce does. A *region* is the markup at one path of HTML elements.

Comments and hidden form fields are volatile if they differ at two revalidations of a page in a row.
Any region is volatile if it differs between two fetches in quick succession (*renderings*), which
only sites with background checks send. An edit could fall between those two, so a region is tested
again when it is first ignored, and then daily. It is forgotten if it fails that test. A phrase such
as "5 minutes ago" needs no test. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.edge.parsing.page_regions import DIFFERENCES_MAX, TOKENS_MAX

if TYPE_CHECKING:
    from collections.abc import Collection

    from neuro.edge.parsing.page_regions import Comparison, Difference

VISIBLE_SHARE_MAX: Final = 0.1
"""The largest share of a page's bytes whose differences can be ignored as random content, such as a
rotating teaser. If more differs, the page counts as changed. Comments and hidden form fields do not
count toward this limit.
"""
RETEST_S: Final = 86_400.0
SECOND_RENDERINGS_MAX: Final = 4
"""The most times in `PERIOD_S` that a page of one site is fetched a second time at once, to learn
which of its parts differ at each request.
"""
CONFIRMATIONS_MAX: Final = 16
"""The most times in `PERIOD_S` that a page of one site is fetched a second time to confirm that an
ignored part of it really differs at each request.

This is higher than `SECOND_RENDERINGS_MAX`, because an unconfirmed part may be hiding an edit, so
its test is more urgent.
"""
PERIOD_S: Final = 300.0


class _Volatility(NamedTuple):
    changed_count_max: int
    """The most tags, texts or comments in this part of a page's HTML that are known to differ
    without an edit. If more differ, that counts as an edit, because random and edited text can be
    in the same part.
    """
    seen_s: float
    is_confirmed: bool
    has_asset_names: bool
    """Whether the file names of scripts or stylesheets in this part of a page's HTML differ at each
    request. If they do not, a new file name there is not ignored, because it shows a deployment.
    """


class VolatileRegions:
    """The parts of one site's HTML that are known to differ without an edit, such as a nonce or a
    random teaser. Comparisons of pages ignore them. Times are in Unix seconds.
    """

    def __init__(self) -> None:
        self.url_regions: dict[int, None] = {}
        """The parts of the site's HTML, of any size, in which a URL has differed between two
        fetches of a page in quick succession, as a signed link does.
        """
        self._regions: dict[int, _Volatility] = {}
        self._period = 0
        self._second_rendering_count = 0

    def list_ignored(self, comparison: Comparison, *, includes_visible: bool) -> list[Difference]:
        """Return those differences between two versions of a page that do not count as an edit,
        because they are in parts that are known to vary by themselves.

        Differences outside comments and hidden form fields are returned only with
        `includes_visible`, and only if they are a small share of the page.
        """
        known = [each for each in comparison.differences if self._covers(each)]
        if includes_visible and is_small(known, comparison):
            return known
        return [each for each in known if each.is_hidden]

    def needs_test(self, comparison: Comparison, now_s: float) -> bool:
        """Whether a page that differs from its previous version should be fetched again at once,
        because that could show whether a differing part changes at each request or was edited.
        """
        for each in comparison.differences:
            if each.has_varying_url and each.region not in self.url_regions:
                return True
            if not each.is_hidden and self._covers(each) and self._is_due(each.region, now_s):
                return True
        unknown = [each for each in comparison.differences if not self._covers(each)]
        return bool(unknown) and is_small(unknown, comparison) and not comparison.is_restructured

    def admit_second_rendering(self, now_s: float, ignored: Collection[Difference] = ()) -> bool:
        """Return whether the site's rate limit allows fetching a page a second time, to learn which
        of its parts differ at each request. If so, count that fetch.

        The limit is higher if one of the `ignored` differences is in a part that is not yet
        confirmed to vary by itself.
        """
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
        """Learn to ignore the comments and hidden form fields that have differed at two
        revalidations of a page in a row. `earlier` has the parts that differed at the previous one.
        """
        for each in comparison.differences:
            if each.is_hidden and each.region in earlier and each.region not in self._regions:
                self._add(each, now_s)

    def learn_pair(self, comparison: Comparison, tested: Collection[int], now_s: float) -> None:
        """Learn to ignore the parts of a page that differ between two fetches in quick succession.

        Only the parts in `tested`, which were already known before the first fetch, become
        confirmed. A new part needs a later test, because one edit can fall between the two fetches
        of several pages at once (seed 1998 of the simulator).
        """
        is_minor = is_small(comparison.differences, comparison) and not comparison.is_restructured
        for each in comparison.differences:
            if is_minor or each.is_hidden:
                self._add(each, now_s, is_confirmed=each.region in tested)
            if each.has_varying_url:
                put_newest(self.url_regions, each.region, None, DIFFERENCES_MAX)

    def forget_constant(self, tested: set[int], comparison: Comparison, now_s: float) -> bool:
        """Stop ignoring the parts of a page that were thought to differ at each request, but are
        the same in two fetches in quick succession. Only the parts in `tested` that were due for
        this test are affected.

        Returns:
            Whether one of them had never been confirmed to vary, so that an edit of it may have
            been ignored.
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
            count = TOKENS_MAX  # Most of the region differs, so later comparisons ignore all of it.
        known = self._regions.get(difference.region)
        if known is not None:
            count = max(count, known.changed_count_max)
            is_confirmed = is_confirmed or known.is_confirmed
        volatility = _Volatility(count, now_s, is_confirmed, difference.has_other_asset_name)
        put_newest(self._regions, difference.region, volatility, DIFFERENCES_MAX)


def put_newest[Key, Value](table: dict[Key, Value], key: Key, value: Value, count_max: int) -> None:
    """Set an entry of a dictionary and make it the newest. If the dictionary then has more than
    `count_max` entries, drop the one that was set longest ago.
    """
    table.pop(key, None)
    table[key] = value
    if len(table) > count_max:
        del table[next(iter(table))]


def is_small(differences: list[Difference], comparison: Comparison) -> bool:
    """Whether these differences between two versions of a page affect at most `VISIBLE_SHARE_MAX`
    of its bytes, so that they could be random content. Comments and hidden form fields are not
    counted.
    """
    size_bytes = sum(each.size_bytes for each in differences if not each.is_hidden)
    return size_bytes <= VISIBLE_SHARE_MAX * comparison.page_bytes
