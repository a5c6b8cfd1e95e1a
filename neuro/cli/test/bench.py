"""`neurocache test bench`: generate load on a test cluster and check it against targets."""

from __future__ import annotations

import contextlib
import json
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import typer

from neuro.cli import exit_codes
from neuro.cli.output_formats import print_rows
from neuro.cli.test.options import NameOption, ReportFormat
from neuro.cli.typer_extensions import App, fail
from neuro.testbed.bench import Bench, TargetResult, parse_target
from neuro.testbed.cluster import LocalCluster
from neuro.testbed.cluster_state import select_cluster
from neuro.util.units import format_count, format_size_rounded

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from neuro.testbed.load.generator import LoadReport

_COLUMNS: Final = (
    "node", "requests", "rate/s", "hits", "bytes/s", "errors", "p50 ms", "p90 ms", "p99 ms",
    "p99.9 ms", "max ms",
)  # fmt: skip
_EXAMPLES: Final = (
    "test bench --duration 60 --workload hits",
    "test bench --workload kv --rate 2000 --target 'p99<20ms' --target 'errors=0'",
    "test bench --workload trace access.log -o json",
)
_Workload = Annotated[
    Literal["hits", "mixed", "kv", "zipf", "trace"],
    typer.Option(metavar="NAME", help="Workload: `hits`, `mixed`, `kv`, `zipf` or `trace FILE`."),
]
_TraceFile = Annotated[
    str | None, typer.Argument(metavar="[FILE]", help="Access log for `--workload trace`.")
]
_Rate = Annotated[
    float,
    typer.Option(
        metavar="N",
        min=0,
        help="Requests per second (open loop). With 0, each connection sends its next request as "
        "soon as it has a response (closed loop).",
    ),
]
_Connections = Annotated[
    int, typer.Option(metavar="N", help="Total number of connections. 0 means 32 per node.")
]
_Targets = Annotated[
    list[str] | None,
    typer.Option(
        "--target",
        metavar="RULE",
        help="Condition to meet, such as 'p99<5ms', 'rate>10000', 'errors=0' or 'hit_ratio>0.9'. "
        "Can be repeated.",
    ),
]

app = App()


@app.command("bench", examples=_EXAMPLES)
def run_bench(
    *,
    file: _TraceFile = None,
    workload: _Workload = "hits",
    duration: Annotated[float, typer.Option(metavar="SECONDS", help="Measurement time.")] = 60.0,
    warmup: Annotated[float, typer.Option(metavar="SECONDS", help="Warm-up time.")] = 1.0,
    rate: _Rate = 0.0,
    connections: _Connections = 0,
    workers: Annotated[int, typer.Option(metavar="N", min=1, help="Load generator processes.")] = 1,
    rules: _Targets = None,
    seed: Annotated[int, typer.Option(metavar="N", help="Random seed for the workload.")] = 1,
    name: NameOption = None,
    output: ReportFormat,
) -> None:
    """Measure the cluster's throughput and latency.

    The load generator is written in Python and is slower than a node. For hits, the throughput is
    therefore a lower bound, and the latency an upper bound.

    Exits with 1 if a target is missed or no request gets a response.
    """
    if workload == "trace" and file is None:
        fail("`--workload trace` requires a file", "--workload trace access.log")
    if workload != "trace" and file is not None:
        fail(f"unexpected argument `{file}`", f"--workload trace {file}")
    if duration <= 0:
        fail(f"invalid `--duration` {duration:g}: expected a positive number of seconds")
    targets = [parse_target(rule) for rule in rules or ()]
    cluster = LocalCluster.open(select_cluster(name))
    bench = Bench(cluster, workload, Path(file) if file else None, seed=seed)
    with showing_progress(duration + warmup) as on_progress:
        report = bench.run(
            duration_s=duration,
            warm_s=warmup,
            rate_per_s=rate,
            connections=connections,
            workers=workers,
            on_progress=on_progress,
        )
    document = report.to_document()
    results = [target.evaluate(document["total"]) for target in targets]
    has_responses = document["total"]["requests"] > 0
    passed = has_responses and all(result.passed for result in results)
    if output == "json":
        document["targets"] = [vars(result) for result in results]
        document["passed"] = passed
        print(json.dumps(document, indent=2))
    else:
        print_report(report)
        print_target_results(results)
        if targets or not has_responses:
            print("PASS" if passed else "FAIL")
    if not passed:
        raise typer.Exit(exit_codes.FAILED)


def print_report(report: LoadReport) -> None:
    """Print the run's parameters and the results of each node."""
    document = report.to_document()
    print(f"workload     {report.workload}: {report.description}")
    print(f"load         {_describe_schedule(report)}")
    print(f"generator    busy {report.utilization:.0%} of the time")
    print("measures     the nodes together with a Python load generator on the same cores")
    if report.is_generator_saturated:
        print(_SATURATED)
    rows = document["nodes"]
    if len(rows) > 1:
        rows = [*rows, document["total"]]
    print_rows("table", _COLUMNS, [_make_row(row) for row in rows])
    for kind, count in document["total"]["failed"].items():
        print(f"failed       {count} {_FAILURES.get(kind, kind)}")


_SATURATED: Final = """\
warning      the load generator is the bottleneck: the rates below are its limit, not that of
             the nodes, and the latencies include the time that responses wait for it
             for the nodes' capacity, use wrk, or more `--workers` if there are idle cores
             for their latency, set a `--rate` of less than half of the total below"""
_FAILURES: Final = {
    "status": "responses with a status above 399",
    "invalid": "incomplete or incorrect responses",
    "broken": "connections lost before the response",
    "timeout": "requests that timed out",
    "unsent": "requests not sent because no connection was free",
}


def _describe_schedule(report: LoadReport) -> str:
    processes = format_count(report.workers, "process", "processes")
    connections = format_count(report.connections, "connection")
    base = f"{connections}, {processes}, {report.elapsed_s:.1f} s"
    if report.target_rate:
        return f"open loop at {report.target_rate:,.0f}/s, latency from scheduled time; {base}"
    return f"closed loop, latency from send time; {base}"


def _make_row(row: dict[str, Any]) -> dict[str, str]:
    latency, ratio = row["latency_ms"], row["hit_ratio"]
    cells = {
        "node": str(row["node"] or "all"),
        "requests": str(row["requests"]),
        "rate/s": f"{row['rate']:.0f}",
        "hits": "-" if ratio is None else f"{100 * ratio:.1f}%",
        "bytes/s": format_size_rounded(row["bytes_per_s"]),
        "errors": str(row["errors"]),
    }
    for name in ("p50", "p90", "p99", "p99.9", "max"):
        cells[f"{name} ms"] = f"{latency[name]:.3f}"
    return cells


def print_target_results(results: list[TargetResult]) -> None:
    """Print whether each target was met."""
    for result in results:
        label = "ok  " if result.passed else "MISS"
        print(f"{label}         {result.rule}: {result.found}")


@contextlib.contextmanager
def showing_progress(seconds: float) -> Iterator[Callable[..., None]]:
    """Show a progress bar if stderr is a terminal. Yields the callback that updates it."""
    if not sys.stderr.isatty():
        yield lambda *_: None
        return
    from rich.console import Console  # noqa: PLC0415 (only needed on a terminal)
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn  # noqa: PLC0415

    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        TimeRemainingColumn(),
        TextColumn("{task.fields[note]}"),
    )
    started_s = time.monotonic()
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("bench", total=seconds, note="")
        last = [started_s, 0]

        def show(completed: int, failed: int) -> None:
            now_s = time.monotonic()
            rate = (completed - last[1]) / max(now_s - last[0], 1e-6)
            if now_s - last[0] >= 1.0:
                last[:] = [now_s, completed]
            note = f"{format_count(completed, 'response')}, {rate:,.0f}/s, {failed:,} failed"
            bar.update(task, completed=min(seconds, now_s - started_s), note=note)

        yield show
