"""Connects the tuning controller (`neuro.tuning.core`) to a running node.

The service reads the node's counters, applies knob values to eviction, prefetching and stale
serving, and logs changes. It also stores uploaded policy weights.
"""

from __future__ import annotations

import asyncio
import json
import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol

from neuro.engine.settings import PrefetchParameters
from neuro.stale.budget import KINDS
from neuro.storage.atomic_files import replace_file
from neuro.tasks import keep_running
from neuro.telemetry.metrics import HIT_OUTCOMES, LOOKUP_OUTCOMES
from neuro.tuning.core.controller import Fetches, NodeStats, PolicySettings, TuningController
from neuro.tuning.core.knobs import KnobInvalid
from neuro.tuning.core.ppo_network_inference import (
    SHIPPED,
    WeightsConfigured,
    WeightsInvalid,
    load_policies,
    path_of,
    read_weights,
)
from neuro.tuning.online_learning import OnlineLearning

if TYPE_CHECKING:
    from neuro.clock import Clock
    from neuro.config import Config
    from neuro.prefetch.predictors.prefetch_budget import Outcomes
    from neuro.prefetch.scheduler import PrefetchScheduler
    from neuro.stale.serve_stale import StaleRegistry
    from neuro.storage import ObjectStore
    from neuro.tuning.core.tuning_policy_interface import ActionPolicy

_log = logging.getLogger("neuro.tuning.core")

TICK_S: Final = 1.0
TRAINED_NAME: Final = "adviser.json"
"""File in the data directory with the weights from `neurocache ctl policy train`."""
_MS_PER_S: Final = 1_000


class TuningEdge(Protocol):
    """The parts of the edge service that the tuning policy observes and adjusts."""

    @property
    def prediction(self) -> PrefetchScheduler | None: ...

    @property
    def stale_budget(self) -> StaleRegistry: ...

    def stats(self) -> dict[str, Any]: ...

    def upstream_stats(self) -> dict[str, dict[str, Any]]: ...


class TuningService:
    """Background service that tunes a node's eviction, prefetching and stale serving."""

    def __init__(self, config: Config, edge: TuningEdge, store: ObjectStore, clock: Clock) -> None:
        self._edge = edge
        self._store = store
        self._clock = clock
        self._eviction_policy = config.cache.eviction_policy
        self._controller = TuningController(read_settings(config), self._now_s())
        self._weights_file = config.policy.weights_file
        self._trained_file = config.node.data_dir / TRAINED_NAME
        self._upload_lock = asyncio.Lock()
        self._controller.set_learned_policies(self._load_learned_policies())
        self._learning = OnlineLearning(config.node.data_dir)
        self._switch_learning(config)
        if edge.prediction is not None:
            edge.prediction.set_ledger(self._controller.reward)
        self._task: asyncio.Task[None] | None = None
        self._apply_knobs()

    def start(self) -> None:
        """Start the periodic tuning task."""
        self._task = keep_running(self._run, "policy")

    async def stop(self) -> None:
        """Stop the tuning task and online learning. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])
        await self._learning.stop()

    def configure(self, config: Config) -> None:
        """Apply a reloaded configuration to the tuning policy, keeping all learned state."""
        self._eviction_policy = config.cache.eviction_policy
        self._weights_file = config.policy.weights_file
        self._controller.set_learned_policies(self._load_learned_policies())
        self._switch_learning(config)
        self._controller.configure(read_settings(config), self._now_s())
        self._apply_knobs()

    def change(self, document: Any, *, by: str) -> dict[str, Any]:
        """Apply an operator's `set` or `reset` request for knobs, and return the new state.

        Raises:
            KnobInvalid: The request is invalid. Nothing was changed.
        """
        body = document if isinstance(document, dict) else {}
        values, names = body.get("set", {}), body.get("reset", [])
        if body.keys() - {"set", "reset"} or not (values or names):
            raise KnobInvalid(
                'invalid request body: expected `{"set": {KNOB: VALUE}}` or `{"reset": [KNOB]}`'
            )
        if not isinstance(values, dict) or not isinstance(names, list):
            raise KnobInvalid("invalid request body: `set` must be an object and `reset` an array")
        self._controller.knobs.change(values, names, self._now_s())
        _log.info("knobs changed by operator", extra={"by": by, "set": values, "reset": names})
        self._apply_knobs()
        return self.describe()

    def describe(self) -> dict[str, Any]:
        """Return the tuning state, as served by `GET /api/v1/policy`."""
        parts = {"stale": self._edge.stale_budget.describe(), "learning": self._learning.describe()}
        return self._controller.describe() | parts

    def get_weights(self) -> dict[str, Any]:
        """Return the policy weights to fine-tune from: the last trained ones, or the built-in.

        Raises:
            WeightsConfigured: The weights are set by `policy.weights_file`.
        """
        self._check_free()
        for file in (self._trained_file, path_of(SHIPPED[0])):
            with suppress(OSError, WeightsInvalid):
                data = file.read_bytes()
                read_weights(data)
                document: dict[str, Any] = json.loads(data)
                return document
        raise WeightsInvalid(
            "no policy weights found: this build includes none, and none were trained"
        )

    async def upload_weights(self, data: bytes, *, by: str) -> dict[str, Any]:
        """Store new policy weights, make them the candidate policy, and return the tuning state.

        Raises:
            WeightsInvalid: `data` is not a valid weights file. Nothing was changed.
            WeightsConfigured: The weights are set by `policy.weights_file`. Nothing was changed.
            OSError: The file cannot be written.
        """
        self._check_free()
        read_weights(data)
        async with self._upload_lock:  # Concurrent uploads would write the same file.
            await asyncio.to_thread(replace_file, self._trained_file, data)
            self._controller.set_learned_policies(self._load_learned_policies())
        _log.info("policy weights uploaded", extra={"by": by})
        return self.describe()

    def tick(self) -> None:
        """Read the node's counters, and update the knobs if a window has ended."""
        monotonic_s = self._clock.monotonic_ms() / _MS_PER_S
        if self._controller.observe(self._read_stats(), monotonic_s, self._now_s()):
            self._apply_knobs()
            self._learning.poll()

    # ------------------------------------------------------------- helpers

    def _switch_learning(self, config: Config) -> None:
        rules = (rule for site in config.sites for rule in site.stale)
        has_budget = config.policy.outdated_max > 0 or any(rule.outdated_max for rule in rules)
        self._learning.switch(is_on=config.policy.online_learning and has_budget)
        self._controller.exploration = self._learning.practice

    def _check_free(self) -> None:
        if self._weights_file is not None:
            raise WeightsConfigured(
                "this node's policy weights are set by `policy.weights_file` "
                f"(`{self._weights_file}`): train that file with `--file FILE`, then load it with "
                "`neurocache ctl config reload`"
            )

    def _load_learned_policies(self) -> list[ActionPolicy]:
        if self._weights_file is None and self._trained_file.exists():
            return load_policies(self._trained_file, "trained")
        return load_policies(self._weights_file)

    def _now_s(self) -> float:
        return self._clock.wall_ms() / _MS_PER_S

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            self.tick()

    def _read_stats(self) -> NodeStats:
        engine = self._edge.stats()
        outcomes = engine["outcomes"]
        refreshed, prefetched, budget_fill = Fetches(), Fetches(), 1.0
        if self._edge.prediction is not None:
            refreshes, others, budget_fill = self._edge.prediction.get_outcomes()
            refreshed, prefetched = sum_fetches(refreshes), sum_fetches(*others)
        return NodeStats(
            refreshed=refreshed,
            prefetched=prefetched,
            budget_fill=budget_fill,
            stale=self._edge.stale_budget.staleness.read(),
            requests=sum(outcomes[name] for name in LOOKUP_OUTCOMES),
            hits=sum(outcomes[name] for name in HIT_OUTCOMES),
            sent_bytes=engine["bytes_sent"],
            first_bytes={
                url: stats["first_byte"] for url, stats in self._edge.upstream_stats().items()
            },
        )

    def _apply_knobs(self) -> None:
        """Log knob changes, and apply the current values to the node."""
        for decision in self._controller.knobs.pop_decisions():
            attributes = {
                name: value for name, value in decision.describe().items() if name != "at"
            }
            _log.info("knob changed", extra=attributes)
        knobs = self._controller.knobs
        if not self._store.slab.closed:
            self._store.set_eviction(self._eviction_policy, round(knobs["eviction_goal"]))
        self._edge.stale_budget.staleness.risk_multipliers = tuple(
            knobs[f"{kind}_stale_risk"] for kind in KINDS
        )
        if self._edge.prediction is not None:
            self._edge.prediction.apply_settings(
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


def sum_fetches(*outcomes: Outcomes) -> Fetches:
    """Add up the fetched, used and wasted counts of several kinds of prefetch."""
    return Fetches(
        sum(each.fetched for each in outcomes),
        sum(each.used for each in outcomes),
        sum(each.wasted for each in outcomes),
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
