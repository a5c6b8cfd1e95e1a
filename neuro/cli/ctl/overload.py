"""`neurocache ctl site overload`: the state of overload protection for each origin."""

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from neuro.cli import admin_endpoints
from neuro.cli.ctl.options import Node, Output
from neuro.cli.output_formats import print_json
from neuro.cli.typer_extensions import App

if TYPE_CHECKING:
    from neuro.overload.status import OriginOverload

_DAY_S: Final = 86_400

app = App()


@app.command("overload", examples=["ctl site overload", "ctl site overload -o json"])
def overload(*, node: Node, output: Output) -> None:
    """Show which origins are overloaded, and how many requests were queued or shed.

    Counts are for this node, since it started. See docs/guides/traffic/overload-protection.md.
    """
    response = node.get(admin_endpoints.OVERLOAD)
    if output in ("json", "jsonl"):
        print_json(output, response)
        return
    for origin in response["origins"]:
        print(f"origin {origin['url']}")
        for label, text in _describe(origin):
            print(f"  {label:<12} {text}")
    print(f"known returning clients: {response['returning']:,}")


def _describe(origin: "OriginOverload") -> Iterator[tuple[str, str]]:
    counts = origin["counts"]
    yield "state", _describe_state(origin)
    if origin["is_active"]:
        limit, rate = origin["concurrency_limit"], origin["responses_per_s"]
        yield (
            "concurrency",
            f"limit {limit:,}, {origin['waiting']:,} queued, {rate:.0f} responses/s",
        )
    if origin["mode"] == "dry-run":
        yield "dry run", f"{counts['would_shed']:,} requests from new clients would have been shed"
    if counts["requests"]:
        yield "requests", f"{counts['requests']:,}, {counts['queued']:,} admitted after queuing"
        page = counts["waiting_page"]
        yield "shed", f"{page:,} with the waiting page, {counts['shed']:,} with a plain 503"
        if challenged := counts["challenged"]:
            yield "challenged", f"{challenged:,}"
        yield "retried", f"{counts['retried']:,}"
    if returning := counts["returning"]:
        percent = 100 * (returning - counts["returning_delayed"]) // returning
        yield "returning", f"{percent}% of {returning:,} requests from returning clients unaffected"


def _describe_state(origin: "OriginOverload") -> str:
    if origin["mode"] == "off":
        return "overload protection is disabled (`site.overload.mode` is `off`)"
    if origin["baseline_latency_s"] is None:
        return "normal, too few responses to measure the baseline latency"
    baseline, for_s = _format_latency(origin["baseline_latency_s"]), origin["overloaded_for_s"]
    if for_s is None:
        return f"normal, baseline latency {baseline}"
    pattern = "%H:%M" if for_s < _DAY_S else "%Y-%m-%d %H:%M"
    since = time.strftime(pattern, time.localtime(time.time() - for_s))
    latency = "unknown" if origin["latency_s"] is None else _format_latency(origin["latency_s"])
    return f"overloaded since {since}, latency {latency}, baseline {baseline}"


def _format_latency(seconds: float) -> str:
    return f"{seconds:.1f} s" if seconds >= 1 else f"{1_000 * seconds:.0f} ms"
