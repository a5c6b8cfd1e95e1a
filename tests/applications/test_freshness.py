"""With only a recipe, real applications are cached before their first visitor and stay current.

`pytest -s` shows the measurements.
"""

from __future__ import annotations

import contextlib
import difflib
import faulthandler
import gzip
import itertools
import re
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from tests.applications.deployment import Deployment, open_deployment
from tests.applications.editors import GHOST, MEDIAWIKI, WAGTAIL, WORDPRESS, Application
from tests.applications.harness import is_hit

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import httpx

pytestmark = pytest.mark.slow

FIRST_VIEWS_S = 300
CURRENT_S = 60
FORGED_PATHS = (
    "/?wc-ajax=add_to_cart",
    "/wp-admin/admin-ajax.php?action=heartbeat",
    "/wp-admin/post.php",
    "/wp-json/wp/v2/posts/101",
)
ACCEPTED_PATH = "/index.php"
"""An edit path at which WordPress responds to any request with 200."""


class Scenario:
    """An application behind new nodes, with a logged-in editor."""

    def __init__(self, site: Deployment, application: Application, node_count: int = 1) -> None:
        # A scenario may exceed the suite's limit for a test, and each of its waits has a deadline.
        faulthandler.cancel_dump_traceback_later()
        self.site, self.application = site, application
        self.problems: list[str] = []
        application.install(site)
        robots = re.findall(r"Sitemap: (\S+)", site.origin.get("/robots.txt").text)
        self.listed = self._list_pages(robots[0] if robots else "/sitemap.xml")
        self.paths = self.listed + application.unlisted
        assert len(self.listed) >= 95
        site.start_nodes(application.recipe, node_count)
        self.editor = site.open_client()

    def check_first_views(self) -> None:
        took_s = wait_for(self._is_idle, time.monotonic(), FIRST_VIEWS_S)
        share = 1 - self.crawl_listed()[1]
        print(f"{share:.0%} of {len(self.listed)} first views without a wait after {took_s:.0f} s")
        self.expect(share >= 0.95, f"first views waited: {self.site.read_checks()}")

    def check_edits(self) -> None:
        self.application.log_in(self.editor)
        wait_for(self._is_idle, time.monotonic(), CURRENT_S)
        before = self._crawl()
        for edit in self.application.edits:
            for path in edit(self.editor):
                saved_s = time.monotonic()
                for page in [self.read(self.site.view(path)) for _ in self.site.nodes]:
                    self.expect(page != before[path], f"{path} is old")
                    self.compare(path, page)
                for other in self.paths[::-20]:
                    self.site.view(other)
                    self.compare(other, self.read(self.site.view(other)))
                took_s = wait_for(self._is_idle, saved_s, CURRENT_S)
                before = self._crawl()
                print(f"{edit.__name__} {path}: all pages checked after {took_s:.0f} s")
            for path, page in before.items():
                self.compare(path, page)
        assert not self.problems

    def expect(self, is_met: bool, problem: str) -> None:
        """Record a problem and continue, because a scenario takes minutes to repeat."""
        if not is_met:
            print(problem)
            self.problems.append(problem)

    def read(self, response: httpx.Response) -> str:
        """Return the status and the body, without the volatile parts."""
        return f"{response.status_code}\n{re.sub(self.application.volatile, '', response.text)}"

    def compare(self, path: str, page: str) -> None:
        """Expect that a page equals the origin's."""
        current = self.read(self.site.origin.get(path))
        lines = difflib.unified_diff(page.split("\n"), current.split("\n"), path, n=0)
        self.expect(page == current, "\n".join(lines)[:600])

    def crawl_listed(self) -> tuple[dict[str, httpx.Response], float]:
        """Return the listed pages, and the share of them that came from the origin."""
        # `Cache-Status` does not show whether a peer had a hit.
        is_cluster = len(self.site.nodes) > 1
        before = count_origin_requests(self.site, "-") if is_cluster else 0
        responses = {path: self.site.view(path) for path in self.listed}
        misses = sum(not is_hit(each) for each in responses.values())
        waits = count_origin_requests(self.site, "-") - before if is_cluster else misses
        return responses, waits / len(responses)

    def _crawl(self) -> dict[str, str]:
        responses, waiting_share = self.crawl_listed()
        self.expect(waiting_share <= 0.05, f"{waiting_share:.0%} waited: {self.site.read_checks()}")
        responses |= {path: self.site.view(path) for path in self.application.unlisted}
        return {path: self.read(response) for path, response in responses.items()}

    def _is_idle(self) -> bool:
        before = self.site.read_checks()
        time.sleep(1)
        return all(
            now["sitemap"] == "found" and not now["due"] and now["checks"] == earlier["checks"]
            for earlier, now in zip(before, self.site.read_checks(), strict=True)
        )

    def _list_pages(self, url: str) -> list[str]:
        body = self.site.origin.get(url).content
        text = (gzip.decompress(body) if url.endswith(".gz") else body).decode()
        paths: list[str] = re.findall(f"<loc>{self.site.url}(.*?)</loc>", text)
        is_index = "<sitemapindex" in text
        return [page for path in paths for page in self._list_pages(path)] if is_index else paths


def count_origin_requests(site: Deployment, purpose: str = "") -> int:
    """Count the nodes' requests in Apache's log. Those for a client have the purpose `-`."""
    return (site.folder / "requests.log").read_text().count(f"\nhttp {purpose}")


def wait_for(is_true: Callable[[], bool], since_s: float, limit_s: float) -> float:
    """Poll a condition that takes time to evaluate, and return the seconds since `since_s`."""
    while not is_true():
        assert time.monotonic() - since_s < limit_s
    return time.monotonic() - since_s


def browse(scenario: Scenario) -> float:
    """View each listed page within about 30 seconds, and return the share of views that waited."""
    waits = 0
    for path in scenario.listed:
        waits += not is_hit(scenario.site.view(path))
        time.sleep(0.3)
    print(f"{waits} of {len(scenario.listed)} views waited")
    return waits / len(scenario.listed)


@contextlib.contextmanager
def send_forged_requests(site: Deployment, *paths: str) -> Iterator[None]:
    """Send 10 write requests per second with an invented session."""
    client, stopped = site.open_client(), threading.Event()
    client.headers["cookie"] = "wordpress_logged_in_1=alice; woocommerce_cart_hash=1"

    def send() -> None:
        for path in itertools.cycle(paths):
            if stopped.wait(0.1):
                return
            sent.append(pool.submit(client.post, path, data={"action": "heartbeat"}))

    sent: list[Future[httpx.Response]] = []
    with ThreadPoolExecutor(8) as pool:
        sender = pool.submit(send)
        try:
            yield
        finally:
            stopped.set()
            sender.result()
            pool.shutdown(cancel_futures=True)
    statuses = [each.result().status_code for each in sent if not each.cancelled()]
    print(f"the origin has kept up with {len(statuses)} of {len(sent)} forged requests")
    assert {*statuses} == {200, 302, 401}


@pytest.mark.parametrize(
    "application", [GHOST, MEDIAWIKI, WAGTAIL], ids=["ghost", "mediawiki", "wagtail"]
)
def test_pages_are_cached_and_current(application: Application) -> None:
    with open_deployment() as site:
        scenario = Scenario(site, application)
        scenario.check_first_views()
        scenario.check_edits()


def test_wordpress_is_cached_and_current_on_one_node_and_on_three() -> None:
    requests = {}
    for node_count in (1, 3):
        with open_deployment() as site:
            scenario = Scenario(site, WORDPRESS, node_count)
            scenario.check_first_views()
            scenario.check_edits()
            requests[node_count] = count_origin_requests(site)
    print(f"origin requests by number of nodes: {requests}")
    assert 0 < requests[3] <= 1.2 * requests[1]


def test_forged_requests_cause_no_waits_and_hide_no_edit() -> None:
    with open_deployment() as site:
        scenario = Scenario(site, WORDPRESS)
        WORDPRESS.log_in(scenario.editor)
        scenario.check_first_views()
        with send_forged_requests(site, ACCEPTED_PATH, *FORGED_PATHS):
            assert browse(scenario) <= 0.02
            for edit in WORDPRESS.edits:
                for path in itertools.islice(edit(scenario.editor), 2):
                    scenario.compare(path, scenario.read(site.view(path)))
        assert not scenario.problems
