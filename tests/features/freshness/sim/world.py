"""The cluster, the origin and the checkers of one run, in virtual time."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
from dataclasses import replace
from math import inf
from random import Random
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from neuro.abi import topics
from neuro.abi.records import PageView
from neuro.util.stored_format import StoredFormat
from tests.features.freshness.sim import disk
from tests.features.freshness.sim.checkers import Checkers
from tests.features.freshness.sim.loop import Loop
from tests.features.freshness.sim.node import Node
from tests.features.freshness.sim.origin import BASE, Origin, Url
from tests.features.freshness.sim.promise import Visit
from tests.features.freshness.sim.scenario import draw_scenario, extend_scenario
from tests.support.virtual_loop import START_S

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterator

EPOCH_S: Final = 1_800_000_000
_SIMULATED_MODULES: Final = ("neuro.features.freshness", "neuro.util.tasks")


class _LogReader(logging.Handler):
    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        fields = {name: vars(record)[name] for name in vars(record).keys() - _RECORD_FIELDS}
        self._world.note(f"  log: {record.getMessage()} {dict(sorted(fields.items()))}")
        if record.levelno >= logging.ERROR:
            self._world.checkers.fail("exception", logging.Formatter().format(record))


_RECORD_FIELDS: Final = frozenset({*vars(logging.makeLogRecord({})), "site", "message"})


class World:
    """Everything that one seed creates. The object is also the nodes' wall clock."""

    epoch_s = EPOCH_S
    """The Unix time at the start of a run."""

    def __init__(self, seed: int, *, is_extended: bool = True, **choices: Any) -> None:
        """Create the world of a seed. `choices` replace fields of its scenario."""
        self.seed = seed
        self.is_extended = is_extended
        self.random = Random(seed)
        self.extra_random = Random(f"extra {seed}")
        """For the choices of an extended scenario, which must not renumber the special cases."""
        scenario = draw_scenario(seed, self.random)
        if is_extended:
            scenario = extend_scenario(scenario, self.extra_random)
        self.scenario = replace(scenario, **choices)
        self.loop = Loop()
        self.origin = Origin(self.scenario, Random(seed), self.wall_s)
        self.nodes = {n: Node(self, n) for n in range(1, self.scenario.node_count + 1)}
        self.log: list[list[tuple[bytes, int]]] = []
        """The committed batches of purges, each with the node that keeps its copy."""
        self.is_log_stalled = False
        """Whether no purge can be committed, although the nodes reach each other."""
        self.events: list[str] = []
        self.checkers = Checkers(self)
        self._tasks: set[asyncio.Task[Any]] = set()

    def wall_s(self) -> int:
        return self.wall_ms() // 1_000

    def wall_ms(self) -> int:
        return int((self.loop.time() - START_S + EPOCH_S) * 1_000)

    def note(self, event: str) -> None:
        self.events.append(f"{self.loop.time() - START_S:9.2f} {event}")

    def spawn(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[Any]:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def run(self, work: Coroutine[Any, Any, None]) -> None:
        """Run until `work` has ended, with the product's clock, files and log redirected."""
        with self._use_models(), self._read_log(), contextlib.closing(self.loop):
            self.loop.run_until_complete(work)
            for node in self.nodes.values():
                self.loop.run_until_complete(node.stop())
            while tasks := asyncio.all_tasks(self.loop):
                for task in tasks:
                    task.cancel()
                self.loop.run_until_complete(asyncio.wait(tasks))

    @contextlib.contextmanager
    def _use_models(self) -> Iterator[None]:
        models = {
            "monotonic": self.loop.time,
            "thread_time": self.loop.time,
        }
        originals = [
            (module, name, getattr(module, name))
            for module_name, module in sys.modules.items()
            if module_name.startswith(_SIMULATED_MODULES)
            for name in models
            if hasattr(module, name)
        ]
        for module, name, _ in originals:
            setattr(module, name, models[name])
        try:
            with patch.multiple(StoredFormat, load=disk.load, write=disk.write):
                yield
        finally:
            for module, name, original in originals:
                setattr(module, name, original)

    @contextlib.contextmanager
    def _read_log(self) -> Iterator[None]:
        logger, reader = logging.getLogger("neuro"), _LogReader(self)
        level, propagates = logger.level, logger.propagate
        logger.addHandler(reader)
        logger.setLevel(logging.INFO)
        logger.propagate = False
        self.loop.set_exception_handler(
            lambda _, error: self.checkers.fail("exception", str(error))
        )
        try:
            yield
        finally:
            logger.removeHandler(reader)
            logger.setLevel(level)
            logger.propagate = propagates

    # --------------------------------------------------------------- cluster

    def can_reach(self, sender: int, receiver: int) -> bool:
        pair = self.nodes[sender], self.nodes[receiver]
        return all(node.is_running and not node.is_isolated for node in pair)

    def has_quorum(self, node: Node) -> bool:
        reachable = [other for other in self.nodes if self.can_reach(node.number, other)]
        return 2 * len(reachable) > len(self.nodes) and not self.is_log_stalled

    def append_purges(self, batch: list[tuple[bytes, int]]) -> None:
        self.log.append(batch)
        self.checkers.record_log_entry()
        for node in self.nodes.values():
            node.apply_log()

    def update_members(self) -> None:
        """Let each node notice which others it can reach."""
        for number, node in self.nodes.items():
            members = [n for n in self.nodes if n != number and self.can_reach(number, n)]
            if members != node.members:
                node.members = members
                for listener in node.route_listeners:
                    listener()

    def choose_node(self) -> Node | None:
        running = [node for node in self.nodes.values() if node.is_running]
        return self.random.choice(running) if running else None

    # --------------------------------------------------------------- clients

    async def view(self, node: Node, url: Url, client: int, *, is_crawler: bool = False) -> None:
        """Request a URL of the site, and let the checkers evaluate the response."""
        started_s, copy = self.loop.time(), node.engine.find_copy(url)
        age_s = inf if copy is None or copy.status != 200 else self.wall_s() - copy.born
        response = await node.engine.view(url, client, is_crawler=is_crawler)
        has_waited = self.loop.time() > started_s
        visit = Visit(node.number, url, started_s, age_s, has_waited)
        self.checkers.check_view(visit, response)

    def write(self, node: Node) -> None:
        """Send a write request with a session, which the origin accepts."""
        self.checkers.promise.writes_s.append(self.loop.time())
        node.notify(topics.HINT, BASE.encode(), None)

    def open_page(self, node: Node, path: str, client: int) -> None:
        """Request a page with a session."""
        node.notify(topics.OPENED, (BASE + path).encode(), PageView(client))
