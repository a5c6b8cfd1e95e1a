"""Data for the dashboard's Learning page: a graph of common click paths, and recent predictions.

Both contain only pages that several clients have requested, and nothing about a client. They are
read from the predictor's click counts on demand, so an erased URL disappears from them at once.
"""

from __future__ import annotations

import heapq
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from neuro.features.learning.status.report import NavigationLink, RecentPrediction
    from neuro.native import Navigation, Url, UrlTable

STARTS_MAX: Final = 20
LINKS_BY_DEPTH: Final = (6, 4, 3, 2)
"""How many of a page's most clicked links the dashboard's navigation graph shows: 6 for the start
page, 4 for the pages one click away from it, and so on.
"""
_PAGES_PER_DEPTH: Final = 10


class _Step(NamedTuple):
    """An edge of the navigation graph: the number of clicks from one page to `url`, and their share
    of all clicks on that page.
    """

    url: Url
    clicks: int
    share: float


def list_starts(urls: UrlTable) -> list[Url]:
    """Return the pages from which the dashboard's graph of click paths can start, most clicked
    first.

    These are the front pages or, if none of those has recorded clicks, the most visited pages.
    """
    pages = urls.list_shared(only_pages=True)
    front_pages = [page for page in pages if _is_front_page(page)]
    return _rank_starts(urls, front_pages) or _rank_starts(urls, pages)


def _rank_starts(urls: UrlTable, pages: list[Url]) -> list[Url]:
    """Sort the most visited of `pages` by the clicks on their links, in descending order.

    Only links that at least two clients have followed count. Pages without any are left out.
    """
    ranked = []
    for page in heapq.nlargest(STARTS_MAX, pages, key=attrgetter("visits")):
        clicks = sum(step.clicks for step in _list_confirmed(urls, page))
        if clicks:
            ranked.append((clicks, page))
    ranked.sort(key=itemgetter(0), reverse=True)
    return [page for _, page in ranked]


def list_links(urls: UrlTable, start: Url) -> list[NavigationLink]:
    """Return the edges of the dashboard's navigation graph: the most clicked links within 4 clicks
    of the page `start`, found by a beam search.
    """
    links: list[NavigationLink] = []
    seen = {start.key}
    pages = [start] if start.is_shared else []
    for count in LINKS_BY_DEPTH:
        reached: list[_Step] = []
        for page in pages:
            for step in _list_confirmed(urls, page)[:count]:
                links.append(_describe_link(page, step))
                if step.url.key not in seen:
                    seen.add(step.url.key)
                    reached.append(step)
        best = heapq.nlargest(_PAGES_PER_DEPTH, reached, key=attrgetter("clicks"))
        pages = [step.url for step in best]
    return links


def list_predictions(navigation: Navigation) -> list[RecentPrediction]:
    """Return GPT-2's latest predictions of a visitor's next page, each with the page that the
    visitor then opened, whether the prediction was right or wrong.
    """
    return [
        {
            "at_s": round(at_s, 1),
            "page": _format(page),
            "predicted": _format(predicted),
            "probability": round(probability, 3),
            "opened": _format(opened),
            "rank": rank,
        }
        for at_s, page, predicted, probability, opened, rank in navigation.list_recent_clicks()
        if _format(page) and _format(predicted)
    ]


def _list_confirmed(urls: UrlTable, page: Url) -> list[_Step]:
    """Return the pages that at least two clients have opened after `page`, most clicked first."""
    steps = [_Step(*each) for each in urls.list_next_pages(page)]
    confirmed = [step for step in steps if step.url.is_shared and step.clicks > 1]
    return sorted(confirmed, key=attrgetter("clicks"), reverse=True)


def _describe_link(page: Url, step: _Step) -> NavigationLink:
    return {
        "source": _format(page),
        "target": _format(step.url),
        "clicks": step.clicks,
        "share": step.share,
    }


def _is_front_page(page: Url) -> bool:
    return split_key(page.key).target == b"/"


def _format(url: Url | None) -> str:
    return url.key.decode("latin-1") if url is not None and url.is_shared else ""
