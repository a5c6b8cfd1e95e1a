"""Turns an access log into a site: its requests, people, sitemap, changes and edits."""

from __future__ import annotations

import re
from dataclasses import replace
from math import inf
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final

from bench.prediction import log_formats
from bench.simulation.log_clients import LogClients, is_probably_listed
from bench.simulation.log_scenario import make_scenario
from bench.simulation.prediction_annotated_trace import Access
from bench.simulation.simulated_checks import Edit
from neuro.engine.cache.change_rates import PAGE
from neuro.features.learning.sessions.access_log_parser import AccessLogReader

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from bench.simulation.scenario_simulation import Scenario

SITES: Final = ("epa", "nasa", "nasa-august", "semicomplete", "wordpress-2016")
"""The public logs that have timestamps and response sizes."""
DAY_S: Final = 86_400
TTL_S: Final = 600
RENDER_S: Final = 0.35
ONE_IN: Final = 200
EDIT_WEIGHTS: Final = {
    "save a draft": 6,
    "publish": 2,
    "edit an old post": 3,
    "rename a new post": 0.5,
    "approve a comment": 3,
    "rename the site": 0.5,
}
"""An assumed mix. Renaming the site stands for all changes of menus, themes and plugins."""
_COMBINED: Final = {"wordpress-2016": "wordpress-2016", "semicomplete": "semicomplete-2015"}
_UNCACHEABLE: Final = re.compile(
    r"wp-admin/(?!.*\.(css|js|png|gif))|wp-[\w-]+\.php|xmlrpc|cgi-bin|htbin|[?&]s="
)
_LOGGED_IN: Final = re.compile(r"/wp-admin/(index|post|edit|$)")
_TRACKING: Final = re.compile(r"\?(utm_\w+|fbclid|gclid)=.*")
_LIST: Final = re.compile(r"/(tag|category|author|page)/|^[/\d]+$")


def load_public(name: str, traces: Path) -> Scenario:
    """Load one of `SITES` from the trace directory."""
    file = traces / _COMBINED[name] / "access.log.gz" if name in _COMBINED else None
    return make_site(log_formats.SOURCES[name].read(traces), file)


def make_site(requests: Iterable[log_formats.Request], file: Path | None) -> Scenario:
    """Build a site. `file` is its combined log; without it, all clients are people."""
    cacheable, clients = [*_select_cacheable(requests)], LogClients()
    if file is None:
        clients.visitors = {each.client for each in cacheable}
    else:
        with file.open("rb") as stream:
            for record in AccessLogReader(stream):
                clients.record(record)
    accesses = [Access(*each, each.client in clients.visitors) for each in cacheable]
    site = make_scenario(accesses, clients, TTL_S, DAY_S, ONE_IN)
    # A sitemap also lists pages that the log lacks. After some weeks, crawlers have found most.
    share, objects = 0.25 if count_days(site) > 7 else 2, site.traffic.objects
    listed = list_sitemap(site)
    copied = Random(3).choices(listed, k=round(share * len(listed)))
    objects += [objects[number] for number in copied]
    return replace(
        site,
        changes=[*site.changes, *(site.changes[number] for number in copied)],
        lifetimes_s=[*site.lifetimes_s, *[TTL_S] * len(copied)],
    )


def count_days(site: Scenario) -> float:
    """Return the duration of a site's log."""
    return max(1, site.traffic.requests[-1].at_s - site.traffic.requests[0].at_s) / DAY_S


def list_sitemap(site: Scenario) -> list[int]:
    """Return the indexes of the objects that the sitemap is assumed to list."""
    return [n for n, each in enumerate(site.traffic.objects) if is_probably_listed(each.url)]


def apply_edits(
    site: Scenario, recorded: dict[str, Any], edits_a_day: float, seed: int
) -> Scenario:
    """Replace a site's changes by random edits. Each page changes like a recorded one of its kind.

    Args:
        recorded: The `pages` of a real WordPress, and its `edits` with the pages that each one
            has `changed`, and those that a plugin has `purged`.
    """
    random, by_kind = Random(seed), dict[str, list[str]]()
    for path in recorded["pages"]:
        by_kind.setdefault(_classify(path), []).append(path)
    objects, requests = site.traffic.objects, site.traffic.requests
    urls = {n: each.url for n, each in enumerate(objects) if log_formats.is_page(each.url)}
    models = {url: random.choice(by_kind[_classify(url)]) for url in urls.values()}
    posts = [number for number in list_sitemap(site) if _classify(urls[number]) == "post"]
    lists = {number: models[url] for number, url in urls.items() if _classify(url) != "post"}
    changes, edits, at_s = [list[float]() for _ in objects], [], requests[0].at_s
    while (at_s := at_s + random.expovariate(edits_a_day / DAY_S)) < requests[-1].at_s:
        edit = recorded["edits"][random.choices([*EDIT_WEIGHTS], [*EDIT_WEIGHTS.values()])[0]]
        changed, purged = set(edit["changed"]), set(edit["purged"])
        post_count = sum(_classify(path) == "post" for path in changed)
        is_site_wide = post_count > len(by_kind["post"]) / 2
        edited = random.sample(posts, min(len(posts), 1 if is_site_wide else post_count))
        pages = [number for number, path in lists.items() if path in changed] + edited
        for number in urls if is_site_wide else pages:
            changes[number] += [at_s] * (objects[number].kind == PAGE)
        related = [number for number, path in lists.items() if path in purged]
        edits.append(Edit(at_s, (*related, *edited[: bool(purged)])))
    return replace(site, changes=[*map(tuple, changes)], edits=edits)


def _classify(url: str) -> str:
    if url in ("/", "/feed/"):
        return url
    return "list" if _LIST.search(url) else "post"


def _select_cacheable(requests: Iterable[log_formats.Request]) -> Iterator[log_formats.Request]:
    logged_in_s: dict[str, float] = {}
    for each in sorted(requests, key=lambda request: request.at_s):
        if _LOGGED_IN.search(url := _TRACKING.sub("", each.url)):
            logged_in_s[each.client] = each.at_s
        is_anonymous = each.at_s - logged_in_s.get(each.client, -inf) >= DAY_S / 2
        if is_anonymous and not _UNCACHEABLE.search(url):
            yield each._replace(url=url)
