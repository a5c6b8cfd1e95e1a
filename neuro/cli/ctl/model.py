"""`neurocache ctl model`: trains a GPT-2 on old access logs, and says which model a group uses.

Owns words and output. Training runs in a process of its own (neuro.train.gpt.job), for it needs
torch and takes minutes; everything else is asked of a node, which speaks for its group.
"""

from __future__ import annotations

import argparse
import json
import os
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.admin_client import ask, fetch
from neuro.cli.ctl import predict
from neuro.cli.ctl.asking import add_looking_options, ask_node
from neuro.cli.ctl.training import add_nice_option, print_failure, run_training
from neuro.cli.ctl.words import whole_number
from neuro.cli.messages import print_detail, print_error
from neuro.cli.own_token import read_token
from neuro.cli.rows import print_one, print_rows
from neuro.errors import AdminError
from neuro.units import format_size_rounded

if TYPE_CHECKING:
    from neuro.cli.ctl.words import Verbs

PATH: Final = "/api/v1/models"
_COLUMNS: Final = ("model", "active", "made", "size", "urls", "node", "with_model", "nodes")
_STEPS: Final = {"read": "1/3 reading", "learn": "2/3 learning", "compete": "3/3 competing"}
_OK: Final = 200
_SHORT: Final = 12
"""Letters of a name that are shown; more than enough to tell models apart."""


def add_verbs(verbs: Verbs) -> None:
    """Adds the verbs to the command line."""
    model = verbs.add_group("model", "a network that predicts requests, trained on access logs")
    train = model.add(
        "train",
        run_train,
        "learn from access logs; the group uses the model if a node predicts better with it",
        epilog="Logs of nginx, Apache, Caddy and NeuroCache, also compressed; without any: from "
        "what\nthe nodes have seen, see `neurocache ctl patterns`. Takes minutes.\n"
        "Needs torch: docs/guides/prefetch/training-models.md says how to install it.",
        is_local=True,
    )
    train.add_argument("logs", nargs="*", type=Path, metavar="ACCESS_LOG")
    train.add_argument("--epochs", type=int, default=0, help="how often to go through them (8)")
    train.add_argument("--seed", type=whole_number, default=0, help="of everything that is drawn")
    add_nice_option(train)
    train.add_argument(
        "--models",
        type=Path,
        metavar="DIR",
        help="only write the model there, and give it to no node",
    )
    add = model.add(
        "add", run_add, "give a group a model that was trained elsewhere", is_local=True
    )
    add.add_argument("file", type=Path, metavar="FILE", help="what `train --models DIR` wrote")
    add.add_argument("--activate", action="store_true", help="put it in use at once")
    listed = model.add("list", run_list, "all models of the group, the latest first", is_local=True)
    show = model.add("show", run_show, "where a model comes from, and its worth", is_local=True)
    show.add_argument("model", nargs="?", default="", help="its name's start; else the active")
    activate = model.add("activate", run_activate, "put a model in use, or `none`", is_local=True)
    activate.add_argument("model", help="its name's start, or `none`")
    back = model.add("rollback", run_rollback, "back to what was in use before", is_local=True)
    predict.add_forget(model)
    for verb in (train, add, listed, show, activate, back):
        add_looking_options(verb)


def run_train(options: argparse.Namespace) -> int:
    """`model train [ACCESS_LOG...]`; exit code 1 when no model came out."""
    directory = options.models or _find_directory()
    words = ["--models", str(directory)]
    words += ["--epochs", str(options.epochs), "--seed", str(options.seed)]
    last = run_training("gpt", words, _STEPS, options)
    if "name" not in last:
        return print_failure(last)
    name, report = last["name"], last["report"]
    file = directory / f"{name}.onnx"
    is_given = not options.models and _give_trained(options, file, is_for_use=report["is_won"])
    if options.output in ("json", "jsonl"):
        is_active = is_given and report["is_won"]
        print(json.dumps({"model": name, "file": str(file), "active": is_active, **report}))
    else:
        _print_report({"model": name[:_SHORT], "report": report})
        print(f"file        {file}")
    return exit_codes.OK


def run_add(options: argparse.Namespace) -> int:
    """`model add FILE`."""
    try:
        data = options.file.read_bytes()
    except OSError as error:
        print_error(f"`{options.file}` can not be read: {error.strerror}")
        return exit_codes.FAILED
    row = _make_row(_send(options, f"?activate={int(options.activate)}", data))
    print_one(options.output, _COLUMNS, row)
    return exit_codes.OK


def run_list(options: argparse.Namespace) -> int:
    """`model list`."""
    status, body = fetch(options.admin, PATH, timeout_ms=options.timeout)
    answer = json.loads(body) if status == _OK else {}
    if "models" not in answer:
        raise AdminError(f"`{options.admin}` knows no models: does it predict?", url=PATH)
    print_rows(options.output, _COLUMNS, map(_make_row, answer["models"]))
    if answer["error"]:
        print_detail(f"this node goes on without the model in use: {answer['error']}")
    return exit_codes.OK


def run_show(options: argparse.Namespace) -> int:
    """`model show [MODEL]`."""
    answer = _ask(options, "/show", {"model": options.model})
    if options.output in ("json", "jsonl"):
        print(json.dumps(answer))
    else:
        _print_report(answer)
        print(f"nodes       {', '.join(answer['nodes'])}")
    return exit_codes.OK


def run_activate(options: argparse.Namespace) -> int:
    """`model activate MODEL`."""
    start = "" if options.model == "none" else options.model
    return _print_active(options, _ask(options, "/activate", {"model": start}))


def run_rollback(options: argparse.Namespace) -> int:
    """`model rollback`."""
    return _print_active(options, _ask(options, "/rollback", {}))


def _give_trained(options: argparse.Namespace, file: Path, *, is_for_use: bool) -> bool:
    """Gives the group what was just trained; it is worth minutes, and lost by no failure."""
    try:
        _send(options, f"?activate={int(is_for_use)}", file.read_bytes())
    except AdminError as error:
        print_detail(f"no node has the model yet: {error.message}")
        print_detail(f"`neurocache ctl model add {file}` gives it to one")
        return False
    return True


def _find_directory() -> Path:
    from neuro.config.sections.node import find_data_home  # noqa: PLC0415 (loads the schema of options)

    return find_data_home(os.environ) / "models"


def _ask(options: argparse.Namespace, path: str, question: dict[str, str]) -> dict[str, Any]:
    return ask_node(options, PATH + path, question)


def _send(options: argparse.Namespace, path: str, body: bytes) -> dict[str, Any]:
    token = read_token(options.token_file)
    return ask(options.admin, PATH + path, timeout_ms=options.timeout, body=body, token=token)


def _print_active(options: argparse.Namespace, answer: dict[str, Any]) -> int:
    print_one(options.output, ("active",), {"active": answer["active"] or "none"})
    return exit_codes.OK


def _make_row(model: dict[str, Any]) -> dict[str, Any]:
    return {
        "model": model["model"],
        "active": model["active"],
        "made": datetime.fromtimestamp(model["made_s"], UTC).isoformat(timespec="seconds"),
        "size": format_size_rounded(model["size_bytes"]),
        "urls": model["url_count"],
        "node": _show_score(model["scores"].get("node")),
        "with_model": _show_score(model["scores"].get("both")),
        "nodes": ",".join(model["nodes"]),
    }


def _show_score(score: dict[str, float] | None) -> str:
    """Hits at the first guess and among ten, in percent."""
    if not score:
        return "-"
    return f"{100 * score['hit_at_1']:.1f}/{100 * score['hit_at_10']:.1f}%"


def _print_report(model: dict[str, Any]) -> None:
    """What was learned from, and how it did, in sentences."""
    report = model["report"]
    print(f"model       {model['model']}, {report.get('made', '')}")
    print(f"learned     {report['requests']:,} requests in {report['visits']:,} visits")
    print(f"judged      {report['judged']:,} requests after those it learned from")
    print("next URL    first guess / among ten")
    for who, score in report["scores"].items():
        print(f"  {who:9} {_show_score(score)}")
    if hits := report.get("hits"):
        print(f"no wait     {hits['node']:.1%} without it, {hits['both']:.1%} with it, same budget")
        print(f"  gain      {100 * hits['lower']:+.1f} to {100 * hits['upper']:+.1f} points")
    if report["is_won"]:
        print("verdict     fewer visitors wait with it")
    else:
        print("verdict     no fewer wait with it on this site, but by chance: leave it out")
