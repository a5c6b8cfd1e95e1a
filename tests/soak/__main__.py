"""Command that runs rounds of faults until time is up: `python -m tests.soak`."""

from __future__ import annotations

import argparse
import asyncio
import random
import sys
import tempfile
import time
import traceback
from collections import Counter
from pathlib import Path

from tests.soak.members import (
    can_mount,
    has_slow_disks,
    run_members,
)
from tests.soak.rounds import Report, read_all, run_round
from tests.support.cluster import Cluster
from tests.support.networks import create_network
from tests.support.program import SOURCES

ROUND_S = 20.0


def parse(words: list[str] | None = None) -> argparse.Namespace:
    """The options."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60.0, help="how long (default: 60)")
    parser.add_argument("--members", type=int, default=3, choices=(3, 5))
    parser.add_argument("--transport", default="tcp", choices=("tcp", "quic"))
    parser.add_argument("--control-plane", choices=("raft", "etcd"), default="raft")
    parser.add_argument("--seed", type=int, default=0, help="of the choice of faults (0: any)")
    parser.add_argument(
        "--network", default="auto", choices=("auto", "namespaces", "relays"),
        help="auto: network namespaces where they are permitted, else relays",
    )  # fmt: skip
    parser.add_argument("--program", type=Path, help="the frozen one, in place of the sources")
    parser.add_argument("--directory", type=Path, help="kept afterwards; else a temporary one")
    return parser.parse_args(words)


def main() -> int:
    """Runs; exit code 1 when a promise was broken."""
    options = parse()
    options.seed = options.seed or random.SystemRandom().randrange(1, 1 << 31)
    if options.directory is not None:
        options.directory.mkdir(parents=True, exist_ok=True)
        return asyncio.run(soak(options, options.directory))
    with tempfile.TemporaryDirectory(prefix="soak-") as directory:
        return asyncio.run(soak(options, Path(directory)))


async def soak(options: argparse.Namespace, directory: Path) -> int:
    """The whole run."""
    nodes = tuple(range(1, options.members + 1))
    is_udp = options.transport == "quic"
    network, why_not = await create_network(nodes, is_udp=is_udp, kind=options.network)
    is_raft = options.control_plane == "raft"
    why_no_disks = can_mount(directory)
    say(f"{options.members} members over {options.transport}, seed {options.seed}, {network.name}")
    for what, why in (("namespaces", why_not), ("full disks", why_no_disks)):
        if why:
            say(f"without {what}: {why}")
    async with run_members(
        directory,
        network,
        count=options.members,
        transport=options.transport,
        control_plane=options.control_plane,
        small_disks=is_raft and not why_no_disks,
        slow_disks=is_raft,
        program=(str(options.program.resolve()),) if options.program else SOURCES,
    ) as cluster:
        if is_raft and not has_slow_disks(cluster):
            say("without slow and failing disks: no C compiler")
        return await _run_rounds(options, cluster)


async def _run_rounds(options: argparse.Namespace, cluster: Cluster) -> int:
    chance = random.Random(options.seed)
    started_s = time.monotonic()
    reports: list[Report] = []
    try:
        while time.monotonic() - started_s < 60 * options.minutes:
            number = len(reports) + 1
            report = await run_round(cluster, number, chance, ROUND_S)
            reports.append(report)
            say(
                f"{_clock(started_s)} round {number}: {report.call_count} calls, "
                f"{report.unknown_count} without a response, caught up after {report.settle_ms} ms, "
                f"longest silence {report.longest_gap_ms} ms; {', '.join(report.faults)}"
            )
        for report in reports:
            found = await read_all(cluster, f"round-{report.number}/")
            assert found == report.final, f"round {report.number} changed afterwards: {found}"
    except (AssertionError, TimeoutError) as error:
        _explain(error, cluster, options)
        return 1
    _praise(reports, started_s)
    return 0


def _praise(reports: list[Report], started_s: float) -> None:
    faults = Counter(name for report in reports for name in report.faults)
    calls = sum(report.call_count for report in reports)
    slowest = max(report.settle_ms for report in reports)
    say("faults: " + ", ".join(f"{name} {count}" for name, count in sorted(faults.items())))
    say(
        f"PASSED: {len(reports)} rounds in {_clock(started_s)}, {calls} calls, every history "
        f"linearizable, all members level within {slowest} ms of healing"
    )


def _explain(error: BaseException, cluster: Cluster, options: argparse.Namespace) -> None:
    traceback.print_exception(error)
    for node in cluster.nodes:
        say(f"-- the end of node {node}'s log")
        say("\n".join(cluster.nodes[node].log_file.read_text().splitlines()[-15:]))
    words = f"--seed {options.seed} --members {options.members} --transport {options.transport}"
    words += f" --control-plane {options.control_plane}"
    say(f"FAILED: {str(error) or type(error).__name__}")
    say(f"the same faults again: python -m tests.soak {words} --minutes {options.minutes:g}")


def say(text: str) -> None:
    """Progress, at once."""
    print(text, flush=True)


def _clock(started_s: float) -> str:
    minutes, seconds = divmod(int(time.monotonic() - started_s), 60)
    return f"{minutes}:{seconds:02d}"


if __name__ == "__main__":
    sys.exit(main())
