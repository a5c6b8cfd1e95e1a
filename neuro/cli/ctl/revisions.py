"""`neurocache ctl config push | get | history | diff | rollback`: one configuration for all nodes.

Owns their words and output. Any node of the group may be asked. The group carries a push through
by itself: whoever stops watching changes nothing.
"""

from __future__ import annotations

import argparse
import base64
import json
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.ctl.asking import add_looking_options, ask_node, look_at_node
from neuro.cli.ctl.words import duration_ms, whole_number
from neuro.cli.messages import print_detail, print_error
from neuro.cli.rows import print_rows
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cli.ctl.words import Verbs

PATH: Final = "/api/v1/config/"
POLL_S: Final = 0.1
ORDER_MS: Final = 60_000
"""The node checks a text before it answers, and thousands of new sites take seconds."""
SILENCE_S: Final = 90.0
"""Longer than the group waits for anybody: it has no majority."""
_MS_PER_S: Final = 1_000


def add_verbs(config: Verbs) -> None:
    """Adds them to the group `config`."""

    def add(
        name: str, run: Callable[[argparse.Namespace], int], text: str, epilog: str = ""
    ) -> argparse.ArgumentParser:
        verb = config.add(name, run, text, is_local=True, epilog=epilog)
        add_looking_options(verb)
        return verb

    push = add(
        "push",
        run_push,
        "put a file with sites, https, origin, cache and policy in force on all nodes",
        "Every node checks it, the busiest one tastes it, then all take it. Where that node does\n"
        "worse than the others, it goes back by itself, and the exit code is 1.",
    )
    push.add_argument("file", type=Path, help="the files that it names are taken along")
    push.add_argument("--dry-run", action="store_true", help="only say what would change")
    push.add_argument("--note", default="", metavar="TEXT", help="for the history")
    push.add_argument(
        "--taste",
        metavar="DURATION",
        type=duration_ms,
        help="duration of the canary phase; 0s skips it and the connection check of new origins "
        "(default: 30s)",
    )
    push.add_argument(
        "--base", metavar="N", type=whole_number, help="refuse unless revision N is still in force"
    )
    get = add("get", run_get, "print a revision of the configuration for all nodes")
    get.add_argument("number", nargs="?", type=whole_number, help="(default: the one in force)")
    add("history", run_history, "list the revisions, and what became of each")
    diff = add("diff", run_diff, "show how two revisions differ")
    diff.add_argument("old", nargs="?", type=whole_number, help="(default: the one before)")
    diff.add_argument("new", nargs="?", type=whole_number, help="(default: the one in force)")
    back = add(
        "rollback",
        run_rollback,
        "stop the revision that is on its way, or go back to an earlier one",
        "Going back makes a new revision, which is not tasted. Sites that stored otherwise under\n"
        "the one in force are purged.",
    )
    back.add_argument("number", nargs="?", type=whole_number, help="(default: the one before)")
    back.add_argument("--keep-cache", action="store_true", help="purge nothing")


def run_push(options: argparse.Namespace) -> int:
    """`config push FILE`; exit code 2 for faults in it, 1 where the group does not take it."""
    from neuro.config.revision import gather_files, read_text  # noqa: PLC0415 (loads the schema)

    base = _look(options, "history")["stable"] if options.base is None else options.base
    try:
        revision = gather_files(read_text(options.file), options.file.parent)
    except ConfigError as error:
        print_error(f"{options.file}: {error.message}")
        return exit_codes.USAGE
    order = {
        "text": revision.text,
        "name": str(options.file),
        "files": {name: base64.b64encode(data).decode() for name, data in revision.files.items()},
        "base": base,
        "note": options.note,
        "dry_run": options.dry_run,
    }
    if options.taste is not None:
        order["canary_s"] = -(-options.taste // _MS_PER_S)
    answer = _order(options, "push", order)
    if answer["number"]:
        return _follow(options, answer["number"])
    if _is_for_programs(options):
        _print_document(options, answer)
    elif options.dry_run:
        print(*answer["replay"], "dry run: nothing was put in force", sep="\n")
    else:
        print(f"nothing has changed: revision {base} stays in force")
    return exit_codes.OK


def run_rollback(options: argparse.Namespace) -> int:
    """`config rollback [N]`."""
    order = {"to": options.number or 0, "keep_cache": options.keep_cache}
    stop = 0 if options.number else _look(options, "history")["next"]
    number = _order(options, "rollback", {"stop": stop} if stop else order)["number"]
    return _follow(options, number, is_stopped=bool(stop))


def run_get(options: argparse.Namespace) -> int:
    """`config get [N]`."""
    answer = _look(options, f"revision?number={options.number or 0}")
    if _is_for_programs(options):
        _print_document(options, answer)
    else:
        print(answer["text"], end="")
    return exit_codes.OK


def run_diff(options: argparse.Namespace) -> int:
    """`config diff [OLD [NEW]]`."""
    answer = _look(options, f"diff?old={options.old or 0}&new={options.new or 0}")
    if _is_for_programs(options):
        _print_document(options, answer)
    else:
        heads = (f"--- revision {answer['old']}", f"+++ revision {answer['new']}")
        print(*heads, *answer["lines"], sep="\n")
    return exit_codes.OK


def run_history(options: argparse.Namespace) -> int:
    """`config history`."""
    history = _look(options, "history")
    if _is_for_programs(options):
        _print_document(options, history)
        return exit_codes.OK
    rows = [
        {
            **row,
            "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(row["at"])),
            "run_by": ",".join(
                str(node["node"]) for node in history["nodes"] if node["revision"] == row["number"]
            ),
        }
        for row in history["revisions"]
    ]
    print_rows(options.output, ("number", "state", "run_by", "at", "note", "decision"), rows)
    _warn_of_nodes(history)
    return exit_codes.OK


def _follow(options: argparse.Namespace, number: int, *, is_stopped: bool = False) -> int:
    """Tells of each step until all nodes run one revision."""
    is_told = is_stopped or _is_for_programs(options)
    last, deadline_s = None, 0.0
    while True:
        history = _look(options, "history")
        row = next(each for each in history["revisions"] if each["number"] == number)
        is_over = history["next"] != number
        if not is_told and (is_over or history["canary_node"]):
            is_told = True
            for line in history["replay"] if row is history["revisions"][0] else ():
                print(line, flush=True)
            if not is_over:
                print(f"node {history['canary_node']} tastes it for {row['canary_s']}s", flush=True)
        have_it = (
            node["revision"] == history["stable"] or node["error"] for node in history["nodes"]
        )
        if is_over and (history["next"] or all(have_it)):
            return _tell_end(options, history, row, is_stopped=is_stopped)
        if history != last:
            last, deadline_s = history, time.monotonic() + SILENCE_S
        if time.monotonic() > deadline_s:
            text = f"revision {number} does not move on: the group may have no majority"
            print_error(text, "neurocache ctl config history")
            return exit_codes.FAILED
        time.sleep(POLL_S)


def _tell_end(
    options: argparse.Namespace, history: dict[str, Any], row: dict[str, Any], *, is_stopped: bool
) -> int:
    number, is_taken = row["number"], row["state"] != "aborted"
    if _is_for_programs(options):
        _print_document(options, history)
    elif is_taken:
        if row["decision"]:
            print(row["decision"])
        count = sum(node["revision"] >= number for node in history["nodes"])
        print(f"revision {number} is in force on {count} of {len(history['nodes'])} nodes")
    elif is_stopped:
        print(f"revision {number} was stopped, {history['stable']} stays in force")
    else:
        print_error(f"revision {number} was given up, {history['stable']} stays in force")
        print_detail(row["decision"])
        if "requests failed" in row["decision"]:
            print_detail("if they are meant to be refused, push with `--taste 0s`")
    _warn_of_nodes(history)
    return exit_codes.OK if is_taken or is_stopped else exit_codes.FAILED


def _warn_of_nodes(history: dict[str, Any]) -> None:
    for node in history["nodes"]:
        if node["error"]:
            print(f"warning: node {node['node']} is behind: {node['error']}", file=sys.stderr)
    for node in history["unmanaged_nodes"]:
        text = "takes no revisions: start it with this version and `--shared-config`"
        print(f"warning: node {node} {text}", file=sys.stderr)


def _order(options: argparse.Namespace, name: str, order: object) -> dict[str, Any]:
    patient = argparse.Namespace(**vars(options) | {"timeout": max(options.timeout, ORDER_MS)})
    answer = ask_node(patient, PATH + name, order)
    if answer["lines"] and not _is_for_programs(options):
        print(*answer["lines"], sep="\n", flush=True)
    return answer


def _look(options: argparse.Namespace, name: str) -> dict[str, Any]:
    return look_at_node(options, PATH + name)


def _is_for_programs(options: argparse.Namespace) -> bool:
    return options.output in ("json", "jsonl")


def _print_document(options: argparse.Namespace, document: object) -> None:
    print(json.dumps(document, indent=2 if options.output == "json" else None))
