"""Replays a real access log against NeuroCache on one and three nodes, and against nginx.

Run `python -m bench.live.run --traces DIR --site nasa --program dist/neurocache`. All caches start
empty and get the same requests at the same time, each in front of its own origin. The exit code is
1 if a target is missed. docs/benchmarks/prediction-live.md has the method and the results.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

import uvloop

from bench.live.caches import CACHES, run_nginx, run_nodes
from bench.live.site import PAGE_TTL_S, Replay, Result, Site, load_visits, pace
from bench.prediction.traces import SITES
from bench.results import write_section
from tests.support.program import SOURCES

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

WARM_UP_SHARE: Final = 1 / 3
GAIN_POINTS_MIN: Final = 10
OUTDATED_PERCENT_MAX: Final = 0.1
CLUSTER_SHARE_MIN: Final = 0.85
LATE_S: Final = PAGE_TTL_S / 20
LATE_PERCENT_MAX: Final = 2
"""If more requests are sent `LATE_S` behind the log's clock, the host is too slow for the speed."""
SPEEDS: Final = (10, 20, 30, 60, 100, 150)
"""Factors that leave all periods whole seconds, and the TTL of pages at least 4 s."""
PUBLISHED: Final = ("nasa", "wordpress-2016")


async def measure(site: Site, names: Iterable[str], program: Sequence[str]) -> dict[str, Result]:
    """Replay a site against the caches with these names."""
    replays = {}
    async with contextlib.AsyncExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for name in names:
            cache = CACHES[name]
            replay = Replay(site, is_nginx=not cache.node_count, stale_s=cache.stale_s)
            await replay.origin.start(backlog=1_024)
            stack.push_async_callback(replay.origin.wait_until_idle)
            stack.push_async_callback(replay.origin.stop)
            (directory := root / name).mkdir()
            running = (
                run_nodes(cache, directory, replay.origin.url, program, site.speed)
                if cache.node_count
                else run_nginx(directory, replay.origin.url)
            )
            replay.ports = await asyncio.to_thread(stack.enter_context, running)
            replays[name] = replay
        site.started_s = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            for index, visit in enumerate(site.visits):
                if (ahead_s := visit.at_s - site.now_s) > 0:
                    await asyncio.sleep(ahead_s / site.speed)
                site.late_count += site.now_s - visit.at_s > LATE_S
                is_scored = index >= WARM_UP_SHARE * len(site.visits)
                for replay in replays.values():
                    tasks.create_task(replay.visit(visit, is_scored=is_scored))
        # Count the refreshes that continue after the last visitor.
        await asyncio.sleep(2 * PAGE_TTL_S / site.speed)
    return {name: replay.summarize() for name, replay in replays.items()}


def format_table(results: dict[str, Result]) -> Iterator[str]:
    """Yield the lines of a Markdown table."""
    yield "| Cache | Page views without a wait | Outdated responses | Origin requests |"
    yield "|---|---:|---:|---:|"
    for name, result in results.items():
        shares = f"{result.no_wait_percent:.1f}% | {result.outdated_percent:.2f}%"
        yield f"| {CACHES[name].title} | {shares} | {result.origin_requests:,} |"


def check_targets(results: dict[str, Result]) -> Iterator[tuple[str, bool]]:
    """Yield the figure of each target that was measured, and whether it is met."""
    no_wait = {name: result.no_wait_percent for name, result in results.items()}
    errors = sum(result.errors for result in results.values())
    yield f"{errors} failed requests", not errors
    for name in ("recipe-1", "recipe-3"):
        if results.keys() >= {name, "nginx"}:
            gain, outdated = no_wait[name] - no_wait["nginx"], results[name].outdated_percent
            yield f"{name}: {gain:+.1f} points compared with nginx", gain >= GAIN_POINTS_MIN
            yield f"{name}: {outdated:.3f}% outdated", outdated <= OUTDATED_PERCENT_MAX
    if results.keys() >= {"off", "prefetch-1", "prefetch-3"}:
        one, three = (no_wait[name] - no_wait["off"] for name in ("prefetch-1", "prefetch-3"))
        text = f"prefetch gains {one:.1f} points on 1 node and {three:.1f} on 3"
        yield text, three >= CLUSTER_SHARE_MIN * one > 0


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line, and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.live.run", description=__doc__)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--traces", type=Path, help="directory with the public traces")
    source.add_argument("--log", type=Path, help="an access log to replay instead")
    parser.add_argument("--site", choices=SITES, default="nasa")
    parser.add_argument("--program", type=Path, help="the single binary; default: the source tree")
    parser.add_argument("--minutes", type=float, default=20, help="longest duration of the replay")
    parser.add_argument("--speed", type=int, choices=SPEEDS, help="default: the lowest that fits")
    parser.add_argument("--only", nargs="+", choices=CACHES, default=CACHES)
    parser.add_argument("--write", action="store_true", help="update the page")
    options = parser.parse_args(arguments)
    if options.write and (options.log or options.site not in PUBLISHED or options.only != CACHES):
        parser.error(f"--write needs --traces, all caches, and a --site out of {list(PUBLISHED)}")
    visits, limit_s = load_visits(options.site, options.traces, options.log), 60 * options.minutes
    first_s = visits[0].at_s
    fitting = (each for each in SPEEDS if visits[-1].at_s - first_s <= each * limit_s)
    speed = options.speed or next(fitting, SPEEDS[-1])
    visits = [visit for visit in pace(visits, speed) if visit.at_s - first_s <= speed * limit_s]
    hours = (visits[-1].at_s - first_s) / 3_600
    scope = f"{len(visits):,} requests from {hours:.1f} hours, replayed {speed} times as fast"
    print(scope, flush=True)
    program = (str(options.program.resolve()),) if options.program else SOURCES
    site = Site(visits, speed)
    results = uvloop.run(measure(site, options.only, program))
    print(f"{next(iter(results.values())).page_views:,} page views after the warm-up")
    targets = dict(check_targets(results))
    late_percent = 100 * site.late_count / len(visits)
    targets[f"{late_percent:.1f}% of the requests sent late"] = late_percent <= LATE_PERCENT_MAX
    checks = (f"- {'Met' if is_met else '**Missed**'}: {text}." for text, is_met in targets.items())
    report = "\n".join([*format_table(results), "", *checks])
    print(report)
    if options.write:
        text = f"{scope} on {time.strftime('%F')}.\n\n{report}"
        write_section("prediction-live.md", options.site, text)
    return int(not all(targets.values()))


if __name__ == "__main__":
    sys.exit(main())
