"""`neurocache ctl policy`: inspect a node's tuning policy, override its knobs, and fine-tune it."""

import json
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from neuro.cli.admin_client import AdminClient, Document
from neuro.cli.ctl.explain import uses_cluster_config
from neuro.cli.ctl.options import Node, Output
from neuro.cli.ctl.training_subprocess import (
    NICE_DEFAULT,
    LogsArgument,
    NiceOption,
    SeedOption,
    fail_training,
    run_training,
)
from neuro.cli.error_output import print_detail
from neuro.cli.output_formats import print_json
from neuro.cli.typer_extensions import App
from neuro.errors import AdminError, UnitError
from neuro.units import format_size_rounded, parse_size_bytes

PATH: Final = "/api/v1/policy"
_WEIGHTS_PATH: Final = f"{PATH}/weights"
_TEMPORARY_PREFIX: Final = "neurocache-weights-"
_SHOWN_MAX: Final = 10
_STATES: Final = {
    "waiting": "waiting for a switchback test",
    "trial": "in a switchback test against the baseline",
    "active": "active",
    "failed": "disabled after a failure",
}
_TRAINING_STEPS: Final = {"read": "1/2 reading", "learn": "2/2 training"}
_Knob = Annotated[str, typer.Argument(metavar="KNOB", help="Knob name, as in `ctl policy status`.")]

app = App()
policy = app.group("policy", "Inspect, override and train the policy that tunes a node.")


@policy.command("status", examples=["ctl policy status", "ctl policy status -o json"])
def show_status(*, node: Node, output: Output) -> None:
    """Show the goal, the active policy, each knob with its source, and recent decisions.

    See docs/guides/prefetch/tuning.md for the knobs.
    """
    status, body = node.fetch(PATH)
    try:
        state = json.loads(body, object_hook=Document) if status == HTTPStatus.OK else None
    except ValueError:
        state = None
    if not isinstance(state, dict) or "knobs" not in state:
        message = f"`{node.address}` returned no policy status (HTTP {status})"
        raise AdminError(f"{message}; it may run an older version", url=PATH)
    if output in ("json", "jsonl"):
        print_json(output, state)
    else:
        print("\n".join(describe(state, has_cluster_config=uses_cluster_config(node))))


@policy.command(
    "set",
    examples=["ctl policy set refresh_threshold 2.5", "ctl policy set prefetch_threshold off"],
)
def set_knob(
    *,
    knob: _Knob,
    value: Annotated[str, typer.Argument(metavar="VALUE", help="A number, a size, or `off`.")],
    node: Node,
    output: Output,
) -> None:
    """Override a knob on a running node.

    The value takes precedence over the policy until `ctl policy reset` or a restart. To keep it
    across restarts, set it in the configuration.
    """
    _print_knob(output, node.post(PATH, {"set": {knob: _parse_value(value)}}), knob)


@policy.command("reset", examples=["ctl policy reset refresh_threshold"])
def reset_knob(*, knob: _Knob, node: Node, output: Output) -> None:
    """Remove an override, so that the policy controls the knob again."""
    _print_knob(output, node.post(PATH, {"reset": [knob]}), knob)


@policy.command(
    "train", examples=["ctl policy train /var/log/nginx/access.log*", "ctl policy train"]
)
def train(
    *,
    logs: LogsArgument = None,
    seed: SeedOption = 0,
    nice: NiceOption = NICE_DEFAULT,
    file: Annotated[
        Path | None,
        typer.Option(
            "--file",
            metavar="FILE",
            help="Start from the weights in this file if it exists, and write the result to it "
            "instead of uploading it. Use the file as `policy.weights_file`.",
        ),
    ] = None,
    node: Node,
    output: Output,
) -> None:
    """Fine-tune the learned policy on your site's traffic.

    If the result is no worse than before, the node stores it and compares it with the baseline
    policy in a switchback test. Takes several minutes and requires PyTorch; see
    docs/guides/prefetch/training-models.md. Exits with 1 if training fails.
    """
    with tempfile.TemporaryDirectory(prefix=_TEMPORARY_PREFIX) as directory:
        start = file or Path(directory) / "start.json"
        if file is None:
            start.write_text(json.dumps(node.get(_WEIGHTS_PATH)), encoding="ascii")
        else:  # Detect an unwritable directory before training, not after it.
            probe = file.parent / f"{file.name}.new"
            probe.touch()
            probe.unlink()
        args = ["--seed", str(seed)]
        if start.exists():
            args += ["--start", str(start)]
        last = run_training("policy", args, _TRAINING_STEPS, logs=logs, nice=nice, node=node)
    if "file" not in last:
        fail_training(last)
    report = last["report"]
    if report["is_kept"]:
        _save_weights(node, file, last["file"].encode("ascii"))
    if output in ("json", "jsonl"):
        print(json.dumps(report))
    else:
        print("\n".join(_describe_training(report, file)))


def _save_weights(node: AdminClient, file: Path | None, data: bytes) -> None:
    """Write weights to `file`, or upload them. If the upload fails, keep a temporary copy."""
    if file is not None:
        from neuro.storage.atomic_files import replace_file  # noqa: PLC0415 (rarely needed)

        replace_file(file, data)
        return
    try:
        node.request(_WEIGHTS_PATH, data)
    except AdminError:
        with tempfile.NamedTemporaryFile(
            prefix=_TEMPORARY_PREFIX, suffix=".json", delete=False
        ) as copy:
            copy.write(data)
        print_detail(f"saved the weights to `{copy.name}`; use it as `policy.weights_file`")
        raise


def _describe_training(report: dict[str, Any], file: Path | None) -> Iterator[str]:
    yield f"trained on  {report['learned']:,} requests"
    yield f"evaluated   on {report['judged']:,} later, held-out requests"
    yield "cost saved  compared with the baseline policy, in % of the cost with everything disabled"
    yield f"  before    {report['gain_before']:+.3f}"
    yield f"  after     {report['gain_after']:+.3f}"
    if not report["is_kept"]:
        yield "result      worse than before; nothing was changed"
    elif file is None:
        yield "result      no worse; uploaded for testing, see `neurocache ctl policy status`"
    else:
        yield f"result      no worse; written to {file}"


def _parse_value(text: str) -> float | str:
    """Parse a number or a size. Other text is passed on for the node to validate."""
    with suppress(ValueError):
        number = float(text)
        return int(number) if number.is_integer() else number
    with suppress(UnitError):
        return parse_size_bytes(text)
    return text


def _print_knob(output: str, state: dict[str, Any], name: str) -> None:
    from neuro.tuning.core.knobs import KNOB_ALIASES  # noqa: PLC0415 (keeps `ctl --help` fast)

    name = KNOB_ALIASES.get(name, name)
    knob = next(knob for knob in state["knobs"] if knob["name"] == name)
    if output in ("json", "jsonl"):
        print_json(output, knob)
    else:
        print(_describe_knob(knob))


def describe(state: dict[str, Any], *, has_cluster_config: bool = False) -> Iterator[str]:
    """Format the policy status as lines of text."""
    cost = state["cost"]
    yield f"goal: {state['goal']}"
    values = f"configured {cost['operator']:g}, current {cost['now']:g}"
    yield f"origin cost: {state['origin_cost']} ({values})"
    yield f"active policy: {state['active']}"
    if "stale" in state:
        command = "config push FILE" if has_cluster_config else "config reload"
        yield from _describe_stale(state["stale"], command)
    yield "knobs"
    for knob in state["knobs"]:
        yield f"  {_describe_knob(knob)}"
    reward = state["reward"]
    yield f"prefetch results over {reward['requests']} client requests"
    yield f"  misses avoided: {reward['saved']}, wasted prefetches: {reward['unused']}"
    yield f"  net reward: {reward['total']:g} misses, {reward['total_ms'] / 1_000:.1f} s"
    for learned in state["learned_policies"]:
        yield _describe_learned_policy(learned)
    if "learning" in state:
        yield _describe_learning(state["learning"])
    yield "recent decisions"
    for each in state["decisions"][:_SHOWN_MAX]:
        change = f"{_format_number(each['from'])} -> {_format_number(each['to'])}"
        yield f"  {each['at']} {each['knob']}: {change}, set by {each['by']}: {each['reason']}"
    if not state["decisions"]:
        yield "  none"


def _describe_stale(stale: dict[str, Any], command: str) -> Iterator[str]:
    """Describe the effect of each staleness budget, or its projected effect if it is disabled."""
    yield "staleness budget"
    for row in stale["budgets"]:
        name = f"site {row['site']}" + (f", stale[{row['rule']}]" if row["rule"] else "")
        counts = f"{row['served_stale']:,} of {row['requests']:,} requests"
        budget = f"1/{row['one_in']}"
        if row["is_active"]:
            yield f"  {name}: {counts} served stale, {row['outdated']:,} outdated (budget {budget})"
        elif percent := _compute_stale_percent(row):
            yield (
                f"  {name}: with a budget of {budget}, another {percent}% of requests would not "
                f"wait for the origin ({counts} so far)"
            )
    if any(_compute_stale_percent(row) for row in stale["budgets"] if not row["is_active"]):
        yield f"  to enable it, add this to the configuration and run `neurocache ctl {command}`:"
        yield "    [policy]"
        yield f'    outdated_max = "1/{stale["projected_one_in"]}"'
    elif not any(row["is_active"] for row in stale["budgets"]):
        requests = stale["projected"]["requests"]
        yield f"  disabled; almost none of the {requests:,} requests so far would have benefited"


def _compute_stale_percent(row: dict[str, Any]) -> int:
    return min(100, round(100 * int(row["served_stale"]) / max(1, int(row["requests"]))))


def _describe_knob(knob: dict[str, Any]) -> str:
    number, unit = knob["value"], knob["unit"]
    if number is not None and unit.startswith("B"):
        value = format_size_rounded(number) + unit[1:]
    else:
        value = f"{_format_number(number)} {unit if number is not None else ''}".rstrip()
    return f"{knob['name']}: {value}, set by {knob['set_by']}: {knob['reason']}"


def _describe_learned_policy(learned: dict[str, Any]) -> str:
    progress = f"{learned['windows']} of {learned['windows_needed']} windows"
    text = f"learned policy {learned['name']}: {_STATES[learned['state']]}, {progress}"
    if not learned["differs"]:
        return f"{text}; same decisions as the baseline so far"
    if learned["lower"] is None:
        return text
    bounds = f"{learned['lower']:+.4f} to {learned['upper']:+.4f}"
    return f"{text}; reward compared with the baseline: {bounds} misses per request (95% CI)"


def _describe_learning(learning: dict[str, Any]) -> str:
    if not learning["is_on"]:
        return "online learning (PPO): off; it requires `outdated_max` and `policy.online_learning`"
    text = (
        f"online learning (PPO): {learning['updates']:,} updates, "
        f"{learning['steps']} of {learning['steps_needed']} windows collected for the next one"
    )
    return f"{text}; the last update has failed, see the log" if learning["is_failing"] else text


def _format_number(value: float | None) -> str:
    return "off" if value is None else f"{value:.12g}"
