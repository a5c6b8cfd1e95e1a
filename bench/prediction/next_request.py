"""Measures the accuracy of next-request prediction.

Requests are processed in time order. Each is predicted before it is revealed, and then all
predictors learn from it. The last 30% are scored. Unseen URLs, and those outside the 40 candidates,
count as misses.

CPU time grows on a busy host, so a calibration loop runs periodically. Timings are divided by that
loop's slowdown relative to its least disturbed runs.
"""

from __future__ import annotations

from hashlib import blake2b
from time import process_time
from typing import Any, Final

from bench.prediction.traces import Trace
from neuro.learning.prefetch.predictors.online_predictor import Predictor

TEST_FROM = 0.7
METRICS: Final = ("top1", "top5", "top10", "mrr")
LOOP_EVERY = 50
"""Requests between two runs of the calibration loop."""


def client_hash(client: str) -> int:
    """Hash a client name into an identifier, as a node would."""
    return int.from_bytes(blake2b(client.encode(), digest_size=8).digest(), "little") or 1


def _run_calibration_loop() -> float:
    """Run a fixed arithmetic loop and return its CPU seconds."""
    started = process_time()
    value = 0
    for number in range(2_000):
        value = (value * 31 + number) % 1_000_003
    return process_time() - started


def _slowdown(loops: list[float]) -> float:
    """Return the calibration loop's mean duration relative to its undisturbed duration."""
    return sum(loops) / len(loops) / max(1e-9, sorted(loops)[len(loops) // 20])


def measure(trace: Trace) -> dict[str, Any]:
    """Return top-1, top-5 and top-10 accuracy and MRR of each predictor on the end of the trace."""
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
