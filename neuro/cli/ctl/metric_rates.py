"""`neurocache ctl stat`: a node's metrics and their rates, computed by scraping `/metrics`."""

import fnmatch
import shutil
import sys
import time
from typing import Annotated, Any, Final, NamedTuple

import typer

from neuro.cli.admin_client import AdminClient
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import unescaped
from neuro.cli.option_value_parsers import duration, duration_ms
from neuro.cli.output_formats import print_rows
from neuro.cli.typer_extensions import App
from neuro.errors import AdminError

PATH: Final = "/metrics"
_PREFIX: Final = "neurocache_"
_COLUMNS: Final = ("name", "value", "per_s")
_COUNTER_TYPES: Final = ("counter", "histogram", "summary")
_OK: Final = 200
_MS_PER_S: Final = 1_000
_CLEAR: Final = "\033[H\033[J"
_VALUES_WIDTH: Final = 24
"""Terminal columns reserved for the value and the rate."""
_MAIN: Final = (
    "http_requests_total",
    *(f'requests_total{{cache="{status}"}}' for status in ("hit", "miss", "stale", "revalidated")),
    *(f'requests_total{{cache="{status}"}}' for status in ("bypass", "error")),
    *(f'responses_total{{status_class="{digit}xx"}}' for digit in "45"),
    "sent_bytes_total",
    "requests_in_flight",
    "connections_open",
    'cache_objects{state="live"}',
    "cache_bytes",
    "evicted_bytes_total",
    "process_resident_memory_bytes",
    "origin_requests_total*",
)
"""The metrics shown by default, which fit on one screen."""
_DEFAULT_INTERVAL_MS: Final = duration("1s")

app = App()


class Sample(NamedTuple):
    """One metric sample. `is_counter` is true if its rate is meaningful."""

    name: str
    value: float
    is_counter: bool


@app.command(
    "stat",
    examples=["ctl stat --once", "ctl stat 'http_requests*' '*outcome=*' --interval 5s -o table"],
)
def stat(
    *,
    patterns: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[NAME]...",
            help="Metric names without the `neurocache_` prefix, with `*` and `?` as wildcards, "
            "such as `responses*4xx*`. Default: the main metrics.",
        ),
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="Show all metrics.")] = False,
    once: Annotated[bool, typer.Option("--once", "-1", help="Exit after one interval.")] = False,
    interval_ms: Annotated[
        int,
        typer.Option(
            "--interval", metavar="DURATION", parser=duration_ms, help="Refresh interval."
        ),
    ] = _DEFAULT_INTERVAL_MS,
    node: Node,
    output: Output,
) -> None:
    """Show a node's metrics and their rates per second.

    Runs until Ctrl-C unless `--once` is given.
    """
    names = ["*"] if everything else patterns or list(_MAIN)
    is_screen = output == "table" and not (everything or patterns)
    before, started_s = _scrape(node), time.monotonic()
    while True:
        time.sleep(interval_ms / _MS_PER_S)
        after, now_s = _scrape(node), time.monotonic()
        rows = make_rows(before, after, now_s - started_s, names)
        if output == "table" and not once:
            unescaped(sys.stdout).write(_CLEAR)
        print_rows(output, _COLUMNS, fit(rows) if is_screen else rows)
        if once:
            return
        before, started_s = after, now_s


def fit(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Truncate the rows to the terminal's size, leaving space for the header."""
    size = shutil.get_terminal_size()
    width = max(_VALUES_WIDTH, size.columns - _VALUES_WIDTH)
    return [
        row if len(row["name"]) <= width else {**row, "name": row["name"][: width - 1] + "…"}
        for row in rows[: max(1, size.lines - 2)]
    ]


def _scrape(node: AdminClient) -> dict[str, Sample]:
    status, body = node.fetch(PATH)
    if status != _OK:
        raise AdminError(f"cannot read metrics from `{node.address}`: status {status}", url=PATH)
    return parse_metrics(body.decode("utf-8", "replace"))


def parse_metrics(text: str) -> dict[str, Sample]:
    """Parse a scrape into samples by name and labels, omitting histogram buckets.

    Source: Prometheus text exposition format 0.0.4.
    """
    kinds: dict[str, str] = {}
    samples: dict[str, Sample] = {}
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split(" ", 3)
            kinds[name] = kind
            continue
        name, space, value = line.rpartition(" ")
        if not space or line.startswith("#") or "_bucket{" in name:
            continue
        family = name.partition("{")[0]
        stem = family.removesuffix("_count").removesuffix("_sum")
        is_counter = kinds.get(family, kinds.get(stem, "")) in _COUNTER_TYPES
        try:
            samples[name] = Sample(name.removeprefix(_PREFIX), float(value), is_counter)
        except ValueError:
            continue
    return samples


def make_rows(
    before: dict[str, Sample], after: dict[str, Sample], elapsed_s: float, names: list[str]
) -> list[dict[str, Any]]:
    """Return a row for each sample that matches `names`, with a rate for counters."""
    rows = []
    for key, sample in after.items():
        if names and not any(fnmatch.fnmatchcase(sample.name, name) for name in names):
            continue
        value = int(sample.value) if sample.value.is_integer() else sample.value
        row: dict[str, Any] = {"name": sample.name, "value": value}
        if sample.is_counter and key in before:
            increase = max(0.0, sample.value - before[key].value)
            row["per_s"] = round(increase / elapsed_s, 1)
        rows.append(row)
    return rows
