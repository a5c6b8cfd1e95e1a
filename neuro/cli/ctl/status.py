"""`neurocache ctl status` and `health`: the state of one node, or of each cluster member."""

import os
from typing import TYPE_CHECKING, Annotated, Final

import typer

from neuro.cli import admin_endpoints, exit_codes
from neuro.cli.ctl.kv_connection_options import Cluster, ClusterOptions
from neuro.cli.ctl.options import AdminOption, NodeIdOption, Output, TokenFileOption, connect_node
from neuro.cli.output_formats import print_json, print_rows
from neuro.cli.typer_extensions import App, fail
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.util.units import Address, format_age, format_count, format_size_rounded, parse_address

if TYPE_CHECKING:
    from neuro.cli.admin_client import AdminClient
    from neuro.cli.node_status import Status
    from neuro.kvstore.client.blocking import BlockingClient
    from neuro.telemetry.schemas.member_health import MemberHealth

MEMBER_STATUS: Final = (
    "endpoint", "node", "role", "term", "leader", "commit_index", "applied_index", "revision",
    "keys", "alarms", "version",
)  # fmt: skip
ALERTS_SHOWN_MAX: Final = 10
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
    admin: AdminOption = None,
    node_id: NodeIdOption = None,
    token_file: TokenFileOption = None,
    cluster: Cluster,
    output: Output,
) -> None:
    """Show the health of a node and of each cluster member, and the node's cache usage.

    `--output json` prints all details. With `--endpoints`, show the Raft status of each of those
    members instead, which also works without a leader.
    """
    if _selects_members(ctx):
        _print_member_status(_connect_each(cluster, all_members=False), output)
        return
    node = _connect_node(cluster, admin, node_id, _find_token_file(ctx, token_file))
    document = node.fetch_json(admin_endpoints.STATUS, _HTTP_OK)
    if output in ("json", "jsonl"):
        print_json(output, document)
    else:
        _print_summary(node.address, document)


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
    `--cluster` also fails unless `ctl status` would report the cluster as healthy.
    """
    if all_members and _names_node(ctx):
        fail("`--cluster` cannot be combined with `--admin` or `--node`", "use `--endpoints`")
    if all_members or _selects_members(ctx):
        _check_members(
            _connect_each(cluster, all_members=all_members), output, is_strict=all_members
        )
        return
    node = _connect_node(cluster, admin, node_id, _find_token_file(ctx, token_file))
    document = node.fetch_json(admin_endpoints.READINESS, _HTTP_OK, _HTTP_UNAVAILABLE)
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


def _selects_members(ctx: typer.Context) -> bool:
    """Whether endpoints are set. Those from the environment yield to `--admin` and `--node`."""
    is_inherited = ctx.params["endpoints"] and not _names_node(ctx)
    return _is_on_command_line(ctx, "endpoints") or bool(is_inherited)


def _names_node(ctx: typer.Context) -> bool:
    return _is_on_command_line(ctx, "admin") or _is_on_command_line(ctx, "node_id")


def _is_on_command_line(ctx: typer.Context, name: str) -> bool:
    source = ctx.get_parameter_source(name)
    return source is not None and source.name == "COMMANDLINE"


def _find_token_file(ctx: typer.Context, token_file: str | None) -> str | None:
    """Ignore an unreadable `NEUROCACHE_TOKEN_FILE`: health checks often run as another user."""
    source = ctx.get_parameter_source("token_file")
    is_inherited = source is not None and source.name == "ENVIRONMENT"
    return None if is_inherited and not os.access(token_file or "", os.R_OK) else token_file


def _connect_node(
    cluster: ClusterOptions, admin: Address | None, node_id: int | None, token_file: str | None
) -> AdminClient:
    return connect_node(
        admin=admin,
        node_id=node_id,
        config_file=cluster.config_file,
        token_file=token_file,
        timeout_ms=cluster.timeout_ms,
    )


def _connect_each(cluster: ClusterOptions, *, all_members: bool) -> list[BlockingClient]:
    """Return one client for each given endpoint, or for each member that has not left."""
    client = cluster.connect()
    if not all_members:
        return [client.at(endpoint) for endpoint in client.endpoints]
    try:
        known = client.call("members")
    except ClientError as error:
        if error.remote_code != "no_store":
            raise
        # A node on etcd does not know the other KV ports, and reports for the whole cluster.
        return _connect_each(cluster, all_members=False)
    members = (member for member in known["members"] if member["node"] not in known["left"])
    addresses = (member["client_address"] for member in members)
    return [client.at(parse_address(address)) for address in addresses if address]


def _print_member_status(clients: list[BlockingClient], output: str) -> None:
    rows, are_reachable = list[dict[str, object]](), True
    for client in clients:
        endpoint = str(client.endpoints[0])
        try:
            status = client.read_status()
        except ClientError as error:
            rows.append({"endpoint": endpoint, "role": error.remote_code or error.code})
            are_reachable = False
        else:
            alarms = ",".join(f"{alarm['node']}:{alarm['kind']}" for alarm in status["alarms"])
            rows.append({"endpoint": endpoint, **status, "alarms": alarms})
    print_rows(output, MEMBER_STATUS, rows)
    if not are_reachable:
        raise typer.Exit(exit_codes.UNREACHABLE)


def _check_members(clients: list[BlockingClient], output: str, *, is_strict: bool) -> None:
    rows = []
    for client in clients:
        row = {"endpoint": str(client.endpoints[0]), "healthy": True, "reason": ""}
        try:
            if (problems := client.call("health")["problems"]) and is_strict:
                row.update(healthy=False, reason="; ".join(problems))
        except ClientError as error:
            row.update(healthy=False, reason=error.message)
        rows.append(row)
    print_rows(output, ("endpoint", "healthy", "reason"), rows)
    if not all(row["healthy"] for row in rows):
        raise typer.Exit(exit_codes.UNHEALTHY)


def _print_summary(address: Address, document: Status) -> None:
    """Print the overall health, the members, the alerts and the node's own counts."""
    members, alerts = document["members"], document["alerts"]
    health = _describe_health(document)
    if len(members) > 1:
        up_count = sum(member["state"] not in ("down", "unknown") for member in members)
        print(f"{health}: {up_count} of {len(members)} members up\n")
        rows = [_format_member(member) for member in members]
        print_rows("table", tuple(rows[0]), rows)
    else:
        print(health)
    print()
    for alert in alerts[:ALERTS_SHOWN_MAX]:
        is_this_command = alert["command"] == "neurocache ctl status"
        hint = "" if is_this_command else f" (see `{alert['command']}`)"
        print(f"{alert['level']}: {alert['text']}{hint}")
    if len(alerts) > ALERTS_SHOWN_MAX:
        print(f"and {len(alerts) - ALERTS_SHOWN_MAX} more (see `neurocache ctl status -o json`)")
    if alerts:
        print()
    for name, text in _describe_node(address, document).items():
        print(f"{name:<9}{text}")


def _describe_health(document: Status) -> str:
    if not document["ready"]:
        return f"not ready ({', '.join(document['reasons'])})"
    if document["problems"]:
        return "degraded"
    if count := sum(alert["level"] != "notice" for alert in document["alerts"]):
        return f"healthy, with {format_count(count, 'alert')}"
    return "healthy"


def _format_member(member: MemberHealth) -> dict[str, object]:
    seen_s = member["last_seen_s"]
    return {
        **{name: member[name] or "-" for name in ("node", "state", "role", "region", "version")},
        "dns": member["dns"] or "-",
        "last_seen": "-" if seen_s is None else f"{format_age(seen_s)} ago",
    }


def _describe_node(address: Address, document: Status) -> dict[str, str]:
    cache, slab = document["cache"], document["slab"]
    edge, origins = document["edge"], document["origins"]
    size, ratio = format_size_rounded, cache["hit_ratio"]
    requests = sum(cache["outcomes"].values())
    lines = {
        "node": f"{document['id']} at {address}, version {document['version']}, "
        f"running for {format_age(document['uptime_s'])}",
        "cache": f"{format_count(cache['objects'], 'object')}, "
        f"{size(cache['bytes'])} of {size(slab['arena_bytes'])}",
        "traffic": f"{format_count(requests, 'request')}, "
        f"{format_count(edge['connections_open'], 'open connection')}, "
        f"hit ratio {'-' if ratio is None else f'{100 * ratio:.1f}%'}",
    }
    if "memory_bytes_max" in slab:
        lines["cache"] += (
            f"; in memory {size(slab['memory_bytes'])} of {size(slab['memory_bytes_max'])}"
        )
    if found := slab.get("restoring"):
        objects = format_count(found["objects"], "object")
        lines["restore"] = f"{objects}, {size(found['bytes'])} found so far"
    if origins:
        lines["origins"] = (
            f"{sum(each['state'] == 'up' for each in origins)} of {len(origins)} up, "
            f"{format_count(sum(each['requests'] for each in origins), 'request')}, "
            f"{sum(each['background_requests'] for each in origins):,} of them in the background"
        )
    return lines


def _print_table(row: dict[str, str]) -> None:
    widths = [max(len(name), len(value)) for name, value in row.items()]
    for cells in (row.keys(), row.values()):
        text = "  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True))
        print(text.rstrip())
