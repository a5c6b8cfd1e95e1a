"""`neurocache test demo`: start a temporary cluster, run a scenario and report the results."""

from __future__ import annotations

import json
import textwrap
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from neuro.cli import exit_codes
from neuro.cli.app import App
from neuro.cli.test.bench import showing_progress
from neuro.cli.test.checks import make_run
from neuro.cli.test.cluster import clear_remains, plan_or_remove, say, start_or_remove
from neuro.cli.test.options import ReportFormat, SeedOption
from neuro.testbed.demo import REPLAY_S, TRACE, run_demo
from neuro.testbed.state import Place

if TYPE_CHECKING:
    from neuro.testbed.demo import Row

NAME: Final = "demo"
_WIDTH: Final = 76
_LABELS: Final = {True: "PASS", False: "FAIL", None: "    "}

app = App()


@app.command("demo", examples=["test demo", "test demo --trace access.log --keep"])
def demo(
    *,
    name: Annotated[
        str, typer.Option("--name", metavar="NAME", help="Name of the demo cluster.")
    ] = NAME,
    trace: Annotated[
        str | None,
        typer.Option(metavar="FILE", help="Access log to replay instead of the bundled trace."),
    ] = None,
    keep: Annotated[bool, typer.Option("--keep", help="Leave the cluster running.")] = False,
    seed: SeedOption = 0,
    output: ReportFormat,
) -> None:
    """Run a one-minute demo on a temporary three-node cluster.

    Replays a trace, purges, kills the leader and checks the results. Exits with 1 if a check fails.
    """
    place = Place(name or NAME)
    started_s = time.monotonic()
    file = Path(trace) if trace else TRACE
    with place.locked():
        clear_remains(place)
        cluster = plan_or_remove(place, count=3, has_auto_ports=True, memory="64MiB")
        start_or_remove(cluster)
        try:
            for node in cluster.state.nodes:
                say(f"node {node.id}: http://127.0.0.1:{node.edge}  admin port {node.admin}")
            with showing_progress(REPLAY_S, "replay") as on_progress:
                rows = run_demo(make_run(cluster, seed), file, say, on_progress)
        except BaseException:
            cluster.stop()
            raise
        if not keep:
            cluster.stop()
    passed = all(row.is_true is not False for row in rows)
    print_rows(rows, output, passed=passed)
    say(f"finished in {time.monotonic() - started_s:.0f} s")
    if keep:
        say(f"still running: neurocache test status --name {place.name}")
        say(f"               neurocache test stop --name {place.name}")
    if not passed:
        raise typer.Exit(exit_codes.FAILED)


def print_rows(rows: list[Row], output: str, *, passed: bool) -> None:
    """Print the results as text or JSON."""
    if output == "json":
        document = {"schema_version": 1, "passed": passed, "rows": [vars(row) for row in rows]}
        print(json.dumps(document, indent=2))
        return
    for row in rows:
        claim = f" (expected: {row.claim})" if row.claim else ""
        print(f"{_LABELS[row.is_true]}  {row.what}{claim}")
        for line in textwrap.wrap(row.found, _WIDTH):
            print(f"        {line}")
    print("PASS" if passed else "FAIL")
