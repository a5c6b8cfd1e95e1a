"""`neurocache test start | status | stop`: manage local test clusters.

Data goes to stdout; progress and errors go to stderr.
"""

from __future__ import annotations

import contextlib
import sys
from typing import Annotated, Any, Final, Literal

import typer

from neuro.cli import exit_codes
from neuro.cli.ctl.options import Output
from neuro.cli.output_formats import print_rows
from neuro.cli.test.demo import create_login_link, format_banner, stopping_at_exit
from neuro.cli.test.options import MemoryOption, NameOption
from neuro.cli.typer_extensions import App, fail
from neuro.testbed.cluster import LocalCluster, format_command
from neuro.testbed.cluster_state import DEFAULT_NAME, ClusterLocation, list_clusters, select_cluster
from neuro.testbed.demo_cluster import Demo, is_demo
from neuro.testbed.errors import LocalClusterError
from neuro.testbed.monitoring.monitor import COLUMNS, describe_nodes
from neuro.util.own_command import format_program
from neuro.util.units import format_size_rounded

_NODE_COUNT: Final = 3
_MEMORY: Final = "64MiB"

app = App()


def print_progress(text: str) -> None:
    """Print a progress message on stderr."""
    print(text, file=sys.stderr, flush=True)


@app.command(
    "start",
    examples=[
        "test start --demo",
        "test start -n 3",
        "test start -n 3 --name other --auto-ports",
        "test start --node 2",
    ],
)
def start(
    *,
    demo: Annotated[
        bool,
        typer.Option(
            "--demo", help="Run 3 nodes, a slow site and simulated visitors until Ctrl-C."
        ),
    ] = False,
    name: NameOption = None,
    nodes: Annotated[
        int, typer.Option("--nodes", "-n", metavar="N", help="Number of nodes, 1 to 9.")
    ] = _NODE_COUNT,
    auto_ports: Annotated[
        bool, typer.Option("--auto-ports", help="Use free ports instead of the default ones.")
    ] = False,
    transport: Annotated[
        Literal["tcp", "quic"], typer.Option(help="Transport protocol between members.")
    ] = "tcp",
    origin: Annotated[
        str | None, typer.Option(metavar="URL", help="Origin to use instead of the demo origin.")
    ] = None,
    memory: MemoryOption = _MEMORY,
    stopped: Annotated[
        str | None,
        typer.Option("--node", metavar="ID", help="Start this node again, or all `stopped` ones."),
    ] = None,
) -> None:
    """Start a cluster of real nodes, and print the command that runs each node."""
    is_changed = (nodes, transport, memory, origin) != (_NODE_COUNT, "tcp", _MEMORY, None)
    if stopped is not None:
        if is_changed or auto_ports or demo:
            fail("`--node` can be combined only with `--name`", "the node keeps its options")
        _start_nodes(select_cluster(name), stopped)
        return
    location = ClusterLocation(name or DEFAULT_NAME)
    if demo:
        if is_changed:
            hint = "omit `--demo` for a cluster without simulated visitors"
            fail("`--demo` can be combined only with `--name` and `--auto-ports`", hint)
        _run_demo(location, has_auto_ports=auto_ports)
        return
    with location.locked():
        remove_leftovers(location)
        cluster = plan_or_remove(
            location,
            count=nodes,
            has_auto_ports=auto_ports,
            transport=transport,
            origin_url=origin or "",
            memory=memory,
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


def _run_demo(location: ClusterLocation, *, has_auto_ports: bool) -> None:
    with contextlib.ExitStack() as stack:
        with location.locked():
            if location.exists() and not is_demo(location.load()):
                delete = f"{format_program()} test stop{_name_option(location)}"
                raise LocalClusterError(
                    f"test cluster `{location.name}` already exists",
                    hint=f"use another `--name`, or delete it and its data with `{delete}`",
                )
            remove_leftovers(location)
            print_progress("starting the demo")
            demo = Demo.plan(location, print_progress, has_auto_ports=has_auto_ports)
            stack.enter_context(stopping_at_exit(demo))
            demo.start()
        print(format_banner(demo, create_login_link(demo), _name_option(location)), flush=True)
        demo.wait()
    print_progress("\nthe demo has stopped")


def _start_nodes(location: ClusterLocation, text: str) -> None:
    if text != "stopped" and not text.isdecimal():
        fail(f"invalid node `{text}`", "pass a node ID, or `stopped`")
    location.load()  # Locking would create the directory of a cluster that does not exist.
    with location.locked():
        cluster = LocalCluster.open(location)
        chosen = cluster.state.nodes if text == "stopped" else [cluster.state.find_node(int(text))]
        if not (nodes := [node for node in chosen if not node.process.is_running()]):
            subject = "every node" if text == "stopped" else f"node {text}"
            raise LocalClusterError(f"{subject} is already running")
        for node in nodes:
            if not is_demo(cluster.state):
                print(format_command(node))
            cluster.spawn_node(node.id)
        for node in nodes:
            cluster.wait_until_ready(node.id)
            print_progress(f"node {node.id} is ready")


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
            hint=f"{format_program()} test stop{_name_option(location)}, or use another `--name`",
        )
    print_progress(f"cleaning up cluster `{location.name}`, which is no longer running")
    old.stop_processes()
    location.clear()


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
    """Show the role and health of each node, its addresses, and where the logs are.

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
    sys.stdout.flush()
    for node in cluster.state.nodes:
        options = f"--admin 127.0.0.1:{node.admin} or --endpoints {node.endpoint}"
        print_progress(f"node {node.id}: http://127.0.0.1:{node.edge}/, and for ctl {options}")
    print_progress(f"logs: {cluster.location.log_path('*')}")
    return rows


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


@app.command("stop", examples=["test stop", "test stop --all", "test stop --node leader"])
def stop(
    *,
    name: NameOption = None,
    everything: Annotated[
        bool, typer.Option("--all", help="Stop all test clusters of the current user.")
    ] = False,
    node: Annotated[
        str | None,
        typer.Option(
            "--node", metavar="ID", help="Stop only this node, or `leader`, and keep its data."
        ),
    ] = None,
) -> None:
    """Stop a cluster and delete its data, or stop one of its nodes."""
    if node is not None:
        if everything:
            fail("`--node` cannot be combined with `--all`", "omit one of them")
        _stop_node(select_cluster(name), node)
        return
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


def _stop_node(location: ClusterLocation, text: str) -> None:
    location.load()
    with location.locked():
        cluster = LocalCluster.open(location)
        node_id = find_node(cluster, text)
        if not cluster.state.find_node(node_id).process.is_running():
            print_progress(f"node {node_id} is already stopped")
            return
        if not cluster.stop_node(node_id):
            print_progress(f"had to kill node {node_id}")
    print_progress(f"node {node_id} stopped")
    print_progress(f"undo: {format_program()} test start --node {node_id}{_name_option(location)}")
