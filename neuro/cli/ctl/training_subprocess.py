"""Running the job of `ctl predict model train`.

Training needs PyTorch and takes minutes, so it runs in a child process (see
neuro.features.learning) that reports its progress as JSON lines.
"""

from __future__ import annotations

import contextlib
import json
import sys
import tempfile
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, NoReturn

import typer

from neuro.cli import admin_endpoints, exit_codes
from neuro.cli.error_output import print_detail, unescaped
from neuro.cli.option_value_parsers import whole_number
from neuro.cli.typer_extensions import fail

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from neuro.cli.admin_client import AdminClient
    from neuro.features.learning.status.prediction import Pattern

_HINTS: Final = {
    "too_little": "pass more access logs, or wait until the node has recorded more sessions",
}
SESSIONS_AT_ONCE: Final = 200
"""Page size, which keeps a response below 4 MiB."""
NICE_DEFAULT: Final = 15

LogsArgument = Annotated[
    list[Path] | None,
    typer.Argument(
        metavar="[ACCESS_LOG]...",
        readable=False,
        help="Access logs of nginx, Apache, Caddy or NeuroCache, optionally compressed. Default: "
        "the sessions that the nodes have recorded (see `neurocache ctl predict patterns`).",
    ),
]
SeedOption = Annotated[
    int, typer.Option("--seed", metavar="N", parser=whole_number, help="Random seed.")
]
NiceOption = Annotated[
    int,
    typer.Option(
        "--nice",
        metavar="N",
        parser=whole_number,
        help="Lower the CPU priority of training by N, as nice(1) does; 0 keeps the priority. "
        "The default leaves training little CPU time on a busy host.",
    ),
]


def run_training(
    args: Sequence[str],
    steps: Mapping[str, str],
    *,
    logs: Sequence[Path] | None,
    nice: int,
    node: AdminClient,
) -> dict[str, Any]:
    """Train GPT-2 on access logs, or on the node's sessions if there are no logs.

    Args:
        args: Command line options of the job.
        steps: The label to display for each step that the job reports.

    Returns:
        The job's last message, which has its result or an `error`, with its exit code as `status`.

    Raises:
        AdminError: The sessions cannot be read from the node.
    """
    if logs:
        return _run_job([*args, "--", *map(str, logs)], steps, nice)
    with tempfile.TemporaryDirectory(prefix="neurocache-sessions-") as directory:
        log = Path(directory) / "sessions"
        write_sessions(node, log)
        return _run_job([*args, "--", str(log)], steps, nice)


def fail_training(last: Mapping[str, Any]) -> NoReturn:
    """Report why a training job produced no result, and exit."""
    message = last.get("error") or f"training exited with code {last['status']}"
    fail(message, _HINTS.get(last.get("code", ""), ""), exit_codes.FAILED)


def _run_job(args: Sequence[str], steps: Mapping[str, str], nice: int) -> dict[str, Any]:
    """Run the job with a progress bar, and return its last message; see `run_training`."""
    from neuro.features.learning.train.job_process import JobProcess  # noqa: PLC0415 (keeps `ctl` fast)

    with _showing_progress(steps) as show:

        def display(message: dict[str, Any]) -> None:
            if "step" in message:
                show(message)
            elif "warning" in message:
                print_detail(message["warning"])

        return JobProcess("gpt", args, nice).wait(display)


@contextlib.contextmanager
def _showing_progress(steps: Mapping[str, str]) -> Iterator[Callable[[dict[str, Any]], None]]:
    """Show a progress bar on a terminal, or else print a line when each step begins."""
    if not sys.stderr.isatty():
        begun: set[str] = set()

        def print_step(progress: dict[str, Any]) -> None:
            if progress["step"] not in begun:
                begun.add(progress["step"])
                print(steps[progress["step"]], file=sys.stderr)

        yield print_step
        return
    from rich.console import Console  # noqa: PLC0415 (only needed on a terminal)
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn  # noqa: PLC0415

    columns = (
        TextColumn("{task.description:14}"),
        BarColumn(),
        TimeRemainingColumn(),
        TextColumn("{task.fields[note]}"),
    )
    with Progress(*columns, console=Console(file=unescaped(sys.stderr)), transient=True) as bar:
        tasks: dict[str, Any] = {}

        def show(progress: dict[str, Any]) -> None:
            step = progress["step"]
            if step not in tasks:
                tasks[step] = bar.add_task(steps[step], total=1.0, note="")
            bar.update(tasks[step], completed=progress["share"], note=progress["note"])

        yield show


def write_sessions(node: AdminClient, file: Path) -> None:
    """Write the sessions that the cluster has recorded as a JSON access log.

    Raises:
        AdminError: The node is unreachable or does not record access patterns.
    """
    with file.open("w", encoding="ascii") as log:
        for session in _read_sessions(node):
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


def _read_sessions(node: AdminClient) -> Iterator[Pattern]:
    """Yield each session once, although new sessions shift the pages while they are read."""
    seen: set[tuple[str, str]] = set()
    skip = 0
    while True:
        response = node.request(
            admin_endpoints.PATTERNS.with_query(count=SESSIONS_AT_ONCE, skip=skip), b""
        )
        for session in response["sessions"]:
            name = session["client"], session["started_at"]
            if name not in seen:
                seen.add(name)
                yield session
        if len(response["sessions"]) < SESSIONS_AT_ONCE:
            return
        skip += SESSIONS_AT_ONCE
