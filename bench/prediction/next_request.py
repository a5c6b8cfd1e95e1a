"""How well the next request of a client is foreseen.

Owns the protocol: all requests by time; each prediction is made before its request is revealed,
then everybody learns from it; the last 30 % count. Never: a model of its own. URLs that were never
seen, and such as are not among the 40 candidates, are misses.

What it costs is CPU time, and that grows when others use the machine. So a known loop runs now and
then, and the figures are divided by how much longer it took than when it was hardly disturbed.
"""

from __future__ import annotations

from hashlib import blake2b
from time import process_time
from typing import Any

from bench.prediction.traces import Trace
from neuro.prefetch.predictors.predictor import Predictor

TEST_FROM = 0.7
METRICS = ("top1", "top5", "top10", "mrr")
LOOP_EVERY = 50
"""Requests between two runs of the known loop."""


def client_hash(client: str) -> int:
    """As a node would name a client."""
    return int.from_bytes(blake2b(client.encode(), digest_size=8).digest(), "little") or 1


def _run_calibration_loop() -> float:
    """CPU seconds of the same arithmetic each time."""
    started = process_time()
    value = 0
    for number in range(2_000):
        value = (value * 31 + number) % 1_000_003
    return process_time() - started


def _slowdown(loops: list[float]) -> float:
    """How many times as long as undisturbed the loop took, on average."""
    return sum(loops) / len(loops) / max(1e-9, sorted(loops)[len(loops) // 20])


def measure(trace: Trace) -> dict[str, Any]:
    """hit@1, @5, @10 and MRR of each expert on the last part of the trace."""
    predictor = Predictor()
    before = predictor.report()
    test_from = int(len(trace.requests) * TEST_FROM)
    seconds = {"foresee": 0.0, "learn": 0.0}
    loops = []
    for at, request in enumerate(trace.requests):
        if at == test_from:
            before = predictor.report()
        if at % LOOP_EVERY == 0:
            loops.append(_run_calibration_loop())
        client = client_hash(request.client)
        started = process_time()
        predictor.predict(client, request.at_s)
        predictor.observe(
            client, request.url, request.at_s, request.size_bytes, is_page=request.is_page
        )
        predicted_s = process_time()
        predictor.learn()
        seconds["foresee"] += predicted_s - started
        seconds["learn"] += process_time() - predicted_s
    after = predictor.report()
    count = max(1, after["evaluated"] - before["evaluated"])
    slowdown = _slowdown(loops)
    return {
        "requests": len(trace.requests),
        "tested": after["evaluated"] - before["evaluated"],
        "us_per_request": {
            name: round(spent / len(trace.requests) / slowdown * 1e6)
            for name, spent in seconds.items()
        },
        "slowdown": round(slowdown, 2),
        "experts": {
            late["name"]: {
                name: round(
                    (late[name] * after["evaluated"] - early[name] * before["evaluated"]) / count, 4
                )
                for name in METRICS
            }
            for late, early in zip(after["experts"], before["experts"], strict=True)
        },
    }
