"""`neurocache ctl predict model`: train GPT-2 prediction models and manage those of a cluster.

Training runs locally, in a child process (neuro.features.learning.train.gpt_job). The other
subcommands call the admin API of one node, and apply to its whole cluster.
"""

import json
import os
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import AdminClient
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
from neuro.cli.output_formats import print_one, print_rows
from neuro.cli.typer_extensions import App, fail
from neuro.errors import AdminError
from neuro.util.units import format_count, format_size_rounded

if TYPE_CHECKING:
    from neuro.features.learning.status.prediction import KnownModel

_COLUMNS: Final = (
    "model",
    "active",
    "created",
    "size",
    "recall",
    "previous",
    "hand_rule",
)
_STEPS: Final = {"read": "1/3 reading", "training": "2/3 training", "evaluating": "3/3 evaluating"}
_SHORT_ID_LENGTH: Final = 12

app = App()
model = app.group("model", "Train and manage the GPT-2 models that predict requests.")


@model.command(
    "train",
    examples=["ctl predict model train /var/log/nginx/access.log*", "ctl predict model train"],
)
def train(
    *,
    logs: LogsArgument = None,
    seed: SeedOption = 0,
    nice: NiceOption = NICE_DEFAULT,
    models: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="Write the model to this directory, not to the cluster."),
    ] = None,
    node: Node,
    output: Output,
) -> None:
    """Fine-tune GPT-2 on access logs, and activate the result if it predicts the next page better.

    Takes about a minute and requires PyTorch. Exits with 1 if no model was produced.
    """
    directory = models or _find_directory()
    args = ["--models", str(directory), "--seed", str(seed)]
    last = run_training(args, _STEPS, logs=logs, nice=nice, node=node)
    if "name" not in last:
        fail_training(last)
    name, report = last["name"], last["report"]
    file = directory / f"{name}.model"
    is_sent = not models and _try_send(node, file, activate=report["is_won"])
    if output in ("json", "jsonl"):
        is_active = is_sent and report["is_won"]
        print(json.dumps({"model": name, "file": str(file), "active": is_active, **report}))
    else:
        _print_report(name[:_SHORT_ID_LENGTH], report)
        print(f"file        {file}")


@model.command("list", examples=["ctl predict model list -o table"])
def list_models(*, node: Node, output: Output) -> None:
    """List the cluster's fine-tuned models, newest first.

    `recall` is the share of held-out clicks on a page that the model would have sent.
    `previous` and `hand_rule` are the shares of the model before it, and of the hand rule.
    """
    response = node.get(admin_endpoints.MODELS)
    print_rows(output, _COLUMNS, map(_make_row, response["models"]))
    if response["error"]:
        print_detail(f"this node is running without the active model: {response['error']}")


@model.command(
    "activate",
    examples=[
        "ctl predict model activate 3fa9",
        "ctl predict model activate models/3fa9.model",
        "ctl predict model activate pretrained",
    ],
)
def activate_model(
    *,
    name: Annotated[
        str,
        typer.Argument(
            metavar="MODEL",
            help="Model ID or its prefix, a `.model` file from `model train`, or `pretrained`.",
        ),
    ],
    node: Node,
    output: Output,
) -> None:
    """Activate a model on all nodes, or return to the pretrained one.

    A file is sent to the cluster first. To roll back, activate an earlier model from `model list`.
    """
    if name.endswith(".model"):
        active = _send(node, Path(name).read_bytes(), activate=True)["model"]
    else:
        request = {"model": "" if name == "pretrained" else name}
        active = node.post(admin_endpoints.MODEL_ACTIVATE, request)["active"]
    print_one(output, ("active",), {"active": active or "pretrained"})


@model.command(
    "forget",
    examples=[
        "ctl predict model forget --url-prefix http://example.org/private/",
        "ctl predict model forget --client 203.0.113.7",
    ],
)
def forget(
    *,
    url_prefix: Annotated[
        str | None,
        typer.Option(
            metavar="URL", help="Delete URLs with this prefix (http://HOST/...) on all nodes."
        ),
    ] = None,
    client: Annotated[
        str | None,
        typer.Option(metavar="ADDRESS", help="Delete this client's request history on this node."),
    ] = None,
    node: Node,
    output: Output,
) -> None:
    """Delete the access patterns learned about URLs or from a client."""
    if (url_prefix is None) == (client is None):
        fail(
            "expected either `--url-prefix` or `--client`",
            "neurocache ctl predict model forget --help",
        )
    request = {"client": client} if client else {"url_prefix": url_prefix}
    response = node.post(admin_endpoints.PREDICTION_FORGET, request)
    if output in ("json", "jsonl"):
        print(json.dumps(response))
    elif client:
        print(
            "deleted the client's history" if response["forgotten"] else "no data for this client"
        )
    else:
        print(f"deleted the access patterns of {format_count(response['forgotten'], 'URL')}")
    if not client and not response.get("is_replicated", True):
        print_detail("the deletion did not reach the other nodes; run the command again")


def _send(node: AdminClient, data: bytes, *, activate: bool) -> KnownModel:
    return node.request(admin_endpoints.MODEL_SEND.with_query(activate=int(activate)), data)


def _try_send(node: AdminClient, file: Path, *, activate: bool) -> bool:
    """Send a new model to the cluster. On failure, print how to retry without training it again."""
    try:
        _send(node, file.read_bytes(), activate=activate)
    except AdminError as error:
        print_detail(f"cannot send the model to the cluster: {error.message}")
        if activate:
            print_detail(f"try again with `neurocache ctl predict model activate {file}`")
        return False
    return True


def _find_directory() -> Path:
    from neuro.config.sections.node import default_data_home  # noqa: PLC0415 (slow import)

    return default_data_home(os.environ) / "models"


def _make_row(model: KnownModel) -> dict[str, object]:
    return {
        "model": model["model"],
        "active": model["active"],
        "created": datetime.fromtimestamp(model["created_s"], UTC).isoformat(timespec="seconds"),
        "size": format_size_rounded(model["size_bytes"]),
        "recall": _format_score(model["recall"].get("model")),
        "previous": _format_score(model["recall"].get("previous")),
        "hand_rule": _format_score(model["recall"].get("rule")),
    }


def _format_score(accuracy: float | None) -> str:
    return "-" if accuracy is None else f"{accuracy:.1%}"


def _print_report(name: str, report: dict[str, Any]) -> None:
    """Print a model's training data and evaluation results."""
    print(f"model       {name}, {report.get('created', '')}")
    if "summary" in report:
        print(f"data        {format_count(report['page_views'], 'page view')}")
        print(f"accuracy    {report['summary']}")
        print(f"result      {'better' if report['is_won'] else 'not significantly better'}")
