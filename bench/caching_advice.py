"""Measures the CPU time of the caching advice; see docs/benchmarks/caching-advice.md.

The advice has no switch. Two nodes therefore bypass the cache for the same requests, with a rule
whose responses are sampled and with one whose responses are not. Both get their load at the same
time, so that other work on the host affects them equally. Needs `wrk`.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Final

from bench.cpu_time import cpu_time_us
from tests.support.advice import read_advice
from tests.support.node_process import ServedNode, request, served
from tests.support.recording_origin import RecordingOrigin

BYPASS_RULES: Final = {"sampled": "signed_in = true", "control": 'cookies = ["theme"]'}
LOADS: Final = {"hits": "Cookie: _ga=1", "bypasses": "Cookie: theme=dark"}
PAGE: Final = b"<p>text</p>\n" * 2_500
BURST_SAMPLES: Final = 250
"""Just below the burst of a site in zig/src/shared/limits/sampling_rate.zig."""
SETTLE_S: Final = 2


def read_cpu_us(nodes: list[ServedNode]) -> list[int]:
    return [cpu_time_us(node.process.pid) for node in nodes]


def measure_sample_us(nodes: list[ServedNode]) -> float:
    """Return the additional CPU time of a request while all requests are sampled."""
    before = read_cpu_us(nodes)
    for number in range(1, BURST_SAMPLES + 1):
        for node in nodes:
            headers = {"Cookie": "theme=dark"}
            request(node.edge, "GET", "/", headers=headers, client=f"127.0.1.{number}")
    time.sleep(SETTLE_S)
    sampled, control = (end - start for start, end in zip(before, read_cpu_us(nodes), strict=True))
    return (sampled - control) / BURST_SAMPLES


def measure_overhead(nodes: list[ServedNode], header: str, seconds: int) -> float:
    """Return the additional CPU time per request of the sampled node, as a share of the other's."""
    before = read_cpu_us(nodes)
    command = ("wrk", "-t1", "-c8", f"-d{seconds}", "-H", header)
    clients = [
        subprocess.Popen([*command, f"http://{node.edge}/"], stdout=subprocess.PIPE, text=True)
        for node in nodes
    ]
    outputs = "".join(client.communicate()[0] for client in clients)
    assert "Non-2xx" not in outputs, outputs
    rows = zip(before, read_cpu_us(nodes), re.findall(r"(\d+) requests in", outputs), strict=True)
    sampled, control = ((end - start) / int(count) for start, end, count in rows)
    return sampled / control - 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=int, default=3, help="of each load in each round")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        origin = stack.enter_context(RecordingOrigin())
        headers = (b"Content-Type: text/html", b"Cache-Control: max-age=3600")
        origin.default = lambda sent: sent.respond(PAGE, *headers)
        nodes = []
        for rule in BYPASS_RULES.values():
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            (directory / "neurocache.toml").write_text(f"[[site.bypass]]\n{rule}\n")
            nodes.append(stack.enter_context(served(directory, "--origin", origin.url)))
        measure_overhead(nodes, LOADS["hits"], args.seconds)  # Warms up both nodes.
        time.sleep(SETTLE_S)
        print(f"one sample: {measure_sample_us(nodes) / 1_000:.2f} ms")
        assert [bool(read_advice(node)) for node in nodes] == [True, False]
        for name, header in LOADS.items():
            rounds = [measure_overhead(nodes, header, args.seconds) for _ in range(args.rounds)]
            median = statistics.median(rounds)
            print(f"{name}: median {median:+.1%}, from {min(rounds):+.1%} to {max(rounds):+.1%}")


if __name__ == "__main__":
    main()
