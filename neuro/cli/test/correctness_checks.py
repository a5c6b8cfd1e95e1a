"""`neurocache test test`: run the correctness checks and print one line for each."""

from __future__ import annotations

import json
import time

import typer

from neuro.cli import exit_codes
from neuro.cli.test.options import NameOption, ReportFormat
from neuro.cli.typer_extensions import App
from neuro.testbed.checks import http_cache, kv_store
from neuro.testbed.checks.runner import FAIL, PASS, SKIP, Outcome, Run, run_checks
from neuro.testbed.cluster import LocalCluster
from neuro.testbed.cluster_state import select_cluster

app = App()


@app.command("test", examples=["test test", "test test -o json"])
def check_cluster(*, name: NameOption = None, output: ReportFormat) -> None:
    """Run correctness checks against the cluster.

    Prints PASS or FAIL for each check, and exits with 1 if any check fails.
    """
    place = select_cluster(name)
    with place.locked():
        cluster = LocalCluster.open(place)
        run = Run(cluster, f"check-{time.time_ns() // 1_000_000:x}")
        checks = (*kv_store.CHECKS, *http_cache.CHECKS, kv_store.CLEAN)
        is_json = output == "json"
        outcomes = run_checks(run, checks, (lambda _: None) if is_json else print_outcome)
    failed = [outcome for outcome in outcomes if outcome.result == FAIL]
    passed = sum(outcome.result == PASS for outcome in outcomes)
    skipped = sum(outcome.result == SKIP for outcome in outcomes)
    if is_json:
        document = {
            "schema_version": 2,
            "passed": not failed,
            "checks": [outcome.to_document() for outcome in outcomes],
        }
        print(json.dumps(document, indent=2))
    else:
        print(
            f"{FAIL if failed else PASS}: {passed} passed, {len(failed)} failed, {skipped} skipped"
        )
    if failed:
        raise typer.Exit(exit_codes.FAILED)


def print_outcome(outcome: Outcome) -> None:
    """Print the result of one check."""
    print(
        f"{outcome.result}  {outcome.name} ({outcome.took_s:.1f} s): {outcome.message}", flush=True
    )
