"""`neurocache ctl status` and `health`: the state of one node, or of each cluster member."""

import json
import os
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from neuro.cli import exit_codes
from neuro.cli.ctl.kv_connection_options import Cluster, ClusterOptions
from neuro.cli.ctl.options import AdminOption, NodeIdOption, Output, TokenFileOption, connect_node
from neuro.cli.error_output import print_warnings
from neuro.cli.output_formats import print_json, print_rows
from neuro.cli.typer_extensions import App
from neuro.cluster.protocol.errors import ClientError
from neuro.units import Address, format_size_rounded, parse_address

if TYPE_CHECKING:
    from neuro.cli.admin_client import AdminClient
    from neuro.cluster.client.blocking import BlockingClient

MEMBER_STATUS: Final = (
    "endpoint", "node", "role", "term", "leader", "commit_index", "applied_index", "revision",
    "keys", "alarms", "version",
)  # fmt: skip
_HTTP_OK: Final = 200
_HTTP_UNAVAILABLE: Final = 503

AllMembers = Annotated[
    bool, typer.Option("--cluster", help="Query every member of the cluster, not just one node.")
]

app = App()


@app.command(
    "status", examples=["ctl status", "ctl status --endpoints 10.0.0.1:3001,10.0.0.2:3002"]
)
def show_status(
    *,
    ctx: typer.Context,
    all_members: AllMembers = False,
    admin: AdminOption = None,
    node_id: NodeIdOption = None,
    token_file: TokenFileOption = None,
    cluster: Cluster,
    output: Output,
) -> None:
    """Show a node's cache usage, traffic and cluster members.

    With `--endpoints` or `--cluster`, show the Raft status of each member instead.
    """
    if all_members or _selects_members(ctx):
        _print_member_status(_connect_each(cluster, all_members=all_members), output)
        return
    node = _connect_node(cluster, admin, node_id, _find_token_file(ctx, token_file))
    document = node.fetch_json("/api/v1/status", _HTTP_OK)
    if output in ("json", "jsonl"):
        print_json(output, document)
    elif output == "table":
        _print_table(_summarize(node.address, document))
        if len(members := _list_members(document)) > 1:
            print()
            print_rows("table", tuple(members[0]), members)
        _print_remarks(document["slab"])
    else:
        for name, value in _flatten("", document):
            print(name, value)


@app.command(
    "health", examples=["ctl health", "ctl health --endpoints 10.0.0.1:3001,10.0.0.2:3002"]
)
def check_health(
    *,
    ctx: typer.Context,
    all_members: AllMembers = False,
    admin: AdminOption = None,
    node_id: NodeIdOption = None,
    token_file: TokenFileOption = None,
    cluster: Cluster,
    output: Output,
) -> None:
    """Check whether a node is ready for traffic; exit with code 5 if it is not.

    With `--endpoints` or `--cluster`, check that each member can serve a linearizable read instead.
    """
    if all_members or _selects_members(ctx):
        _check_members(_connect_each(cluster, all_members=all_members), output)
        return
    node = _connect_node(cluster, admin, node_id, _find_token_file(ctx, token_file))
    document = node.fetch_json("/readyz", _HTTP_OK, _HTTP_UNAVAILABLE)
    is_ready = document["ready"] is True
    reasons = ", ".join(document["reasons"] or document.get("warnings", ()))
    if output in ("json", "jsonl"):
        print_json(output, document)
    elif output == "table":
        ready = "yes" if is_ready else "no"
        _print_table({"ENDPOINT": str(node.address), "READY": ready, "REASON": reasons})
    elif is_ready:
        print(f"ready, but {reasons}" if reasons else "ready")
    else:
        print(f"not ready: {reasons}")
    if not is_ready:
        raise typer.Exit(exit_codes.UNHEALTHY)


def show_cluster_status(*, cluster: Cluster, output: Output) -> None:
    """Show the Raft status of every member; exit with code 4 if one does not respond."""
    _print_member_status(_connect_each(cluster, all_members=True), output)


def _selects_members(ctx: typer.Context) -> bool:
    """Whether endpoints are set. Those from the environment yield to `--admin` and `--node`."""

    def is_on_command_line(name: str) -> bool:
        source = ctx.get_parameter_source(name)
        return source is not None and source.name == "COMMANDLINE"

    names_node = is_on_command_line("admin") or is_on_command_line("node_id")
    return is_on_command_line("endpoints") or bool(ctx.params["endpoints"] and not names_node)


def _find_token_file(ctx: typer.Context, token_file: str | None) -> str | None:
    """Ignore an unreadable `NEUROCACHE_TOKEN_FILE`: health checks often run as another user."""
    source = ctx.get_parameter_source("token_file")
    is_inherited = source is not None and source.name == "ENVIRONMENT"
    return None if is_inherited and not os.access(token_file or "", os.R_OK) else token_file


def _connect_node(
    cluster: ClusterOptions, admin: Address | None, node_id: int | None, token_file: str | None
) -> "AdminClient":
    return connect_node(
        admin=admin,
        node_id=node_id,
        config_file=cluster.config_file,
        token_file=token_file,
        timeout_ms=cluster.timeout_ms,
    )


def _connect_each(cluster: ClusterOptions, *, all_members: bool) -> list["BlockingClient"]:
    """Return one client for each given endpoint, or for each member that they know."""
    client = cluster.connect()
    if not all_members:
        return [client.at(endpoint) for endpoint in client.endpoints]
    addresses = (member["client_address"] for member in client.call("members")["members"])
    return [client.at(parse_address(address)) for address in addresses if address]


def _print_member_status(clients: list["BlockingClient"], output: str) -> None:
    rows, are_reachable = list[dict[str, Any]](), True
    for client in clients:
        try:
            status = client.call("status")
            status["alarms"] = ",".join(f"{a['node']}:{a['kind']}" for a in status["alarms"])
        except ClientError as error:
            status, are_reachable = {"role": error.remote_code or error.code}, False
        rows.append({"endpoint": str(client.endpoints[0]), **status})
    print_rows(output, MEMBER_STATUS, rows)
    if not are_reachable:
        raise typer.Exit(exit_codes.UNREACHABLE)


def _check_members(clients: list["BlockingClient"], output: str) -> None:
    rows = []
    for client in clients:
        row = {"endpoint": str(client.endpoints[0]), "healthy": True, "reason": ""}
        try:
            client.call("health")
        except ClientError as error:
            row.update(healthy=False, reason=error.message)
        rows.append(row)
    print_rows(output, ("endpoint", "healthy", "reason"), rows)
    if not all(row["healthy"] for row in rows):
        raise typer.Exit(exit_codes.UNHEALTHY)


def _summarize(address: Address, document: dict[str, Any]) -> dict[str, str]:
    """Return the row of `status -o table`."""
    cache = document["cache"]
    ratio = cache["hit_ratio"]
    used = format_size_rounded(cache["bytes"])
    slab = document["slab"]
    size = format_size_rounded(slab["arena_bytes"])
    memory = (slab[key] for key in ("memory_bytes", "memory_bytes_max") if key in slab)
    return {
        "ENDPOINT": str(address),
        "ID": document["id"],
        "VERSION": document["version"],
        "READY": "yes" if document["ready"] else ",".join(document["reasons"]),
        "UPTIME": f"{document['uptime_s']:.0f}s",
        "OBJECTS": str(cache["objects"]),
        "STORED/SIZE": f"{used} / {size}",
        "IN-MEMORY": " / ".join(map(format_size_rounded, memory)) or "-",
        "HIT%": "-" if ratio is None else f"{100 * ratio:.1f}",
        "REQUESTS": str(document["edge"]["requests"]),
        "CONNECTIONS": str(document["edge"]["connections_open"]),
    }


def _print_remarks(slab: dict[str, Any]) -> None:
    """Print the recovery progress and warnings, which older nodes do not send."""
    if found := slab.get("restoring"):
        size = format_size_rounded(found["bytes"])
        print(f"\nrestoring the cache: {found['objects']} objects, {size} found so far")
    print_warnings(f"{each['text']}\n  try: {each['fix']}" for each in slab.get("warnings", ()))


def _list_members(document: dict[str, Any]) -> list[dict[str, Any]]:
    """List the members as this node knows them; with etcd, the live nodes."""
    live = (document["shared"] or {}).get("nodes", [])
    if document["store"] is None:
        return [{"node": each["node"], "address": each["content_address"]} for each in live]
    sharing = {each["node"] for each in live}
    return [
        {
            "node": member["node"],
            "role": "leader" if member["leader"] else member["kind"],
            "address": member["raft_address"],
            "shares": member["node"] in sharing,
        }
        for member in document["store"]["members"]
    ]


def _print_table(row: dict[str, str]) -> None:
    widths = [max(len(name), len(value)) for name, value in row.items()]
    for cells in (row.keys(), row.values()):
        text = "  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True))
        print(text.rstrip())


def _flatten(prefix: str, value: Any) -> list[tuple[str, str]]:
    """Return the dotted names and values of a document, in order; list items by index."""
    if isinstance(value, dict):
        items = [(f"{prefix}.{name}" if prefix else name, item) for name, item in value.items()]
    elif isinstance(value, list):
        items = [(f"{prefix}.{index}", item) for index, item in enumerate(value)]
    else:
        return [(prefix, json.dumps(value) if not isinstance(value, str) else value)]
    return [row for name, item in items for row in _flatten(name, item)]
