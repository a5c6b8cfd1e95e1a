"""The benefit and the cost of NeuroCache, with and without learning, against nginx and Varnish.

docs/benchmarks/comparison.md describes the method. The exit code is 1 if a run failed, a response
was wrong or, with `--check`, a target was missed.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import resource
import shutil
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.comparison import report
from bench.comparison.measure import RUN_ERRORS, Run, measure, prepare_load
from bench.comparison.servers import CACHES, Cache, NeuroCache, Nginx, Origin, PreviousNeuroCache
from bench.comparison.site import DAY_S, PAGES_PER_SHORT_VISIT, TIME_SCALE, VISIT_COUNT, Site
from bench.comparison.wikispeedia import Wikispeedia
from bench.results import (
    RESULTS_DIRECTORY,
    RUN_S_MIN,
    print_progress,
    write_chart,
    write_section,
    write_summary,
)
from bench.servers import enter_network_namespace, start, write_certificate

if TYPE_CHECKING:
    from collections.abc import Iterator

PAGE: Final = "comparison.md"
RATES: Final = (1_000, 400, 0)
FILL_REQUESTS_PER_MIB: Final = 1_500
"""Enough for 256 MiB of the tuned nginx, which stores an image only at its fourth request."""


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.comparison.run", description=__doc__)
    add = parser.add_argument
    servers = [name for name in CACHES if name != PreviousNeuroCache.name]
    usual = [name for name in servers if not CACHES[name].setting]
    add("--servers", nargs="*", choices=servers, default=usual, help="each runs in one pair")
    add("--reference", choices=servers, help="the second server of each pair")
    add("--previous", type=os.path.abspath, help="an older build, to run beside a default node")
    add("--rates", nargs="+", type=int, default=RATES, help="requests/s; 0 is saturation")
    add("--seconds", type=float, default=report.SECONDS_MIN, help="duration at a fixed rate")
    add("--rounds", type=int, default=report.ROUNDS_MIN, help="parts of that duration")
    add("--protocol", choices=("h2", "h3"), help="use it for all visits, to profile a server")
    add("--purges-per-s", type=float, help="another purge rate; the results are only printed")
    add("--cache-mib", type=int, default=256)
    add("--warm-up-days", type=float, default=0, help="site time that replaces the fill")
    add("--whole-site", action="store_true", help="nothing is evicted; log-normal change rates")
    workloads = parser.add_mutually_exclusive_group().add_argument
    workloads("--short-visits", action="store_true", help="two thirds of the visits have one page")
    workloads("--wikispeedia", type=Path, metavar="FILE", help="use its links and its games")
    add("--visits", type=int, default=VISIT_COUNT, help="visits until the traffic repeats")
    add("--program", type=os.path.abspath, help="another build of neurocache")
    add("--directory", type=os.path.abspath, default="/var/tmp", help="for the caches and logs")
    add("--results", type=Path, default=RESULTS_DIRECTORY / "comparison.jsonl")
    add("--append", action="store_true", help="also report the runs that --results already has")
    add("--write", action="store_true", help="update the page for the measured rates")
    add("--check", action="store_true", help="exit with status 1 if a target is missed")
    options = parser.parse_args(arguments)
    if options.purges_per_s is not None:
        if not options.purges_per_s > 0 or options.write or options.append:
            parser.error("--purges-per-s must be positive, and excludes --write and --append")
        options.results = Path(os.devnull)
    is_summarized = (report.OURS, report.NGINX) in list_pairs(options)
    if options.write and is_summarized and options.seconds < report.LONG_S_MIN:
        parser.error(f"--write needs --seconds {report.LONG_S_MIN} or more for {report.OURS}")
    if options.write and not set(options.rates) <= set(RATES):
        parser.error(f"--write needs --rates from {RATES}, for which the page has sections")
    others = options.whole_site, options.warm_up_days, options.short_visits, options.wikispeedia
    if options.write and any(others):
        parser.error("--write needs the default site, visits and warm-up")
    round_s = options.seconds / options.rounds
    if options.write and round_s < RUN_S_MIN:
        parser.error(f"--write needs rounds of at least {RUN_S_MIN} s, but one has {round_s:.1f} s")
    return options


def list_pairs(options: argparse.Namespace) -> list[tuple[str, str]]:
    """Return the name of each server and of its reference. The tuned nginx is its own."""
    pairs = [(name, options.reference or CACHES[name].reference) for name in options.servers]
    if options.previous:
        pairs.append((NeuroCache.name, PreviousNeuroCache.name))
    return pairs


def _make_site(options: argparse.Namespace) -> Site:
    if options.wikispeedia:
        return Wikispeedia(options.wikispeedia)
    site = Site()
    if options.short_visits:
        site.pages_per_visit = PAGES_PER_SHORT_VISIT
    return site


def _make_origin(folder: Path, options: argparse.Namespace) -> Origin:
    origin = Origin(folder / "origin", 0, max(os.sched_getaffinity(0)))
    origin.page_ttl_s = 0
    origin.wikispeedia = options.wikispeedia and options.wikispeedia.resolve()
    if options.whole_site:
        origin.changes = "log-normal"
    return origin


def _make_cache(name: str, folder: Path, origin: Origin, options: argparse.Namespace) -> Cache:
    cache = CACHES[name](folder / name, origin.port, options.server_core)
    cache.disk_bytes = options.cache_mib << 20
    cache.time_scale = TIME_SCALE
    cache.holds_whole_site = options.whole_site
    cache.protocols = options.protocol or cache.protocols
    if options.purges_per_s:
        cache.purge_interval_s = 1 / options.purges_per_s
    if isinstance(cache, NeuroCache):
        is_previous = isinstance(cache, PreviousNeuroCache)
        cache.binary = options.previous if is_previous else options.program
    return cache


def _run_pair(
    pair: tuple[str, str], folder: Path, site: Site, options: argparse.Namespace
) -> list[Run]:
    """Measure two new servers at the same time. Each has its own origin, and the same visits."""

    def measure_side(cache: Cache) -> list[Run]:
        runs = measure(
            cache,
            site,
            options.rates,
            options.seconds,
            options.rounds,
            fill_requests_per_mib=FILL_REQUESTS_PER_MIB,
            warm_up_s=options.warm_up_days * DAY_S,
        )
        return [replace(run, pair=" ".join(pair), is_reference=cache is caches[1]) for run in runs]

    caches: list[Cache] = []
    with contextlib.ExitStack() as running:
        origins = []
        for side, name in zip(("first", "second"), pair, strict=True):
            (folder / side).mkdir()
            running.callback(shutil.rmtree, folder / side, ignore_errors=True)
            for file in ("load", "plan"):
                (folder / side / file).symlink_to(folder / file)
            origins.append(_make_origin(folder / side, options))
            caches.append(_make_cache(name, folder / side, origins[-1], options))
            write_certificate(caches[-1])  # Threads would race for its key.
        start(running, *origins, *caches)
        for cache in caches:  # A graceful stop would wait for the clients that have vanished.
            running.callback(os.killpg, cache.pid, signal.SIGKILL)
        with ThreadPoolExecutor() as pool:
            return [run for runs in pool.map(measure_side, caches) for run in runs]


def run_all(options: argparse.Namespace) -> Iterator[Run | str]:
    """Measure one pair at a time on the first core, with everything else on the others.

    If a pair fails, this yields a description and continues with the next one.
    """
    if not (pairs := list_pairs(options)):
        return
    cores, site = sorted(os.sched_getaffinity(0)), _make_site(options)
    options.server_core = cores[0]
    with contextlib.ExitStack() as stack:
        folder = Path(tempfile.mkdtemp(prefix="neurocache-bench-", dir=options.directory))
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        folder.chmod(0o755)
        prepare_load(folder, site, options.visits)
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, cores[1:] or cores)
        for pair in pairs:
            try:
                yield from _run_pair(pair, folder, site, options)
            except RUN_ERRORS as error:
                yield f"The run of {' and '.join(pair)} failed: {error!r}"


def write_page(runs: list[Run]) -> None:
    """Write the page's section and summary rows for each rate with runs, and keep the others."""
    for rate in RATES:
        if selected := [run for run in runs if run.rate == rate]:
            text = f"Measured on {selected[-1].date}.\n\n{report.render_tables(selected)}"
            write_section(PAGE, f"rate-{rate}", text)
    if (rate := max(run.rate for run in runs)) == max(RATES):
        title = f"Relative to a tuned nginx, at {rate:,} requests/s (lower is better)"
        write_chart("comparison", title, report.list_ratios(runs))
    comparisons = report.list_comparisons(runs, Nginx.read_version())
    write_summary(PAGE, comparisons, keeps_other_rows=True)


def collect_runs(options: argparse.Namespace, *, isolates: bool) -> tuple[list[Run], list[str]]:
    """Measure, and save each run as it ends. Return all saved runs, and the errors.

    Args:
        isolates: Move this process to a network namespace of its own.
    """
    for name in {name for pair in list_pairs(options) for name in pair}:
        if text := CACHES[name].missing():
            raise SystemExit(text)
    if isolates:  # After the downloads, which need the host's network.
        enter_network_namespace()
    resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
    errors = []
    options.results.parent.mkdir(parents=True, exist_ok=True)
    with options.results.open("a" if options.append else "w") as file:
        runs = [Run(**json.loads(line)) for line in options.results.read_text().splitlines()]
        for run in run_all(options):
            if isinstance(run, str):
                errors.append(run)
                print_progress(run)
            elif not run.views:
                # Most results are per page view. Saving this round would break a later `--append`.
                errors.append(f"{run.server} had no page view in a round: raise --seconds")
                print_progress(errors[-1])
                return [], errors
            else:
                runs.append(run)
                print(json.dumps(asdict(run)), file=file, flush=True)
                print_progress(report.summarize(run))
    return runs, [*errors, *report.list_errors(runs)]


def main(arguments: list[str] | None = None) -> int:
    """Measure, and report all saved runs."""
    options = parse(arguments)
    runs, errors = collect_runs(options, isolates=arguments is None)
    missed, text = [*report.list_missed_targets(runs)], report.render_tables(runs)
    print(text, *errors, *(f"Missed: {each}" for each in missed), sep="\n")
    print(*(f"Aim not reached: {each}" for each in report.list_missed_aims(runs)), sep="\n")
    if options.write and runs:
        write_page(runs)
    return int(bool(errors or (options.check and missed)))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main())
