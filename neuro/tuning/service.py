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

from neuro.engine.settings import AheadTerms
from neuro.stale.budget import KINDS
from neuro.storage.atomic_files import replace_file
from neuro.tasks import keep_running
from neuro.telemetry.metrics import HIT_OUTCOMES, LOOKUP_OUTCOMES
from neuro.tuning.core.controller import Fetches, Figures, Policy, Said
from neuro.tuning.core.knobs import KnobInvalid
from neuro.tuning.core.learned_policy import (
    SHIPPED,
    AdviserConfigured,
    AdviserInvalid,
    load_advisers,
    path_of,
    read_adviser,
)
from neuro.tuning.online_learning import Learning

if TYPE_CHECKING:
    from neuro.clock import Clock
    from neuro.config import Config
    from neuro.prefetch.predictors.prefetch_budget import Outcomes
    from neuro.prefetch.scheduler import Prediction
    from neuro.stale.serve_stale import Lending
    from neuro.storage import ObjectStore
    from neuro.tuning.core.policy_api import Adviser

_log = logging.getLogger("neuro.tuning.core")

TURN_S: Final = 1.0
TRAINED_NAME: Final = "adviser.json"
"""File in the data directory with the weights from `neurocache ctl policy train`."""
_MS_PER_S: Final = 1_000


class TuningEdge(Protocol):
    """The parts of the edge service that the tuning policy observes and adjusts."""

    @property
    def prediction(self) -> Prediction | None: ...

    @property
    def lending(self) -> Lending: ...

    def stats(self) -> dict[str, Any]: ...

    def upstream_stats(self) -> dict[str, dict[str, Any]]: ...


class NodePolicy:
    """Background service that tunes a node's eviction, prefetching and stale serving."""

    def __init__(self, config: Config, edge: TuningEdge, store: ObjectStore, clock: Clock) -> None:
        self._edge = edge
        self._store = store
        self._clock = clock
        self._eviction_policy = config.cache.eviction_policy
        self._policy = Policy(read_said(config), self._now_s())
        self._adviser_file = config.policy.weights_file
        self._trained_file = config.node.data_dir / TRAINED_NAME
        self._taking = asyncio.Lock()
        self._policy.consult(self._load_advisers())
        self._learning = Learning(config.node.data_dir)
        self._switch_learning(config)
        if edge.prediction is not None:
            edge.prediction.keep_account(self._policy.account)
        self._task: asyncio.Task[None] | None = None
        self._turn_knobs()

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
        self._adviser_file = config.policy.weights_file
        self._policy.consult(self._load_advisers())
        self._switch_learning(config)
        self._policy.configure(read_said(config), self._now_s())
        self._turn_knobs()

    def change(self, document: Any, *, by: str) -> dict[str, Any]:
        """Apply an operator's `set` or `reset` request for knobs, and return the new state.

        Raises:
            KnobInvalid: The request is invalid. Nothing was changed.
        """
        asked = document if isinstance(document, dict) else {}
        values, names = asked.get("set", {}), asked.get("reset", [])
        if asked.keys() - {"set", "reset"} or not (values or names):
            raise KnobInvalid(
                'invalid request body: expected `{"set": {KNOB: VALUE}}` or `{"reset": [KNOB]}`'
            )
        if not isinstance(values, dict) or not isinstance(names, list):
            raise KnobInvalid("invalid request body: `set` must be an object and `reset` an array")
        self._policy.knobs.change(values, names, self._now_s())
        _log.info("knobs changed by operator", extra={"by": by, "set": values, "reset": names})
        self._turn_knobs()
        return self.describe()

    def describe(self) -> dict[str, Any]:
        """Return the tuning state, as served by `GET /api/v1/policy`."""
        parts = {"stale": self._edge.lending.describe(), "learning": self._learning.describe()}
        return self._policy.describe() | parts

    def show_adviser(self) -> dict[str, Any]:
        """Return the policy weights to fine-tune from: the last trained ones, or the built-in.

        Raises:
            AdviserConfigured: The weights are set by `policy.weights_file`.
        """
        self._check_free()
        for file in (self._trained_file, path_of(SHIPPED[0])):
            with suppress(OSError, AdviserInvalid):
                data = file.read_bytes()
                read_adviser(data)
                document: dict[str, Any] = json.loads(data)
                return document
        raise AdviserInvalid(
            "no policy weights found: this build includes none, and none were trained"
        )

    async def take_adviser(self, data: bytes, *, by: str) -> dict[str, Any]:
        """Store new policy weights, make them the candidate policy, and return the tuning state.

        Raises:
            AdviserInvalid: `data` is not a valid weights file. Nothing was changed.
            AdviserConfigured: The weights are set by `policy.weights_file`. Nothing was changed.
            OSError: The file cannot be written.
        """
        self._check_free()
        read_adviser(data)
        async with self._taking:  # Concurrent uploads would write the same file.
            await asyncio.to_thread(replace_file, self._trained_file, data)
            self._policy.consult(self._load_advisers())
        _log.info("policy weights uploaded", extra={"by": by})
        return self.describe()

    def look(self) -> None:
        """Read the node's counters, and update the knobs if a window has ended."""
        monotonic_s = self._clock.monotonic_ms() / _MS_PER_S
        if self._policy.observe(self._read_figures(), monotonic_s, self._now_s()):
            self._turn_knobs()
            self._learning.look()

    # ------------------------------------------------------------- helpers

    def _switch_learning(self, config: Config) -> None:
        rules = (rule for site in config.sites for rule in site.stale)
        has_budget = config.policy.outdated_max > 0 or any(rule.outdated_max for rule in rules)
        self._learning.switch(is_on=config.policy.online_learning and has_budget)
        self._policy.practice = self._learning.practice

    def _check_free(self) -> None:
        if self._adviser_file is not None:
            raise AdviserConfigured(
                "this node's policy weights are set by `policy.weights_file` "
                f"(`{self._adviser_file}`): train that file with `--file FILE`, then load it with "
                "`neurocache ctl config reload`"
            )

    def _load_advisers(self) -> list[Adviser]:
        if self._adviser_file is None and self._trained_file.exists():
            return load_advisers(self._trained_file, "trained")
        return load_advisers(self._adviser_file)

    def _now_s(self) -> float:
        return self._clock.wall_ms() / _MS_PER_S

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(TURN_S)
            self.look()

    def _read_figures(self) -> Figures:
        engine = self._edge.stats()
        outcomes = engine["outcomes"]
        renewed, foreseen, purse = Fetches(), Fetches(), 1.0
        if self._edge.prediction is not None:
            renewals, others, purse = self._edge.prediction.count()
            renewed, foreseen = sum_fetches(renewals), sum_fetches(*others)
        return Figures(
            renewed=renewed,
            foreseen=foreseen,
            purse=purse,
            stale=self._edge.lending.staleness.read(),
            requests=sum(outcomes[name] for name in LOOKUP_OUTCOMES),
            hits=sum(outcomes[name] for name in HIT_OUTCOMES),
            sent_bytes=engine["bytes_sent"],
            first_bytes={
                url: stats["first_byte"] for url, stats in self._edge.upstream_stats().items()
            },
        )

    def _turn_knobs(self) -> None:
        """Log knob changes, and apply the current values to the node."""
        for decision in self._policy.knobs.take_decisions():
            facts = {name: value for name, value in decision.describe().items() if name != "at"}
            _log.info("knob changed", extra=facts)
        knobs = self._policy.knobs
        if not self._store.slab.closed:
            self._store.set_eviction(self._eviction_policy, round(knobs["eviction_goal"]))
        self._edge.lending.staleness.darings = tuple(knobs[f"{kind}_stale_risk"] for kind in KINDS)
        if self._edge.prediction is not None:
            self._edge.prediction.steer(
                AheadTerms(
                    price=knobs["origin_cost"],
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


def read_said(config: Config) -> Said:
    """Extract the tuning settings from a node's configuration."""
    return Said(
        goal=config.policy.goal,
        origin_work=config.policy.origin_cost,
        knobs={
            "prefetch_requests": config.policy.prefetch_requests_max,
            "prefetch_bytes": config.policy.prefetch_bytes_max,
        },
    )
