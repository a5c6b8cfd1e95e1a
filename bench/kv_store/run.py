"""KV store benchmark against etcd: `python -m bench.kv_store.run [--tiny] [--write]`.

All clusters stay up and are measured in turn, in reverse order every second round, so that noise
affects them equally. The load generator and the servers share the host's cores, so on a busy host
only the CPU time is meaningful. A round with high CPU steal time is repeated.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import platform
import shutil
import signal
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from bench.kv_store.measure import KEY_COUNT, Run, compile_load, measure
from bench.kv_store.stores import STORES, Etcd, NeuroCache, Store
from bench.results import (
    PRODUCT,
    Comparison,
    format_range,
    print_progress,
    read_version,
    render_table,
    write_chart,
    write_section,
    write_summary,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

CLIENTS = (1, 64, 512)
OPS = ("put", "get")
WARM_S = 0.5
RUN_S = 25.0
"""The duration of a published run. Runs of 4 s overstated the node's lead in writes."""
CREATE_KEYS_S = (1.0, 4.0, 16.0, 64.0)
"""Durations of the attempts to write all keys. Each attempt starts again at the first key."""
PEER, OURS = "etcd", "neurocache"
SUMMARY_CLIENTS = 64
CHECKED_CLIENTS = (64, 512)
"""A single client is limited by the disk with either store, so its target is latency."""
LATENCY_OVER_SYNC_US_MAX = 1_000.0
STOLEN_SHARE_MAX = 0.05
"""Maximum fraction of CPU steal time. Steal penalizes the store that sleeps and wakes more often,
which would distort the comparison.
"""


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line. The test suite runs `--tiny`."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.kv_store.run", description="Compare the store with etcd"
    )
    parser.add_argument("--stores", nargs="+", choices=tuple(STORES), default=list(STORES))
    parser.add_argument("--ops", nargs="+", choices=OPS, default=list(OPS))
    parser.add_argument("--clients", nargs="+", type=int, default=list(CLIENTS))
    parser.add_argument(
        "--rounds", type=int, default=3, help="rounds; up to twice as many on a noisy host"
    )
    parser.add_argument("--seconds", type=float, default=RUN_S, help="duration of one run")
    parser.add_argument("--folder", type=Path, help="data directory, on the disk to measure")
    parser.add_argument(
        "--program", type=Path, help="packaged binary to measure instead of the source tree"
    )
    parser.add_argument("--tiny", action="store_true", help="run a short smoke test")
    parser.add_argument("--require-all", action="store_true", help="a missing store is an error")
    parser.add_argument("--write", action="store_true", help="update the page and the README")
    parser.add_argument(
        "--check",
        action="store_true",
        help="exit with status 1 if a target is missed",
    )
    options = parser.parse_args(arguments)
    is_complete = options.ops == list(OPS) and SUMMARY_CLIENTS in options.clients
    if options.write and (options.tiny or not is_complete or options.seconds < RUN_S):
        parser.error(
            f"--write needs all operations, {SUMMARY_CLIENTS} clients "
            f"and runs of at least {RUN_S:g} s"
        )
    if options.tiny:
        options.clients, options.rounds, options.seconds = [8], 1, 0.5
    return options


def choose_stores(options: argparse.Namespace) -> list[type[Store]]:
    """Return the requested stores that are installed, and report the missing ones.

    Raises:
        SystemExit: A store is missing and all are required.
    """
    missing = {name: text for name in options.stores if (text := STORES[name].missing())}
    for name, text in missing.items():
        print_progress(f"skipped {name}: {text}")
    if missing and options.require_all:
        raise SystemExit("stores are missing and `--require-all` is given")
    return [STORES[name] for name in options.stores if name not in missing]


@contextlib.contextmanager
def running(kinds: list[type[Store]], base: Path) -> Iterator[tuple[Path, list[Store]]]:
    """Provide the load generator and running clusters, and stop and remove them afterward."""
    with contextlib.ExitStack() as stack:
        folder = Path(tempfile.mkdtemp(prefix="neurocache-control-", dir=base))
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        load = compile_load(folder)
        stores = []
        for kind in kinds:
            store = kind(folder / kind.name)
            stack.callback(store.stop)
            store.start()
            print_progress(f"started {store.name}, its leader on port {store.leader_port}")
            stores.append(store)
        yield load, stores


def create_keys(store: Store, load: Path) -> None:
    """Write every key, because a read of a missing key counts as an incorrect response.

    Raises:
        RuntimeError: The store is too slow, or rejects writes.
    """
    for seconds in CREATE_KEYS_S:
        # The load generator would not count the errors of a warm-up period.
        run = measure(store, load, "put", 64, warm_s=0.0, seconds=seconds)
        if run.requests >= KEY_COUNT and not run.errors:
            return
    raise RuntimeError(f"{store.name} did not store {KEY_COUNT} keys in {seconds:.0f} s")


def run_all(options: argparse.Namespace, load: Path, stores: list[Store]) -> list[Run]:
    """Measure every store at every operation and client count, interleaved, writes first."""
    runs: list[Run] = []
    names = [store.name for store in stores]
    for store in stores:
        create_keys(store, load)
    for op in options.ops:
        for clients in options.clients:
            rounds: list[list[Run]] = []
            # Repeat rounds with high steal time, at most once per requested round.
            while len(rounds) < 2 * options.rounds and count_quiet(rounds) < options.rounds:
                order = stores if len(rounds) % 2 == 0 else stores[::-1]
                rounds.append(run_round(options.seconds, load, order, op, clients))
            for kept in keep_quiet(rounds, options.rounds):
                runs += sorted(kept, key=lambda run: names.index(run.store))
    return runs


def run_round(seconds: float, load: Path, stores: list[Store], op: str, clients: int) -> list[Run]:
    """Measure each store once."""
    runs = []
    for store in stores:
        run = measure(store, load, op, clients, warm_s=WARM_S, seconds=seconds)
        runs.append(run)
        print_progress(
            f"{op} x {clients:<4} {store.name:<13}{run.requests_per_s:>9,.0f}/s "
            f"p50 {run.p50_us:>8,.0f} us {run.cpu_us_per_request:>7.1f} us CPU "
            f"errors {run.errors}, stolen {run.stolen_share:.0%}"
        )
    return runs


def describe_host() -> str:
    """Describe the host, since results are only comparable on the same hardware."""
    cores = len(os.sched_getaffinity(0))
    return f"{platform.system()} {platform.machine()}, {cores} cores"


def write_page(runs: list[Run]) -> None:
    """Write the summary, the chart and the table of the page."""
    peer = f"{PEER} {read_version(Etcd.program, '--version')}"
    write_summary("kv-store.md", list_comparisons(runs, peer))
    panels: dict[str, dict[str, float]] = {}
    for each in summarize(runs):
        if label := {OURS: PRODUCT, PEER: peer}.get(each.store):
            title = f"{each.op}, clients: {each.clients}"
            panels.setdefault(title, {})[label] = each.requests_per_s
    write_chart("kv-store", "Requests per second on 3 nodes (higher is better)", panels)
    conditions = f"Measured on {describe_host()}, {describe_conditions(runs)}."
    write_section("kv-store.md", "results", f"{to_markdown(summarize(runs))}\n\n{conditions}")


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Return nonzero if a run has errors or, with `--check`, misses a target."""
    options = parse(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if options.program:
        NeuroCache.program = (str(options.program.resolve()),)
    kinds = choose_stores(options)
    with running(kinds, options.folder or Path(tempfile.gettempdir())) as (load, stores):
        runs = run_all(options, load, stores)
    summaries = summarize(runs)
    checks = check_targets(summaries)
    print(to_markdown(summaries))
    print(*(f"{'PASS' if each.passed else 'FAIL'}: {each.text}" for each in checks), sep="\n")
    if options.write and not any(run.errors for run in runs):
        write_page(runs)
    # An incorrect response always fails; a missed target fails only with `--check`.
    is_missed = any(not check.passed for check in checks)
    return 1 if any(run.errors for run in runs) or (options.check and is_missed) else 0


# -- Evaluation: medians, ratios to etcd, and targets.


@dataclass(frozen=True)
class Summary:
    """The medians of all runs with the same store, operation and client count."""

    store: str
    op: str
    clients: int
    requests_per_s: float
    p50_us: float
    p99_us: float
    cpu_us_per_request: float
    leader_cpu_share: float
    sync_us_p50: float
    errors: int
    rates: tuple[float, ...]
    """The requests per second of each run."""


@dataclass(frozen=True)
class TargetResult:
    """The result of checking one performance target."""

    passed: bool
    text: str


def count_quiet(rounds: list[list[Run]]) -> int:
    """Return the number of rounds whose CPU steal time was acceptable."""
    return sum(_find_stolen(runs) <= STOLEN_SHARE_MAX for runs in rounds)


def keep_quiet(rounds: list[list[Run]], count: int) -> list[list[Run]]:
    """Return the `count` rounds with the least steal time, plus all rounds with errors."""
    wrong = [runs for runs in rounds if any(run.errors for run in runs)]
    right = sorted((runs for runs in rounds if runs not in wrong), key=_find_stolen)
    return wrong + right[: max(0, count - len(wrong))]


def _find_stolen(runs: list[Run]) -> float:
    return max(run.stolen_share for run in runs)


def summarize(runs: Iterable[Run]) -> list[Summary]:
    """Group runs and take their medians, in first-seen order. Errors are summed."""
    groups: dict[tuple[str, int, str], list[Run]] = {}
    for run in runs:
        groups.setdefault((run.op, run.clients, run.store), []).append(run)
    return [
        Summary(
            store=store,
            op=op,
            clients=clients,
            requests_per_s=median(run.requests_per_s for run in group),
            p50_us=median(run.p50_us for run in group),
            p99_us=median(run.p99_us for run in group),
            cpu_us_per_request=median(run.cpu_us_per_request for run in group),
            leader_cpu_share=median(run.leader_cpu_share for run in group),
            sync_us_p50=median(run.sync_us_p50 for run in group),
            errors=sum(run.errors for run in group),
            rates=tuple(run.requests_per_s for run in group),
        )
        for (op, clients, store), group in groups.items()
    ]


def list_comparisons(runs: list[Run], peer: str) -> Iterator[Comparison]:
    """Yield the throughput of both stores with `SUMMARY_CLIENTS`."""
    for op, name in (("put", "writes"), ("get", "reads")):
        case = [run for run in runs if (run.op, run.clients) == (op, SUMMARY_CLIENTS)]
        own, other = (
            [run.requests_per_s for run in case if run.store == store] for store in (OURS, PEER)
        )
        if own and other:
            title = f"KV {name} per second, {SUMMARY_CLIENTS} clients"
            yield Comparison(title, peer, own, other, is_higher_better=True)


def describe_conditions(runs: list[Run]) -> str:
    """Describe when the runs took place and how busy the host was."""
    dates = sorted({run.date for run in runs})
    loads = [run.load_average for run in runs]
    days = dates[0] if len(dates) == 1 else f"{dates[0]} to {dates[-1]}"
    stolen = max(run.stolen_share for run in runs)
    return (
        f"{days}; load average before a run {min(loads):.1f} to {max(loads):.1f}, "
        f"CPU steal time at most {stolen:.0%}"
    )


def check_targets(summaries: list[Summary]) -> list[TargetResult]:
    """Check the performance targets. Results with errors are invalid."""
    checks = [
        TargetResult(False, f"{f.store} {f.op} x {f.clients}: {f.errors} incorrect responses")
        for f in summaries
        if f.errors
    ]
    at = {(f.op, f.clients, f.store): f for f in summaries}
    for (op, clients, store), ours in at.items():
        peer = at.get((op, clients, PEER))
        if store != OURS or peer is None:
            continue
        ratio = ours.requests_per_s / max(1.0, peer.requests_per_s)
        cpu_ratio = peer.cpu_us_per_request / max(0.1, ours.cpu_us_per_request)
        text = f"{op} x {clients}: {ratio:.2f} times etcd's {op}s per second"
        text += f" (CPU time of all servers: 1/{cpu_ratio:.2f})"
        if clients in CHECKED_CLIENTS:
            checks.append(TargetResult(ratio > 1, f"{text}, target: ahead of etcd"))
        elif op == "put" and clients == 1:
            most = ours.sync_us_p50 + LATENCY_OVER_SYNC_US_MAX
            checks.append(
                TargetResult(
                    ours.p50_us <= most,
                    f"put x 1: median latency {ours.p50_us:,.0f} us (etcd {peer.p50_us:,.0f}), "
                    f"target: at most disk sync + 1 ms = {most:,.0f} us",
                )
            )
    return checks


def to_markdown(summaries: list[Summary]) -> str:
    """Render the results table."""
    head = ["Operation", "Clients", "Store", "Requests/s", "Range", "p50 (µs)", "p99 (µs)"]
    head += ["CPU time (µs)", "Leader's share (%)", "Disk sync, p50 (µs)"]
    rows = [head]
    for each in sorted(summaries, key=lambda each: (each.op != "put", each.clients)):
        values = [each.p50_us, each.p99_us, each.cpu_us_per_request]
        values += [100 * each.leader_cpu_share, each.sync_us_p50]
        rows.append([each.op, str(each.clients), each.store, f"{each.requests_per_s:,.0f}"])
        rows[-1] += [format_range(each.rates, 0), *(f"{value:,.0f}" for value in values)]
    return render_table(rows, 3)


if __name__ == "__main__":
    sys.exit(main())
