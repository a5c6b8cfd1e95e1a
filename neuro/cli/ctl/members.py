"""`neurocache ctl members`: list and change the members of the cluster."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import connect_local_node
from neuro.cli.ctl import join_tokens, rotation_report
from neuro.cli.ctl.kv_connection_options import Cluster, ClusterOptions
from neuro.cli.ctl.options import Node, Output
from neuro.cli.ctl.upload_moves import repeat_until_moved
from neuro.cli.error_output import print_warnings
from neuro.cli.option_value_parsers import duration, duration_ms, whole_number
from neuro.cli.output_formats import print_one, print_rows
from neuro.cli.typer_extensions import App, fail
from neuro.errors import AdminError
from neuro.kvstore.client_protocol.errors import ClientError, ClusterUnreachable
from neuro.util.deadlines import scale_deadline
from neuro.util.units import format_count, parse_address

if TYPE_CHECKING:
    from neuro.cli.node_status import Status
    from neuro.kvstore.client.blocking import BlockingClient
    from neuro.kvstore.client_protocol.member_status import MemberStatus

MEMBER: Final = ("node", "role", "leader", "raft_address", "client_address", "version")
POLL_S: Final = 0.5
REPORT_INTERVAL_S: Final = 5.0
SILENT_S: Final = scale_deadline(3.0)
"""A running member responds to the leader several times per second."""
TRANSIENT: Final = frozenset(
    {
        *("change_pending", "not_leader", "outcome_unknown", "request_timeout", "uploads_moving"),
        *("cluster_unreachable", "raft_busy", "raft_transferring", "replica_timeout"),
    }
)
"""Errors that an election or a membership change in progress can cause."""
_RAFT_HELP: Final = "Address at which the other members reach the new member."

NodeId = Annotated[int, typer.Argument(metavar="ID", parser=whole_number, help="Node ID.")]
ClientAddress = Annotated[
    str,
    typer.Argument(metavar="[CLIENT-ADDRESS]", help="Address at which clients reach the member."),
]

app = App()
members = app.group("members", "List, add, remove, promote and replace cluster members.")


@members.command("list", examples=["ctl members list -o table"])
def list_members(*, cluster: Cluster, output: Output) -> None:
    """List the members of the cluster, with the Raft state and the alarms of each.

    `STATE` is the role that the member itself reports, or the reason why it does not respond.
    `--output json` prints more details. Without a leader, use `ctl status --endpoints ...`.
    """
    client = cluster.connect()
    found = client.call("members")["members"]
    # In parallel, so that unresponsive members cost one timeout in total.
    with ThreadPoolExecutor(len(found) or 1) as pool:
        rows = list(pool.map(partial(_describe_member, client), found))
    print_rows(output, (*MEMBER, "state", "term", "applied_index", "alarms"), rows)


def _describe_member(client: BlockingClient, member: dict[str, Any]) -> dict[str, Any]:
    """Add the status that a member reports about itself to its entry in the member list."""
    # A member without a client address may be the one that the client is connected to.
    address = member["client_address"]
    try:
        status = (client.at(parse_address(address)) if address else client).read_status()
    except ClientError as error:
        is_down = isinstance(error, ClusterUnreachable)
        return member | {"state": "unreachable" if is_down else error.remote_code or error.code}
    if status["node"] != member["node"]:
        return member | {"state": "unknown"}
    alarms = (alarm["kind"] for alarm in status["alarms"] if alarm["node"] == member["node"])
    return {**status, **member, "state": status["role"], "alarms": ",".join(alarms)}


def _change(cluster: ClusterOptions, output: str, **change: Any) -> None:
    print_rows(output, MEMBER, cluster.connect().call("member_change", changes=[change])["members"])


@members.command(
    "add",
    examples=[
        "ctl members add 4 10.0.0.4:7004 10.0.0.4:3004",
        "ctl members add 5 10.0.0.5:7005 --learner",
    ],
)
def add(
    *,
    node: NodeId,
    raft_address: Annotated[str, typer.Argument(metavar="RAFT-ADDRESS", help=_RAFT_HELP)],
    client_address: ClientAddress = "",
    learner: Annotated[
        bool, typer.Option("--learner", help="Do not promote the member automatically.")
    ] = False,
    cluster: Cluster,
    output: Output,
) -> None:
    """Add a member by its addresses.

    The member starts as a learner. It becomes a voter when it has caught up, unless the cluster
    already has 7 voters.
    """
    _change(
        cluster,
        output,
        kind="add_learner",
        node=node,
        promote=not learner,
        address=f"{raft_address} {client_address}".rstrip(),
    )


@members.command("remove", examples=["ctl members remove 3"])
def remove(
    *,
    node: NodeId,
    force: Annotated[
        bool, typer.Option("--force", help="Do not wait for the uploads, which may lose some.")
    ] = False,
    cluster: Cluster,
    output: Output,
) -> None:
    """Remove a member and revoke its access. Its ID can never be used again.

    If the member is running, the other nodes first copy its uploads. The command waits up to 10
    minutes for that.

    The cluster rotates its managed CA and its session ticket keys. The command lists the other
    secrets that the member holds.
    """
    _warn_about_delegation(cluster, node)
    client = cluster.connect()
    secrets = rotation_report.describe_secrets(client, node)
    changes = [{"kind": "remove", "node": node}]
    result = repeat_until_moved(lambda: client.call("member_change", changes=changes, force=force))
    print_rows(output, MEMBER, result["members"])
    rotation_report.finish_removal(client, node, secrets)


@members.command("forget", examples=["ctl members forget 3"])
def forget(*, member: NodeId, node: Node, output: Output) -> None:
    """Stop reporting a Raft learner or a node on etcd as down.

    The cluster also stops waiting for its copies of uploads. The node counts as a member again if
    it returns. For a Raft voter, use `remove`.
    """
    print_one(output, ("nodes",), node.post(admin_endpoints.FORGET_MEMBER, {"node": member}))


@members.command("promote", examples=["ctl members promote 4"])
def promote(*, node: NodeId, cluster: Cluster, output: Output) -> None:
    """Make a learner a voter. Only a member that was added with `--learner` needs this."""
    _change(cluster, output, kind="add_voter", node=node)


@members.command(
    "replace",
    examples=["ctl members replace 3", "ctl members replace 3 4 10.0.0.4:7004 10.0.0.4:3004"],
)
def replace(
    *,
    old: Annotated[
        int, typer.Argument(metavar="OLD", parser=whole_number, help="ID of the member to replace.")
    ],
    new: Annotated[
        int | None,
        typer.Argument(metavar="[NEW]", parser=whole_number, help="ID of the new member."),
    ] = None,
    raft_address: Annotated[
        str | None, typer.Argument(metavar="[RAFT-ADDRESS]", help=_RAFT_HELP)
    ] = None,
    client_address: ClientAddress = "",
    ttl_ms: join_tokens.Ttl = join_tokens.DEFAULT_TTL_MS,
    wait_ms: Annotated[
        int,
        typer.Option(
            "--wait",
            metavar="DURATION",
            parser=duration_ms,
            help="How long to wait for the new member to catch up.",
        ),
    ] = duration("10m"),
    cluster: Cluster,
    output: Output,
) -> None:
    """Replace a member with a new one, as soon as the new one has caught up.

    With only OLD, print a join command for the new host, which includes the old member's region.
    The cluster then does the rest.

    With NEW and its addresses, add the new member as a learner. Start it before or during this
    command, with `neurocache serve --id NEW --join --peers ...`. When it has the complete state, it
    replaces the old member in one step.

    If it does not catch up in time, the exit code is 8 and the old member stays. Repeat the command
    to continue, or cancel with `ctl members remove NEW`.
    """
    _warn_about_delegation(cluster, old)
    client = cluster.connect()
    secrets = rotation_report.describe_secrets(client, old)
    if new is None:
        ttl_s = ttl_ms // 1_000
        token = join_tokens.create_token(client, replaces=old, ttl_s=ttl_s)
        rotation_report.print_report(secrets)
        join_tokens.print_join_command(output, token, region=_find_region(cluster, old))
        return
    if raft_address is None:
        fail("missing RAFT-ADDRESS of the new member", "neurocache ctl members replace --help")
    address = f"{raft_address} {client_address}".rstrip()
    replacement = _Replacement(client, old, new, address, time.monotonic() + wait_ms / 1_000)
    print_rows(output, MEMBER, replacement.run()["members"])
    rotation_report.finish_removal(client, old, secrets)


@members.command("transfer", examples=["ctl members transfer 2"])
def transfer(*, node: NodeId, cluster: Cluster, output: Output) -> None:
    """Transfer leadership to a member."""
    print_one(output, ("leader",), cluster.connect().call("transfer", target=node))


def _read_local_status(cluster: ClusterOptions) -> Status | None:
    """Return the status document of the node on this host, or None if it cannot be read."""
    if (admin := cluster.find_own_admin_address()) is None:
        return None
    try:
        return connect_local_node(admin, cluster.timeout_ms).get(admin_endpoints.STATUS)
    except AdminError:
        return None


def _find_region(cluster: ClusterOptions, old: int) -> str | None:
    """Return the region of a member for its replacement, and warn if it cannot be determined."""
    status = _read_local_status(cluster)
    for row in status.get("members", ()) if status else ():
        if row["node"] == old and (row["region"] or row.get("version")):
            return row["region"]
    print_warnings([f"the region of node {old} is unknown: if it had one, add `--region NAME`"])
    return None


def _warn_about_delegation(cluster: ClusterOptions, leaving: int) -> None:
    """Warn if the leaving member is a name server of the local node's DNS zone."""
    status = _read_local_status(cluster)
    dns = status.get("dns") if status else None
    for node in dns["nodes"] if dns else ():
        if node["node"] == leaving and node["is_server"]:
            print(
                f"In the parent zone, remove the name server {node['name']} (it may have another "
                f"name there) before you release its address {', '.join(node['addresses'])}. "
                "Otherwise, the next owner of that address could answer for your zone. "
                "`neurocache doctor` lists the records to add.",
                file=sys.stderr,
            )


class NotCaughtUp(ClientError):
    """The new member does not have the complete log yet."""

    code = "not_caught_up"
    hint: str = ""


@dataclass(frozen=True, slots=True)
class _Replacement:
    """Moves a vote to a new member only after it has the log. Every step is safe to repeat."""

    client: BlockingClient
    old: int
    new: int
    address: str
    deadline_s: float

    def run(self) -> dict[str, Any]:
        """Retry through elections until the deadline; return the response to the last change.

        Raises:
            NotCaughtUp: The deadline has passed, and the old member is still in the cluster.
        """
        last: ClientError | None = None
        while True:
            try:
                return self._run_remaining_steps(is_retry=last is not None)
            except ClientError as error:
                codes = {error.code, error.remote_code}
                is_transient = bool(codes & TRANSIENT) or "passes" in error.details
                if not is_transient or time.monotonic() >= self.deadline_s:
                    raise
                if last is None or error.message != last.message:
                    print(f"trying again: {error.message}", file=sys.stderr, flush=True)
                last = error
            time.sleep(POLL_S)

    def _run_remaining_steps(self, *, is_retry: bool) -> dict[str, Any]:
        known = self.client.call("members")
        roles = {member["node"]: member["role"] for member in known["members"]}
        if self.old not in roles:
            if is_retry and roles.get(self.new) == "voter":
                return known  # The last change was applied, but its response was lost.
            raise ClientError(f"node {self.old} is not a member", remote_code="change_invalid")
        joining = {"node": self.new, "promote": False, "address": self.address}
        if self.new not in roles:
            self.client.call("member_change", changes=[{"kind": "add_learner", **joining}])
        if roles.get(self.new, "learner") == "learner":
            self._wait_until_caught_up()
        changes = [{"kind": "add_voter", **joining}, {"kind": "remove", "node": self.old}]
        return self.client.call("member_change", changes=changes)

    def _wait_until_caught_up(self) -> None:
        """Return when the new member has all entries that the leader had at the previous poll."""
        node, reported, report_s = self.new, "", time.monotonic()
        needed: int | None = None
        while True:
            leader = self._get_leader_status()
            peers = leader["peers"] if leader else []
            peer = next((peer for peer in peers if peer["node"] == node), None)
            if leader is None or peer is None:
                progress = "no leader responds"
            elif needed is not None and peer["match_index"] >= needed:
                return
            else:
                needed = leader["last_index"]
                entries = format_count(needed, "entry", "entries")
                progress = f"it has {peer['match_index']:,} of {entries}"
                if peer["silent_s"] > SILENT_S:
                    progress = "it is not responding"
            if progress != reported and time.monotonic() >= report_s:
                print(f"waiting for node {node}: {progress}", file=sys.stderr, flush=True)
                reported, report_s = progress, time.monotonic() + REPORT_INTERVAL_S
            if time.monotonic() >= self.deadline_s:
                raise NotCaughtUp(
                    f"node {node} has not caught up: it is a learner now, and node {self.old} is "
                    "still a member",
                    hint=f"start it with `neurocache serve --id {node} --join --peers ...` and "
                    f"repeat this command, or cancel with `neurocache ctl members remove {node}`",
                )
            time.sleep(POLL_S)

    def _get_leader_status(self) -> MemberStatus | None:
        """Return the status that includes each member's progress; None if the request fails."""
        try:
            status = self.client.read_status()
            if status["role"] != "leader" and status["leader_address"]:
                status = self.client.at(parse_address(status["leader_address"])).read_status()
        except ClientError:
            return None
        return status
