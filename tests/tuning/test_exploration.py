"""Tests of online PPO learning in a child process, and of promoting the resulting policy."""

from __future__ import annotations

import asyncio
import json
import math
import os
import sys
from dataclasses import replace
from random import Random
from statistics import fmean
from typing import TYPE_CHECKING, Any

import pytest

from neuro.cli.ctl.tuning_policy import describe
from neuro.config import load_config
from neuro.prefetch.predictors.prefetch_budget import PrefetchRecord
from neuro.server.node import Node
from neuro.stale.budget import StaleStats
from neuro.train.online.job import NICENESS
from neuro.train.online.ppo_update import PPO, find_divergence, find_slopes, improve
from neuro.tuning import online_learning as learnings
from neuro.tuning.core import controller as policies
from neuro.tuning.core import ppo_exploration as practices
from neuro.tuning.core.controller import (
    WINDOW_REQUESTS,
    NodeStats,
    PolicySettings,
    TuningController,
)
from neuro.tuning.core.ppo_exploration import APART_WINDOWS, UPDATE_STEPS, Exploration, Step
from neuro.tuning.core.ppo_network_inference import find_chances, path_of, read_weights
from neuro.tuning.core.tuning_policy_interface import CHOICE_COUNTS, RULE
from neuro.tuning.online_learning import COMMAND, OnlineLearning
from tests.nodes.node_process import request, running_origin
from tests.waiting import DEADLINE_S, wait_for

if TYPE_CHECKING:
    from pathlib import Path

SHIPPED = read_weights(path_of("ppo").read_bytes())
ROUND = APART_WINDOWS + 1


class World:
    """Simulated node counters. Stale hits avoid 50 ± 5 waits per window.

    Tripling the baseline's stale risk avoids `more` further waits for media, and costs 10 for HTML.
    """

    def __init__(self, practice: Exploration | None, more: int = 10) -> None:
        assert practice is not None
        self.practice = practice
        self.policy = TuningController(PolicySettings(), 0)
        self.policy.exploration = practice
        self.more = more
        self._luck = Random(1)
        self._stats = NodeStats(stale=StaleStats(risk_max=0.04, fill=0.5))

    def pass_window(self) -> float:
        """Simulate one window and return its reward."""
        knobs, before = self.policy.knobs, self._stats.stale
        served_count = round(self._luck.gauss(50, 5)) + self.more * (knobs["media_stale_risk"] > 1)
        lost = 10 * (knobs["page_stale_risk"] > 1)
        stale = replace(
            before, served_stale=before.served_stale + served_count, lost=before.lost + lost
        )
        requests = self._stats.requests + WINDOW_REQUESTS
        self._stats = NodeStats(requests, requests * 3 // 4, stale=stale)
        assert self.policy.observe(self._stats, requests, requests)
        return served_count - lost

    def learn(self, windows: int) -> list[float]:
        reward = []
        for _ in range(windows):
            reward.append(self.pass_window())
            if steps := self.practice.take_steps():
                self.practice.take_update(improve(self.practice.learned, steps))
        return reward

    def gather_steps(self) -> None:
        while len(self.practice.steps) < UPDATE_STEPS:
            self.pass_window()


def make_world(more: int = 10) -> World:
    return World(Exploration(SHIPPED, Random(2).random), more)


def test_better_action_is_learned_and_used_only_after_its_test() -> None:
    world = make_world()
    trial, states = world.practice.trial, []
    while trial.state != "active":
        assert world.practice.updates < 20
        world.learn(1)
        states.append(trial.state)
    assert states.count("trial") > 500
    assert trial.advice.stale_risks[2] == 3
    assert trial.advice.stale_risks[0] <= 1
    assert fmean(world.learn(300)) > 56, "the baseline gets 50 of at most 60"


def test_where_nothing_is_better_the_rule_stays() -> None:
    world = make_world(more=-10)
    reward = world.learn(6 * ROUND * UPDATE_STEPS)
    assert world.practice.updates >= 4
    assert world.practice.trial.state != "active"
    assert fmean(reward) > 49.5


def test_step_gets_its_windows_reward_once_known() -> None:
    world = make_world()
    usual = [world.pass_window() for _ in range(APART_WINDOWS)]
    action, seen, account = (
        world.practice.action,
        world.policy.last_observation,
        world.policy.reward,
    )
    assert action is not None and seen is not None
    assert world.policy.describe()["active"] == "exploration"
    account.record_admitted(copy := PrefetchRecord(0.5, 1, 100, 0))
    reward = world.pass_window()
    world.pass_window()
    assert not world.practice.steps
    account.record_ended(copy, was_fetched=True)  # A wasted prefetch.
    world.pass_window()
    (step,) = world.practice.steps
    assert (step.inputs, tuple(step.choices)) == (seen.to_vector(), action.to_choices())
    assert step.reward == pytest.approx((reward - 0.25 - fmean(usual[-4:])) / WINDOW_REQUESTS)


def test_exploration_takes_a_twelfth_and_yields_to_operator_and_guardrail() -> None:
    world = make_world()
    knobs, tried = world.policy.knobs, []
    knobs.change({"page_stale_risk": 0}, [], 0)
    knobs.pop_decisions()
    for _ in range(20 * ROUND):
        world.pass_window()
        assert knobs["page_stale_risk"] == 0
        action = world.practice.action
        assert knobs["code_stale_risk"] == (action or RULE).stale_risks[1]
        tried += [action] if action else []
    assert len(tried) == 20
    assert len(set(tried)) > 10
    assert not knobs.pop_decisions()
    world.policy.guardrail.pause = 3 * ROUND
    while world.policy.guardrail.pause > 1:
        world.pass_window()
        assert (world.practice.action, knobs["refresh_threshold"]) == (None, math.inf)


@pytest.mark.parametrize("advantage", [-1.0, 1.0])
@pytest.mark.parametrize("ratio", [0.7, 0.9, 1.1, 1.3])
def test_the_gradient_is_that_of_the_papers_objective(advantage: float, ratio: float) -> None:
    random, choices = Random(1), [3, 0, 2, 1, 1, 0]
    scores = [random.gauss(0, 1) for _ in range(sum(CHOICE_COUNTS))]

    def find_probability(scores: list[float]) -> float:
        return math.prod(knob[at] for knob, at in zip(find_chances(scores), choices, strict=True))

    old = find_probability(scores) / ratio

    def find_objective(at: int, shift: float) -> float:
        moved = [score + shift * (place == at) for place, score in enumerate(scores)]
        now = find_probability(moved) / old
        entropy = -sum(one * math.log(one) for knob in find_chances(moved) for one in knob)
        clipped = max(0.8, min(1.2, now))
        return min(now * advantage, clipped * advantage) + PPO.entropy_coefficient * entropy

    slopes = [(find_objective(at, 1e-6) - find_objective(at, -1e-6)) / 2e-6 for at in range(22)]
    step = Step([], choices, math.log(old))
    assert find_slopes(scores, step, advantage) == pytest.approx(slopes, abs=1e-6)


def test_update_is_bounded_for_any_reward() -> None:
    world = make_world(more=10**6)
    world.gather_steps()
    steps = world.practice.take_steps()
    new = improve(SHIPPED, steps)
    moved = fmean(find_divergence(SHIPPED.score(s.inputs), new.score(s.inputs)) for s in steps)
    assert 0.001 < moved <= PPO.kl_max


# -- With a real child process.


def open_learning(directory: Path) -> tuple[OnlineLearning, World]:
    learning = OnlineLearning(directory)
    learning.switch(is_on=True)
    return learning, World(learning.practice)


async def update(learning: OnlineLearning, world: World) -> dict[str, Any]:
    def count() -> int:
        return int(learning.describe()["updates"] + learning.describe()["failures"])

    before = count()
    world.gather_steps()
    learning.poll()
    await wait_for(lambda: count() > before)
    return learning.describe()


async def test_a_child_that_fails_is_told_and_the_next_one_learns(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "learned.json").write_text("{")
    learning, world = open_learning(tmp_path)
    assert "policy weights unusable" in caplog.text
    failures = {
        "code -9": ["sh", "-c", "kill -9 $$"],
        "invalid policy weights file": ["echo", "{"],
        "No such file": [str(tmp_path / "gone")],
        "did not finish": ["sleep", "999"],
    }
    for reason, learning.command in failures.items():
        with monkeypatch.context() as patch:
            if "sleep" in learning.command:
                patch.setattr(learnings, "UPDATE_S_MAX", 0.01)
            state = await update(learning, world)
        assert (state["updates"], state["is_failing"]) == (0, True)
        assert reason in vars(caplog.records[-1])["reason"]
        assert "has failed" in "".join(describe(world.policy.describe() | {"learning": state}))
    assert world.practice.learned.layers == SHIPPED.layers

    told = f"import atexit, os; atexit.register(lambda: os.mkdir('{tmp_path}/%d' % os.nice(0)))"
    module, *args = COMMAND[COMMAND.index("-m") + 1 :]
    run = f"{told}; import runpy; runpy.run_module({module!r}, run_name='__main__')"
    program = f"import sys; sys.modules['numpy'] = None; {run}"
    learning.command = [sys.executable, "-c", program, *args]
    state = await update(learning, world)
    assert (state["updates"], state["failures"], state["is_failing"]) == (1, 4, False)
    assert (tmp_path / str(min(19, os.nice(0) + NICENESS))).exists()
    assert world.practice.learned.layers != SHIPPED.layers
    again = open_learning(tmp_path)[1].practice
    assert (again.learned, again.updates) == (world.practice.learned, 1)
    assert again.trial.state == "waiting"


async def test_a_node_that_stops_leaves_no_child(tmp_path: Path) -> None:
    learning, world = open_learning(tmp_path)
    told = tmp_path / "pid"
    learning.command = ["sh", "-c", f"echo $$ >{told}.new; mv {told}.new {told}; exec sleep 999"]
    world.gather_steps()
    learning.poll()
    await wait_for(told.exists)
    await learning.stop()
    with pytest.raises(ProcessLookupError):
        os.kill(int(told.read_text()), 0)


@pytest.mark.integration
async def test_only_a_node_with_a_budget_learns_online(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(policies, "WINDOW_REQUESTS", 1)
    monkeypatch.setattr(policies, "WINDOW_S", 1e-6)
    monkeypatch.setattr(practices, "UPDATE_STEPS", 2)

    async def run(text: str, updates: int | None) -> dict[str, Any]:
        """Until it has made so many; its state then."""
        (tmp_path / "neurocache.toml").write_text(text)
        flags = {"--data": str(tmp_path / "data"), "--memory": "16MiB", "--cluster": "false"}
        flags |= {"--origin": origin.url, "--edge": "127.0.0.1:0", "--admin": "127.0.0.1:0"}
        flags |= {"--prediction": "false"}  # Otherwise steps wait for prefetch outcomes.
        loaded = load_config(flags, {}, directory=tmp_path)
        node = Node(loaded, lambda: loaded, log_records_dropped=lambda: 0)
        await node.start()
        try:
            policy, edge, admin = node.policy, node.edge_address, node.admin_address
            assert policy is not None
            if updates is not None:
                for steps in (1, 0):  # the second begins an update
                    async with asyncio.timeout(DEADLINE_S):
                        while policy.describe()["learning"]["steps"] != steps:
                            await asyncio.to_thread(request, edge, "GET", "/fresh")
                            policy.tick()
                await wait_for(lambda: policy.describe()["learning"]["updates"] == updates)
                metrics = (await asyncio.to_thread(request, admin, "GET", "/metrics"))[2]
                assert (
                    b'neurocache_policy_updates_total{result="succeeded"} %d' % updates in metrics
                )
            return policy.describe()
        finally:
            await node.stop(1_000)

    budget = '[policy]\noutdated_max = "1/1000"\n'
    with running_origin() as origin:
        await run(budget, 1)
        state = await run('[[site.stale]]\noutdated_max = "1/100"\n', 2)
        assert [each["name"] for each in state["learned_policies"]] == ["ppo", "learned"]
        assert "\nonline learning (PPO): 2 updates, " in "\n".join(describe(state))
        for text in ("", budget + "online_learning = false\n"):
            state = await run(text, None)
            assert (state["learning"]["is_on"], len(state["learned_policies"])) == (False, 1)
    assert json.loads((tmp_path / "data" / "learned.json").read_text())["made"]["updates"] == 2
