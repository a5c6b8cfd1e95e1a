"""The small single-node commands of `neurocache ctl`: objects, patterns, dashboard and drain."""

import sys
from typing import Annotated
from urllib.parse import urlencode

import typer

from neuro.cli.ctl.access_log import check_site
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import print_detail
from neuro.cli.output_formats import escape, print_json, print_one, print_rows
from neuro.cli.typer_extensions import App
from neuro.units import format_size_rounded

app = App()


@app.command("objects", examples=["ctl objects", "ctl objects /img/ --site example.org"])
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
    found = node.get(f"/api/v1/objects?{urlencode({'contains': contains, 'site': site})}")
    rows = found["rows"]
    if output not in ("json", "jsonl"):
        rows = [row | {"url": escape(row["url"].encode("latin-1"))} for row in rows]
    print_rows(output, ("status", "bytes", "age_s", "ttl_s", "url"), rows)
    size = format_size_rounded(found["bytes"])
    print_detail(f"{len(rows)} shown of {found['objects']}, {size} in total")


@app.command("patterns", examples=["ctl patterns", "ctl patterns --limit 1000 -o jsonl"])
def list_patterns(
    *,
    limit: Annotated[int, typer.Option("--limit", metavar="N", help="Number of sessions.")] = 20,
    node: Node,
    output: Output,
) -> None:
    """Show the recorded access patterns: the order in which clients request URLs.

    Prints the latest sessions of all nodes, oldest first, with one row per URL. `client` is a
    pseudonym that changes every day. docs/guides/prefetch/prediction.md lists what is not recorded.
    """
    sessions = node.request(f"/api/v1/patterns?count={limit}", b"")["sessions"]
    if output in ("json", "jsonl"):
        print_rows(output, (), sessions)
        return
    rows = (
        {"started_at": session["started_at"], "client": session["client"], **step}
        for session in sessions
        for step in session["steps"]
    )
    print_rows(output, ("started_at", "client", "after_s", "url"), rows)


@app.command("dashboard", examples=["ctl dashboard", "ctl dashboard --read-only --node 2"])
def print_dashboard_link(
    *,
    read_only: Annotated[
        bool, typer.Option("--read-only", help="Do not allow changes in this session.")
    ] = False,
    node: Node,
    output: Output,
) -> None:
    """Print a sign-in link for the dashboard, with permission to purge.

    The link works once, within 5 minutes, and opens a session of 12 hours. To view the dashboard on
    the node's own host, you do not need a link: open the admin address in a browser.
    """
    # The browser gets a one-time code, never the token.
    session = node.post("/api/v1/session/code", {"read_only": read_only})
    address, port = node.address, node.address.port
    if not address.is_loopback:
        text = f"First forward the port: ssh -L {port}:127.0.0.1:{port} {address.host}"
        print(text, file=sys.stderr)
    local = address if address.is_loopback else f"127.0.0.1:{port}"
    url = f"http://{local}/#code={session['code']}"
    if output in ("json", "jsonl"):
        link = {"url": url, "valid_s": session["valid_s"], "read_only": session["read_only"]}
        print_json(output, link)
    else:
        print(url)


@app.command("drain", examples=["ctl drain", "ctl drain --undo", "ctl drain --node 2"])
def drain(
    *,
    undo: Annotated[bool, typer.Option("--undo", help="Put the node back into rotation.")] = False,
    node: Node,
    output: Output,
) -> None:
    """Take a node out of rotation by making `/readyz` fail.

    The node still serves requests that reach it, and transfers cluster leadership to another
    member. Draining ends with `--undo` or a restart.
    """
    readiness = node.post("/api/v1/drain", {"drained": not undo})
    row = {"ready": readiness["ready"], "reasons": ",".join(readiness["reasons"])}
    print_one(output, ("ready", "reasons"), row)
