"""The refresh policy's actions take effect, within bounds, and only while it is the better one."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any

import pytest

from neuro.engine.settings import PredictionSettings
from neuro.learning.actions import refresh_policy, refresh_policy_feed
from neuro.learning.actions.prefetch_budget import STARTING_TOKENS, PrefetchBudget
from neuro.learning.actions.refresh_policy import ObjectState, RefreshPolicy
from neuro.learning.ppo import recording
from neuro.learning.ppo.actor import Actor
from neuro.learning.ppo.observation import Action
from neuro.learning.train.refresh.evaluation import Prices, compare
from neuro.learning.train.refresh.task import FILE_NAME, RefreshTask
from neuro.learning.train.simulation.prediction_annotated_trace import Request, TraceObject
from neuro.learning.train.simulation.simulated_cache import SimulatedCache
from tests.support.edge import MIB
from tests.support.refresh_policy import (
    TTL_S,
    make_constant_actor,
    make_periodic_visits,
    make_visit,
)
from tests.support.waiting import DEADLINE_S

if TYPE_CHECKING:
    from pathlib import Path

ALWAYS = make_constant_actor(Action.PREFETCH)


def test_policy_that_always_prefetches_cannot_exceed_the_budget() -> None:
    visits = make_periodic_visits()
    cache = SimulatedCache([TraceObject("", 1_000, 0)] * 60, [TTL_S] * 60, [()] * 60)
    cache.refresh_ahead.policy.actor = Actor(ALWAYS)
    for visit in visits:
        cache.handle_request(Request(visit.at_s, visit.object_id, False, ()))
    assert 1.05 * len(visits) < cache.counters.fetches <= 1.1 * len(visits) + STARTING_TOKENS


def test_prefetch_is_refunded_for_a_hit_just_before_expiry() -> None:
    cache = SimulatedCache([TraceObject("", 1_000, 0)] * 2, [4] * 2, [()] * 2)
    policy = cache.refresh_ahead.policy
    # Object 0 is prefetched at 13.1 s, is kept at 16.2 s and expires at 17.2 s.
    for at_s, number in ((0, 0), (10, 0), (14, 1), (17, 0), (30, 1)):
        policy.actor = Actor(ALWAYS if at_s <= 14 else make_constant_actor(Action.KEEP))
        cache.handle_request(Request(at_s, number, False, ()))
    assert (policy.outcomes.fetched, policy.outcomes.saved) == (1, 1)


@pytest.mark.parametrize(("hits_min", "is_refreshed"), [(0, True), (4, True), (40, False)])
def test_baseline_under_load_refreshes_only_objects_with_enough_hits(
    hits_min: int, is_refreshed: bool
) -> None:
    cache = SimulatedCache([TraceObject("", 1_000, 0)], [10], [()])
    cache.refresh_ahead.hits_min = hits_min
    for at_s in range(50):
        cache.handle_request(Request(at_s, 0, False, ()))
    assert bool(cache.refresh_ahead.outcomes.fetched) == is_refreshed


def test_kept_object_gets_decisions_again_after_a_pause() -> None:
    cache = SimulatedCache([TraceObject("", 1_000, 0)] * 2, [4] * 2, [()] * 2)
    policy = cache.refresh_ahead.policy
    policy.actor = Actor(make_constant_actor(Action.KEEP))
    for at_s, number in ((0, 0), (10, 0), (14, 1)):
        cache.handle_request(Request(at_s, number, False, ()))
    policy.actor, policy.is_observed = Actor(ALWAYS), lambda _: False
    cache.handle_request(Request(20, 1, False, ()))
    assert policy.outcomes.fetched == 0
    policy.is_observed = lambda _: True
    cache.handle_request(Request(22, 1, False, ()))
    assert policy.outcomes.fetched == 1


@pytest.mark.parametrize(
    ("action", "prices", "is_better"),
    [
        (Action.KEEP, Prices(0.25), False),
        (Action.PREFETCH, Prices(5), False),
        (Action.EVICT, Prices(0.25, turnover_per_s=1e-5), False),
        (Action.EVICT, Prices(0.25, turnover_per_s=0.1), True),
    ],
)
def test_evaluation_charges_for_requests_and_space(
    action: Action, prices: Prices, is_better: bool
) -> None:
    evaluation = compare(Actor(make_constant_actor(action)), make_periodic_visits(20), 200, prices)
    assert evaluation.is_better == is_better, evaluation.summary


async def test_winner_survives_restarts_until_an_evaluation_is_lost(tmp_path: Path) -> None:
    task = RefreshTask(RefreshPolicy(PrefetchBudget()), tmp_path)
    for is_better in (False, True, False):
        await task.accept({"is_better": is_better, "actor": ALWAYS, "summary": ""}, tmp_path)
        restarted = RefreshTask(RefreshPolicy(PrefetchBudget()), tmp_path)
        assert task.status().is_active == restarted.status().is_active == is_better


@pytest.mark.parametrize(
    "damage",
    [{"format": "other"}, {"hidden": [[1]]}, {"hidden": 1}, {"output": [["nan"] * 17] * 3}],
)
def test_damaged_actor_is_ignored(tmp_path: Path, damage: dict[str, Any]) -> None:
    (tmp_path / FILE_NAME).write_text(json.dumps(ALWAYS | damage))
    assert not RefreshTask(RefreshPolicy(PrefetchBudget()), tmp_path).status().is_active


def test_invented_urls_cause_no_decisions_and_no_growth(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(refresh_policy, "HISTORIES_MAX", 100)
    policy = RefreshPolicy(PrefetchBudget())
    policy.actor = Actor(ALWAYS)
    for number in range(1_000):
        state = ObjectState(b"/secret/%d" % number, number + 10, 0, ttl_s=10)
        policy.record_requests(number, state, 5, 0.1, number)
        assert policy.decide(state, number + 9) is None
    assert (len(policy.states), policy.recording.returns) == (100, 0)
    assert b"secret" not in policy.recording.encode()


def test_busy_node_records_whole_lives_of_fewer_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recording, "VISITS_MAX", 1_000)
    recorded = recording.Recording()
    for number in range(20_000):
        recorded.add(make_visit(number, number % 100), is_return=True)
    visits = recording.decode_visits(recorded.encode())
    times_s = [int(visit.at_s) for visit in visits if visit.object_id == 0]
    assert len(visits) < 1_000
    assert times_s[-48:] == list(range(15_200, 20_000, 100))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("action", "header", "is_kept"),
    [
        (Action.KEEP, b"X-Validator: none", True),
        (Action.EVICT, b'ETag: "1"', False),
        (Action.EVICT, b"Cache-Control: stale-if-error=999", True),
    ],
)
async def test_action_decides_whether_a_full_cache_keeps_an_expired_object(
    origin: Any,
    start_edge: Any,
    monkeypatch: pytest.MonkeyPatch,
    action: Action,
    header: bytes,
    is_kept: bool,
) -> None:
    """The baseline would remove the object without a validator, and keep the other."""
    monkeypatch.setattr(refresh_policy_feed, "TURNOVER_INTERVAL_S", 1)
    origin.gives(b"/page", bytes(100_000), b"Cache-Control: max-age=4", header)
    origin.gives(b"/crawled", bytes(100_000), b"Cache-Control: max-age=999")
    sizes = {"arena_bytes": 8 * MIB, "object_bytes_max": MIB}
    async with (
        start_edge(origin.url, prediction=PredictionSettings(), **sizes) as edge,
        asyncio.timeout(DEADLINE_S),
    ):
        prediction = edge.service.prediction
        prediction.scheduler.refresh_policy.actor = Actor(make_constant_actor(action))
        for number in range(80):
            await edge.get(b"/crawled?%d" % number)
        while (done := prediction.describe()["from_policy"])["kept"] < 3 and not done["evicted"]:
            if not done["kept"]:
                await edge.get(b"/page")
            await edge.get(b"/crawled?%d" % len(origin.requests))
            await asyncio.sleep(0.1)
        reply = await edge.get(b"/page")
        assert (b"uri-miss" not in reply.cache_status) == is_kept, reply.cache_status
