"""Measures how prediction affects hit latency at full load. Needs wrk.

Run `python -m bench.prediction.latency [--rounds N] [--seconds S] [--ttl S] [--json FILE]`. Each
round loads nodes with and without prediction in a different order and yields one ratio. A third
node, also without prediction, shows the noise in that ratio. Many clients request objects that
expire during the run, so there is prefetch work to do.

Latencies are unreliable on a busy host, so the benchmark also reports the CPU time of the engine,
event loop and prediction threads. It also reports the engine thread's run queue wait, which is the
most that the other threads can delay hits.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import statistics
import sys
import tempfile
from array import array
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from bench.hits.load import run_wrk
from neuro.testbed.cluster import running_cluster
from neuro.testbed.http_client import fetch_json, fetch_until_hit
from neuro.testbed.load.workload import HOST_HEADER, Workload
from neuro.testbed.prefetch_replay_comparison import make_client_headers
from neuro.util.linux_process import find_worker_pid

PAGES = 500
CLIENTS = 256
TTL_S = 60
"""With a TTL of 4 s, objects expire twice per round: far more prefetch work than on a real site."""
CONNECTIONS = 32
NODES = {
    "off": ["--set", "prediction.enabled=false"],
    "again off": ["--set", "prediction.enabled=false"],
    "on": [],
}
METRICS = ("p50", "p99")
COMPARED = ("rate", *METRICS, "engine_us", "waited_us")
"""The last two are per request: the engine thread's CPU time and its run queue wait."""
SPENT = ("loop_ms", "predictor_ms")
"""CPU time of the event loop and prediction threads, per second of load."""


def make_visits(ttl_s: int = TTL_S, seed: int = 1) -> Workload:
    """Build a workload of many browsing clients, identified by trusted proxy headers."""
    chance = random.Random(seed)
    paths = [f"/page/{number}?bytes=1024&ttl={ttl_s}&gzip=1" for number in range(PAGES)]
    requests, page = [], 0
    for _ in range(20_000):
        page = (page + 1) % PAGES if chance.random() < 0.6 else chance.randrange(PAGES)
        client = f"10.0.0.{chance.randrange(CLIENTS)}"
        lines = f"Host: {HOST_HEADER}\r\n{make_client_headers(client)}X-Forwarded-For: {client}\r\n"
        requests.append(f"GET {paths[page]} HTTP/1.1\r\n{lines}\r\n".encode("ascii"))
    order = array("I", range(len(requests)))
    return Workload("visits", "pages that expire", requests, order, warm_paths=paths)


def read_threads(pid: int) -> dict[str, tuple[int, int]]:
    """Return the CPU time and run queue wait of each thread of a process, in nanoseconds."""
    found = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        ran, waited, _ = (task / "schedstat").read_text().split()
        found[task.name] = (int(ran), int(waited))
    return found


def split_times(
    pid: int, before: dict[str, tuple[int, int]], request_count: float, elapsed_s: float
) -> dict[str, float]:
    """Return the CPU time used since the sample `before`, by thread role.

    Threads are unnamed. Under hit load the engine thread is the busiest one other than the main
    thread, and only the prediction thread uses batch scheduling.
    """
    spent = {}
    for task, (ran, waited) in read_threads(pid).items():
        ran_before, waited_before = before.get(task, (0, 0))
        spent[task] = (ran - ran_before, waited - waited_before)
    ran_ns, waited_ns = max(times for task, times in spent.items() if task != str(pid))
    prediction_ns = sum(
        ran
        for task, (ran, _) in spent.items()
        if os.sched_getscheduler(int(task)) == os.SCHED_BATCH
    )
    return {
        "engine_us": ran_ns / 1e3 / request_count,
        "waited_us": waited_ns / 1e3 / request_count,
        "loop_ms": spent[str(pid)][0] / 1e6 / elapsed_s,
        "predictor_ms": prediction_ns / 1e6 / elapsed_s,
    }


def measure(rounds: int, seconds: float, ttl_s: int) -> dict[str, Any]:
    """Run all rounds, and return the per-round ratios and their medians."""
    visits, found = make_visits(ttl_s), {name: list[dict[str, float]]() for name in NODES}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        requests = directory / "requests"
        requests.write_bytes(b"".join(visits.requests))
        nodes = {}
        for name, words in NODES.items():
            extra = [*words, "--threads", "1", "--trusted-proxies", "127.0.0.1"]
            cluster = running_cluster(directory, name.replace(" ", "-"), count=1, extra=extra)
            nodes[name] = stack.enter_context(cluster).state.nodes[0]
            for path in visits.warm_paths:
                headers = {"Host": HOST_HEADER, "Accept-Encoding": "gzip"}
                fetch_until_hit(nodes[name].edge, path, headers=headers)
        for number in range(rounds):
            for name in random.Random(number).sample(list(nodes), len(nodes)):
                port, pid = nodes[name].edge, find_worker_pid(nodes[name].process.pid)
                run_wrk(port, "/", CONNECTIONS, seconds / 4, None, replay=requests)  # Warm-up.
                before = read_threads(pid)
                load = run_wrk(port, "/", CONNECTIONS, seconds, None, replay=requests)
                spent = split_times(pid, before, load.requests, load.duration_us / 1e6)
                latency_ms = {"p50": load.p50_us / 1e3, "p99": load.p99_us / 1e3}
                found[name].append({"rate": load.requests_per_s, **spent, **latency_ms})
            print(f"round {number + 1} of {rounds}", file=sys.stderr, flush=True)
        prediction = fetch_json(nodes["on"].admin, "/api/v1/prediction") or {}
    return {
        "nodes": found,
        "ratios": {name: _compare(found[name], found["off"]) for name in ("again off", "on")},
        "spent": {
            name: {time: round(statistics.median(row[time] for row in rows), 1) for time in SPENT}
            for name, rows in found.items()
        },
        "renewed": prediction["refresh"]["fetched"],
        "learned": prediction["next"]["evaluated"],
    }


def _compare(rows: list[dict[str, float]], base: list[dict[str, float]]) -> dict[str, Any]:
    """Return the median and interquartile range of the ratios to the same round's baseline."""
    compared = {}
    for figure in COMPARED:
        ratios = sorted(row[figure] / other[figure] for row, other in zip(rows, base, strict=True))
        quarter = len(ratios) // 4
        compared[figure] = {
            "median": round(statistics.median(ratios), 3),
            "middle_half": [round(ratios[quarter], 3), round(ratios[-1 - quarter], 3)],
        }
    return compared


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.prediction.latency", description=__doc__)
    parser.add_argument("--rounds", type=int, default=12)
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--ttl", type=int, default=TTL_S, help="TTL in seconds")
    parser.add_argument("--json", type=Path, help="write all results to this JSON file")
    options = parser.parse_args(arguments)
    result = measure(options.rounds, options.seconds, options.ttl)
    for name, stats in result["ratios"].items():
        for figure, ratio in stats.items():
            low, high = ratio["middle_half"]
            print(f"{name:10} {figure:9} {ratio['median']:.3f} ({low:.3f} to {high:.3f}) of `off`")
    for name, spent in result["spent"].items():
        print(f"{name:10} event loop {spent['loop_ms']} ms/s, ", end="")
        print(f"predictor thread {spent['predictor_ms']} ms/s")
    print(f"refreshed {result['renewed']} objects, learned from {result['learned']} requests")
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
