"""Which parts of training a node runs for its settings, and what it reports about them."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cluster.coordination.member_calls import Calls
from neuro.config import Config, load_config
from neuro.engine.settings import MODELS_DIRECTORY_NAME, PredictionSettings
from neuro.features.learning.counts.table_file import FILE_NAME as TABLE_FILE_NAME
from neuro.features.learning.gpt.model_file import hash_model
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.features.learning.status.prediction import Prediction
from neuro.features.learning.training_feature import READ_LEARNING, TrainingFeature
from tests.features.learning.train.training_fakes import MemoryCluster
from tests.support.edge import MIB, Edge, run_edge
from tests.support.models import make_model
from tests.support.waiting import wait_for

pytestmark = pytest.mark.usefixtures("host")

HOME, FIRST, SECOND = "http://site.test/", "http://site.test/a", "http://site.test/b"


def make_config(directory: Path, settings: str) -> Config:
    file = directory / "node.toml"
    file.write_text(settings)
    return load_config({"node.data_dir": str(directory)}, {}, config_file=file).config


class Node:
    """The training feature of an edge. It has not been started."""

    def __init__(self, config: Config, edge: Edge, cluster: MemoryCluster | None) -> None:
        control: Any = SimpleNamespace(plane=cluster.join(config.node.id)) if cluster else None
        self.learning = edge.service.learning
        self._calls = Calls(1)
        self.feature = TrainingFeature(config, edge.service, control, Calls(1), self.learning)

    async def read_learning(self, start: str = "") -> Any:
        with self._calls.offer(READ_LEARNING, self.feature.read_learning):
            return await self._calls.call(1, READ_LEARNING, start)

    def list_tasks(self) -> dict[str, str]:
        tasks = self.feature.describe_prediction().get("training", [])
        return {task["name"]: task["state"] for task in tasks}

    def record_visits(self, *urls: str) -> None:
        assert self.feature.pipeline is not None
        predictor = self.feature.pipeline.predictor
        for client in range(1, 6):
            for step, url in enumerate(urls):
                page = predictor.objects.add(url.encode(), is_document=True)
                predictor.navigation.record(client, page, step)


@contextlib.asynccontextmanager
async def make_node(
    directory: Path, settings: str = "", cluster: MemoryCluster | None = None
) -> AsyncIterator[Node]:
    config = make_config(directory, settings)
    prediction = PredictionSettings(config=config.prediction) if config.prediction.enabled else None
    async with run_edge(None, arena_bytes=32 * MIB, prediction=prediction) as edge:
        yield Node(config, edge, cluster)


@pytest.mark.parametrize(
    ("settings", "gpt_state", "publishes_sessions", "keeps_counts"),
    [
        ("", "collecting", True, True),
        ("patterns.enabled = false", "standby", False, True),
        ("prediction.training = false", "standby", True, True),
        ("prediction.next_pages = false", None, False, False),
        ("prediction.enabled = false", None, False, False),
    ],
)
async def test_settings_select_the_services_and_counts_are_kept_only_with_erasure(
    tmp_path: Path,
    settings: str,
    gpt_state: str | None,
    publishes_sessions: bool,
    keeps_counts: bool,
) -> None:
    counts = tmp_path / MODELS_DIRECTORY_NAME / TABLE_FILE_NAME
    counts.parent.mkdir()
    counts.touch()
    async with make_node(tmp_path, settings, MemoryCluster()) as node, node.feature:
        assert node.list_tasks().get("gpt") == gpt_state
        status: Any = node.feature.describe_status()
        assert (status["shared"]["patterns"]["sampling"] is not None) == publishes_sessions
        assert counts.exists() == keeps_counts
        is_enabled = settings != "prediction.enabled = false"
        assert ("eviction" in node.list_tasks()) == is_enabled
        assert (dict(node.feature.read_metrics())[Prediction] is not None) == is_enabled
        report = await node.read_learning()
        assert (report["accuracy"] is not None) == (gpt_state is not None)


@pytest.mark.parametrize("is_clustered", [True, False])
async def test_models_are_registered_in_the_cluster_or_else_locally(
    tmp_path: Path, is_clustered: bool
) -> None:
    cluster, data = MemoryCluster(), make_model("a")
    async with make_node(tmp_path, "", cluster if is_clustered else None) as node, node.feature:
        assert node.feature.models is not None
        await node.feature.models.add(data, should_activate=True)
        store = ModelStore(tmp_path / MODELS_DIRECTORY_NAME)
        assert await wait_for(store.find_active) == hash_model(data)
        assert bool(cluster.table.values) == is_clustered
        assert ("shared" in node.feature.describe_status()) == is_clustered


async def test_reloaded_policy_applies_at_its_commit(tmp_path: Path) -> None:
    changed = make_config(tmp_path, '[policy]\nonline_learning = false\norigin_cost = "high"')
    async with make_node(tmp_path) as node:
        assert node.feature.pipeline is not None
        scheduler = node.feature.pipeline.scheduler
        threshold = scheduler.admission.compute_threshold(1)
        commit = await node.feature.prepare(changed)
        assert node.feature.describe_policy()["learning"]["is_on"]
        commit()
        policy = node.feature.describe_policy()
        assert (policy["learning"]["is_on"], policy["origin_cost"]) == (False, "high")
        assert node.list_tasks()["eviction"] == "standby"
        assert scheduler.admission.compute_threshold(1) > threshold


async def test_graph_starts_at_the_requested_page_or_else_the_front_page(tmp_path: Path) -> None:
    async def list_links(**parameters: str) -> list[tuple[str, str]]:
        report = await node.read_learning(**parameters)
        return [(link["source"], link["target"]) for link in report["links"]]

    async with make_node(tmp_path) as node:
        node.record_visits(HOME, FIRST, SECOND)
        assert await list_links() == [(HOME, FIRST), (FIRST, SECOND)]
        assert await list_links(start=FIRST) == [(FIRST, SECOND)]
        assert await list_links(start="http://site.test/unknown") == []
