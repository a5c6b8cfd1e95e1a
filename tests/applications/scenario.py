"""Follows the changes of an application, and compares what visitors get with the origin.

A view can cause a check, so each page is viewed only once on each node after a change. That happens
as soon as the origin's log shows that the changed pages were fetched, and at the latest at the
limit.
"""

from __future__ import annotations

import difflib
import faulthandler
import gzip
import re
import time
from math import inf
from typing import TYPE_CHECKING

from neuro.features.freshness.rules.sweeps import UNCHANGED_MAX
from tests.applications.harness import is_hit

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    import httpx

    from tests.applications.deployment import Deployment
    from tests.applications.editors import Application, Change

CURRENT_S = 60
OPENED_S = 5
WARM_S = 300
VIEWS_S = 2
"""The time before `CURRENT_S` at which the views of all pages start."""
REPLACE_S = 2
"""The time from a check to its effect on all nodes."""
IDLE_S = 1
POLL_S = 0.25


class Scenario:
    """An application and its nodes. Problems are collected, because a run takes minutes."""

    def __init__(self, site: Deployment, application: Application) -> None:
        # A scenario may exceed the suite's limit for a test, and each of its waits has a deadline.
        faulthandler.cancel_dump_traceback_later()
        self.site, self.application = site, application
        self.problems: list[str] = []
        application.install(site)
        robots = re.findall(r"Sitemap: (\S+)", site.origin.get("/robots.txt").text)
        self.listed = self._list_pages(robots[0] if robots else "/sitemap.xml")
        assert len(self.listed) >= 95
        self.paths = self.listed + application.unlisted
        self._unlisted = set(application.unlisted)
        self._pages = {path: self.read_origin(path) for path in self.paths}
        """What the origin has last sent."""

    def start(self, node_count: int = 1) -> float:
        """Start the nodes, and expect that they cache the listed pages without any visitor.

        Returns:
            The seconds that this took after the nodes were ready.
        """
        self.site.start_nodes(self.application.recipe, node_count)
        started_s = time.time()
        _wait(self._is_warm, started_s + WARM_S)
        took_s = time.time() - started_s
        wait_count = self.count_waits(lambda: self._view(self.listed))
        print(f"warm after {took_s:.0f} s; {wait_count} first views waited")
        self.expect(wait_count == 0, f"first views waited: {self.site.read_checks()}")
        self._cache_unlisted()
        return took_s

    def follow(self, change: Change, *, may_view_early: bool = True) -> None:
        """Expect that all pages are current within the limits, after a change was just made."""
        changed_s = time.time()
        saved_s = change.saved_s or changed_s
        old = self._pages
        self._pages = {}
        self._unlisted.discard(change.path)
        paths = sorted(self.paths, key=lambda path: path != change.path)
        if change.opened_by is not None:
            self._follow_opened(change, change.opened_by)
            paths.remove(change.path)
        deadline_s = saved_s + CURRENT_S - VIEWS_S
        for path in paths:
            _wait(self._is_origin_idle, deadline_s)  # The checks share the host's cores.
            if time.time() < deadline_s:
                self._pages[path] = self.read_origin(path)
        changed = self._list_changed(old)
        _wait(lambda: may_view_early and self._has_checked(changed, changed_s), deadline_s)
        viewed_s = time.time()
        self._compare(change, self._view(sorted(paths, key=lambda path: path not in changed)))

        changed = self._list_changed(old)
        self.expect(change.path in changed, f"{change.name}: the origin has not changed")
        times = self._find_check_times(changed_s if may_view_early else saved_s)
        listed = set(changed) - self._unlisted
        last_s = max((times.get(path, inf) for path in listed), default=saved_s)
        print(
            f"{change.name}: {len(changed)} changed pages fetched after {last_s - saved_s:.1f} s, "
            f"all pages viewed after {viewed_s - saved_s:.1f} s"
        )
        if self._pages[change.path].startswith("404"):
            self._unlisted.add(change.path)

    def follow_page(self, change: Change) -> None:
        """Expect only that the page which a change names is current within its limit."""
        saved_s = time.time()
        old = self._pages.pop(change.path)
        if change.opened_by is not None:
            self._follow_opened(change, change.opened_by)
        else:
            self._view_after_check(change, saved_s, CURRENT_S)
        self.expect(self._pages[change.path] != old, f"{change.name}: the origin has not changed")

    def count_waits(self, view: Callable[[], object]) -> int:
        """Return the number of views that reach the origin during a call."""
        since_s = time.time()
        view()
        requests = self.site.list_origin_requests(since_s)
        return sum(1 for each in requests if each.method == "GET" and not each.is_background)

    def read_origin(self, path: str) -> str:
        """Return the origin's page, in a form that can be compared."""
        return self.read_page(self.site.origin, path)

    def read_page(self, client: httpx.Client, path: str) -> str:
        """Return the page that a client gets as a new visitor, in a form that can be compared."""
        client.cookies.clear()
        return self._read(client.get(path))

    def expect(self, is_met: bool, problem: str) -> None:
        if not is_met:
            print(f"PROBLEM: {problem}")
            self.problems.append(problem)

    def _cache_unlisted(self) -> None:
        """Expect that a page which is only linked is stored at its second view."""
        self._view(self.application.unlisted * 2)
        existing = [path for path in self.application.unlisted if self._pages[path][:3] == "200"]
        for path, response in self._view(existing):
            status = response.headers["cache-status"]
            self.expect(is_hit(response) or "peer" in status, f"{path} is not cached: {status}")

    def _follow_opened(self, change: Change, editor: httpx.Client) -> None:
        saved_s = time.time()
        editor.get(change.path)
        self._view_after_check(change, saved_s, time.time() - saved_s + OPENED_S)

    def _view_after_check(self, change: Change, saved_s: float, limit_s: float) -> None:
        def find_check_s() -> float:
            return self._find_check_times(saved_s).get(change.path, inf)

        _wait(lambda: find_check_s() + REPLACE_S < time.time(), saved_s + limit_s)
        viewed_s = time.time()
        views = self._view([change.path])
        print(
            f"{change.name}: {change.path} fetched after {find_check_s() - saved_s:.1f} s, "
            f"viewed after {viewed_s - saved_s:.1f} s"
        )
        self._compare(change, views)

    def _list_changed(self, old: dict[str, str]) -> list[str]:
        return [path for path, page in self._pages.items() if page != old[path]]

    def _is_origin_idle(self) -> bool:
        return time.time() - self.site.read_last_request_s() > IDLE_S

    def _find_check_times(self, since_s: float) -> dict[str, float]:
        """Return when each page's first background request since a time has ended."""
        requests = reversed(self.site.list_origin_requests(since_s))
        return {each.path: each.ended_s for each in requests if each.is_background}

    def _has_checked(self, changed: Collection[str], since_s: float) -> bool:
        """Whether the nodes have fetched these pages, or expired those that they may not fetch."""
        times = self._find_check_times(since_s)
        # Unlisted pages that only one client has viewed expire when a sweep starts.
        if not self._unlisted.isdisjoint(changed) and len(times) < UNCHANGED_MAX:
            return False
        listed = set(changed) - self._unlisted
        last_s = max((times.get(path, inf) for path in listed), default=since_s)
        return last_s + REPLACE_S < time.time()

    def _is_warm(self) -> bool:
        checks = self.site.read_checks()
        return bool(checks) and checks["cached"] >= len(self.listed) and not checks["due"]

    def _view(self, paths: Iterable[str]) -> list[tuple[str, httpx.Response]]:
        return [(path, self.site.view(path)) for path in paths for _ in self.site.nodes]

    def _compare(self, change: Change, views: list[tuple[str, httpx.Response]]) -> None:
        outdated = []
        for path, response in views:
            page = self._read(response)
            if page != self._pages.get(path):
                self._pages[path] = self.read_origin(path)
            if page != self._pages[path]:
                outdated.append((path, response))
        if outdated:
            path, response = outdated[0]
            pages = self._read(response).split("\n"), self._pages[path].split("\n")
            difference = "\n".join(difflib.unified_diff(*pages, n=0))[:600]
            self.expect(
                False,
                f"{change.name}: {len(outdated)} outdated views: {[p for p, _ in outdated[:9]]}\n"
                f"{response.headers['cache-status']}\n{difference}\n{self.site.read_checks()}",
            )

    def _read(self, response: httpx.Response) -> str:
        """Return the status and the body, without the volatile parts."""
        return f"{response.status_code}\n{re.sub(self.application.volatile, '', response.text)}"

    def _list_pages(self, url: str) -> list[str]:
        body = self.site.origin.get(url).content
        text = (gzip.decompress(body) if url.endswith(".gz") else body).decode()
        paths: list[str] = re.findall(f"<loc>{self.site.url}(.*?)</loc>", text)
        is_index = "<sitemapindex" in text
        return [page for path in paths for page in self._list_pages(path)] if is_index else paths


def _wait(is_true: Callable[[], bool], until_s: float) -> None:
    """Wait for a condition, but no longer than until a Unix time."""
    while time.time() < until_s and not is_true():
        time.sleep(max(0.0, min(POLL_S, until_s - time.time())))
