"""Measures predictive delivery in Chromium, with WordPress and the sessions of an access log.

docs/benchmarks/predictive-delivery.md describes the method.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import random
import time
from collections import Counter, defaultdict
from dataclasses import asdict
from pathlib import Path
from statistics import median, quantiles
from typing import TYPE_CHECKING, Final

from bench.browser import servers
from bench.browser.driver import CLIENTS, Arm, drive
from bench.browser.sessions import Session, read_sessions, take_clicks
from bench.results import save_results, write_section
from tests.applications.harness import open_site
from tests.support.program import SOURCES

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.node_process import ServedNode

TRAINING_SHARE: Final = 0.7
SECTIONS: Final = ("lcp", "nasa", "wordpress-2016")
RESAMPLES: Final = 2_000
_IDLE: Final = 3
"""Position of the idle time in a line of /proc/stat."""


def compare_lcp(baseline: Arm, arm: Arm, clicks: set[tuple[int, int]]) -> str:
    """Return table cells with both median LCPs of the (session, step) pairs, and the reduction.

    The 95% intervals come from a paired bootstrap over sessions, whose clicks are not independent.
    """
    before = {view[:2]: view.lcp_ms for view in baseline.views}
    pairs = defaultdict(list)
    for view in arm.views:
        if view[:2] in clicks and view[:2] in before:
            pairs[view.session].append((before[view[:2]], view.lcp_ms))
    if not (sessions := list(pairs.values())):
        return "0 | | |"

    def summarize(sample: list[list[tuple[float, float]]]) -> tuple[float, float, float]:
        old, new = (median(pair[side] for each in sample for pair in each) for side in (0, 1))
        return old, new, 100 * (1 - new / old)

    draw = random.Random(1)
    samples = [summarize(draw.choices(sessions, k=len(sessions))) for _ in range(RESAMPLES)]
    cells = [str(sum(map(len, sessions)))]
    for index, value in enumerate(summarize(sessions)):
        low, *_, high = quantiles((sample[index] for sample in samples), n=40)
        cells.append(f"{value:.0f} ({low:.0f} to {high:.0f})")
    return " | ".join(cells)


def report_lcp(baselines: list[Arm], arms: list[Arm]) -> Iterator[str]:
    """Yield a table of LCP. A click is predicted if the arm without hover has prefetched it."""
    views = arms[0].views
    groups = {
        "Predicted clicks": {view[:2] for view in views if view.is_prefetched},
        "Other clicks": {view[:2] for view in views if view.step and not view.is_prefetched},
        "All clicks": {view[:2] for view in views if view.step},
        "First pages": {view[:2] for view in views if not view.step},
    }
    yield "| Page views | Hover | Count | nginx, ms | NeuroCache, ms | Reduction, % |"
    yield "|---|---|---:|---:|---:|---:|"
    for baseline, arm in zip(baselines, arms, strict=True):
        for name, clicks in groups.items():
            hover = "yes" if arm.hovers else "no"
            yield f"| {name} | {hover} | {compare_lcp(baseline, arm, clicks)} |"


def report_bytes(arms: list[Arm], nodes: list[ServedNode]) -> Iterator[str]:
    """Yield a table of mean bytes per session. Body sizes come from the nodes' access logs."""
    yield "| Cache | Sessions | HTML | Speculation rules | All traffic |"
    yield "|---|---:|---:|---:|---:|"
    for arm, node in zip(arms, nodes, strict=True):
        node.process.terminate()
        node.wait()
        sizes = Counter[str]()
        for line in node.output_file.read_text().splitlines():
            if f'"client":"{CLIENTS}' in line:
                entry = json.loads(line)
                for prefix in ("/post-", "/.neurocache/"):
                    sizes[prefix] += entry["bytes"] * entry["target"].startswith(prefix)
        count = len({view.session for view in arm.views})
        cells = (f"{total / count:,.0f}" for total in (*sizes.values(), arm.received_bytes))
        yield f"| {arm.name} | {count} | {' | '.join(cells)} |"


def measure(arms: list[Arm], sessions: list[Session], name: str) -> list[str]:
    """Run the arms concurrently, save the results after each session, and return a summary."""

    def save() -> None:
        save_results(name, [asdict(arm) for arm in arms])

    async def drive_all() -> None:
        await asyncio.gather(*(drive(arm, sessions, save) for arm in arms))

    started = _read_cpu_ticks()
    asyncio.run(drive_all())
    ticks = [now - before for now, before in zip(_read_cpu_ticks(), started, strict=True)]
    load = 1 - ticks[_IDLE] / sum(ticks)
    lines = [f"Measured on {time.strftime('%F')}, at a CPU utilization of {load:.0%}.", ""]
    for arm in arms:
        clicks = [view.is_prefetched for view in arm.views if view.step]
        failures = f"{arm.failed_sessions} sessions failed"
        lines.append(f"- {arm.name}: {sum(clicks)} of {len(clicks)} clicks prefetched, {failures}.")
    return lines


def _read_cpu_ticks() -> list[int]:
    return [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]


def main() -> None:
    """Run one scenario and print its table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--log", type=Path, required=True, help="combined access log, or NASA TSV")
    parser.add_argument("--program", type=Path, help="single binary; default: the source tree")
    parser.add_argument("--scenario", choices=("lcp", "bytes"), default="lcp")
    parser.add_argument("--clicks", type=int, default=200)
    parser.add_argument("--write", choices=SECTIONS, help="the section of the page to update")
    options = parser.parse_args()
    program = [str(options.program.resolve())] if options.program else SOURCES
    is_lcp = options.scenario == "lcp"

    sessions = read_sessions(options.log)
    training = sessions[: int(TRAINING_SHARE * len(sessions))]
    measured = take_clicks(sessions[len(training) :], options.clicks)
    with open_site("wordpress") as site, contextlib.ExitStack() as stack:
        servers.start_wordpress(site, sessions, has_links=is_lcp)
        nodes = [
            stack.enter_context(servers.run_node(site, name, program, is_predictive=is_predictive))
            for name, is_predictive in (("first", True), ("second", is_lcp))
        ]
        edges = [node.edge for node in nodes]
        # Nodes do not learn from bots, so this only fills the caches.
        servers.replay(edges, measured, "bot")
        servers.replay(edges, training, "Mozilla/5.0")
        if is_lcp:
            tls, plain = servers.start_nginx(site)
            servers.replay([plain], measured, "bot")
            baselines = [Arm("nginx", tls), Arm("nginx, hover", tls, hovers=True)]
            arms = [Arm("NeuroCache", edges[0]), Arm("NeuroCache, hover", edges[1], hovers=True)]
            clicked = [each for each in measured if len(each) > 1]
            summary = measure(baselines + arms, clicked, "browser-lcp")
            table = report_lcp(baselines, arms)
        else:
            arms = [Arm("With predictive delivery", edges[0]), Arm("Without", edges[1])]
            summary = measure(arms, measured, "browser-bytes")
            table = report_bytes(arms, nodes)
        print(text := "\n".join([*table, "", *summary]))
        if options.write:
            write_section("predictive-delivery.md", options.write, text)


if __name__ == "__main__":
    main()
