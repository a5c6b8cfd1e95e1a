"""One node of a cluster fine-tunes GPT-2 on the recorded sessions, and activates only a winner."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cluster.metadata import owners
from neuro.cluster.metadata.access_patterns import TICKS_PER_S, AccessPattern
from neuro.errors import NeuroCacheError
from neuro.features.learning.counts.erasure import Erasure
from neuro.features.learning.gpt.model_file import hash_model
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.features.learning.train import gpt_task
from neuro.features.learning.train.eviction_task import EvictionTask
from neuro.features.learning.train.gpt_task import PAGE_VIEWS_MIN, GptTask, find_page_views
from neuro.features.learning.train.model_sync import ModelSync
from neuro.features.learning.train.service import TaskStatus, TrainingService
from tests.features.learning.train.training_fakes import (
    Host,
    MemoryCluster,
    Program,
    get_option,
    read_input,
)
from tests.support.manual_clock import ManualClock
from tests.support.models import make_model
from tests.support.navigation import Visitors

pytestmark = pytest.mark.virtual_time

TRAINED, SENT = make_model("trained"), make_model("sent")
TOO_MUCH_MEMORY = 1 << 50
CHOOSING = "choosing a node to train"


def make_session(*urls: str, started_s: int = 100) -> AccessPattern:
    """Return a session with one page view per second."""
    ticks = tuple(TICKS_PER_S * step for step in range(len(urls)))
    return AccessPattern(b"\x01" * 8, started_s, tuple(url.encode() for url in urls), ticks)


def make_job(*, is_won: bool, page_views: int = PAGE_VIEWS_MIN) -> Program:
    def run(args: Sequence[str]) -> list[dict[str, Any]]:
        name = ModelStore(get_option(args, "--models")).add(TRAINED)
        report = {"is_won": is_won, "page_views": page_views, "summary": "a summary"}
        return [{"name": name, "report": report}]

    return run


async def poll(count: int = 3) -> None:
    """Let all nodes poll. An election takes two polls, and its publication is seen in the third."""
    await asyncio.sleep(count * gpt_task.POLL_S + 0.01)


class IdleTask(EvictionTask):
    """Another task of the node, whose state the trainer must not publish."""

    def __init__(self) -> None:
        pass

    def status(self) -> TaskStatus:
        return TaskStatus(0, 1, is_active=True)


class Node:
    """The training services of one node. Its jobs start only at `training.run_due_jobs`."""

    def __init__(self, directory: Path, cluster: MemoryCluster, node_id: int, plane: Any) -> None:
        directory.mkdir(exist_ok=True)
        self.plane = plane
        self.site = Visitors()
        self.load_error = ""
        self.training = TrainingService(directory, ManualClock())
        self.models = ModelSync(ModelStore(directory / "models"), cluster.table, node_id)
        predictor: Any = SimpleNamespace(
            navigation=self.site.navigation,
            objects=self.site.objects,
            model=SimpleNamespace(describe=lambda: {"error": self.load_error}),
        )
        self.task = GptTask(self.training, predictor, self.models, plane)
        self.training.register(IdleTask())
        self.training.register(self.task)

    def describe(self) -> str:
        return "{state}: {detail}".format_map(self.training.describe()[-1])


class Cluster(MemoryCluster):
    def __init__(self, directory: Path, running: contextlib.AsyncExitStack) -> None:
        super().__init__()
        self.nodes: dict[int, Node] = {}
        self._directory = directory
        self._running = running

    async def start(self, node_id: int, *, epoch: int = 1, has_plane: bool = True) -> Node:
        plane = self.join(node_id, epoch) if has_plane else None
        node = Node(self._directory / str(node_id), self, node_id, plane)
        self.nodes[node_id] = node
        await self._running.enter_async_context(node.task)
        return node

    async def start_trainer(self) -> Node:
        node = await self.start(1)
        self.record_views(PAGE_VIEWS_MIN)
        await poll()
        return node

    async def stop(self, node_id: int) -> None:
        await self.nodes.pop(node_id).task.__aexit__()
        del self.live[node_id]

    def record_views(self, count: int) -> None:
        self.patterns.share([make_session(*["http://site.test/"] * count)])

    def list_trainers(self) -> list[int]:
        """Return the nodes that would start a job if they had enough memory."""
        statuses = {node_id: node.task.status() for node_id, node in self.nodes.items()}
        return [
            node_id
            for node_id, status in statuses.items()
            if status.collected >= status.required
            and not status.standby_reason
            and self.nodes[node_id].training.can_run(self.nodes[node_id].task)
        ]


@pytest.fixture
async def cluster(
    tmp_path: Path, host: Host, caplog: pytest.LogCaptureFixture
) -> AsyncIterator[Cluster]:
    async with contextlib.AsyncExitStack() as running:
        yield Cluster(tmp_path, running)
    assert not any(record.exc_info for record in caplog.get_records("call")), "a loop has crashed"


async def test_nothing_is_written_until_there_are_enough_page_views(cluster: Cluster) -> None:
    node = await cluster.start(1)
    for count in (2, PAGE_VIEWS_MIN - 3):
        cluster.record_views(count)
        await poll()
    assert node.describe() == f"collecting: {PAGE_VIEWS_MIN - 1:,} of {PAGE_VIEWS_MIN:,} page views"
    assert cluster.table.written == []
    cluster.record_views(2)
    await poll()
    assert cluster.list_trainers() == [1]


async def test_session_without_a_click_is_training_data_but_starts_no_job(
    cluster: Cluster, tmp_path: Path
) -> None:
    node = await cluster.start(1)
    cluster.record_views(1)
    await poll()
    assert node.task.status().collected == 0
    await node.task.prepare(tmp_path)
    assert len((tmp_path / "sessions").read_text().splitlines()) == 1


async def test_each_batch_is_read_once_and_none_after_there_are_enough(cluster: Cluster) -> None:
    node = await cluster.start(1)
    for count in (1, PAGE_VIEWS_MIN, 1):
        cluster.record_views(count)
        await poll()
    assert cluster.patterns.reads == [0, 1]
    assert node.task.status().collected == PAGE_VIEWS_MIN


async def test_concurrent_claims_elect_one_trainer_at_the_second_poll(cluster: Cluster) -> None:
    nodes = [await cluster.start(node_id) for node_id in (1, 2, 3)]
    cluster.record_views(PAGE_VIEWS_MIN)
    await poll(1)
    assert cluster.list_trainers() == []
    assert [node.task.status().standby_reason for node in nodes].count(CHOOSING) == 1
    await poll(1)
    (trainer,) = cluster.list_trainers()
    write_count = len(cluster.table.written)
    await poll(5)
    assert cluster.list_trainers() == [trainer]
    assert len(cluster.table.written) == write_count, "a stable cluster writes nothing"


async def test_role_passes_on_if_the_trainer_lacks_memory_or_loses_its_lease(
    cluster: Cluster,
) -> None:
    first = await cluster.start_trainer()
    await cluster.start(2)
    await poll()
    assert cluster.list_trainers() == [1]
    first.task.memory_bytes = TOO_MUCH_MEMORY
    await poll()
    first.task.memory_bytes = GptTask.memory_bytes
    await poll()
    assert cluster.list_trainers() == [2]
    await cluster.stop(2)
    assert cluster.list_trainers() == []
    await poll()
    assert cluster.list_trainers() == [1]


async def test_claim_of_an_earlier_lease_is_void(cluster: Cluster) -> None:
    node = await cluster.start_trainer()
    cluster.join(1, epoch=2)
    assert node.task.status().standby_reason == CHOOSING


async def test_node_without_a_lease_claims_nothing(cluster: Cluster) -> None:
    node = await cluster.start(1)
    node.plane.membership.own = None
    cluster.record_views(PAGE_VIEWS_MIN)
    await poll()
    assert (cluster.list_trainers(), cluster.table.written) == ([], [])


async def test_node_without_peers_trains_without_a_lease(cluster: Cluster, host: Host) -> None:
    node = await cluster.start(1)
    node.plane.has_peers = False
    node.plane.membership.own = None
    cluster.live.clear()
    cluster.record_views(PAGE_VIEWS_MIN)
    await poll()
    host.program = make_job(is_won=True)
    await node.training.run_due_jobs()
    assert node.describe() == "active: a summary"


async def test_last_member_does_not_wait_for_the_lease_of_a_removed_trainer(
    cluster: Cluster,
) -> None:
    await cluster.start_trainer()
    last = await cluster.start(2)
    await poll()
    assert cluster.list_trainers() == [1]
    await cluster.nodes.pop(1).task.__aexit__()
    last.plane.has_peers = False
    await poll()
    assert cluster.list_trainers() == [2]


async def test_node_that_gains_a_peer_trains_only_with_a_claim(cluster: Cluster) -> None:
    first = await cluster.start(1)
    first.plane.has_peers = False
    cluster.record_views(PAGE_VIEWS_MIN)
    await poll()
    assert cluster.list_trainers() == [1]
    first.plane.has_peers = True
    assert cluster.list_trainers() == []
    await cluster.start(2)
    await poll()
    assert len(cluster.list_trainers()) == 1


async def test_node_without_memory_claims_nothing_and_shows_the_reason(
    cluster: Cluster, host: Host
) -> None:
    host.available_bytes = 0
    node = await cluster.start_trainer()
    await node.training.run_due_jobs()
    assert node.describe().startswith("unavailable: training needs")
    assert (host.started, cluster.table.written) == ([], [])


async def test_no_node_trains_until_its_claim_is_stored(cluster: Cluster) -> None:
    cluster.table.write_error = NeuroCacheError("no quorum")
    await cluster.start_trainer()
    assert cluster.list_trainers() == []
    cluster.table.write_error = None
    await poll()
    assert cluster.list_trainers() == [1]


async def test_outdated_replica_claims_nothing(cluster: Cluster) -> None:
    cluster.table.is_current.clear()
    await cluster.start_trainer()
    assert cluster.table.written == []


async def test_other_nodes_display_the_state_of_the_trainer(cluster: Cluster, host: Host) -> None:
    trainer = await cluster.start_trainer()
    other = await cluster.start(2)
    await poll()
    views, suffix = f"{PAGE_VIEWS_MIN:,}", "node 1 trains for the cluster"
    assert other.describe() == f"collecting: {views} of {views} page views; {suffix}"
    host.program = lambda _: [{"error": "crashed"}]
    await other.training.run_due_jobs()
    assert host.started == []
    await trainer.training.run_due_jobs()
    await poll()
    assert other.describe() == f"failed: crashed; {suffix}"


async def test_node_without_recorded_sessions_stands_by(cluster: Cluster) -> None:
    trainer = await cluster.start_trainer()
    await trainer.training.run_due_jobs()
    node = await cluster.start(2, has_plane=False)
    await poll()
    assert node.describe().startswith("standby: no sessions are recorded")


async def test_node_without_torch_is_unavailable(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gpt_task, "explain_missing", lambda *_: "no torch")
    status = (await cluster.start(1)).task.status()
    assert (status.standby_state, status.standby_reason) == ("unavailable", "no torch")


async def test_winner_is_active_on_the_nodes_that_can_load_it(cluster: Cluster, host: Host) -> None:
    trainer = await cluster.start_trainer()
    other = await cluster.start(2)
    assert not other.task.status().is_active
    host.program = make_job(is_won=True)
    await trainer.training.run_due_jobs()
    assert other.models.active_name == hash_model(TRAINED)
    assert trainer.describe() == "active: a summary"
    assert other.task.status().is_active
    for node in (trainer, other):
        node.load_error = "corrupt"
        assert not node.task.status().is_active
        assert node.describe() == "unavailable: corrupt"


async def test_loser_is_not_published(cluster: Cluster, host: Host) -> None:
    node = await cluster.start_trainer()
    host.program = make_job(is_won=False)
    await node.training.run_due_jobs()
    assert node.describe() == "not_better: a summary"
    assert (node.models.active_name, (await node.models.describe())["models"]) == ("", [])


async def test_winner_does_not_replace_a_model_that_was_activated_during_its_job(
    cluster: Cluster, tmp_path: Path
) -> None:
    node = await cluster.start(1)
    args = await node.task.prepare(tmp_path)
    await node.models.add(SENT, should_activate=True)
    await node.task.accept(make_job(is_won=True)(args)[-1], tmp_path)
    assert node.models.active_name == hash_model(SENT)
    assert len((await node.models.describe())["models"]) == 2


async def test_job_competes_with_the_active_model_and_replaces_it(
    cluster: Cluster, tmp_path: Path
) -> None:
    node = await cluster.start(1)
    assert "--active" not in await node.task.prepare(tmp_path)
    await node.models.add(SENT, should_activate=True)
    args = await node.task.prepare(tmp_path)
    assert get_option(args, "--active").read_bytes() == SENT
    await node.task.accept(make_job(is_won=True)(args)[-1], tmp_path)
    assert node.models.active_name == hash_model(TRAINED)


@pytest.mark.parametrize("used_count", [PAGE_VIEWS_MIN, 100 * PAGE_VIEWS_MIN])
async def test_next_job_requires_page_views_that_the_last_one_has_not_used(
    cluster: Cluster, tmp_path: Path, used_count: int
) -> None:
    node = await cluster.start_trainer()
    args = await node.task.prepare(tmp_path)
    cluster.record_views(7)
    await node.task.accept(make_job(is_won=False, page_views=used_count)(args)[-1], tmp_path)
    required = max(PAGE_VIEWS_MIN, gpt_task.NEW_SHARE_MIN * used_count)
    assert node.task.status()[:2] == (0, required)
    await cluster.stop(1)
    successor, other = await cluster.start(2), await cluster.start(3)
    other.task.memory_bytes = TOO_MUCH_MEMORY
    await poll()
    assert node.task.status().standby_reason.endswith("node 2 trains for the cluster")
    assert successor.task.status()[:2] == (7, required)


async def test_count_restarts_after_a_job(cluster: Cluster, host: Host) -> None:
    node = await cluster.start_trainer()
    host.program = make_job(is_won=False)
    await node.training.run_due_jobs()
    cluster.record_views(7)
    await poll()
    assert node.task.status().collected == 7


async def test_job_receives_the_views_that_are_not_erased_and_their_links(
    cluster: Cluster, tmp_path: Path
) -> None:
    node = await cluster.start(1)
    home, known, erased, unknown = (f"http://site.test/{name}" for name in ("", "a", "gone", "b"))
    node.site.add("/a")
    node.site.link("/", ["/a", "/never-requested"])
    node.site.link("/gone", ["/a"])
    cluster.patterns.share([make_session(home, erased, unknown)])
    erasures = json.dumps([Erasure("id", erased, 200)]).encode()
    await cluster.table.put(f"{owners.ERASURES.prefix}1", erasures)
    args = await node.task.prepare(tmp_path)
    request = {"client": "01" * 8, "method": "GET", "status": 200}
    assert list(map(json.loads, read_input(args).splitlines())) == [
        request | {"ts": 100, "url": home},
        request | {"ts": 102, "url": unknown},
    ]
    assert json.loads(get_option(args, "--links").read_text()) == {home: [known, ""]}


async def test_other_tasks_run_while_the_links_of_many_pages_are_read(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await cluster.start(1)
    cluster.patterns.share([make_session(*(f"http://site.test/{page}" for page in range(100)))])
    events: list[str] = []

    def find(_: bytes) -> None:
        events.append("lookup")
        asyncio.get_running_loop().call_soon(events.append, "other task")

    monkeypatch.setattr(node.site.objects, "find", find)
    await node.task.prepare(tmp_path)
    assert 1 < events.index("other task") < 100


@pytest.mark.parametrize(("started_s", "is_erased"), [(99, True), (100, True), (101, False)])
def test_erasure_covers_both_schemes_in_sessions_that_started_until_then(
    started_s: int, is_erased: bool
) -> None:
    urls = ["http://a/public", "http://a/private/1", "https://a/private/2"]
    views = find_page_views(
        [make_session(*urls, started_s=started_s)], [Erasure("id", "http://a/private/", 100)]
    )
    assert [url for _, _, url in views] == (urls[:1] if is_erased else urls)


def test_reading_many_sessions_pauses_after_groups_of_them(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses_s: list[float] = []
    monkeypatch.setattr(gpt_task, "time", SimpleNamespace(sleep=pauses_s.append))
    assert len(list(find_page_views([make_session("http://a/")] * 100, []))) == 100
    assert 0 < len(pauses_s) < 50
