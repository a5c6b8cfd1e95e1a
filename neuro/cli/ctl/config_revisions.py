"""The `neurocache ctl config` commands for the cluster configuration and its revisions.

Any node accepts them. The cluster completes a rollout by itself, so interrupting a command does not
stop it.
"""

import base64
import dataclasses
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from neuro.cli import admin_endpoints, exit_codes
from neuro.cli.admin_client import AdminClient
from neuro.cli.admin_endpoints import Endpoint
from neuro.cli.ctl.confirmation import require_confirmation
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import print_detail, print_error, print_warnings
from neuro.cli.option_value_parsers import duration_ms, whole_number
from neuro.cli.output_formats import print_json, print_rows
from neuro.cli.typer_extensions import App, fail
from neuro.errors import ConfigError
from neuro.util.deadlines import scale_deadline
from neuro.util.units import format_count

if TYPE_CHECKING:
    from neuro.features.rollout.status import Pushed, RevisionRow, Revisions, RevisionText

POLL_S: Final = 0.1
SUBMIT_TIMEOUT_MS: Final = 360_000
"""A site edit waits up to 5 minutes for other rollouts, and then the node validates it."""
STALL_S: Final = scale_deadline(90.0)
"""Longer than any timeout of a rollout. After that, the cluster has probably lost quorum."""
REPORT_WAIT_S: Final = scale_deadline(10.0)
"""How long to wait for a live node that has sent no report."""
REMOVALS_SHOWN_MAX: Final = 10
_JSON: Final = ("json", "jsonl")
_MS_PER_S: Final = 1_000

Canary = Annotated[
    int | None,
    typer.Option(
        "--canary",
        metavar="DURATION",
        parser=duration_ms,
        help="Duration of the canary phase. `0s` skips it, and also the connection check of "
        "new origins. Default: 30s.",
    ),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only print what would change.")]

commands = App()


def _revision_argument(metavar: str, text: str) -> Any:
    return typer.Argument(metavar=metavar, parser=whole_number, help=text, show_default=False)


@commands.command(
    "push",
    examples=["ctl config push site.toml --dry-run", "ctl config push site.toml --canary 2m"],
)
def push(
    *,
    file: Annotated[
        Path,
        typer.Argument(metavar="FILE", help="Configuration file. Files it refers to are included."),
    ],
    dry_run: DryRun = False,
    note: Annotated[str, typer.Option("--note", metavar="TEXT", help="Note for the history.")] = "",
    canary_ms: Canary = None,
    base: Annotated[
        int | None,
        typer.Option(
            "--base", metavar="N", parser=whole_number, help="Fail unless revision N is active."
        ),
    ] = None,
    yes: Annotated[
        bool, typer.Option("--yes", help="Remove sites or the DNS zone without asking.")
    ] = False,
    node: Node,
    output: Output,
) -> None:
    """Roll out a configuration (sites, HTTPS, origin, cache and policy) to all nodes.

    Every node validates it. The busiest node then runs it as a canary, before all nodes activate
    it. If the canary performs worse than the other nodes, the revision is rolled back and the exit
    code is 1. An invalid file gives exit code 2.

    FILE replaces the whole configuration. If that removes a site or the DNS zone, the command asks
    first; without a terminal, it requires `--yes`. Node settings in FILE are skipped.
    """
    from neuro.config.revision import gather_files, read_text  # noqa: PLC0415 (slow to import)

    active = node.get(admin_endpoints.CONFIG_HISTORY)["stable"]
    base = active if base is None else base
    try:
        text, aligned = _skip_node_settings(read_text(file))
        revision = gather_files(text, file.parent)
    except ConfigError as error:
        fail(f"{file}: {error.message}")
    if active and base == active and not (yes or dry_run):  # Another base is a conflict.
        _confirm_removals(file, _fetch_revision(node, base)["text"], revision.text)
    request = {
        "text": revision.text,
        "name": str(file),
        "files": {name: base64.b64encode(data).decode() for name, data in revision.files.items()},
        "base": base,
        "note": note,
        "dry_run": dry_run,
    }
    if canary_ms is not None:
        request["canary_s"] = to_seconds(canary_ms)
    if aligned != text:  # Errors must have the line numbers of the file.
        check = request | {"text": aligned, "dry_run": True}
        submit(node, "json", admin_endpoints.CONFIG_PUSH, check)
    roll_out(node, output, admin_endpoints.CONFIG_PUSH, request)


def to_seconds(canary_ms: int) -> int:
    """Round the value of `--canary` up to whole seconds."""
    return -(-canary_ms // _MS_PER_S)


def roll_out(
    node: AdminClient, output: str, endpoint: Endpoint[Pushed], request: dict[str, Any]
) -> None:
    """Submit a revision, and print its diff and the progress of its rollout."""
    response = submit(node, output, endpoint, request)
    if response["number"]:
        _follow_rollout(node, output, response["number"])
    elif output in _JSON:
        print_json(output, response)
    elif request["dry_run"]:
        print(*response["replay"], "dry run: nothing was applied", sep="\n")
    else:
        print(f"nothing has changed: revision {request['base']} stays active")


def _skip_node_settings(text: str) -> tuple[str, str]:
    """Return `text` without its node settings, and with blank lines in their place.

    Invalid TOML, or a text with only node settings, stays as it is for the node to reject.
    """
    from neuro.config.shared_sections import digest_settings, extract_shared  # noqa: PLC0415

    try:
        shared, skipped = extract_shared(text)
    except ValueError:
        return text, text
    if skipped and not digest_settings(shared):
        return text, text
    if skipped:
        print_warnings(
            [f"node settings are not part of a revision, and were skipped: {', '.join(skipped)}"]
        )
    return shared, extract_shared(text, keeps_line_numbers=True)[0]


def _confirm_removals(file: Path, old_text: str, new_text: str) -> None:
    """Ask the operator before a push removes sites or the DNS zone; exit unless confirmed."""
    from neuro.config.removals import list_removals  # noqa: PLC0415 (slow to import)

    if not (removals := list_removals(old_text, new_text)):
        return
    more = len(removals) - REMOVALS_SHOWN_MAX
    shown = "; ".join(removals[:REMOVALS_SHOWN_MAX]) + (f"; and {more} more" if more > 0 else "")
    confirm(f"{file} removes: {shown}")


def confirm(text: str) -> None:
    """Show the effect of a revision, and exit unless the operator confirms it."""
    require_confirmation(text, "Push it?", undone="pushed")


@commands.command("get", examples=["ctl config get > site.toml", "ctl config get 16"])
def get(
    *,
    number: Annotated[int, _revision_argument("[N]", "Revision. Default: the active one.")] = 0,
    node: Node,
    output: Output,
) -> None:
    """Print a revision of the cluster configuration."""
    revision = _fetch_revision(node, number)
    if output in _JSON:
        print_json(output, revision)
    else:
        print(revision["text"], end="")


@commands.command("history", examples=["ctl config history"])
def show_history(*, node: Node, output: Output) -> None:
    """List the revisions of the cluster configuration and their states."""
    history = node.get(admin_endpoints.CONFIG_HISTORY)
    if output in _JSON:
        print_json(output, history)
        return
    rows = [
        {
            **row,
            "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(row["at"])),
            "run_by": ",".join(
                str(each["node"]) for each in history["nodes"] if each["revision"] == row["number"]
            ),
        }
        for row in history["revisions"]
    ]
    print_rows(output, ("number", "state", "run_by", "at", "note", "decision"), rows)
    _warn_about_nodes(history)


@commands.command("diff", examples=["ctl config diff", "ctl config diff 16 17"])
def diff(
    *,
    old: Annotated[int, _revision_argument("[OLD]", "Revision. Default: the previous one.")] = 0,
    new: Annotated[int, _revision_argument("[NEW]", "Revision. Default: the active one.")] = 0,
    node: Node,
    output: Output,
) -> None:
    """Show the differences between two revisions."""
    found = node.get(admin_endpoints.CONFIG_DIFF.with_query(old=old, new=new))
    if output in _JSON:
        print_json(output, found)
    else:
        print(
            f"--- revision {found['old']}\n+++ revision {found['new']}", *found["lines"], sep="\n"
        )


@commands.command(
    "rollback", examples=["ctl config rollback", "ctl config rollback 12 --keep-cache"]
)
def roll_back(
    *,
    number: Annotated[int, _revision_argument("[N]", "Revision. Default: the previous one.")] = 0,
    keep_cache: Annotated[
        bool, typer.Option("--keep-cache", help="Do not purge anything.")
    ] = False,
    node: Node,
    output: Output,
) -> None:
    """Abort the rollout in progress, or roll back to an earlier revision.

    A rollback creates a new revision, which has no canary phase. Sites whose caching rules differ
    from those of the active revision are purged.
    """
    stop = 0 if number else node.get(admin_endpoints.CONFIG_HISTORY)["next"]
    request = {"stop": stop} if stop else {"to": number, "keep_cache": keep_cache}
    created = submit(node, output, admin_endpoints.CONFIG_ROLLBACK, request)["number"]
    _follow_rollout(node, output, created, is_stopped=bool(stop))


def _fetch_revision(node: AdminClient, number: int) -> RevisionText:
    return node.get(admin_endpoints.CONFIG_REVISION.with_query(number=number))


def submit(node: AdminClient, output: str, endpoint: Endpoint[Pushed], request: object) -> Pushed:
    """Send a revision or its dry run, and print the diff unless `output` is JSON."""
    patient = dataclasses.replace(node, timeout_ms=max(node.timeout_ms, SUBMIT_TIMEOUT_MS))
    response = patient.post(endpoint, request)
    if response["lines"] and output not in _JSON:
        print(*response["lines"], sep="\n", flush=True)
    return response


def _follow_rollout(
    node: AdminClient, output: str, number: int, *, is_stopped: bool = False
) -> None:
    """Print the progress of a rollout until all nodes run the same revision."""
    is_reported = is_stopped or output in _JSON
    last, deadline_s, reports_due_s = None, 0.0, time.monotonic() + REPORT_WAIT_S
    while True:
        history = node.get(admin_endpoints.CONFIG_HISTORY)
        row = next(each for each in history["revisions"] if each["number"] == number)
        is_over = history["next"] != number
        if not is_reported and (is_over or history["canary_node"]):
            is_reported = True
            for line in history["replay"] if row is history["revisions"][0] else ():
                print(line, flush=True)
            if not is_over:
                canary = history["canary_node"]
                print(f"node {canary} runs it as a canary for {row['canary_s']}s", flush=True)
        done = (each["revision"] == history["stable"] or each["error"] for each in history["nodes"])
        if not is_over or not history["unmanaged_nodes"]:
            reports_due_s = time.monotonic() + REPORT_WAIT_S
        has_reports = not history["unmanaged_nodes"] or time.monotonic() > reports_due_s
        if is_over and (history["next"] or (all(done) and has_reports)):
            _report_result(output, history, row, is_stopped=is_stopped)
            return
        if history != last:
            last, deadline_s = history, time.monotonic() + STALL_S
        if time.monotonic() > deadline_s:
            text = f"the rollout of revision {number} has stalled: the cluster may have no quorum"
            fail(text, "neurocache ctl config history", exit_codes.FAILED)
        time.sleep(POLL_S)


def _report_result(output: str, history: Revisions, row: RevisionRow, *, is_stopped: bool) -> None:
    number, is_accepted = row["number"], row["state"] != "aborted"
    if output in _JSON:
        print_json(output, history)
    elif is_accepted:
        if row["decision"]:
            print(row["decision"])
        count = sum(node["revision"] >= number for node in history["nodes"])
        total = sum(len(history[key]) for key in ("nodes", "unmanaged_nodes", "down_nodes"))
        print(f"revision {number} is active on {count} of {format_count(total, 'node')}")
    elif is_stopped:
        print(f"revision {number} was stopped; revision {history['stable']} stays active")
    else:
        print_error(f"revision {number} was aborted; revision {history['stable']} stays active")
        print_detail(row["decision"])
        if "requests failed" in row["decision"]:
            print_detail("if the revision is meant to reject them, push with `--canary 0s`")
    _warn_about_nodes(history)
    if not (is_accepted or is_stopped):
        raise typer.Exit(exit_codes.FAILED)


def _warn_about_nodes(history: Revisions) -> None:
    print_warnings(
        f"node {node} is down: it applies the active revision when it returns"
        for node in history.get("down_nodes", ())
    )
    print_warnings(
        f"node {node['node']} is behind: {node['error']}"
        for node in history["nodes"]
        if node["error"]
    )
    print_warnings(
        f"node {node} has not reported its revision yet" for node in history["unmanaged_nodes"]
    )
