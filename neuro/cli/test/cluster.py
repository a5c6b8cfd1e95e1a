"""`neurocache test start | status | fault | logs | stop`: manage local test clusters.

Data goes to stdout; progress and errors go to stderr.
"""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import typer

from neuro.cli import exit_codes
from neuro.cli.ctl.options import Output
from neuro.cli.output_formats import print_rows
from neuro.cli.test.options import MemoryOption, NameOption
from neuro.cli.typer_extensions import App, fail
from neuro.testbed.cluster import LocalCluster, format_command
from neuro.testbed.cluster_state import DEFAULT_NAME, ClusterLocation, list_clusters, select_cluster
from neuro.testbed.errors import LocalClusterError
from neuro.testbed.monitoring.monitor import COLUMNS, describe_nodes
from neuro.util.units import format_size_rounded

if TYPE_CHECKING:
    from pathlib import Path

_FOLLOW_POLL_S: Final = 0.2

app = App()


def print_progress(text: str) -> None:
    """Print a progress message on stderr."""
    print(text, file=sys.stderr, flush=True)


@app.command(
    "start", examples=["test start -n 3", "test start -n 3 --name other --auto-ports --faults"]
)
def start(
    *,
    name: NameOption = None,
    nodes: Annotated[
        int, typer.Option("--nodes", "-n", metavar="N", help="Number of nodes, 1 to 9.")
    ] = 3,
    auto_ports: Annotated[
        bool, typer.Option("--auto-ports", help="Use free ports instead of the default ones.")
    ] = False,
    transport: Annotated[
        Literal["tcp", "quic"], typer.Option(help="Transport protocol between members.")
    ] = "tcp",
    origin: Annotated[
        str | None, typer.Option(metavar="URL", help="Origin to use instead of the demo origin.")
    ] = None,
    demo_origin: Annotated[
        bool, typer.Option("--demo-origin", help="Start the demo origin. This is the default.")
    ] = False,
    memory: MemoryOption = "64MiB",
    faults: Annotated[
        bool,
        typer.Option(
            "--faults",
            help="Enable the `partition` fault. Members then connect through relays.",
        ),
    ] = False,
) -> None:
    """Start a cluster of real nodes, and print the command that runs each node."""
    if origin and demo_origin:
        fail("`--origin` cannot be combined with `--demo-origin`", "omit one of them")
    location = ClusterLocation(name or DEFAULT_NAME)
    with location.locked():
        remove_leftovers(location)
        cluster = plan_or_remove(
            location,
            count=nodes,
            has_auto_ports=auto_ports,
            transport=transport,
            origin_url=origin or "",
            memory=memory,
            has_faults=faults,
        )
        for node in cluster.state.nodes:
            print(format_command(node))
        start_or_remove(cluster)
    print_progress("")
    print_status(cluster, "table")
    print_progress(
        f"\ntry: curl -i 'http://127.0.0.1:{cluster.state.nodes[0].edge}/any/path?bytes=1000'"
    )
    print_progress(f"     neurocache test test{_name_option(location)}")
    print_progress(f"     neurocache test stop{_name_option(location)}")


def _name_option(location: ClusterLocation) -> str:
    return "" if location.name == DEFAULT_NAME else f" --name {location.name}"


def remove_leftovers(location: ClusterLocation) -> None:
    """Remove what a crashed cluster of this name left behind.

    Raises:
        LocalClusterError: The cluster is still running.
    """
    if not location.exists():
        return
    old = LocalCluster.open(location)
    if old.state.is_running:
        raise LocalClusterError(
            f"cluster `{location.name}` is already running",
            hint=f"neurocache test stop{_name_option(location)}, or choose another `--name`",
        )
    print_progress(f"cleaning up cluster `{location.name}`, which is no longer running")
    old.stop()
    location.directory.mkdir(mode=0o700, parents=True, exist_ok=True)


def plan_or_remove(location: ClusterLocation, **options: Any) -> LocalCluster:
    """Plan a cluster, and remove its directory if that fails."""
    try:
        return LocalCluster.plan(location, **options)
    except BaseException:
        location.remove()
        raise


def start_or_remove(cluster: LocalCluster) -> None:
    """Start a planned cluster, and stop it again if the start fails or is interrupted."""
    try:
        cluster.start(print_progress)
    except BaseException:
        cluster.stop()
        raise


@app.command("status", examples=["test status", "test status -o json"])
def status(*, name: NameOption = None, output: Output) -> None:
    """Show the role and health of each node.

    Exits with 5 if a node is unhealthy.
    """
    rows = print_status(LocalCluster.open(select_cluster(name)), output)
    if any(row["health"] != "ok" for row in rows):
        raise typer.Exit(exit_codes.UNHEALTHY)


def print_status(cluster: LocalCluster, output: str) -> list[dict[str, Any]]:
    """Print and return one row per node. The JSON formats include additional fields."""
    rows = describe_nodes(cluster)
    if output in ("json", "jsonl"):
        print_rows(output, COLUMNS, rows)
        return rows
    shown = []
    for row in rows:
        cells = {name: "-" if row[name] is None else row[name] for name in COLUMNS}
        if row["bytes"] is not None and output == "table":
            cells["bytes"] = format_size_rounded(row["bytes"])
        if row["hit_ratio"] is not None:
            cells["hit_ratio"] = f"{100 * row['hit_ratio']:.1f}%"
        shown.append(cells)
    print_rows(output, COLUMNS, shown)
    return rows


@app.command(
    "fault",
    examples=["test fault kill leader", "test fault partition 2", "test fault heal"],
)
def fault(
    *,
    kind: Annotated[
        Literal["kill", "pause", "partition", "heal"],
        typer.Argument(metavar="KIND", help="Fault to inject, or `heal` to undo all faults."),
    ],
    target: Annotated[
        str, typer.Argument(metavar="[NODE]", help="Node ID, or `leader`.")
    ] = "leader",
    name: NameOption = None,
) -> None:
    """Inject a fault into a node, or undo all faults.

    `kill` sends SIGKILL and `pause` sends SIGSTOP. `partition` cuts the node off from the other
    members, and needs a cluster started with `--faults`.
    """
    location = select_cluster(name)
    with location.locked():
        cluster = LocalCluster.open(location)
        if kind == "heal":
            for line in cluster.heal() or ["nothing to heal"]:
                print_progress(line)
            return
        node = find_node(cluster, target)
        if kind == "kill":
            cluster.kill(node)
        elif kind == "pause":
            cluster.pause(node)
        else:
            cluster.partition(node)
    print_progress(f"node {node}: {', '.join(cluster.list_faults(node)) or 'no faults'}")
    print_progress("undo: neurocache test fault heal")


def find_node(cluster: LocalCluster, text: str) -> int:
    """Resolve a node ID or `leader`.

    Raises:
        LocalClusterError: There is no such node.
    """
    if text == "leader":
        leader = cluster.find_leader()
        if not leader:
            raise LocalClusterError("the cluster has no leader", hint="neurocache test status")
        return leader
    if not text.isdecimal():
        raise LocalClusterError(f"invalid node `{text}`", hint="pass a node ID, or `leader`")
    return cluster.state.find_node(int(text)).id


@app.command("logs", examples=["test logs", "test logs 2 -f"])
def logs(
    *,
    process: Annotated[
        str | None,
        typer.Argument(
            metavar="[PROCESS]",
            help="Node ID, `origin`, `relays` or `monitor`. Default: all nodes.",
        ),
    ] = None,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing new lines.")
    ] = False,
    lines: Annotated[
        int, typer.Option("--lines", "-n", metavar="N", help="Number of lines from each log.")
    ] = 20,
    name: NameOption = None,
) -> None:
    """Print the logs of the cluster's processes."""
    location = select_cluster(name)
    state = location.load()
    parts = [f"node-{node.id}" for node in state.nodes]
    if process:
        parts = [f"node-{process}" if process.isdecimal() else process]
    files = {component: location.log_path(component) for component in parts}
    missing = [component for component, file in files.items() if not file.exists()]
    if missing:
        fail(f"no log found for `{missing[0]}`", "neurocache test logs 1", exit_codes.NOT_FOUND)
    positions = {component: _print_tail(component, files, lines) for component in parts}
    while follow:
        time.sleep(_FOLLOW_POLL_S)
        for component in parts:
            positions[component] = _print_from(component, files, positions[component])


def _print_tail(component: str, files: dict[str, Path], line_count: int) -> int:
    data = files[component].read_bytes()
    lines = data.splitlines(keepends=True)
    offset = len(data) - sum(len(line) for line in lines[len(lines) - line_count :])
    return _print_from(component, files, max(0, offset) if line_count > 0 else len(data))


def _print_from(component: str, files: dict[str, Path], position: int) -> int:
    """Print the complete lines from a byte offset on, and return the next offset."""
    with files[component].open("rb") as file:
        file.seek(position)
        data = file.read()
    complete = data[: data.rfind(b"\n") + 1]
    prefix = f"{component}: " if len(files) > 1 else ""
    for line in complete.decode("utf-8", errors="replace").splitlines():
        print(prefix + line, flush=True)
    return position + len(complete)


@app.command("stop", examples=["test stop", "test stop --all"])
def stop(
    *,
    name: NameOption = None,
    everything: Annotated[
        bool, typer.Option("--all", help="Stop all test clusters of the current user.")
    ] = False,
) -> None:
    """Stop a cluster and delete its data."""
    locations = list_clusters() if everything else [select_cluster(name)]
    for location in locations:
        if not everything:
            location.load()
        with location.locked():
            for line in LocalCluster.open(location).stop():
                print_progress(f"had to kill {line}")
        print_progress(f"cluster `{location.name}` stopped")
    if not locations:
        print_progress("no test clusters found")
