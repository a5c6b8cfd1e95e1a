"""With its defaults, a node never gives a visitor a wrong response.

Generated visitors use a generated site through real nodes, without a recipe and with each one. The
origin is the oracle: it records which request has produced each page. Each check below yields the
views that violate its rule.
"""

import contextlib
import gzip
import http.client
import itertools
import re
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from math import inf
from random import Random
from typing import NamedTuple
from zlib import crc32

import pytest

from neuro.config.sites.recipes import RECIPES
from tests.edge.sites.generated_site import (
    CONSENTS,
    LIFETIMES,
    OFFICE,
    PLAYER_REFERER,
    PUBLISHED,
    VIDEO,
    GeneratedSite,
    Rendering,
    make_pages,
    render,
)
from tests.support.node_process import DEADLINE_S, served
from tests.support.seeds import choose_seed
from tests.support.sharing import run_sharing_cluster
from tests.support.site_toml import read_site

CHROME = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 Chrome/156.0.0.0 Safari/537.36"
OTHER_BROWSERS = (
    "Mozilla/5.0 (Macintosh) AppleWebKit/605.1.15 Version/27.3 Safari/605.1.15",
    "Mozilla/5.0 (X11; Linux x86_64; rv:150.0) Gecko/20100101 Firefox/150.0",
    "Mozilla/5.0 (compatible; Googlebot/2.1; +http://www.google.com/bot.html)",
)
CROWD = 6
ROUNDING_S = 1
"""Caches count whole seconds."""


class View(NamedTuple):
    """A page view. `sent` has the visitor's headers, and its address as the origin should get it."""

    node: int
    target: str
    sent: dict[str, str]
    started_s: float
    ended_s: float
    status: int
    headers: http.client.HTTPMessage
    text: str
    rendering: Rendering
    stylesheet_status: int

    @property
    def is_own(self):
        return self.rendering.headers.get("referer") == self.sent["referer"]

    @property
    def lifetime_s(self):
        """The lifetime that the origin has stated, or None."""
        return LIFETIMES.get(self.rendering.page.header)


class Visitors:
    def __init__(self, site, nodes, rng):
        self.views = []
        self._site, self._nodes, self._rng = site, nodes, rng
        self._numbers = itertools.count()

    def request(self, node, target, headers, address="127.0.0.1", method="GET"):
        connection = http.client.HTTPConnection(*self._nodes[node].edge, DEADLINE_S, (address, 0))
        with contextlib.closing(connection):
            connection.request(method, target, headers={"host": "site.test"} | headers)
            response = connection.getresponse()
            body = response.read()
        is_compressed = response.headers["content-encoding"] == "gzip"
        return response, gzip.decompress(body) if is_compressed else body

    def view(self, page, *, is_plain=False):
        """View a page and load its stylesheet. A plain visitor has no cookies, and no campaign."""
        rng, number = self._rng, next(self._numbers)
        node = rng.randrange(len(self._nodes))
        address = rng.choice((OFFICE, "127.1.")) + f"0.{number % 250 + 1}"
        sent = {
            "user-agent": rng.choice((CHROME, CHROME, *OTHER_BROWSERS)),
            "referer": f"http://site.test/visitor-{number}",
            "accept": "text/html,*/*;q=0.8",
            "sec-fetch-dest": "document",
            "sec-fetch-mode": "navigate",
        }
        target = page.target
        if not is_plain:
            consent = rng.choice(rng.choice(CONSENTS)).replace("ID", f"visitor{number}")
            sent["cookie"] = f"_ga=visitor{number}" + rng.choice(("", f"; {consent}"))
            separator = "&" if "?" in target else "?"
            target += rng.choice(("", "", f"{separator}utm_source=visitor{number}"))
        started_s = time.time()
        response, body = self.request(node, target, sent | {"accept-encoding": "gzip"}, address)
        ended_s, text = time.time(), body.decode()
        rendering = self._site.renderings[int(re.search(r"rendering (\d+)", text)[1])]
        stylesheet_status = 200
        if stylesheet := re.search(r"/style-\d\.css", text):
            stylesheet_status = self.request(node, stylesheet[0], {})[0].status
        sent["x-forwarded-for"] = address
        parts = (response.status, response.headers, text, rendering, stylesheet_status)
        view = View(node, target, sent, started_s, ended_s, *parts)
        self.views.append(view)
        return view

    def view_together(self, page):
        """Let several plain visitors view a page at once."""
        with ThreadPoolExecutor(CROWD) as pool:
            return [*pool.map(lambda _: self.view(page, is_plain=True), range(CROWD))]

    def play(self, first, last):
        """Whether a range of the video is what the origin sends."""
        node = self._rng.randrange(len(self._nodes))
        headers = {"referer": PLAYER_REFERER, "range": f"bytes={first}-{last}"}
        with contextlib.suppress(http.client.IncompleteRead):
            return self.request(node, "/film.avi", headers)[1] == VIDEO[first : last + 1]
        return False


# ---------------------------------------------------------------- the rules


def check_page_is_the_one_for_its_visitor(views, _site):
    for view in views:
        status, text = render(view.rendering.page, view.rendering.release, view.sent)
        if (view.status, re.split("<nav>|<aside>|<!--", view.text)[0]) != (status, text):
            yield view


def check_only_published_pages_are_shared(views, _site):
    for view in views:
        is_published = view.rendering.page.publication in PUBLISHED
        if not (view.is_own or view.lifetime_s or is_published):
            yield view


def check_shared_copy_has_nothing_of_a_visitor(views, _site):
    for view in views:
        request = f"{view.rendering.target} {view.rendering.headers}"
        if not view.is_own and not view.lifetime_s and re.search(r"visitor|'127\.", request):
            yield view


def check_no_form_field_is_shared(views, _site):
    counts = Counter(view.text for view in views)
    return (view for view in views if view.rendering.page.field and counts[view.text] > 1)


def check_each_action_runs_once(views, site):
    clicks = Counter(view.rendering.page for view in views)
    runs = Counter(each.page for each in site.renderings.values())
    for view in views:
        page = view.rendering.page
        if page.kind == "action" and runs[page] != clicks[page]:
            yield view


def check_stated_lifetime_is_a_limit(views, _site):
    for view in views:
        if view.lifetime_s is None:
            continue
        age_s_max = view.lifetime_s and view.lifetime_s + ROUNDING_S
        name, _, value = view.rendering.page.header.partition(": ")
        if view.started_s - view.rendering.at_s > age_s_max or view.headers[name] != value:
            yield view


def check_outdated_copy_is_not_served(views, _site):
    """A node knows that a page has changed once it has shared the new one, or waits for that."""
    known_s, is_alone = {}, not any(view.node for view in views)
    for view in views:
        if view.rendering.release == 2 and not view.is_own:
            status = view.headers["cache-status"]
            has_caused_fetch = is_alone and "site-changed" in status and "collapsed" not in status
            at_s = view.rendering.at_s if has_caused_fetch else view.ended_s
            key = (view.node, view.rendering.page)
            known_s[key] = min(known_s.get(key, inf), at_s)
    for view in views:
        release = view.rendering.release
        is_known = view.started_s > known_s.get((view.node, view.rendering.page), inf)
        policy = view.headers["content-security-policy"]
        if (is_known and release == 1) or policy != f"report-to release-{release}":
            yield view


def check_page_has_its_files(views, _site):
    return (view for view in views if view.stylesheet_status != 200)


def check_unshared_response_is_for_the_whole_request(views, _site):
    for view in views:
        rendering = view.rendering
        is_whole = (
            view.sent.items() <= rendering.headers.items() and rendering.target == view.target
        )
        is_personal = rendering.page.field or view.status != 200 or view.lifetime_s == 0
        if (is_personal or (view.is_own and not view.lifetime_s)) and not is_whole:
            yield view


def check_only_chromium_gets_speculation_rules(views, _site):
    for view in views:
        rules = view.headers["speculation-rules"]
        if rules and (view.sent["user-agent"] != CHROME or not rules.startswith('"/.well-known/')):
            yield view


CHECKS = [value for name, value in [*globals().items()] if name.startswith("check_")]


# ---------------------------------------------------------------- the test


@contextlib.contextmanager
def run_nodes(directory, site, rules, count):
    config = directory / "site.toml"
    config.write_text(f'[[site]]\nhosts = ["site.test"]\norigins = ["{site.url}"]\n{rules}')
    if count == 1:
        with served(directory, f"--config={config}") as node:
            yield [node]
        return
    with run_sharing_cluster(
        directory, site, node_args=lambda _: [f"--config={config}"]
    ) as cluster:
        yield [*cluster.nodes.values()]


def view_until(visitors, pages, condition, expected):
    """View the pages in turn, until the condition has held for each one."""
    deadline_s = time.monotonic() + 3 * DEADLINE_S
    while pages := [
        page for page in pages if not all(map(condition, visitors.view_together(page)))
    ]:
        assert time.monotonic() < deadline_s, f"{pages[0]} is never {expected}"
        time.sleep(0.05)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("recipe", "node_count"),
    # A bucket gets no header of any client; tests/applications/buckets covers it.
    [*((name, 1) for name in ("", *RECIPES) if name != "bucket"), ("", 3), ("website", 3)],
)
def test_no_visitor_gets_a_wrong_response(tmp_path, recipe, node_count):
    seed = choose_seed(crc32(recipe.encode()) + node_count)
    rng = Random(seed)
    pages = make_pages(rng)
    if recipe == "ghost":  # It purges at each edit, so its recipe overrides this header.
        pages = [page for page in pages if page.header != "Cache-Control: max-age=0"]
        pages = [page for page in pages if not page.header.startswith("Expires")]
    rules = f'recipe = "{recipe}"\n' if recipe else ""
    if read_site(rules).checks.origin_percent:
        rules += "checks.requests_per_s_max = 1000\n"
    is_plain = (page for page in pages if page.kind == "plain" and not page.header)
    public = [*is_plain] if recipe in ("django", "php", "website", "wordpress") else []

    with (
        contextlib.closing(GeneratedSite(pages)) as site,
        run_nodes(tmp_path, site, rules, node_count) as nodes,
    ):
        visitors = Visitors(site, nodes, rng)
        for node, target in itertools.product(range(node_count), ("/account/", "/comments/")):
            visitors.request(node, target, {})
        view_until(visitors, public, lambda view: not view.is_own, "shared")
        for _ in range(3):
            for page in rng.sample(pages * 4, 4 * len(pages)):
                visitors.view(page)
            time.sleep(1 + ROUNDING_S)
        plays = [visitors.play(*span) for span in ((0, 99), (2_500_000, 2_500_099), (0, 3_000_000))]

        # The origin deploys a release, although the save fails.
        visitors.request(0, "/admin/save", {"cookie": "session=editor"}, method="POST")
        view_until(visitors, pages, lambda view: view.rendering.release == 2, "updated")
        for page in pages:
            visitors.view(page)

    violations = {check.__name__: next(check(visitors.views, site), None) for check in CHECKS}
    for name, view in violations.items():
        if view is not None:
            print(name, view.target, view.sent, view.rendering, view.headers, sep="\n  ")
    broken = [name for name, view in violations.items() if view is not None]
    assert (broken, plays) == ([], [True] * 3), f"seed {seed}"
