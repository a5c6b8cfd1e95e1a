"""Adds to a node what improves its models: recording sessions as training data, running training
jobs, distributing models, and evaluating the eviction policy.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from neuro.cluster.coordination.member_calls import Procedure
from neuro.cluster.system.local_table import LocalTable
from neuro.edge.feature import Feature
from neuro.engine.settings import MODELS_DIRECTORY_NAME, PrefetchParameters
from neuro.features.learning.counts.erasure import ErasureSync
from neuro.features.learning.counts.table_file import FILE_NAME as TABLE_FILE_NAME
from neuro.features.learning.eviction.service import EvictionService
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.features.learning.navigation_report import list_links, list_predictions, list_starts
from neuro.features.learning.sessions.access_patterns import PatternPublisher
from neuro.features.learning.status.node_fields import LiveFields, SharedFields, SlabFields
from neuro.features.learning.status.policy import Policy
from neuro.features.learning.status.prediction import PatternStats, Prediction
from neuro.features.learning.status.report import NodeLearning
from neuro.features.learning.train.eviction_task import EvictionTask
from neuro.features.learning.train.gpt_task import GptTask
from neuro.features.learning.train.model_sync import ModelSync
from neuro.features.learning.train.service import TrainingService
from neuro.telemetry.schemas import SCHEMA_VERSION
from neuro.util.ml_runtime_loader import explain_missing
from neuro.util.service import run_tasks
from neuro.util.tasks import Watcher

if TYPE_CHECKING:
    from collections.abc import (
        AsyncIterator,
        Iterator,
    )

    from neuro.cluster.coordination.member_calls import Calls
    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.edge.service import EdgeService
    from neuro.features.learning.feature import PredictionFeature
    from neuro.features.learning.pipeline import Pipeline
    from neuro.features.learning.predictor import Predictor
    from neuro.telemetry.stat_declarations import Stats
    from neuro.util.service import Commit, Service


READ_LEARNING: Final[Procedure[str, NodeLearning]] = Procedure(
    "read-learning", str, NodeLearning, is_confidential=True
)
_COMPARE_INTERVAL_S: Final = 1.0
_LOCAL_TABLE: Final = "record"
"""The name of the file in which a node without a cluster keeps its list of trained models. A
cluster keeps that list in the replicated log.
"""


class TrainingFeature(Feature):
    """The feature that trains a node's prediction and eviction models, distributes them, and
    reports on learning in the admin API. `control` is None without a cluster.
    """

    routes = ("neuro.features.learning.routes", "neuro.features.learning.model_routes")
    schema_fields = {"Slab": SlabFields, "Shared": SharedFields, "LiveEvent": LiveFields}

    def __init__(
        self,
        config: Config,
        edge: EdgeService,
        control: Control | None,
        calls: Calls,
        prediction: PredictionFeature,
    ) -> None:
        self._config = config
        self._edge = edge
        self._calls = calls
        self._directory = config.node.data_dir / MODELS_DIRECTORY_NAME
        self.plane = None if control is None else control.plane
        self.pipeline = prediction.pipeline
        self._prediction = prediction
        self._eviction = EvictionService(config, edge.store.slab)
        self._apply_policy(config)
        self._services: list[Service] = []
        # These three are None if their part of prediction is disabled.
        self.models: ModelSync | None = None
        self.erasure: ErasureSync | None = None
        self._publisher: PatternPublisher | None = None
        if self.pipeline is not None:
            self._add_training(self.pipeline)

    def _add_training(self, pipeline: Pipeline) -> None:
        node = self._config.node
        settings = self._config.prediction
        clock = self._edge.clock
        table = self.plane.system if self.plane else LocalTable(self._directory, _LOCAL_TABLE)
        self.models = ModelSync(ModelStore(self._directory), table, node.id)
        self.erasure = ErasureSync(table, pipeline.forget_urls, self._directory, node.id)
        self._training = TrainingService(
            node.data_dir,
            clock,
            is_enabled=settings.training,
            missing=explain_missing("torch"),
        )
        self._services.append(self.models)
        if settings.next_pages:
            plane = self.plane if self._config.patterns.enabled else None
            gpt = GptTask(self._training, pipeline.predictor, self.models, plane)
            self._training.register(gpt)
            self._services += [self.erasure, gpt]
            if plane is not None:
                navigation = pipeline.predictor.navigation
                cpu = self._edge.access.cpu
                self._publisher = PatternPublisher(navigation, plane.patterns, cpu, clock)
                self._services.append(self._publisher)
        self._training.register(EvictionTask(self._eviction))
        self._services.append(self._training)

    async def _lifespan(self) -> AsyncIterator[None]:
        if self.erasure not in self._services:  # Erasures would not reach the saved counts.
            with contextlib.suppress(OSError):
                for file in self._directory.glob(TABLE_FILE_NAME + "*"):
                    file.unlink()
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(self._calls.offer(READ_LEARNING, self.read_learning))
            for service in self._services:
                await stack.enter_async_context(service)
            async with run_tasks(self._compare_eviction):
                yield

    async def _compare_eviction(self) -> None:
        watcher = Watcher(self._edge.access.activity, _COMPARE_INTERVAL_S)
        while True:
            await watcher.wait()
            await self._eviction.compare()

    async def prepare(self, config: Config) -> Commit:
        return lambda: self._apply_policy(config)

    def _apply_policy(self, config: Config) -> None:
        """Apply the `[policy]` section of the configuration to eviction, prefetching and online
        learning, without discarding anything that has been learned.
        """
        policy = config.policy
        self._policy = policy
        self._eviction.configure(config)
        self._prediction.agent.set_learning(is_on=policy.online_learning)
        if self.pipeline is not None:
            self.pipeline.scheduler.apply_settings(PrefetchParameters.from_policy(policy))

    def describe_policy(self) -> Policy:
        """Return the configured caching goal, the statistics of serving stale responses, and the
        state of the learned policies, as JSON data.
        """
        learning = self._prediction.agent.describe()
        learning["savings"].append(self._eviction.describe_savings())
        return {
            "schema_version": SCHEMA_VERSION,
            "goal": self._policy.goal,
            "origin_cost": self._policy.origin_cost,
            "stale": self._prediction.stale_budget.describe(),
            "learning": learning,
        }

    def describe_prediction(self) -> Prediction:
        """Return the state of prediction, prefetching and training."""
        if self.pipeline is None:
            return {"enabled": False}
        return self.pipeline.describe() | {"training": self._training.describe()}

    def describe_status(self) -> dict[str, object]:
        fields: dict[str, object] = {"slab": SlabFields(eviction=self._eviction.describe())}
        if (patterns := self._describe_patterns()) is not None:
            fields["shared"] = SharedFields(patterns=patterns)
        return fields

    def describe_live(self) -> LiveFields:
        return {"prediction": self.describe_prediction(), "policy": self.describe_policy()}

    def read_metrics(self) -> Iterator[Stats]:
        yield PatternStats, self._describe_patterns()
        yield Prediction, self.describe_prediction() if self.pipeline else None
        yield Policy, self.describe_policy()

    def _describe_patterns(self) -> PatternStats | None:
        if self.plane is None:
            return None
        patterns = self.plane.patterns
        return {
            "batches": patterns.batch_count,
            "bytes": patterns.size_bytes,
            "lost": patterns.lost,
            "sampling": None if self._publisher is None else self._publisher.stats(),
        }

    async def read_learning(self, start_key: str) -> NodeLearning:
        """Return this node's data for the dashboard's Learning page: its prediction accuracy,
        common click paths, and the waiting time that its learned policies have saved.

        Args:
            start_key: The cache key of the page from which the click paths start. If it is empty,
                the most clicked front page is used.
        """
        report: NodeLearning = {
            "node": self._config.node.id,
            "accuracy": None,
            "starts": [],
            "links": [],
            "predictions": [],
            "decisions": self.describe_policy()["learning"]["savings"],
        }
        if self.pipeline is not None and self.pipeline.predictor.is_enabled:
            _add_navigation(report, self.pipeline.predictor, start_key)
        return report


def _add_navigation(report: NodeLearning, predictor: Predictor, start_key: str) -> None:
    """Add the predictor's accuracy, recent predictions and graph of click paths to a report for the
    dashboard. If `start_key` is empty, the graph starts at the first of the suggested start pages.
    """
    urls = predictor.navigation.urls
    report["accuracy"] = predictor.describe()
    report["predictions"] = list_predictions(predictor.navigation)
    report["starts"] = [page.key.decode("latin-1") for page in list_starts(urls)]
    if not start_key:
        if not report["starts"]:
            return
        start_key = report["starts"][0]
    if start := predictor.objects.find(start_key.encode("latin-1", "replace")):
        report["links"] = list_links(urls, start)
