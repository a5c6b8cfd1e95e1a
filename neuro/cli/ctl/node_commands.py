"""The small single-node commands of `neurocache ctl`, such as objects, drain and restart."""

import sys
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final

import typer

from neuro.cli import admin_endpoints, exit_codes
from neuro.cli.admin_client import AdminClient
from neuro.cli.ctl.access_log import check_site
from neuro.cli.ctl.options import Node, Output
from neuro.cli.ctl.upload_moves import repeat_until_moved
from neuro.cli.error_output import print_detail, print_warnings
from neuro.cli.output_formats import escape, print_json, print_one, print_rows
from neuro.cli.typer_extensions import App, fail
from neuro.errors import AdminError, AdminRejected
from neuro.util.units import format_size_rounded

if TYPE_CHECKING:
    from neuro.cli.node_status import Status

_RESTART_TIMEOUT_MS: Final = 300_000
_RESTART_POLL_S: Final = 0.1

app = App()


@app.command("objects", examples=["ctl site objects", "ctl site objects /img/ --site example.org"])
def list_objects(
    *,
    contains: Annotated[
        str, typer.Argument(metavar="[TEXT]", help="Only list URLs that contain this text.")
    ] = "",
    site: Annotated[
        str, typer.Option("--site", metavar="NAME", help="Only list this site, with all its hosts.")
    ] = "",
    node: Node,
    output: Output,
) -> None:
    """List the largest objects in the node's cache."""
    check_site(node, site)
    found = node.get(admin_endpoints.OBJECTS.with_query(contains=contains, site=site))
    rows = found["rows"]
    if output not in ("json", "jsonl"):
        rows = [row | {"url": escape(row["url"].encode("latin-1"))} for row in rows]
    print_rows(output, ("status", "bytes", "age_s", "ttl_s", "url"), rows)
    size = format_size_rounded(found["bytes"])
    print_detail(f"{len(rows)} shown of {found['objects']}, {size} in total")


@app.command(
    "patterns", examples=["ctl predict patterns", "ctl predict patterns --limit 1000 -o jsonl"]
)
def list_patterns(
    *,
    limit: Annotated[int, typer.Option("--limit", metavar="N", help="Number of sessions.")] = 20,
    node: Node,
    output: Output,
) -> None:
    """Show the recorded access patterns: the order in which clients request URLs.

    Prints the latest sessions of all nodes, oldest first, with one row per URL. `client` is a
    pseudonym that changes every day. Logged-in requests and rarely requested URLs are not recorded.
    """
    sessions = node.request(admin_endpoints.PATTERNS.with_query(count=limit), b"")["sessions"]
    if output in ("json", "jsonl"):
        print_rows(output, (), sessions)
        return
    rows = (
        {"started_at": session["started_at"], "client": session["client"], **step}
        for session in sessions
        for step in session["steps"]
    )
    print_rows(output, ("started_at", "client", "after_s", "url"), rows)


@app.command(
    "dashboard",
    examples=["ctl dashboard", "ctl dashboard --read-only --node 2", "ctl dashboard --revoke"],
)
def print_dashboard_link(
    *,
    read_only: Annotated[
        bool, typer.Option("--read-only", help="Do not allow changes in this session.")
    ] = False,
    revoke: Annotated[
        bool, typer.Option("--revoke", help="End all sessions and unused links, and print no link.")
    ] = False,
    node: Node,
    output: Output,
) -> None:
    """Print a login link for the dashboard.

    The link works once, within 5 minutes, and opens a session of 12 hours. If a site has the origin
    `dashboard`, the link leads to that site.
    """
    if revoke:
        _revoke_sessions(node, output)
        return
    # The browser gets a one-time code, never the token.
    session = node.post(admin_endpoints.LOGIN_CODE, {"read_only": read_only})
    address, port = node.address, node.address.port
    local = address if address.is_loopback else f"127.0.0.1:{port}"
    url = f"http://{local}/#code={session['code']}"
    if not session["is_stored"]:
        reason = "the cluster has no quorum, or the disk cannot be written"
        print_warnings([f"this login works only on this node, until it restarts: {reason}"])
    if public_url := session["public_url"]:
        print(f"On the node's host, or through an SSH tunnel: {url}", file=sys.stderr)
        url = f"{public_url}/#code={session['code']}"
    elif not address.is_loopback:
        text = f"First forward the port: ssh -L {port}:127.0.0.1:{port} {address.host}"
        print(text, file=sys.stderr)
    if output in ("json", "jsonl"):
        link = {"url": url, "valid_s": session["valid_s"], "read_only": session["read_only"]}
        print_json(output, link)
    else:
        print(url)


def _revoke_sessions(node: AdminClient, output: str) -> None:
    result = node.post(admin_endpoints.REVOKE_SESSIONS, {})
    if output in ("json", "jsonl"):
        print_json(output, result)
    else:
        print("all dashboard sessions and unused login links are revoked")


@app.command("drain", examples=["ctl drain", "ctl drain --undo", "ctl drain --node 2"])
def drain(
    *,
    undo: Annotated[bool, typer.Option("--undo", help="Put the node back into rotation.")] = False,
    move_uploads: Annotated[
        bool, typer.Option("--move-uploads", help="Wait until other nodes have copied its uploads.")
    ] = False,
    node: Node,
    output: Output,
) -> None:
    """Take a node out of rotation by making `/readyz` fail.

    The node still serves requests that reach it, and transfers cluster leadership to another
    member. Draining ends with `--undo` or a restart.

    Use `--move-uploads` before you delete the node's data. It waits up to 10 minutes.
    """
    request = {"drained": not undo, "move_uploads": move_uploads}
    readiness = repeat_until_moved(lambda: node.post(admin_endpoints.DRAIN, request))
    if move_uploads and not undo:
        print("the node is drained, and other nodes have all of its uploads", file=sys.stderr)
    row = {"ready": readiness["ready"], "reasons": ",".join(readiness["reasons"])}
    print_one(output, ("ready", "reasons"), row)


@app.command("restart", examples=["ctl restart", "ctl restart --node 2"])
def restart(*, node: Node, output: Output) -> None:
    """Restart a node without refusing connections, to upgrade it or apply any setting.

    The supervisor starts a new worker from the program on disk, and the old worker finishes its
    requests. If the new one fails to start, the node continues with the previous program and
    configuration.

    Waits up to 5 minutes, or `--timeout` if that is longer, until the node is ready.
    """
    node = replace(node, timeout_ms=max(node.timeout_ms, _RESTART_TIMEOUT_MS))
    started_s = time.monotonic()
    node.post(admin_endpoints.RESTART, {})
    while (left_s := started_s + node.timeout_ms / 1_000 - time.monotonic()) > 0:
        status = _read_status(replace(node, timeout_ms=int(left_s * 1_000) + 1))
        # The old process may still respond. It started before this command did.
        is_new = status and status["uptime_s"] < time.monotonic() - started_s
        if status and is_new and (state := status.get("supervisor")):
            if reason := state["restart_error"]:
                text = f"the restart failed, and the node continues as before: {reason}"
                fail(text, code=exit_codes.FAILED)
            if status["ready"]:
                row = {"pid": state["pid"], "version": status["version"]}
                print_one(output, ("pid", "version"), row)
                return
        time.sleep(_RESTART_POLL_S)
    fail("the node has restarted, but is not ready", "neurocache ctl health", exit_codes.UNHEALTHY)


def _read_status(node: AdminClient) -> Status | None:
    """Return a restarting node's status, or None if the old process closed the connection."""
    try:
        return node.get(admin_endpoints.STATUS)
    except AdminRejected:
        if node.token_file is None:
            raise
        return _read_status(replace(node, token_file=None))  # The restart has rotated the token.
    except AdminError as error:
        if isinstance(error.__cause__, ConnectionRefusedError):
            fail("the node stopped during the restart", "see the node's log", exit_codes.FAILED)
        if isinstance(error.__cause__, ConnectionError):
            return None
        raise
