"""`neurocache ctl policy`: what a node decides for itself, why, and how to overrule or teach it.

Owns its words and the text for people; every figure is the node's, or of the process that trains.
"""

from __future__ import annotations

import json
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.admin_client import ask, fetch
from neuro.cli.ctl.asking import add_looking_options, ask_node
from neuro.cli.ctl.training import add_nice_option, print_failure, run_training
from neuro.cli.ctl.words import whole_number
from neuro.cli.messages import print_detail
from neuro.cli.own_token import read_token
from neuro.errors import AdminError, UnitError
from neuro.units import format_size_rounded, parse_size_bytes

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterator

    from neuro.cli.ctl.words import Verbs

PATH: Final = "/api/v1/policy"
_OK: Final = 200
_SHOWN_MAX: Final = 10
_STATES: Final = {
    "waiting": "waits for its turn",
    "trial": "is tried in turns with the rule",
    "active": "is in force",
    "failed": "has failed, and is not asked any more",
}
_TRAINING_STEPS: Final = {"read": "1/2 reading", "learn": "2/2 learning"}
_TRAIN_EPILOG: Final = (
    "Logs of nginx, Apache, Caddy and NeuroCache, also compressed; without any: from what\n"
    "the nodes have seen, see `neurocache ctl patterns`. Takes some minutes.\n"
    "The node keeps the result where it is no worse, and tries it in turns with the rule.\n"
    "Needs torch: docs/guides/prefetch/training-models.md says how to install it."
)
_SET_EPILOG: Final = (
    "Your word counts until `reset` or a restart, and nothing that the node learns changes it.\n"
    "What shall outlive a restart belongs into the configuration."
)


def add_verbs(verbs: Verbs) -> None:
    """Adds the verbs to the command line."""
    policy = verbs.add_group("policy", "what the node decides for itself, and why")
    status = policy.add(
        "status",
        run_status,
        "what matters to you, how things stand, who has set what, and the latest decisions",
        is_local=True,
        epilog="docs/guides/prefetch/tuning.md explains the knobs.",
    )
    setting = policy.add(
        "set", run_set, "set a knob of a running node", is_local=True, epilog=_SET_EPILOG
    )
    setting.add_argument("knob", metavar="KNOB", help="a name that `policy status` shows")
    setting.add_argument("value", metavar="VALUE", help="a number, or `off`")
    reset = policy.add("reset", run_reset, "leave a knob to the node again", is_local=True)
    reset.add_argument("knob", metavar="KNOB", help="a name that `policy status` shows")
    train = policy.add(
        "train",
        run_train,
        "let the trained adviser learn on from the traffic of your site",
        is_local=True,
        epilog=_TRAIN_EPILOG,
    )
    train.add_argument("logs", nargs="*", type=Path, metavar="ACCESS_LOG")
    train.add_argument("--seed", type=whole_number, default=0, help="of everything that is drawn")
    add_nice_option(train)
    train.add_argument(
        "--file",
        type=Path,
        metavar="FILE",
        help="go on from the adviser in it, if it is there, write the result to it, and give it to "
        "no node: for `policy.weights_file`",
    )
    for verb in (status, setting, reset, train):
        add_looking_options(verb)


def run_status(options: argparse.Namespace) -> int:
    """Everything; `-o json` gives the whole document."""
    status, body = fetch(options.admin, PATH, timeout_ms=options.timeout)
    try:
        state = json.loads(body) if status == _OK else None
    except ValueError:
        state = None
    if not isinstance(state, dict) or "knobs" not in state:
        raise AdminError(f"`{options.admin}` has no policy: is it an older node?", url=PATH)
    if options.output in ("json", "jsonl"):
        print(json.dumps(state, indent=2 if options.output == "json" else None))
    else:
        print("\n".join(describe(state)))
    return exit_codes.OK


def run_set(options: argparse.Namespace) -> int:
    """Sets one knob; exit code 2 where the node does not take the value."""
    return _change(options, {"set": {options.knob: _read_value(options.value)}})


def run_reset(options: argparse.Namespace) -> int:
    """Takes back what `set` has set."""
    return _change(options, {"reset": [options.knob]})


def run_train(options: argparse.Namespace) -> int:
    """`policy train [ACCESS_LOG...]`; exit code 1 when it came to no result."""
    with tempfile.TemporaryDirectory(prefix="neurocache-adviser-") as folder:
        start = options.file or Path(folder) / "start.json"
        if options.file is None:
            start.write_text(json.dumps(_ask_adviser(options, None)), encoding="ascii")
        else:  # a directory that takes no file says so now, not after the training
            trial = options.file.parent / f"{options.file.name}.new"
            trial.touch()
            trial.unlink()
        words = ["--seed", str(options.seed)]
        if start.exists():
            words += ["--start", str(start)]
        last = run_training("policy", words, _TRAINING_STEPS, options)
    if "file" not in last:
        return print_failure(last)
    report = last["report"]
    if report["is_kept"]:
        _keep_adviser(options, last["file"].encode("ascii"))
    if options.output in ("json", "jsonl"):
        print(json.dumps(report))
    else:
        print("\n".join(_describe_training(report, options.file)))
    return exit_codes.OK


def _keep_adviser(options: argparse.Namespace, data: bytes) -> None:
    if options.file is None:
        _give_adviser(options, data)
        return
    from neuro.store.files import replace_file  # noqa: PLC0415 (for this one only)

    replace_file(options.file, data)


def _give_adviser(options: argparse.Namespace, data: bytes) -> None:
    """To the node. If that has gone meanwhile, or its disk is full, the work is not lost."""
    try:
        _ask_adviser(options, data)
    except AdminError:
        prefix = "neurocache-adviser-"
        with tempfile.NamedTemporaryFile(prefix=prefix, suffix=".json", delete=False) as file:
            file.write(data)
        print_detail(f"what was learned is in `{file.name}`, for `policy.weights_file`")
        raise


def _ask_adviser(options: argparse.Namespace, body: bytes | None) -> dict[str, Any]:
    """The node's, or that it takes another."""
    token = read_token(options.token_file)
    return ask(options.admin, f"{PATH}/weights", timeout_ms=options.timeout, body=body, token=token)


def _describe_training(report: dict[str, Any], file: Path | None) -> Iterator[str]:
    yield f"learned     from {report['learned']:,} requests"
    yield f"judged      by the {report['judged']:,} after them"
    yield "cost saved  beyond the rule, in per cent of that with everything off"
    yield f"  before    {report['gain_before']:+.3f}"
    yield f"  after     {report['gain_after']:+.3f}"
    if not report["is_kept"]:
        yield "verdict     worse than before: nothing was changed"
    elif file is None:
        yield "verdict     no worse: it is tried from now on, see `neurocache ctl policy status`"
    else:
        yield f"verdict     no worse: written to {file}"


def _read_value(text: str) -> float | str:
    """A number, also as a size; what is neither, the node refuses with what it takes."""
    with suppress(ValueError):
        number = float(text)
        return int(number) if number.is_integer() else number
    with suppress(UnitError):
        return parse_size_bytes(text)
    return text


def _change(options: argparse.Namespace, document: dict[str, Any]) -> int:
    state = ask_node(options, PATH, document)
    print(next(_describe_knob(knob) for knob in state["knobs"] if knob["name"] == options.knob))
    return exit_codes.OK


def describe(state: dict[str, Any]) -> Iterator[str]:
    """The state as lines for people."""
    price = state["cost"]
    yield f"what matters: {state['goal']}"
    yield f"origin work: {state['origin_cost']} (price {price['operator']:g}, now {price['now']:g})"
    yield f"in force: {state['active']}"
    if "stale" in state:
        yield from _describe_stale(state["stale"])
    yield "knobs"
    for knob in state["knobs"]:
        yield f"  {_describe_knob(knob)}"
    account = state["reward"]
    yield f"own fetches in {account['requests']} requests of visitors"
    yield f"  spared a wait: {account['saved']}, were in vain: {account['unused']}"
    yield f"  earned: {account['total']:g} waits, {account['total_ms'] / 1_000:.1f} s"
    for adviser in state["learned_policies"]:
        yield _describe_adviser(adviser)
    if "learning" in state:
        yield _describe_learning(state["learning"])
    yield "latest decisions"
    for one in state["decisions"][:_SHOWN_MAX]:
        change = f"{_show(one['from'])} -> {_show(one['to'])}"
        yield f"  {one['at']} {one['knob']}: {change}, by the {one['by']}: {one['reason']}"
    if not state["decisions"]:
        yield "  none so far"


def _describe_stale(stale: dict[str, Any]) -> Iterator[str]:
    """What each budget has brought, and the lines that set one where it would."""
    yield "outdated answers"
    for row in stale["budgets"]:
        name = f"site {row['site']}" + (f", stale[{row['rule']}]" if row["rule"] else "")
        requests = row["requests"]
        if row["is_active"]:
            yield (
                f"  {name}: {row['served_stale']:,} of {requests:,} requests did not wait, "
                f"{row['outdated']:,} got an outdated answer; 1 in {row['one_in']:,} may"
            )
        elif more := _count_more(row):
            yield (
                f"  {name}: with 1 outdated answer in {row['one_in']:,}, {more} more of 100 "
                f"requests would not wait ({row['served_stale']:,} of {requests:,} so far)"
            )
    if any(_count_more(row) for row in stale["budgets"] if not row["is_active"]):
        yield "  to allow that, write into the configuration, and `neurocache ctl config reload`:"
        yield "    [policy]"
        yield f'    outdated_max = "1/{stale["projected_one_in"]}"'
    elif not any(row["is_active"] for row in stale["budgets"]):
        requests = stale["projected"]["requests"]
        yield f"  none are allowed; of {requests:,} requests so far hardly any would have gained"


def _count_more(row: dict[str, Any]) -> int:
    return min(100, round(100 * int(row["served_stale"]) / max(1, int(row["requests"]))))


def _describe_knob(knob: dict[str, Any]) -> str:
    number, unit = knob["value"], knob["unit"]
    if number is not None and unit.startswith("B"):
        value = format_size_rounded(number) + unit[1:]
    else:
        value = f"{_show(number)} {unit if number is not None else ''}".rstrip()
    return f"{knob['name']}: {value}, by the {knob['set_by']}: {knob['reason']}"


def _describe_adviser(adviser: dict[str, Any]) -> str:
    known = f"{adviser['windows']} of {adviser['windows_needed']} windows"
    text = f"adviser {adviser['name']}: {_STATES[adviser['state']]}, {known}"
    if not adviser["differs"]:
        return f"{text}; would have changed nothing"
    if adviser["lower"] is None:
        return text
    bounds = f"{adviser['lower']:+.4f} to {adviser['upper']:+.4f}"
    return f"{text}; earns {bounds} waits a request more than the rule"


def _describe_learning(learning: dict[str, Any]) -> str:
    if not learning["is_on"]:
        return "PPO does not learn on: that takes an `outdated_max`, and `policy.online_learning`"
    text = (
        f"PPO learns on: {learning['updates']:,} updates, "
        f"{learning['steps']} of {learning['steps_needed']} windows of practice for the next"
    )
    return f"{text}; the last one has failed, see the log" if learning["is_failing"] else text


def _show(value: float | None) -> str:
    return "off" if value is None else f"{value:.12g}"
