"""The eviction policy of a node: its inputs, its reports, its weights and their fine-tuning."""

from __future__ import annotations

import argparse
import contextlib
import http.client
import itertools
import random
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from neuro import native
from neuro.config import load_config
from neuro.config.data_files import EVICTION_WEIGHTS
from neuro.features.learning.eviction.service import EvictionService
from neuro.features.learning.train import eviction_job
from neuro.features.learning.train.eviction_task import EvictionTask
from tests.engine.slab.slab_driver import MIB, request_object
from tests.support.node_process import request, served, start_ctl, wait_until
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

ADMITS_NOTHING = bytes(len(native.pretrained_eviction_weights()))
"""All leases tie, so the first one wins, which is 0."""


def make_service(directory: Path, slab: native.Slab) -> EvictionService:
    (file := directory / "empty.toml").touch()
    config = load_config({"node.data_dir": str(directory)}, {}, config_file=file).config
    return EvictionService(config, slab)


async def send_sessions(service: EvictionService, slab: native.Slab, count: int) -> None:
    """Request new objects, each of them twice within a short time."""
    for number in range(count):
        request_object(slab, b"%d" % number)
        request_object(slab, b"%d" % (number - 50))
        if number % 500 == 0:
            await service.compare()


async def test_formula_replaces_a_bad_actor_until_a_good_one_is_activated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("neuro.features.learning.eviction.service.WINDOW_REQUESTS", 4_000)
    monkeypatch.setattr("neuro.features.learning.eviction.service.BLOCK_REQUESTS", 25)
    slab, rng = native.Slab(8 * MIB, hash_key=(1, 2)), random.Random(1)
    service = make_service(tmp_path, slab)
    await service.compare()
    assert service.describe_savings()["note"] == "no effect until the cache is full"
    await service.activate(ADMITS_NOTHING)
    for number in range(4_000):
        key = rng.randrange(600)
        request_object(slab, b"%d" % key, fetch_us=400_000 if key % 8 == 0 else 2_000)
        if number % 500 == 0:
            await service.compare()
    savings = service.describe_savings()
    assert savings["saved_s"] < -1
    assert not savings["is_active"]
    assert service.describe()["policy"] == "formula"
    assert make_service(tmp_path, slab).weights == ADMITS_NOTHING

    await service.activate(native.pretrained_eviction_weights())
    await send_sessions(service, slab, 6_000)
    assert service.describe()["policy"] == "PPO, fine-tuned"
    slab.close()


@pytest.mark.parametrize(("is_repeated", "policy"), [(False, "PPO, pretrained"), (True, "formula")])
async def test_formula_decides_only_if_the_loss_of_the_actor_is_significant(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_repeated: bool, policy: str
) -> None:
    """The actor loses about 10%, either evenly or through one miss of a large object."""
    extra_costs = itertools.repeat(10) if is_repeated else iter([300])

    def replay(*arguments: object) -> tuple[float, int]:
        is_formula = arguments[-1] is None
        return 100 if is_formula else 100 + next(extra_costs, 0), 0

    monkeypatch.setattr("neuro.features.learning.eviction.service._replay", replay)
    monkeypatch.setattr("neuro.features.learning.eviction.service.WINDOW_REQUESTS", 8_000)
    slab = native.Slab(8 * MIB, hash_key=(1, 2))
    await send_sessions(service := make_service(tmp_path, slab), slab, 3_001)
    assert service.describe()["policy"] == policy
    slab.close()


async def test_job_waits_for_requests_of_the_current_sample(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    slab = native.Slab(8 * MIB, hash_key=(1, 2))
    task = EvictionTask(service := make_service(tmp_path, slab))
    await send_sessions(service, slab, 1_001)
    assert task.status().collected > 0
    monkeypatch.setattr("neuro.features.learning.eviction.service.SAMPLED_OBJECTS", 16)
    await service.compare()  # The cache now has too many objects for the old sample.
    assert task.status().collected == len(service.read_sample()[0]) == 0
    slab.close()


def test_unreadable_weights_are_kept_and_the_pretrained_ones_are_used(tmp_path: Path) -> None:
    EVICTION_WEIGHTS.locate(tmp_path).write_bytes(ADMITS_NOTHING + bytes(32))
    slab = native.Slab(8 * MIB, hash_key=(1, 2))
    assert make_service(tmp_path, slab).describe()["policy"] == "PPO, pretrained"
    assert (tmp_path / "eviction-weights.unreadable-1").exists()
    slab.close()


@pytest.mark.slow
async def test_weights_that_beat_the_formula_are_activated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("torch", reason="the extra `train` is not installed")
    slab = native.Slab(8 * MIB, hash_key=(1, 2))
    task = EvictionTask(service := make_service(tmp_path, slab))

    await send_sessions(service, slab, 16_000)
    assert task.status().collected > eviction_job.REQUESTS_MIN
    _, goal, _, capacity, _, active, requests = await task.prepare(tmp_path)
    (tmp_path / "active").write_bytes(b"")  # The job then compares with the formula.
    monkeypatch.setattr(eviction_job, "ITERATIONS", 6)
    options = argparse.Namespace(
        goal=goal, capacity=int(capacity), active=Path(active), requests=Path(requests)
    )
    result = await task.accept(eviction_job.run(options), tmp_path)
    assert result.is_better, result.summary
    assert service.describe()["policy"] == "PPO, fine-tuned"
    assert task.status() == (0, task.status().required, True, "", "standby", "")
    slab.close()


@pytest.mark.slow
def test_explain_shows_the_fetch_time_without_the_wait_for_a_connection(tmp_path: Path) -> None:
    released_s: list[float] = []
    has_begun = threading.Event()

    def respond_slowly(received: RecordedRequest) -> None:
        received.send(
            b"HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nContent-Length: 2\r\n\r\na"
        )
        has_begun.wait(60)  # The node does not count the time until it reads the head.
        time.sleep(3)
        released_s.append(time.monotonic())
        received.send(b"b")

    def get_slow() -> bytes:
        with contextlib.closing(http.client.HTTPConnection(str(node.edge), timeout=90)) as client:
            client.request("GET", "/slow")
            response = client.getresponse()
            has_begun.set()
            return response.read()

    def explain(path: str) -> tuple[int, float]:
        text, _ = start_ctl(node, "explain", "-v", f"http://{node.edge}{path}").communicate()
        found = re.search(r"access count: (\d+); fetch time: (\S+) ms\n *eviction policy: ", text)
        assert found, text
        return int(found[1]), float(found[2])

    with RecordingOrigin() as origin, ThreadPoolExecutor() as pool:
        origin.responses[b"/slow"] = respond_slowly
        origin.responses[b"/queued"] = lambda each: each.respond(b"", b"Cache-Control: max-age=600")
        limit = ("--set", "origin.connections_max=1", "--set", "prediction.enabled=false")
        with served(tmp_path, "--origin", origin.url, *limit) as node:
            slow = pool.submit(get_slow)
            wait_until(lambda: origin.count(b"/slow"), "the origin has the first request")
            for _ in range(2):
                assert node.get("/queued")[0] == 200
            since_release_ms = 1_000 * (time.monotonic() - released_s[0])
            assert slow.result() == b"ab"
            (_, slow_ms), (count, queued_ms) = explain("/slow"), explain("/queued")
    assert count == 2
    assert slow_ms > 950  # Less than 3 s, because the node subtracts its stalls on a busy host.
    assert queued_ms < 1.1 * since_release_ms + 1  # Fetch times are rounded.


@pytest.mark.slow
def test_full_cache_passes_a_cold_response_through_but_still_caches_ranges(tmp_path: Path) -> None:
    fresh, video = b"Cache-Control: max-age=600", random.Random(1).randbytes(3 * MIB)

    def respond(received: RecordedRequest) -> None:
        if received.target != b"/video":
            received.respond(bytes(2 * MIB if b"cold" in received.target else 100_000), fresh)
            return
        first, last = map(int, (received.get(b"range") or b"")[6:].split(b"-"))
        span = b"Content-Range: bytes %d-%d/%d" % (first, min(last, len(video) - 1), len(video))
        lines = (fresh, span, b'ETag: "1"')
        received.respond(video[first : last + 1], *lines, status=b"206 Partial Content")

    def is_passed_through(path: str) -> bool:
        status, headers, body = node.get(path)
        assert (status, len(body)) == (200, 2 * MIB)
        return "not-admitted" in headers["cache-status"]

    def get_range() -> str:
        status, headers, body = request(node.edge, "GET", "/video", headers={"Range": "bytes=5-9"})
        assert (status, body) == (206, video[5:10])
        return headers["cache-status"]

    with RecordingOrigin() as origin:
        origin.default = respond
        args = ("--origin", origin.url, "--set", "prediction.enabled=false")
        with served(tmp_path, *args, memory="16MiB") as node:
            for number in random.Random(1).choices(range(200), k=1_000):
                node.get(f"/{number}")
            for number in range(200, 260):  # These new URLs close the recent share, if it is open.
                node.get(f"/{number}")
            assert any(is_passed_through(f"/cold{number}") for number in range(3))
            assert "not-admitted" not in get_range()
            wait_until(lambda: "; hit" in get_range(), "the range is cached")


@pytest.mark.slow
def test_weights_survive_loading_into_torch() -> None:
    pytest.importorskip("torch", reason="the extra `train` is not installed")
    from neuro.features.learning.eviction import training
    from neuro.features.learning.ppo import ppo

    agent = ppo.ActorCritic(training.FEATURE_COUNT, training.HIDDEN_COUNT, training.ACTION_COUNT)
    training.load_weights(agent, weights := native.pretrained_eviction_weights())
    assert training.export_weights(agent) == weights


def test_engine_samples_actions_with_the_probabilities_that_torch_computes() -> None:
    torch = pytest.importorskip("torch", reason="the extra `train` is not installed")
    import numpy as np

    from neuro.features.learning.eviction import generated_traffic, training
    from neuro.features.learning.ppo import ppo

    torch.manual_seed(0)
    agent = ppo.ActorCritic(training.FEATURE_COUNT, training.HIDDEN_COUNT, training.ACTION_COUNT)
    scenario = generated_traffic.draw_scenario(np.random.default_rng(0))
    rollout = training.explore(scenario, training.export_weights(agent), 1)
    expected = agent.actor(rollout.observation).softmax(-1).mean(0).tolist()
    assert (rollout.action.bincount() / len(rollout.action)).tolist() == pytest.approx(
        expected, abs=0.015
    )
    assert rollout.observation.abs().max() <= 4
    assert rollout.reward.max() <= 1
