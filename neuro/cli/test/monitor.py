"""`neurocache test monitor start | stop`: sample a cluster in the background and summarize it."""

from __future__ import annotations

import json
import shlex
from typing import Annotated, Any, Final, Literal

import typer

from neuro.cli.output_formats import print_rows
from neuro.cli.test.cluster import print_progress
from neuro.cli.test.options import NameOption, ReportFormat
from neuro.cli.typer_extensions import App
from neuro.testbed.cluster import LocalCluster
from neuro.testbed.cluster_state import select_cluster
from neuro.testbed.monitoring.monitor import samples_path, start_monitor, stop_monitor
from neuro.util.units import format_count, format_size_rounded

_COLUMNS: Final = (
    "id",
    "healthy",
    "unreachable",
    "leader",
    "max lag",
    "max memory",
    "objects",
    "hit ratio",
)
INTERVAL_S_MIN: Final = 0.1

app = App()


@app.command("monitor", examples=["test monitor start --interval 1", "test monitor stop"])
def monitor(
    *,
    action: Annotated[
        Literal["start", "stop"],
        typer.Argument(metavar="ACTION", help="Start monitoring, or stop it and print a summary."),
    ],
    interval_s: Annotated[
        float,
        typer.Option(
            "--interval", metavar="SECONDS", min=INTERVAL_S_MIN, help="Sampling interval."
        ),
    ] = 1.0,
    name: NameOption = None,
    output: ReportFormat,
) -> None:
    """Monitor the cluster in the background.

    Samples every node and serves the dashboard. Also starts Prometheus and Grafana if they are
    installed.
    """
    place = select_cluster(name)
    place.load()
    with place.locked():
        cluster = LocalCluster.open(place)
        if action == "start":
            port, outside = start_monitor(cluster, interval_s)
            print_progress(f"dashboard: http://localhost:{port}")
            login = f"--admin localhost:{port} --token-file {shlex.quote(str(cluster.token_path))}"
            print_progress(f"for a login link, run `neurocache ctl dashboard {login}`")
            if outside.prometheus:
                print_progress(f"Prometheus: http://localhost:{outside.prometheus}/alerts")
            if outside.grafana:
                print_progress(f"Grafana: http://localhost:{outside.grafana}/dashboards")
            print_progress(f"writing a sample every {interval_s:g} s to {samples_path(place)}")
            print_progress("for a summary, run `neurocache test monitor stop`")
            return
        document = stop_monitor(cluster)
    if output == "json":
        print(json.dumps(document, indent=2))
    else:
        _print_summary(document)


def _print_summary(document: dict[str, Any]) -> None:
    count = document["samples"]
    print(
        f"{format_count(count, 'sample')} since {document['since']}: "
        f"{format_count(document['leader_changes'], 'leader change')}, "
        f"{format_count(document['without_leader'], 'sample')} without a leader"
    )
    rows = []
    for node in document["nodes"]:
        ratio = node["hit_ratio"]
        rows.append(
            {
                "id": node["id"],
                "healthy": f"{node['ok']}/{count}",
                "unreachable": node["unreachable"],
                "leader": f"{node['led']}/{count}",
                "max lag": node["lag_max"],
                "max memory": format_size_rounded(node["rss_max"]),
                "objects": "-" if node["objects"] is None else node["objects"],
                "hit ratio": "-" if ratio is None else f"{100 * ratio:.1f}%",
            }
        )
    print_rows("table", _COLUMNS, rows)
