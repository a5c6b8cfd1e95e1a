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
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

from bench.comparison import report
from bench.comparison.measure import RUN_ERRORS, Run, measure, prepare_load
from bench.comparison.servers import CACHES, NeuroCache, Origin
from bench.comparison.site import VISIT_COUNT, Site
from bench.results import PAGES, RESULTS_DIRECTORY, print_progress, write_section
from bench.servers import start

if TYPE_CHECKING:
    from collections.abc import Iterator


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.comparison.run", description=__doc__)
    add = parser.add_argument
    add("--servers", nargs="+", choices=tuple(CACHES), default=list(CACHES))
    add("--rates", nargs="+", type=int, default=[1_000, 0], help="requests/s; 0 is saturation")
    add("--seconds", type=float, default=report.SECONDS_MIN, help="duration at a fixed rate")
    add("--runs", type=int, help="runs for each server and rate (default: 3 if it has a target)")
    add("--protocol", choices=("h2", "h3"), help="use it for all visits, to profile a server")
    add("--purges-per-s", type=float, help="another purge rate; the results are only printed")
    add("--cache-mib", type=int, default=256)
    add("--visits", type=int, default=VISIT_COUNT, help="visits until the traffic repeats")
    add("--program", type=os.path.abspath, help="another build of neurocache")
    add("--directory", type=os.path.abspath, default="/var/tmp", help="for the caches and logs")
    add("--results", type=Path, default=RESULTS_DIRECTORY / "comparison.jsonl")
    add("--append", action="store_true", help="also report the runs that --results already has")
    add("--write", action="store_true", help="update the page and its chart")
    add("--check", action="store_true", help="exit with status 1 if a target is missed")
    options = parser.parse_args(arguments)
    if options.purges_per_s is not None:
        if not options.purges_per_s > 0 or options.write or options.append:
            parser.error("--purges-per-s must be positive, and excludes --write and --append")
        options.results = Path(os.devnull)
    return options


def run_all(options: argparse.Namespace) -> Iterator[Run | str]:
    """Measure one new server at a time on the first core, with everything else on the others.

    If a server fails, this yields a description and continues with the next one.
    """
    cores, site = sorted(os.sched_getaffinity(0)), Site()
    with contextlib.ExitStack() as stack:
        folder = Path(tempfile.mkdtemp(prefix="neurocache-bench-", dir=options.directory))
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        folder.chmod(0o755)
        prepare_load(folder, site, options.visits)
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, cores[1:] or cores)
        # Deleting nginx's files can take 15 s, so that overlaps with filling the next cache.
        cleaner = stack.enter_context(ThreadPoolExecutor())
        counts = {name: options.runs or CACHES[name].runs for name in options.servers}
        for number in range(max(counts.values())):
            names = [name for name, count in counts.items() if number < count]
            for name in reversed(names) if number % 2 else names:
                origin = Origin(folder / "origin", 0, cores[-1])
                origin.seed = number
                cache = CACHES[name](folder / f"{name}-{number}", origin.port, cores[0])
                cache.disk_bytes = options.cache_mib << 20
                cache.protocols = options.protocol or cache.protocols
                if options.purges_per_s:
                    cache.purge_interval_s = 1 / options.purges_per_s
                if isinstance(cache, NeuroCache):
                    cache.binary = options.program
                try:
                    with contextlib.ExitStack() as running:
                        running.callback(
                            cleaner.submit, shutil.rmtree, cache.folder, ignore_errors=True
                        )
                        start(running, origin, cache)
                        yield from measure(cache, site, options.rates, options.seconds)
                        # A graceful stop would wait for the clients that have just vanished.
                        os.killpg(cache.pid, signal.SIGKILL)
                except RUN_ERRORS as error:
                    yield f"Run {number + 1} of {cache.title} failed: {error!r}"


def _enter_network_namespace() -> None:
    """Restart this program with a private loopback device that has the MTU of Ethernet."""
    if b" mtu 1500 " not in subprocess.check_output(["ip", "link", "show", "lo"]):
        user = ["--map-current-user", "--keep-caps"] if os.geteuid() else []
        script = 'ip link set lo up mtu 1500 && exec "$@"'
        os.execvp("unshare", ["unshare", "--net", *user, "sh", "-c", script, "sh", *sys.orig_argv])


def main(arguments: list[str] | None = None) -> int:
    """Measure, save each run as it ends, and report all saved runs."""
    options = parse(arguments)
    for name in options.servers:
        if text := CACHES[name].missing():
            raise SystemExit(text)
    if arguments is None:  # After the downloads, which need the host's network.
        _enter_network_namespace()
    resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
    errors = []
    options.results.parent.mkdir(parents=True, exist_ok=True)
    with options.results.open("a" if options.append else "w") as file:
        runs = [Run(**json.loads(line)) for line in options.results.read_text().splitlines()]
        for run in () if options.runs == 0 else run_all(options):
            if isinstance(run, str):
                errors.append(run)
                print_progress(run)
            else:
                runs.append(run)
                print(json.dumps(asdict(run)), file=file, flush=True)
                print_progress(report.summarize(run))
    errors += report.list_errors(runs)
    missed = [f"Missed: {text}" for text in report.list_missed_targets(runs)]
    aims = [f"Aim not reached: {text}" for text in report.list_missed_aims(runs)]
    conclusion = "\n".join(f"- {text}" for text in errors + missed + aims)
    conclusion = conclusion or "All responses were valid, and all targets are met."
    text = f"{report.render_tables(runs)}\n\n## Checks\n\n{conclusion}"
    print(text)
    if options.write and runs:
        write_section("comparison.md", "results", f"Measured on {runs[-1].date}.\n\n{text}")
        (PAGES.parent / "pictures" / "comparison.svg").write_text(report.render_chart(runs))
    return int(bool(errors or (options.check and missed)))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main())
