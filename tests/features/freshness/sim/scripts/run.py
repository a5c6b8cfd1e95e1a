"""The steps from which a script is written, and what it can observe."""

from __future__ import annotations

import asyncio
import traceback
from itertools import count
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from tests.features.freshness.sim.origin import BASE, HOST, Content, Entry, Response, Url, spell
from tests.features.freshness.sim.scenario import Scenario
from tests.features.freshness.sim.world import World

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from neuro.features.freshness.status import SiteChecks
    from tests.features.freshness.sim.node import Node

    Steps = Callable[["Run"], Awaitable[None]]

SITEMAP: Final = "/sitemap.xml"
TAG_PAGE: Final = "/tag/a/"
STYLESHEET: Final = "/style.css"
LARGE: Final[dict[str, Any]] = {"page_count": 400, "render_s": 0.3, "origin_percent": 1}
"""A site whose budget cannot pay for a complete sweep. A small budget keeps the run short."""
SLOW: Final[dict[str, Any]] = {"page_count": 100, "render_s": 0.5}
"""A site whose sweeps are complete, but take 50 s."""
_PLAIN: Final = Scenario(
    page_count=8,
    render_s=0.1,
    ttl_s=3_600,
    sitemap="file",
    file_count=1,
    lastmod="true",
    index_lastmod="true",
    validators="true",
    noise="",
    is_noise_only_on_front=False,
    write_interval_s=0,
    server_count=1,
    has_rate_limit=False,
    has_obstacle=False,
    has_wildcard_host=False,
    node_count=1,
    region_count=1,
    has_staleness_budget=False,
    disruptions=(),
    faults=(),
    quiet_s=0,
    change_count=0,
    has_numeric_menu=False,
)
_POLL_S: Final = 0.1
_PEER_WAIT_S: Final = 0.015
"""A visitor who waits longer has waited for the origin."""


class Script(NamedTuple):
    steps: Steps
    choices: dict[str, Any]

    def play(self, seed: int) -> World:
        """Run the script. A failed assertion is in `checkers.violations` of the result."""
        world = World(seed, is_extended=False, **vars(_PLAIN) | self.choices)
        world.run(self._play(world))
        return world

    async def _play(self, world: World) -> None:
        try:
            await self.steps(Run(world))
        except AssertionError:
            world.checkers.fail("script", traceback.format_exc(limit=-2))


SCRIPTS: Final[dict[str, Script]] = {}


def script(**choices: Any) -> Callable[[Steps], None]:
    """Register a script under its name. `choices` replace fields of a plain scenario."""

    def register(steps: Steps) -> None:
        assert steps.__name__ not in SCRIPTS
        SCRIPTS[steps.__name__] = Script(steps, choices)

    return register


class View(NamedTuple):
    is_current: bool
    has_waited: bool


HIT: Final = View(is_current=True, has_waited=False)
FETCHED: Final = View(is_current=True, has_waited=True)
OLD: Final = View(is_current=False, has_waited=False)


def make_sitemap(paths: Iterable[str], base: str = BASE) -> Response:
    rows = "".join(f"<url><loc>{base}{path}</loc></url>" for path in paths)
    return Response(200, 0, f"<urlset>{rows}</urlset>".encode(), "application/xml")


class Run:
    """One run of a script. The origin's log starts anew at each `reset_log`."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.origin = world.origin
        self.server = world.origin.servers[0]
        self.nodes = world.nodes
        self.pages = world.origin.pages
        self.posts = self.pages[1:]
        """The listed pages except the front page, in the order of a sweep without demand."""
        self.responses: dict[str, Response] = {}
        """The paths that the script serves itself."""
        self.origin.intercept = lambda url: self.responses.get(url.path)
        self._revisions = count(1)
        self._log_start = 0
        self._log_start_s = self.now_s

    @property
    def now_s(self) -> float:
        return self.world.loop.time()

    # ---------------------------------------------------------------- nodes

    async def start(self) -> None:
        for node in self.nodes.values():
            await node.start()
        self.world.update_members()

    async def start_and_settle(self) -> None:
        """Start the nodes, and wait for the end of their first sweeps, plus a random time."""
        await self.start()
        sweep_count = 1 if len(self.nodes) == 1 else 3
        sweeps_s = sweep_count * min(self.world.checkers.promise.sweep_s, 300)
        await asyncio.sleep(sweeps_s + self.world.random.uniform(130, 180))
        self.reset_log()

    async def restart(self, *, down_s: float = 1.0, is_crash: bool = False) -> None:
        """Restart node 1."""
        await self.nodes[1].stop(is_crash=is_crash)
        await asyncio.sleep(down_s)
        await self.nodes[1].start()

    def find_watcher(self, region: int = 0) -> Node:
        watchers = [
            node
            for node in self.nodes.values()
            if self.world.scenario.find_region(node.number) == region and node.read_status()
        ]
        assert len(watchers) == 1, f"the region has {len(watchers)} watchers"
        return watchers[0]

    def find_follower(self) -> Node:
        """Return a node of the first region that does not watch the site."""
        watcher = self.find_watcher()
        return self.nodes[next(each for each in watcher.list_owners() if each != watcher.number)]

    @property
    def status(self) -> SiteChecks:
        status = self.find_watcher().read_status()
        assert status is not None
        return status

    # -------------------------------------------------------------- changes

    def edit(self, *paths: str, **fields: Any) -> None:
        """Change pages or files at the origin. By default, they get a new text."""
        revision = next(self._revisions)
        self.world.note(f"edit of {len(paths)} paths from {paths[0]}: {fields or 'text'}")
        fields = fields or {"text": spell(revision), "translation": spell(revision)}
        for path in paths:
            content = self.server.contents.get(path, Content())
            self.server.contents[path] = content._replace(
                revision=revision, translated_revision=revision, **fields
            )

    def edit_menu(self, *paths: str) -> None:
        self.edit(*paths, menu=f"Menu {spell(next(self._revisions))}")

    def date(self, *paths: str) -> None:
        """List pages in the sitemap or the feed, with the present time as their `lastmod`."""
        entry = Entry(self.world.wall_ms() / 1_000, spell(next(self._revisions)))
        self.server.entries.update(dict.fromkeys(paths, entry))
        self.server.rendered.clear()

    def unlist(self, path: str) -> None:
        del self.server.entries[path]
        self.server.rendered.clear()

    def save(self, node: Node | None = None) -> None:
        self.world.note("save")
        self.world.write(node or self.nodes[1])

    async def keep_saving(self, interval_s: float, duration_s: float) -> None:
        for _ in range(round(duration_s / interval_s)):
            self.save()
            await asyncio.sleep(interval_s)

    # ------------------------------------------------------------- visitors

    async def view(
        self, url: str | Url, node: Node | None = None, *, client: int = 2, is_crawler: bool = False
    ) -> View:
        url = Url(url) if isinstance(url, str) else url
        started_s = self.now_s
        response = await (node or self.nodes[1]).engine.view(url, client, is_crawler=is_crawler)
        view = View(self._is_current(url.path, response), self.now_s > started_s + _PEER_WAIT_S)
        self.world.note(f"view of {url}: {view}")
        return view

    async def view_all(self, urls: Iterable[str | Url], node: Node | None = None) -> set[View]:
        return {await self.view(url, node) for url in urls}

    async def make_popular(self, url: str | Url, client_count: int = 3) -> None:
        for client in range(client_count):
            await self.view(url, client=10 + client)

    def _is_current(self, path: str, response: Response) -> bool:
        return response.revision == self.server.contents.get(path, Content()).revision

    # --------------------------------------------------------------- copies

    def has_copy(self, path: str) -> bool:
        return any(node.engine.find_copy(Url(path)) for node in self.nodes.values())

    def list_old(self, paths: Iterable[str]) -> list[str]:
        """Return the paths of which any node has an old copy. This causes no request."""
        return [
            path
            for path in paths
            if any(
                copy is not None and not self._is_current(path, copy.response)
                for copy in (node.engine.find_copy(Url(path)) for node in self.nodes.values())
            )
        ]

    def evict(self, path: str) -> None:
        for node in self.nodes.values():
            node.engine.purge(Url(path).key)

    # ----------------------------------------------------- the origin's log

    def reset_log(self) -> None:
        self._log_start, self._log_start_s = len(self.origin.checks), self.now_s

    def list_checks(self, site: str = HOST) -> list[Url]:
        return [each.url for each in self.origin.checks[self._log_start :] if each.site == site]

    def list_checked_posts(self) -> list[str]:
        return [url.path for url in self.list_checks() if url.path.startswith("/post-")]

    def list_times_s(self, path: str | None = None) -> list[float]:
        """Return the times of the checks of a path, or of all checks, since `reset_log`."""
        checks = self.origin.checks[self._log_start :]
        return [
            each.started_s - self._log_start_s
            for each in checks
            if each.site == HOST and path in (None, each.url.path)
        ]

    def count_checks(self, path: str) -> int:
        return len(self.list_times_s(path))

    def sum_origin_s(self) -> float:
        return sum(each.duration_s for each in self.origin.checks[self._log_start :])

    async def wait_for_check(self, path: str, timeout_s: float = 60.0) -> None:
        """Wait until the origin has rendered a path for the next check, and has sent it."""
        deadline_s, start = self.now_s + timeout_s, len(self.origin.checks)
        while not any(each.url.path == path for each in self.origin.checks[start:]):
            assert self.now_s < deadline_s, f"{path} was not checked within {timeout_s} s"
            start = len(self.origin.checks)
            await asyncio.sleep(_POLL_S)
        await asyncio.sleep(1.05 * self.world.scenario.render_s + _POLL_S)

    async def wait_for_probe(self) -> None:
        """Wait for the end of the next probe of a site with a stable front page."""
        await self.wait_for_check("/")
