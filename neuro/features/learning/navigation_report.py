"""What the Learning page shows of a node's predictor: common paths, and recent predictions.

Both contain only pages that several clients have requested, and nothing about a client. They are
read from the table of counts on demand, so an erased URL disappears from them at once.
"""

from __future__ import annotations

import heapq
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Final

from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from neuro.features.learning.status.report import NavigationLink, RecentPrediction
    from neuro.native import Navigation, Url, UrlTable

STARTS_MAX: Final = 20
LINKS_BY_DEPTH: Final = (6, 4, 3, 2)
"""The links of a page that are followed, by its distance in clicks from the start."""
_PAGES_PER_DEPTH: Final = 10


def list_starts(urls: UrlTable) -> list[Url]:
    """Return pages from which a graph can start: front pages first, then by their clicks."""
    pages, visits = urls.list_shared(only_pages=True), attrgetter("visits")
    front_pages = heapq.nlargest(STARTS_MAX, filter(_is_front_page, pages), visits)
    for candidates in (front_pages, heapq.nlargest(STARTS_MAX, pages, visits)):
        ranked = [(sum(n for _, n, _ in _list_confirmed(urls, page)), page) for page in candidates]
        if found := [page for n, page in sorted(ranked, key=itemgetter(0), reverse=True) if n]:
            return found
    return []


def list_links(urls: UrlTable, start: Url) -> list[NavigationLink]:
    """Return the most clicked links within a few clicks of a page, by a beam search."""
    links: list[NavigationLink] = []
    seen, pages = {start.key}, [start] if start.is_shared else []
    for count in LINKS_BY_DEPTH:
        reached: list[tuple[int, Url]] = []
        for page in pages:
            for url, clicks, share in _list_confirmed(urls, page)[:count]:
                source, target = _format(page), _format(url)
                links.append({"source": source, "target": target, "clicks": clicks, "share": share})
                if url.key not in seen:
                    seen.add(url.key)
                    reached.append((clicks, url))
        pages = [url for _, url in heapq.nlargest(_PAGES_PER_DEPTH, reached, itemgetter(0))]
    return links


def list_predictions(navigation: Navigation) -> list[RecentPrediction]:
    """Return GPT-2's latest predictions that a click has followed, whether right or wrong."""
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


def _list_confirmed(urls: UrlTable, page: Url) -> list[tuple[Url, int, float]]:
    """Return the next pages that at least two clients have chosen, most clicked first."""
    found = (each for each in urls.list_next_pages(page) if each[0].is_shared and each[1] > 1)
    return sorted(found, key=itemgetter(1), reverse=True)


def _is_front_page(page: Url) -> bool:
    return split_key(page.key).target == b"/"


def _format(url: Url | None) -> str:
    return url.key.decode("latin-1") if url is not None and url.is_shared else ""
