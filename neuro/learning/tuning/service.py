"""Connects the tuning controller (`neuro.learning.tuning.core`) to a running node.

The service reads the node's counters, applies knob values to prefetching, and logs changes. It
also runs the node's eviction service.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from neuro.engine.settings import PrefetchParameters
from neuro.learning.eviction.service import EvictionService
from neuro.learning.tuning.core.controller import NodeStats, PolicySettings, TuningController
from neuro.learning.tuning.core.origin_slowdown_cost import LatencyHistograms
from neuro.telemetry.schemas.counters import HIT_OUTCOMES, LOOKUP_OUTCOMES
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import Watcher

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.config import Config
    from neuro.edge.service import EdgeService
    from neuro.learning.feature import PredictionFeature
    from neuro.learning.status.tuning import Policy

_log = logging.getLogger("neuro.learning")

TICK_S: Final = 1.0
_MS_PER_S: Final = 1_000


class TuningService(Service):
    """Background service that tunes a node's eviction and prefetching."""

    def __init__(self, config: Config, edge: EdgeService, learning: PredictionFeature) -> None:
        self._edge, self._learning = edge, learning
        self.eviction = EvictionService(config, edge.store.slab)
        self._clock = edge.clock
        self._controller = TuningController(read_settings(config), self._now_s())
        self._latencies = LatencyHistograms()
        learning.stale_budget.latency_listeners.append(self._latencies.record)
        if learning.pipeline is not None:
            learning.pipeline.scheduler.set_ledger(self._controller.reward)
        learning.agent.set_learning(is_on=config.policy.online_learning)
        self._apply_knobs()

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._run):
            yield

    def configure(self, config: Config) -> None:
        """Apply a reloaded configuration to the tuning policy, keeping all learned state."""
        self.eviction.configure(config)
        self._learning.agent.set_learning(is_on=config.policy.online_learning)
        self._controller.configure(read_settings(config), self._now_s())
        self._apply_knobs()

    def describe(self) -> Policy:
        """Return the tuning state, as served by `GET /api/v1/policy`."""
        learning = self._learning.agent.describe()
        learning["savings"].append(self.eviction.describe_savings())
        return self._controller.describe() | {
            "stale": self._learning.stale_budget.describe(),
            "learning": learning,
        }

    def tick(self) -> None:
        """Read the node's counters, and update the knobs if a window has ended."""
        monotonic_s = self._clock.monotonic_ms() / _MS_PER_S
        if self._controller.observe(self._read_stats(), monotonic_s, self._now_s()):
            self._apply_knobs()

    # ------------------------------------------------------------- helpers

    def _now_s(self) -> float:
        return self._clock.wall_ms() / _MS_PER_S

    async def _run(self) -> None:
        watcher = Watcher(self._edge.access.activity, TICK_S)
        while True:
            await watcher.wait()
            self.tick()
            await self.eviction.compare()

    def _read_stats(self) -> NodeStats:
        outcomes = self._edge.stats()["outcomes"]
        return NodeStats(
            requests=sum(outcomes[name] for name in LOOKUP_OUTCOMES),
            hits=sum(outcomes[name] for name in HIT_OUTCOMES),
            first_bytes=self._latencies.by_kind,
        )

    def _apply_knobs(self) -> None:
        """Log knob changes, and apply the current values to the node."""
        for decision in self._controller.knobs.pop_decisions():
            attributes = {
                name: value for name, value in decision.describe().items() if name != "at"
            }
            _log.info("knob changed", extra=attributes)
        knobs = self._controller.knobs
        if self._learning.pipeline is not None:
            self._learning.pipeline.scheduler.apply_settings(
                PrefetchParameters(
                    origin_cost=knobs["origin_cost"],
                    refresh_threshold=knobs["refresh_threshold"],
                    prefetch_threshold=knobs["prefetch_threshold"],
                    extra_requests=knobs["extra_requests"] / 100,
                    wasted_bytes=knobs["wasted_bytes"] / 100,
                    requests_per_s_max=knobs["prefetch_requests"],
                    bytes_per_min_max=knobs["prefetch_bytes"],
                )
            )


def read_settings(config: Config) -> PolicySettings:
    """Extract the tuning settings from a node's configuration."""
    return PolicySettings(
        goal=config.policy.goal,
        origin_cost=config.policy.origin_cost,
        knobs={
            "prefetch_requests": config.policy.prefetch_requests_max,
            "prefetch_bytes": config.policy.prefetch_bytes_max,
        },
    )
