"""Trainings that `neurocache ctl` starts, each in a process of its own: it needs torch, and time.

Owns how they are started, what they learn from, and how far they are. Never what they learn.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import tempfile
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.admin_client import ask
from neuro.cli.ctl.words import whole_number
from neuro.cli.messages import print_detail, print_error, unescaped
from neuro.cli.own_token import read_token

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable, Iterator, Mapping, Sequence

_HINTS: Final = {
    "weights_invalid": "name a `--file` that is not there yet, to begin with this version's",
    "missing": "docs/guides/prefetch/training-models.md says which program has it, or how to install it",
    "too_little": "name more access logs, or wait until the node has seen more visitors",
}
SESSIONS_AT_ONCE: Final = 200
"""An answer stays below the 4 MiB that are read of one."""
_NICE_DEFAULT: Final = 15
_NICE_MAX: Final = 19


def add_nice_option(train: argparse.ArgumentParser) -> None:
    """Add `--nice`, which `run_training` reads, to a training command."""
    train.add_argument(
        "--nice",
        metavar="N",
        type=whole_number,
        default=_NICE_DEFAULT,
        help="lower the CPU priority of training by N, as nice(1) does; 0 keeps the priority "
        f"(default: {_NICE_DEFAULT}, which leaves training little CPU time on a busy host)",
    )


def run_training(
    what: str, words: Sequence[str], steps: Mapping[str, str], options: argparse.Namespace
) -> dict[str, Any]:
    """The last thing that the process said: its result, or `error`; and its exit `status`.

    Args:
        what: `gpt` or `policy`, of neuro.train.
        words: for its command line, before the logs.
        steps: what people read for each step that it names.

    Raises:
        AdminError: without logs, and the node can not be asked what it has seen.
    """
    if options.logs:
        return _run_job(what, [*words, "--", *map(str, options.logs)], steps, options.nice)
    with tempfile.TemporaryDirectory(prefix="neurocache-visits-") as folder:
        log = Path(folder) / "visits"
        write_own_visits(options, log)
        return _run_job(what, [*words, "--", str(log)], steps, options.nice)


def print_failure(last: Mapping[str, Any]) -> int:
    """Says why a training has no result; the exit code."""
    hint = _HINTS.get(last.get("code", ""), "")
    print_error(last.get("error") or f"training ended with code {last['status']}", hint)
    return exit_codes.FAILED


def _run_job(
    what: str, words: Sequence[str], steps: Mapping[str, str], nice: int
) -> dict[str, Any]:
    import subprocess  # noqa: PLC0415 (`ctl` stays light)

    is_frozen = getattr(sys, "frozen", False)
    job = ["test", "role", "trainer", what] if is_frozen else ["-m", f"neuro.train.{what}.job"]
    command = [sys.executable, *job, *words]
    last: dict[str, Any] = {}
    with (
        subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child,  # noqa: S603
        _showing_progress(steps) as show,
    ):
        os.setpriority(os.PRIO_PROCESS, child.pid, min(os.nice(0) + nice, _NICE_MAX))
        for line in child.stdout or ():
            last = json.loads(line)
            if "step" in last:
                show(last)
            elif "warning" in last:
                print_detail(last["warning"])
    return {**last, "status": child.returncode}


@contextlib.contextmanager
def _showing_progress(steps: Mapping[str, str]) -> Iterator[Callable[[dict[str, Any]], None]]:
    """A bar on a terminal; elsewhere a line when a step begins."""
    if not sys.stderr.isatty():
        begun: set[str] = set()

        def name_step(told: dict[str, Any]) -> None:
            if told["step"] not in begun:
                begun.add(told["step"])
                print(steps[told["step"]], file=sys.stderr)

        yield name_step
        return
    from rich.console import Console  # noqa: PLC0415 (for a terminal only)
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn  # noqa: PLC0415

    columns = (
        TextColumn("{task.description:14}"),
        BarColumn(),
        TimeRemainingColumn(),
        TextColumn("{task.fields[note]}"),
    )
    with Progress(*columns, console=Console(file=unescaped(sys.stderr)), transient=True) as bar:
        tasks: dict[str, Any] = {}

        def show(told: dict[str, Any]) -> None:
            step = told["step"]
            if step not in tasks:
                tasks[step] = bar.add_task(steps[step], total=1.0, note="")
            bar.update(tasks[step], completed=told["share"], note=told["note"])

        yield show


# -- What the nodes of a group have seen of their visitors, as an access log to learn from.


def write_own_visits(options: argparse.Namespace, file: Path) -> None:
    """Writes all sessions that the node at `--admin` knows, a request a line.

    Raises:
        AdminError: it cannot be asked, or keeps none.
    """
    with file.open("w", encoding="ascii") as log:
        for session in _read_sessions(options):
            started_s = datetime.fromisoformat(session["started_at"]).timestamp()
            for step in session["steps"]:
                line = {
                    "client": session["client"],
                    "ts": started_s + step["after_s"],
                    "method": "GET",
                    "url": step["url"],
                    "status": 200,
                }
                log.write(json.dumps(line) + "\n")


def _read_sessions(options: argparse.Namespace) -> Iterator[dict[str, Any]]:
    """Each once, although new ones move the others on while they are read."""
    seen: set[tuple[str, str]] = set()
    skip = 0
    while True:
        answer = ask(
            options.admin,
            f"/api/v1/patterns?count={SESSIONS_AT_ONCE}&skip={skip}",
            timeout_ms=options.timeout,
            body=b"",
            token=read_token(options.token_file),
        )
        for session in answer["sessions"]:
            name = session["client"], session["started_at"]
            if name not in seen:
                seen.add(name)
                yield session
        if len(answer["sessions"]) < SESSIONS_AT_ONCE:
            return
        skip += SESSIONS_AT_ONCE
