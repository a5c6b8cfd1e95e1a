"""`neurocache ctl` verbs of the cluster: members, snapshots, alarms, the certificate authority.

Owns their words and output. Never changes anything but through a member, save for `ca`, which works
on files alone.
"""

from __future__ import annotations

import argparse
import base64
import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.ctl import inviting
from neuro.cli.ctl.words import Verbs, duration_ms, open_link, whole_number
from neuro.cli.rows import print_one, print_rows
from neuro.cli.store_link import StoreLink
from neuro.cli.words import refuse_words
from neuro.cluster.client.errors import ClientError
from neuro.units import parse_address

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.units import Address

MEMBER: Final = ("node", "role", "leader", "raft_address", "client_address", "version")
STATUS: Final = (
    "endpoint", "node", "role", "term", "leader", "commit_index", "applied_index", "revision",
    "keys", "alarms", "version",
)  # fmt: skip
SNAPSHOT_SILENCE_S: Final = 30.0
"""For a member that reads the next piece from a busy disk."""
POLL_S: Final = 0.5
TELL_S: Final = 5.0
SILENT_S: Final = 3.0
"""A member that runs is heard several times a second."""


PASSING: Final = frozenset(
    {
        *("change_pending", "not_leader", "outcome_unknown", "request_timeout"),
        *("cluster_unreachable", "raft_busy", "raft_transferring", "replica_timeout"),
    }
)
"""Failures that an election, or a change under way, brings along."""

_ORDER: Final = """\
With OLD alone it prints one line for the new machine, and the group does the rest. Else:

The new member is added as a learner and gets the whole state; start it before or meanwhile, with
`neurocache serve --id NEW --join --peers ...`. Then it gets the old one's place in one step. If it
does not catch up in time, the exit code is 8 and the old member keeps its place: repeat the command
to go on, or give up with `neurocache ctl members remove NEW`."""


def add_verbs(verbs: Verbs) -> Verbs:
    """Adds the verbs to the command line; the group `snapshot`, for one verb more."""
    members = verbs.add_group("members", "list, invite, add, remove, promote, replace members")
    members.add("list", run_members, "who belongs to the cluster")
    inviting.add_verbs(members)
    add = members.add(
        "add",
        run_add,
        "add a member: a learner that votes once it has caught up, as one of up to seven",
    )
    add.add_argument("node", type=whole_number)
    add.add_argument("raft_address", metavar="RAFT-ADDRESS")
    add.add_argument("client_address", metavar="CLIENT-ADDRESS", nargs="?", default="")
    kinds = add.add_mutually_exclusive_group()
    kinds.add_argument("--learner", action="store_true", help="it never votes by itself")
    kinds.add_argument("--witness", action="store_true", help="it votes and keeps no data")
    remove = members.add("remove", run_remove, "remove a member; its id never comes back")
    remove.add_argument("node", type=whole_number)
    promote = members.add("promote", run_promote, "make a learner a voter")
    promote.add_argument("node", type=whole_number)
    add_replace(members, run_replace)
    transfer = members.add("transfer", run_transfer, "hand leadership to a member")
    transfer.add_argument("node", type=whole_number)
    snapshot = verbs.add_group("snapshot", "store the state, here or on the members")
    snapshot.add("take", run_take, "store a snapshot on the member, and shorten its log")
    save = snapshot.add("save", run_save, "copy the member's state into a file, `-` for stdout")
    save.add_argument("file")
    verbs.add("alarm", run_alarm, "what is wrong with members; exit code 5 if anything is")
    authority = verbs.add_group("ca", "the cluster's own certificate authority, in files")
    authority.add("init", run_ca_init, "make it", is_offline=True).add_argument(
        "directory", type=Path
    )
    issue = authority.add(
        "issue", run_ca_issue, "issue a certificate for a node or a client", is_offline=True
    )
    issue.add_argument("directory", type=Path)
    names = issue.add_mutually_exclusive_group(required=True)
    names.add_argument("--node", type=whole_number, metavar="ID")
    names.add_argument("--client", metavar="NAME")
    issue.add_argument(
        "--role",
        choices=("reader", "writer", "admin"),
        default="writer",
        help="what the client may do (default: writer; admin: members and snapshots as well)",
    )
    issue.add_argument("--host", action="append", default=[], help="where clients reach the node")
    issue.add_argument("--out", type=Path, help="directory (default: beside the authority)")
    renew = authority.add(
        "renew",
        run_ca_renew,
        "give certificates another year, for the same keys",
        is_offline=True,
    )
    renew.add_argument("directory", type=Path)
    renew.add_argument(
        "files", type=Path, nargs="*", metavar="FILE", help="default: all beside the authority"
    )
    revoke = authority.add(
        "revoke",
        run_ca_revoke,
        "take certificates back, for nodes that get the list",
        is_offline=True,
    )
    revoke.add_argument("directory", type=Path)
    whose = revoke.add_mutually_exclusive_group(required=True)
    whose.add_argument("--node", type=whole_number, metavar="ID", help="all that were issued to it")
    whose.add_argument("--client", metavar="NAME", help="all that were issued to it")
    whose.add_argument("--certificate", type=Path, metavar="FILE", help="this one")
    return snapshot


def add_cluster_option(verb: argparse.ArgumentParser) -> None:
    """Whom `status` and `health` ask, where it is not one node's admin port."""
    verb.add_argument("--cluster", action="store_true", help="of each member of the cluster")
    verb.add_argument("--members", action="store_true", help=argparse.SUPPRESS)


def _find_endpoints(options: argparse.Namespace) -> list[Address]:
    """Those that were given; with `--cluster` all that the members know of."""
    if not options.cluster:
        return list(options.endpoints)
    members = open_link(options).read("members")["members"]
    return [parse_address(item["client_address"]) for item in members if item["client_address"]]


def run_status(options: argparse.Namespace) -> int:
    """`status --endpoints ...`: each endpoint for itself; exit code 4 if one does not answer."""
    rows: list[dict[str, Any]] = []
    failure: ClientError | None = None
    for endpoint in _find_endpoints(options):
        one = open_link(options).at(endpoint)
        try:
            answer = one.read("status")
        except ClientError as error:
            failure = error
            rows.append({"endpoint": str(endpoint), "role": error.remote_code or error.code})
            continue
        answer["alarms"] = ",".join(f"{item['node']}:{item['kind']}" for item in answer["alarms"])
        rows.append({"endpoint": str(endpoint), **answer})
    print_rows(options.output, STATUS, rows)
    return exit_codes.OK if failure is None else exit_codes.UNREACHABLE


def run_health(options: argparse.Namespace) -> int:
    """`health --endpoints ...`: which can serve a linearizable read; exit code 5 if not all."""
    rows: list[dict[str, Any]] = []
    is_all_well = True
    for endpoint in _find_endpoints(options):
        link = open_link(options).at(endpoint)
        row: dict[str, Any] = {"endpoint": str(endpoint), "healthy": True, "why": ""}
        try:
            link.write("health")
        except ClientError as error:
            row.update(healthy=False, why=error.message)
            is_all_well = False
        rows.append(row)
    print_rows(options.output, ("endpoint", "healthy", "why"), rows)
    return exit_codes.OK if is_all_well else exit_codes.UNHEALTHY


def run_members(options: argparse.Namespace) -> int:
    """`members list`."""
    print_rows(options.output, MEMBER, open_link(options).read("members")["members"])
    return exit_codes.OK


def _change(options: argparse.Namespace, *changes: dict[str, Any]) -> int:
    answer = open_link(options).write("member_change", changes=list(changes))
    print_rows(options.output, MEMBER, answer["members"])
    return exit_codes.OK


def _joining(options: argparse.Namespace) -> dict[str, Any]:
    address = f"{options.raft_address} {options.client_address}".rstrip()
    return {"kind": "add_learner", "node": options.node, "promote": True, "address": address}


def run_add(options: argparse.Namespace) -> int:
    """`members add`."""
    change = _joining(options)
    if options.learner:
        change["promote"] = False
    if options.witness:
        change.update(kind="add_witness", promote=False)
    return _change(options, change)


def run_remove(options: argparse.Namespace) -> int:
    """`members remove`."""
    inviting.tell_of_glue(options, options.node)
    return _change(options, {"kind": "remove", "node": options.node})


def run_promote(options: argparse.Namespace) -> int:
    """`members promote`."""
    return _change(options, {"kind": "add_voter", "node": options.node})


def run_replace(options: argparse.Namespace) -> int:
    """`members replace`."""
    inviting.tell_of_glue(options, options.old)
    if options.node is None:
        return inviting.run_invite(options, replaces=options.old)
    if options.raft_address is None:
        refuse_words("the new member needs its address", "neurocache ctl members replace --help")
    joining = {**_joining(options), "kind": "add_voter", "promote": False}
    print_rows(options.output, MEMBER, replace_member(options, joining)["members"])
    return exit_codes.OK


def run_transfer(options: argparse.Namespace) -> int:
    """`members transfer`."""
    answer = open_link(options).write("transfer", target=options.node)
    print_one(options.output, ("leader",), answer)
    return exit_codes.OK


def run_take(options: argparse.Namespace) -> int:
    """`snapshot take`."""
    answer = open_link(options).write("snapshot_take")
    print_one(options.output, ("index", "term", "size_bytes"), answer)
    return exit_codes.OK


def run_save(options: argparse.Namespace) -> int:
    """`snapshot save FILE`: the file is there when it is whole, and not before."""
    link = open_link(options)
    if options.file == "-":
        sys.stdout.flush()
        _save(link, sys.stdout.buffer)
        return exit_codes.OK
    partial = Path(f"{options.file}.partial")
    try:
        with open(partial, "wb", opener=_open_private) as file:
            size_bytes = _save(link, file)
            file.flush()
            os.fsync(file.fileno())
        partial.replace(options.file)
    except OSError as error:
        raise ClientError(f"`{options.file}` can not be written: {error.strerror}") from error
    finally:
        partial.unlink(missing_ok=True)
    print_one(options.output, ("size_bytes",), {"size_bytes": size_bytes, "file": options.file})
    return exit_codes.OK


def _open_private(path: str, flags: int) -> int:
    """The state holds the nodes' keys of https as well."""
    return os.open(path, flags, 0o600)


def _save(link: StoreLink, file: Any) -> int:
    size_bytes = 0
    for event in link.stream("snapshot_save", silence_s=SNAPSHOT_SILENCE_S):
        if event.get("event") == "end":
            return size_bytes
        data = base64.b64decode(event.get("data_b64", "")) or event.get("data", "").encode()
        size_bytes += len(data)
        file.write(data)
    raise ClientError("the snapshot was cut short")


def run_alarm(options: argparse.Namespace) -> int:
    """`alarm`."""
    alarms = open_link(options).read("alarms")["alarms"]
    print_rows(options.output, ("node", "kind"), alarms)
    return exit_codes.UNHEALTHY if alarms else exit_codes.OK


def run_ca_init(options: argparse.Namespace) -> int:
    """`ca init DIRECTORY`."""
    from neuro.cluster.trust.ca import init_authority  # noqa: PLC0415 (loads cryptography)

    print_one(options.output, ("ca",), {"ca": str(init_authority(options.directory))})
    return exit_codes.OK


def run_ca_issue(options: argparse.Namespace) -> int:
    """`ca issue DIRECTORY --node ID|--client NAME`."""
    from neuro.cluster.api.permissions import ClientRole  # noqa: PLC0415
    from neuro.cluster.trust.ca import issue_client, issue_node  # noqa: PLC0415 (loads cryptography)

    if options.client is not None:
        role = ClientRole(options.role)
        files = issue_client(options.directory, options.client, role=role, out=options.out)
    else:
        hosts = options.host
        files = issue_node(options.directory, options.node, hosts=hosts, out=options.out)
    row = {"ca": str(files.ca), "certificate": str(files.certificate), "key": str(files.key)}
    print_one(options.output, ("ca", "certificate", "key"), row)
    return exit_codes.OK


def run_ca_renew(options: argparse.Namespace) -> int:
    """`ca renew DIRECTORY [FILE...]`."""
    from neuro.cluster.trust.renewal import renew  # noqa: PLC0415 (loads cryptography)

    ends = renew(options.directory, options.files)
    rows = [
        {"certificate": str(file), "expires_at": f"{end:%Y-%m-%d}"} for file, end in ends.items()
    ]
    print_rows(options.output, ("certificate", "expires_at"), rows)
    return exit_codes.OK


def run_ca_revoke(options: argparse.Namespace) -> int:
    """`ca revoke DIRECTORY --node ID|--client NAME|--certificate FILE`."""
    from neuro.cluster.trust import identities as trust  # noqa: PLC0415 (loads cryptography)
    from neuro.cluster.trust.ca import Identity, IdentityKind  # noqa: PLC0415

    if options.certificate is not None:
        serials = trust.revoke_file(options.directory, options.certificate)
    elif options.client is not None:
        serials = trust.revoke(options.directory, Identity(IdentityKind.CLIENT, options.client))
    else:
        serials = trust.revoke(options.directory, Identity(IdentityKind.NODE, str(options.node)))
    file = options.directory / trust.REVOKED_NAME
    rows = [{"serial": f"{serial:x}", "file": str(file)} for serial in serials]
    print_rows(options.output, ("serial", "file"), rows)
    return exit_codes.OK


# -- `neurocache ctl members replace`: a new member takes an old one's place, and its vote with it.
# So the group never counts on the vote of a member that has nothing. Each step may be repeated.


class NotCaughtUp(ClientError):
    """The new member does not hold the log yet; `hint` says how to go on, and how to go back."""

    code = "not_caught_up"
    hint: str = ""


def add_replace(members: Verbs, run: Callable[[argparse.Namespace], int]) -> None:
    """Adds the verb to the command line."""
    replace = members.add(
        "replace",
        run,
        "put a new member in an old one's place, once it has caught up",
        epilog=_ORDER,
    )
    replace.add_argument("old", type=whole_number)
    replace.add_argument("node", metavar="new", type=whole_number, nargs="?")
    replace.add_argument("raft_address", metavar="RAFT-ADDRESS", nargs="?")
    replace.add_argument("client_address", metavar="CLIENT-ADDRESS", nargs="?", default="")
    inviting.add_valid_option(replace)
    replace.add_argument(
        "--wait",
        metavar="DURATION",
        type=duration_ms,
        default="10m",
        help="how long the new member may take to catch up (default: 10m)",
    )


def replace_member(options: argparse.Namespace, joining: dict[str, Any]) -> dict[str, Any]:
    """Puts `options.node` in the place of `options.old`; the answer to the last change.

    Args:
        joining: the change that makes the new member a voter.

    Raises:
        NotCaughtUp: not within `options.wait`; the old member still is one.
        ClientError: see `neuro.cluster.client.errors`.
    """
    link = open_link(options)
    deadline_s = time.monotonic() + options.wait / 1_000
    last: ClientError | None = None
    while True:
        try:
            return _go_on(link, options, joining, deadline_s, has_tried=last is not None)
        except ClientError as error:
            if not _may_pass(error) or time.monotonic() >= deadline_s:
                raise
            if last is None or error.message != last.message:
                print(f"trying again: {error.message}", file=sys.stderr, flush=True)
            last = error
        time.sleep(POLL_S)


def _may_pass(error: ClientError) -> bool:
    """Whether the same may succeed a little later: an election, or a member that is busy."""
    return error.code in PASSING or error.remote_code in PASSING or "passes" in error.details


def _go_on(
    link: StoreLink,
    options: argparse.Namespace,
    joining: dict[str, Any],
    deadline_s: float,
    *,
    has_tried: bool,
) -> dict[str, Any]:
    """Does what is left to do."""
    known = link.read("members")
    roles = {member["node"]: member["role"] for member in known["members"]}
    if options.old not in roles:
        if has_tried and roles.get(options.node) == "voter":
            return known  # the last change had its effect, though nobody said so
        raise ClientError(f"node {options.old} is not a member", remote_code="change_invalid")
    if options.node not in roles:
        link.write("member_change", changes=[{**joining, "kind": "add_learner"}])
    if roles.get(options.node, "learner") == "learner":
        _wait_until_level(link, options, deadline_s)
    leaving = {"kind": "remove", "node": options.old}
    return link.write("member_change", changes=[joining, leaving])


def _wait_until_level(link: StoreLink, options: argparse.Namespace, deadline_s: float) -> None:
    """Returns when the new member holds all that the leader held at the last look."""
    node, told = options.node, ""
    tell_s = time.monotonic()
    needed: int | None = None
    while True:
        leader = _ask_leader(link)
        peer = next((peer for peer in leader.get("peers", ()) if peer["node"] == node), None)
        if peer is None:
            news = f"waiting for node {node}: no leader answers"
        elif needed is not None and peer["match_index"] >= needed:
            return
        else:
            needed = leader["last_index"]
            news = f"waiting for node {node}: it has {peer['match_index']} of {needed} entries"
            if peer["silent_s"] > SILENT_S:
                news = f"waiting for node {node}: it gives no sign of life"
        if news != told and time.monotonic() >= tell_s:
            print(news, file=sys.stderr, flush=True)
            told, tell_s = news, time.monotonic() + TELL_S
        if time.monotonic() >= deadline_s:
            raise NotCaughtUp(
                f"node {node} has not caught up: it is a learner now, and node {options.old} is "
                "still a member",
                hint=f"start it with `neurocache serve --id {node} --join --peers ...` and repeat "
                f"this command, or give up with `neurocache ctl members remove {node}`",
            )
        time.sleep(POLL_S)


def _ask_leader(link: StoreLink) -> dict[str, Any]:
    """The leader's status, for only the leader knows how far others are; empty without one."""
    try:
        status = link.read("status")
        if status["role"] != "leader" and status["leader_address"]:
            status = link.at(parse_address(status["leader_address"])).read("status")
    except ClientError:
        return {}
    return status
