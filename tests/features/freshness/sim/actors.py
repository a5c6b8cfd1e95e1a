"""What happens in a run: changes of the site, faults, and the requests of all clients."""

from __future__ import annotations

import asyncio
import contextlib
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from tests.features.freshness.sim.origin import (
    FILES,
    HOST,
    SECOND_HOST,
    TRANSLATION,
    Entry,
    Server,
    Url,
    spell,
)
from tests.features.freshness.sim.promise import OBSTACLE_S, Change
from tests.features.freshness.sim.world import World

if TYPE_CHECKING:
    from collections.abc import Iterator

EDITOR: Final = 1
LATE_S_MAX: Final = 28.0
"""The guide allows a save to take effect 30 s late."""
UPLOAD_PAUSE_S_MAX: Final = 8.0
"""It also allows pauses of 10 s during a deployment."""
SHARED_PAGES_MAX: Final = 12
MINORITY_SHARE: Final = 0.25
"""The share of the views that request the translation, and of those that use the second host."""
OPENING_S: Final = 0.5
"""The time that a node needs after a restart, until it has opened its sites."""
FAILOVER_S: Final = 8.0
"""The time in which the cluster notices that a node has failed."""
_CHANGES: Final = {
    "edit": 6,
    "menu": 4,
    "withdrawal": 1,
    "redirect": 1,
    "upload": 1,
    "rebuild": 1,
    "deployment": 3,
    "slow deployment": 2,
    "repeated deployment": 1,
}


def simulate(seed: int, **choices: Any) -> World:
    """Run a seed. Its violations are in `checkers.violations` of the result."""
    world = World(seed, **choices)
    world.run(_run(world))
    return world


async def _run(world: World) -> None:
    scenario, random = world.scenario, world.random
    editor = Editor(world)
    if scenario.has_obstacle:
        editor.set_private(is_private=True)
    for node in world.nodes.values():
        await node.start()
    world.update_members()
    await _visit_first(world)
    world.spawn(_browse(world))
    if scenario.write_interval_s:
        world.spawn(_write_constantly(world, scenario.write_interval_s))
    for kind in scenario.disruptions:
        world.spawn(_disrupt(world, kind))
    await asyncio.sleep(world.checkers.promise.sweep_s + scenario.quiet_s)
    if scenario.node_count > 1 and random.random() < 0.6:
        _visit_everywhere(world)
    world.checkers.check_quiet_site()
    if scenario.has_obstacle:
        await editor.remove_obstacle()
    if scenario.has_reloads:
        world.spawn(_reload(world))
    faults = world.spawn(_inject_faults(world))
    await asyncio.sleep(random.uniform(0, 15))
    for remaining in reversed(range(scenario.change_count)):
        await editor.change(random.choices([*_CHANGES], [*_CHANGES.values()])[0])
        if remaining:
            await asyncio.sleep(random.uniform(0.5, random.choice((5, 30, 90))))
    if scenario.editing_s:
        await editor.keep_editing(scenario.editing_s)
    await faults
    await world.checkers.finish()


# ------------------------------------------------------------------- changes


class Editor:
    """Makes one change of the site at a time."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.random
        self._origin = world.origin
        self._revisions = count(1)
        self._edited: list[str] = []

    def set_private(self, *, is_private: bool) -> None:
        for server in self._origin.servers:
            for path in self._origin.pages:
                server.contents[path] = server.contents[path]._replace(is_private=is_private)

    async def remove_obstacle(self) -> None:
        self.set_private(is_private=False)
        self._world.note("the pages become cacheable")
        if self._random.random() < 0.5:
            self._world.write(self._world.nodes[1])
        await asyncio.sleep(OBSTACLE_S + self._world.checkers.promise.sweep_s)
        self._world.checkers.check_all_cached()

    async def keep_editing(self, duration_s: float) -> None:
        """Make a change every few minutes, mostly of a single page."""
        until_s = self._world.loop.time() + duration_s
        interval_s = self._random.choice((60, 150, 300))
        while self._world.loop.time() < until_s:
            await asyncio.sleep(self._random.uniform(0.5, 1.5) * interval_s)
            await self.change(self._random.choices(("edit", "menu", "upload"), (8, 1, 1))[0])

    async def change(self, kind: str) -> None:
        scenario, random = self._world.scenario, self._world.extra_random
        if kind == "edit" and scenario.has_prices:
            for _ in range(random.randint(1, 3)):
                await self.change("price")
                await asyncio.sleep(random.uniform(5, 80))
            return
        if kind == "edit" and scenario.has_translations and random.random() < 0.5:
            kind = "translation"
        if kind == "repeated deployment":
            for _ in range(self._random.randint(2, 5)):
                await self.change("deployment")
                await asyncio.sleep(self._random.uniform(1, 35))
            return
        change = Change(kind, next(self._revisions), self._world.loop.time())
        is_direct = kind.endswith(("deployment", "rebuild")) or self._random.random() < 0.4
        if not is_direct and (node := self._world.choose_node()) is not None:
            change.is_saved = True
            self._world.write(node)
            if self._random.random() < 0.2:
                self._world.note(f"save through node {node.number}, which takes effect late")
                await asyncio.sleep(self._random.uniform(1, LATE_S_MAX))
        edits, entries = self._plan(kind, change.revision)
        texts = [each.get("menu") or each.get("stylesheet") or "" for each in edits.values()]
        change.is_site_wide = kind in ("menu", "deployment") and texts[0][-1].isalpha()
        change.is_numeric = kind == "price" or texts[0][-1:].isdigit()
        self._world.checkers.begin_change(change, [*edits])
        servers = self._random.sample(self._origin.servers, len(self._origin.servers))
        for server in servers:
            if kind == "deployment" and server is not servers[0]:
                change.is_rolling = True
                await asyncio.sleep(self._random.uniform(5, 50))
            await self._apply(change, server, edits, entries, is_last=server is servers[-1])
        self._world.checkers.end_change(change)
        if change.is_saved and self._random.random() < 0.3 and (node := self._world.choose_node()):
            self._world.open_page(node, next(iter(edits)), EDITOR)

    def _plan(
        self, kind: str, revision: int
    ) -> tuple[dict[str, dict[str, Any]], dict[str, Entry | None]]:
        """Return the new fields of each changed path, and the new entries of the sitemap."""
        origin, random, word = self._origin, self._random, spell(revision)
        pages = origin.pages + origin.unlisted
        entry = Entry(self._world.wall_ms() / 1_000, word)
        page = random.choice(self._edited * 3 + random.choices(pages[1:], k=4))
        self._edited = [page]
        text = {"text": word, "modified_s": self._world.wall_s() + revision}
        edits: dict[str, dict[str, Any]] = {page: text | {"status": 200}}
        entries: dict[str, Entry | None] = {page: entry}
        match kind:
            case "edit" | "withdrawal" | "redirect":
                if kind != "edit":
                    edits[page] = {"status": 404 if kind == "withdrawal" else 302}
                if kind == "withdrawal":
                    entries[page] = None
                if random.random() < 0.3:
                    edits["/"] = text
            case "translation":
                edits = {page: {"translation": word, "modified_s": text["modified_s"]}}
                entries = entries if random.random() < 0.5 else {}
            case "price":
                edits, entries = {path: {"price": 10 + revision} for path in (page, "/")}, {}
            case "upload":
                edits, entries = {random.choice(FILES): {"text": word}}, {}
            case "rebuild":
                edits, entries = {page: text}, {}
            case _:
                is_numeric = self._world.scenario.has_numeric_menu and kind != "slow deployment"
                menu = f"Menu {revision if is_numeric else word}"
                fields = random.choice([{"menu": menu}, {"stylesheet": word}])
                has_front = kind != "menu" or random.random() < 0.7
                edits = dict.fromkeys(pages if has_front else pages[1:], fields)
                has_dates = kind != "menu" and random.random() < 0.3
                entries = dict.fromkeys(origin.servers[0].entries, entry) if has_dates else {}
        if self._world.scenario.has_sitemap:
            return edits, {path: each for path, each in entries.items() if path in origin.pages}
        listed = origin.servers[0].entries
        return edits, {path: each for path, each in entries.items() if path in listed}

    async def _apply(
        self,
        change: Change,
        server: Server,
        edits: dict[str, dict[str, Any]],
        entries: dict[str, Entry | None],
        *,
        is_last: bool,
    ) -> None:
        paths = self._random.sample([*edits], len(edits))
        duration_s = 0.0
        if change.kind == "slow deployment" and is_last:
            change.is_rolling = len(self._origin.servers) > 1
            # Without a sitemap, the node cannot follow a gradual copy of pages that it does not know.
            duration_s = self._random.uniform(5, 90 if self._world.scenario.has_sitemap else 20)
        is_followed = [
            path in server.entries and server.contents[path].status == 200 for path in paths
        ]
        pause_s = min(UPLOAD_PAUSE_S_MAX, duration_s / max(1, sum(is_followed)))
        for path, has_pause in zip(paths, is_followed, strict=True):
            if pause_s and has_pause:
                await asyncio.sleep(pause_s)
            old = server.contents[path]
            new = old._replace(**edits[path])
            if new.show("") != old.show(""):
                new = new._replace(revision=change.revision)
                change.paths.add(path)
            has_translation = self._origin.has_variants(Url(path))
            if has_translation and new.show(TRANSLATION) != old.show(TRANSLATION):
                new = new._replace(translated_revision=change.revision)
                change.translated_paths.add(path)
            server.contents[path] = new
        if change.kind == "rebuild":
            server.build = change.revision
            server.contents["/"] = server.contents["/"]._replace(build=change.revision)
        for path, entry in entries.items():
            old_entry, new_entry = map(self._origin.show_entry, (server.entries.get(path), entry))
            if old_entry != new_entry:
                change.named[path] = (old_entry, new_entry)
            if entry is None:
                server.entries.pop(path, None)
            else:
                server.entries[path] = entry
        server.rendered.clear()


# -------------------------------------------------------------------- faults


async def _reload(world: World) -> None:
    await asyncio.sleep(world.random.uniform(0, 60))
    with world.checkers.record_fault("reload", 0, ""):
        for node in world.nodes.values():
            if node.is_running:
                node.reload()


async def _inject_faults(world: World) -> None:
    for kind in world.scenario.faults:
        await asyncio.sleep(world.random.uniform(0, 30))
        duration_s = world.random.uniform(1, world.random.choice((10, 40, 120)))
        if kind in ("restart", "crash", "partition"):
            await _fail_node(world, kind, duration_s)
        else:
            with _apply_fault(world, kind):
                await asyncio.sleep(duration_s + (60 if kind not in ("outage", "ban") else 0))


@contextlib.contextmanager
def _apply_fault(world: World, kind: str) -> Iterator[None]:
    origin, random = world.origin, world.random
    node = random.choice([*world.nodes.values()])
    path = ""
    match kind:
        case "outage":
            origin.outage_status = random.choice((0, 500, 503))
        case "ban":
            origin.refuses_checks = True
        case "failing page" | "hanging page":
            path = random.choice(origin.pages[1:])
            origin.failing[path] = 0 if kind == "hanging page" else random.choice((500, 503, 504))
        case "failing file":
            path = f"/part-{random.randrange(world.scenario.file_count)}.xml"
            origin.failing[path] = random.choice((500, 503, 504))
        case "full cache":
            node.slab.is_full = True
            for key in [*node.slab.objects]:
                if random.random() < 0.7:
                    node.slab.delete(key)
        case "frozen disk":
            node.slab.is_frozen = True
    is_local = kind in ("full cache", "frozen disk")
    with world.checkers.record_fault(kind, node.number if is_local else 0, path):
        yield
    origin.outage_status = None
    origin.refuses_checks = node.slab.is_full = node.slab.is_frozen = False
    origin.failing.clear()


async def _fail_node(world: World, kind: str, duration_s: float) -> None:
    nodes = [*world.nodes.values()]
    node = world.random.choice(
        nodes + [each for each in nodes if HOST in each.watchers.by_site] * 2
    )
    with world.checkers.record_fault(kind, node.number, ""):
        if kind == "partition":
            node.is_isolated = True
        else:
            await node.stop(is_crash=kind == "crash")
        # The others may not notice a restart.
        await asyncio.sleep(min(duration_s, FAILOVER_S))
        if kind != "restart":
            world.update_members()
            world.checkers.promise.record_failover()
            await asyncio.sleep(duration_s)
        node.is_isolated = False
        if not node.is_running:
            await node.start(opening_s=OPENING_S if world.is_extended else 0)
        node.apply_log()
        world.update_members()


# ------------------------------------------------------------------- clients


def _list_paths(world: World) -> list[str]:
    return [*world.origin.pages, *world.origin.unlisted, *FILES]


def _choose_url(world: World, path: str) -> Url:
    """Choose the host and the language in which a visitor requests a path."""
    url, random = Url(path), world.extra_random
    if world.scenario.has_second_host and random.random() < MINORITY_SHARE:
        url = url._replace(host=SECOND_HOST)
    if world.origin.has_variants(url) and random.random() < MINORITY_SHARE:
        url = url._replace(language=TRANSLATION)
    return url


async def _visit_first(world: World) -> None:
    """Give some pages one visitor and others two, on any node."""
    await asyncio.sleep(0.1)
    for node in world.nodes.values():
        await world.view(node, Url("/"), 1 + node.number)
    paths = _list_paths(world)
    for path in world.random.sample(paths, min(len(paths), world.random.choice((3, 10, 25)))):
        for _ in range(world.random.randint(1, 2)):
            node = world.random.choice([*world.nodes.values()])
            world.spawn(world.view(node, _choose_url(world, path), world.random.randint(2, 50)))


def _visit_everywhere(world: World) -> None:
    """Give nodes copies of pages that they do not own."""
    for node in world.nodes.values():
        for path in world.origin.pages[:SHARED_PAGES_MAX]:
            world.spawn(world.view(node, _choose_url(world, path), world.random.randint(2, 50)))


async def _browse(world: World) -> None:
    random, paths = world.random, _list_paths(world)
    interval_s = random.choice((4, 15, 60)) * max(1, world.scenario.quiet_s / 10_000)
    while True:
        await asyncio.sleep(random.expovariate(1 / interval_s))
        if (node := world.choose_node()) is not None:
            is_crawler = random.random() < 0.2
            url = _choose_url(world, random.choice(paths))
            world.spawn(world.view(node, url, random.randint(2, 50), is_crawler=is_crawler))


async def _write_constantly(world: World, interval_s: float) -> None:
    while True:
        await asyncio.sleep(interval_s)
        if (node := world.choose_node()) is not None:
            world.write(node)


async def _disrupt(world: World, kind: str) -> None:
    """Send the requests of anonymous clients with many addresses."""
    random = world.random
    await asyncio.sleep(random.uniform(1, 30))
    for number in count(100):
        await asyncio.sleep(2 * max(1, world.scenario.quiet_s / 5_000))
        if (node := world.choose_node()) is None:
            continue
        match kind:
            case "writes":
                world.write(node)
                world.open_page(node, random.choice(world.origin.pages), number)
            case "posts":  # An unsafe request invalidates its URL on all nodes.
                for each in world.nodes.values():
                    each.engine.purge(Url("/").key)
            case "searches":
                world.spawn(node.engine.view(Url(f"/?s={number // 2 % 30}"), number))
            case "hosts" if world.scenario.has_wildcard_host and world.scenario.has_sitemap:
                world.spawn(node.engine.view(Url("/", "other.invalid"), number))
            case "ports":
                world.spawn(node.engine.view(Url("/", f"{HOST}:81"), number))
