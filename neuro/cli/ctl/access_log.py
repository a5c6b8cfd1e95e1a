"""`neurocache ctl log`: follow a node's access log, which it streams as server-sent events."""

import json
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Annotated, Any

import typer

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import AdminClient
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import print_error, print_warnings
from neuro.cli.option_value_parsers import whole_number
from neuro.cli.output_formats import escape
from neuro.cli.typer_extensions import App, Shared
from neuro.util.units import format_count

if TYPE_CHECKING:
    from neuro.telemetry.schemas.stats import LogLine


AllNodes = Annotated[
    bool, typer.Option("--cluster", help="Follow all nodes of the cluster, not just one.")
]

app = App()


def _filter_option(name: str, metavar: str, text: str) -> Any:
    return typer.Option(name, metavar=metavar, help=text, rich_help_panel="Filters")


def _collect_filters(
    *,
    site: Annotated[
        str | None, _filter_option("--site", "NAME", "Site name. Matches all hosts of the site.")
    ] = None,
    host: Annotated[
        str | None, _filter_option("--host", "HOST", "Request host, as it appears in the log.")
    ] = None,
    status: Annotated[
        str | None, _filter_option("--status", "CODE", "Status code (404) or class (4xx).")
    ] = None,
    cache_status: Annotated[
        str | None,
        _filter_option("--cache-status", "STATUS", "Cache status: HIT, MISS, STALE, BYPASS, ..."),
    ] = None,
    path: Annotated[
        str | None,
        _filter_option("--path", "PATTERN", "Path and query, with `*` and `?` as wildcards."),
    ] = None,
    client: Annotated[
        str | None,
        _filter_option("--client", "ADDRESS", "Client IP address, or network as in 192.0.2.0/24."),
    ] = None,
) -> dict[str, str]:
    values = {
        "site": site,
        "host": host,
        "status": status,
        "cache_status": cache_status,
        "path": path,
        "client": client,
    }
    return {name: value for name, value in values.items() if value}


Filters = Annotated[dict[str, str], Shared(_collect_filters)]
"""The filter options that were given, as query parameters of the log endpoint."""


@app.command(
    "log",
    examples=[
        "ctl log",
        "ctl log --cache-status MISS --path '/api/*' --limit 100 -o jsonl",
        "ctl log --status 5xx",
        "ctl log --cluster --client 192.0.2.0/24",
    ],
)
def log(
    *,
    limit: Annotated[
        int | None, typer.Option(metavar="N", parser=whole_number, help="Exit after N entries.")
    ] = None,
    all_nodes: AllNodes = False,
    filters: Filters,
    node: Node,
    output: Output,
) -> None:
    """Follow the access log of a node, or of all nodes.

    This also works if the access log is disabled: the node then records requests only while this
    command runs. If the reader is too slow, entries are dropped and their number is reported.
    """
    for count, entry in enumerate(follow_log(node, filters, all_nodes=all_nodes), 1):
        print(json.dumps(entry) if output in ("json", "jsonl") else format_entry(entry), flush=True)
        if limit is not None and count >= limit:
            break


def check_site(node: AdminClient, site: str | None) -> None:
    """Raise `AdminError` for an unknown site, so that a typo does not look like an idle site."""
    if site:
        node.get(admin_endpoints.SITE.with_query(name=site))


def follow_log(
    node: AdminClient,
    filters: Mapping[str, str],
    *,
    all_nodes: bool,
    deadline_s: float | None = None,
) -> Iterator[LogLine]:
    """Yield log entries, until a monotonic deadline if one is given.

    With `all_nodes`, `node` merges the logs of all members, and each entry has the field `node`.
    Dropped entries and members whose log is unavailable are reported on stderr.
    """
    check_site(node, filters.get("site"))
    query = {**filters, "cluster": "true"} if all_nodes else filters
    event = ""
    for line in node.follow(admin_endpoints.LOG.with_query(**query).path, deadline_s):
        name, _, value = line.partition(": ")
        if name == "event":
            event = value
        elif name == "data":
            document = json.loads(value)
            if event == "lost":
                lost = format_count(document["lost"], "log entry", "log entries")
                print_error(f"{lost} dropped: the reader is too slow")
            elif event == "excluded":
                print_warnings([f"node {document['node']} is not included: {document['error']}"])
            else:
                yield document
            event = ""


def format_entry(entry: LogLine) -> str:
    """Format a log entry as one line of text, with control characters escaped."""
    cells = (entry["ts"], entry["cache"], entry["reason"], entry["status"], entry["method"])
    url = f"{entry['host']}{entry['target']}"
    sizes = f"{entry['bytes']} {entry['duration_s'] * 1_000:.1f}ms {entry['client'] or '-'}"
    text = " ".join([*(str(cell) for cell in cells), url, sizes])
    if causes := entry.get("causes"):
        text += f" causes={','.join(causes)}"
    if fix := entry.get("fix"):
        text += f' fix="{fix}"'
    if "node" in entry:
        text = f"node-{entry['node']} {text}"
    return escape(text.encode("utf-8", "surrogateescape"))
