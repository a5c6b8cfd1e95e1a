"""`neurocache ctl site top`: a live view of a node's top URLs, clients and miss reasons.

The command follows the access log like `ctl log` and aggregates it locally, so it costs the node no
more than one log reader. Memory is bounded: the top lists use the Space-Saving algorithm, and the
percentiles use reservoir sampling. `--all` prints the cluster's stored totals instead.
"""

import ipaddress
import random
import shutil
import sys
import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import typer

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import AdminClient
from neuro.cli.ctl.access_log import AllNodes, Filters, follow_log
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import unescaped
from neuro.cli.option_value_parsers import duration, duration_ms, whole_number
from neuro.cli.output_formats import escape, print_json, print_rows
from neuro.cli.typer_extensions import App, fail
from neuro.telemetry.top_k import HeavyHitters
from neuro.util.units import format_size_rounded

if TYPE_CHECKING:
    from neuro.telemetry.schemas.stats import LogLine

DURATIONS_MAX: Final = 10_000
"""Size of the reservoir, enough to estimate p99 to within a few percent."""
_PERCENTILES: Final = (50, 90, 99)
_CLEAR: Final = "\033[H\033[J"
_MS_PER_S: Final = 1_000
_LISTS: Final = ("urls", "hosts", "statuses", "misses", "clients", "networks", "user_agents")
_HITS: Final = ("HIT", "STALE", "PREFETCHED")
_LOOKUPS: Final = (*_HITS, "MISS", "REVALIDATED", "COLLAPSED")
"""The denominator of the hit ratio, as in neuro.server.reports.node_status."""
_OWN_REASONS: Final = ("speculation-rules", "prefetch-declined", "image-preload", "readiness")
"""The node's own responses, which zig/src/proxy/request_logging.zig also leaves uncounted."""
_DEFAULT_INTERVAL_MS: Final = duration("2s")

app = App()


class Window:
    """The statistics of one refresh interval."""

    def __init__(self) -> None:
        self.lists = {name: HeavyHitters() for name in _LISTS}
        self.requests = 0
        self.hits = 0
        self.lookups = 0
        self.body_bytes = 0
        self._durations_s: list[float] = []

    def add(self, entry: LogLine) -> None:
        """Count one access log entry, unless it is for one of the node's own responses.

        A browser's prefetch is not a visitor's request, so only its client and its bytes count.
        """
        if entry["reason"] in _OWN_REASONS:
            return
        self.body_bytes += entry["bytes"]
        self._add_client(entry)
        if entry["reason"] == "browser-prefetch":
            return
        cache_status = entry["cache"]
        self.requests += 1
        self.hits += cache_status in _HITS
        self.lookups += cache_status in _LOOKUPS
        self.lists["urls"].add(f"{entry['host']}{entry['target']}")
        self.lists["hosts"].add(entry["host"])
        self.lists["statuses"].add(str(entry["status"]))
        if cache_status not in _HITS:
            self.lists["misses"].add(
                " ".join((cache_status, entry["reason"], *entry.get("causes", ())))
            )
        self._sample(entry["duration_s"])

    def _add_client(self, entry: LogLine) -> None:
        if client := entry["client"]:
            network = ipaddress.ip_network((client, 48 if ":" in client else 24), strict=False)
            self.lists["clients"].add(client)
            self.lists["networks"].add(str(network))
        self.lists["user_agents"].add(entry["user_agent"] or "-")

    def describe(self, elapsed_s: float, count: int) -> dict[str, Any]:
        """Return the statistics as a JSON document, with at most `count` rows in each list."""
        ordered = sorted(self._durations_s)
        return {
            "seconds": round(elapsed_s, 3),
            "requests": self.requests,
            "requests_per_s": round(self.requests / elapsed_s, 1),
            "hit_ratio": round(self.hits / self.lookups, 4) if self.lookups else None,
            "bytes_per_s": round(self.body_bytes / elapsed_s),
            "duration_ms": {
                f"p{percent}": round(ordered[len(ordered) * percent // 100] * _MS_PER_S, 3)
                for percent in _PERCENTILES
                if ordered
            },
            **{
                name: [hitter._asdict() for hitter in hitters.top(count)]
                for name, hitters in self.lists.items()
            },
        }

    def _sample(self, duration_s: float) -> None:
        """Add a duration to the reservoir, in which every duration is equally likely to be."""
        if len(self._durations_s) < DURATIONS_MAX:
            self._durations_s.append(duration_s)
            return
        at = random.randrange(self.requests)
        if at < DURATIONS_MAX:
            self._durations_s[at] = duration_s


@app.command(
    "top",
    examples=[
        "ctl site top",
        "ctl site top --once --interval 10s -o json",
        "ctl site top --host example.org --cache-status MISS",
        "ctl site top --all --span month",
    ],
)
def top(
    *,
    once: Annotated[bool, typer.Option("--once", "-1", help="Exit after one interval.")] = False,
    interval_ms: Annotated[
        int,
        typer.Option(
            "--interval", metavar="DURATION", parser=duration_ms, help="Refresh interval."
        ),
    ] = _DEFAULT_INTERVAL_MS,
    count: Annotated[
        int | None,
        typer.Option(
            metavar="N",
            parser=whole_number,
            help="Rows in each list. Default: as many as fit the terminal, otherwise 10.",
        ),
    ] = None,
    totals: Annotated[
        bool, typer.Option("--all", help="Show the totals of all sites and nodes instead.")
    ] = False,
    span: Annotated[
        Literal["hour", "day", "month", "year"] | None,
        typer.Option(help="Period that `--all` covers, up to now. Default: hour."),
    ] = None,
    all_nodes: AllNodes = False,
    filters: Filters,
    node: Node,
    output: Output,
) -> None:
    """Show a node's top URLs, clients, networks and User-Agents, and its response times.

    Runs until Ctrl-C unless `--once` is given. The statistics are computed from the entries that
    `ctl log` shows, so with `log.access_sample` the rates are those of the sample.
    """
    if totals:
        _print_totals(node, output, filters, span or "hour", count)
        return
    if span:
        fail("`--span` requires `--all`", f"neurocache ctl site top --all --span {span}")
    while True:
        started_s, window = time.monotonic(), Window()
        deadline_s = started_s + interval_ms / _MS_PER_S
        for entry in follow_log(node, filters, all_nodes=all_nodes, deadline_s=deadline_s):
            window.add(entry)
        size = shutil.get_terminal_size()
        is_screen = output == "table"
        fitting = max(1, (size.lines - 2 - len(_LISTS)) // len(_LISTS)) if is_screen else 10
        document = window.describe(time.monotonic() - started_s, count or fitting)
        if output in ("json", "jsonl"):
            print_json(output, document)
        else:
            if is_screen and not once:
                unescaped(sys.stdout).write(_CLEAR)
            width = size.columns if is_screen else None
            print("\n".join(line[:width] for line in format_window(document)))
        sys.stdout.flush()
        if once:
            return


def _print_totals(
    node: AdminClient, output: str, filters: Mapping[str, str], span: str, count: int | None
) -> None:
    if filters.keys() - {"site"}:
        fail(
            "`--all` can only be filtered by `--site`", "neurocache ctl site top --all --site NAME"
        )
    site_name = filters.get("site", "")
    found = node.get(admin_endpoints.ANALYTICS.with_query(span=span, site=site_name))
    for gap in found["gaps"]:
        text = f"warning: the totals of node {gap['node']} are missing: {gap['error']}"
        print(escape(text.encode()), file=sys.stderr)
    is_known = site_name in ("", *(site["name"] for site in found["sites"]))
    if not is_known and not found["total"]["requests"]:
        fail(
            f"site `{site_name}` does not exist or had no requests", "neurocache ctl site top --all"
        )
    if output in ("json", "jsonl"):
        print_json(output, found)
        return
    sites = [] if site_name else found["sites"][:count]
    named = [(site_name or "all", found["total"])]
    named += [(f"site {site['name'] or '(other)'}", site) for site in sites]
    named += [(f"node {each['node']}", each) for each in found["nodes"]]
    rows = [
        {
            "scope": name,
            "requests": row["requests"],
            "hit%": f"{100 * row['hits'] / row['lookups']:.1f}" if row["lookups"] else "-",
            "sent": format_size_rounded(row["bytes"]) if output == "table" else row["bytes"],
            "2xx": row["status_2xx"],
            "3xx": row["status_3xx"],
            "4xx": row["status_4xx"],
            "5xx": row["status_5xx"],
            "mean_ms": "-" if row["mean_s"] is None else f"{row['mean_s'] * _MS_PER_S:.1f}",
        }
        for name, row in named
    ]
    print_rows(output, tuple(rows[0]), rows)


def format_window(document: dict[str, Any]) -> Iterator[str]:
    """Format the statistics of a window as lines of text."""
    ratio = document["hit_ratio"]
    shown = "-" if ratio is None else f"{100 * ratio:.1f}%"
    times = " ".join(f"{name} {value:.1f}ms" for name, value in document["duration_ms"].items())
    yield (
        f"{document['requests_per_s']} requests/s  hit ratio {shown}  "
        f"{document['bytes_per_s']} bytes/s  {times}"
    )
    for name in _LISTS:
        if document[name]:
            yield name.replace("_", " ")
        for hitter in document[name]:
            text = escape(hitter["key"].encode("utf-8", "surrogateescape"))
            error = f" (overcounted by up to {hitter['error']})" if hitter["error"] else ""
            yield f"  {hitter['times']:>8}  {text}{error}"
