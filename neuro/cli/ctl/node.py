"""The small verbs of `neurocache ctl` that ask one node: objects, patterns, dashboard, drain.

Owns their words and output. `patterns` exists so that nobody has to believe the documentation. The
token never reaches a browser: the node gives `dashboard` a code for it.
"""

from __future__ import annotations

import json
import sys
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from neuro.cli import exit_codes
from neuro.cli.admin_client import AdminClient
from neuro.cli.ctl.asking import add_looking_options, ask_node, look_at_node
from neuro.cli.ctl.log import check_site
from neuro.cli.messages import print_detail
from neuro.cli.rows import escape, print_one, print_rows
from neuro.units import format_size_rounded

if TYPE_CHECKING:
    import argparse

    from neuro.cli.ctl.words import Verbs


def add_verbs(verbs: Verbs) -> None:
    """Adds the verbs to the command line."""
    verb = verbs.add("objects", run_objects, "the largest objects a node has stored", is_local=True)
    verb.add_argument("contains", metavar="TEXT", nargs="?", default="", help="part of their URL")
    verb.add_argument("--site", default="", metavar="NAME", help="with all its hosts")
    add_looking_options(verb)

    verb = verbs.add(
        "patterns",
        run_patterns,
        "what is kept of the order in which clients ask for URLs",
        is_local=True,
        epilog="The newest sessions of all nodes, the newest last, a line for each URL.\n"
        "`client` is a number drawn anew each day. docs/guides/cluster/manual-cluster-setup.md says what is left out.",
    )
    verb.add_argument("--limit", type=int, default=20, metavar="N", help="sessions; default: 20")
    add_looking_options(verb)

    verb = verbs.add(
        "dashboard",
        run_dashboard,
        "a link that opens the dashboard with the right to purge",
        is_local=True,
        epilog="To look, nothing is needed on this machine: open the admin address in a browser.\n"
        "The link works once, within 5 minutes; the session it opens lasts 12 hours.",
    )
    verb.add_argument("--read-only", action="store_true", help="the session may only look")
    add_looking_options(verb)

    verb = verbs.add(
        "drain",
        run_drain,
        "take a node out of rotation: balancers that ask `/readyz` send nobody",
        is_local=True,
        epilog="The node serves whoever still comes, and gives the store's leadership away. It is\n"
        "over with `--undo`, or when the node starts again.",
    )
    verb.add_argument("--undo", action="store_true", help="the node is in rotation again")
    add_looking_options(verb)


def run_objects(options: argparse.Namespace) -> int:
    """Rows on standard output, how many there are beside it."""
    check_site(AdminClient(options.admin, options.timeout, options.token_file), options.site)
    query = urlencode({"contains": options.contains, "site": options.site})
    found = look_at_node(options, f"/api/v1/objects?{query}")
    rows = found["rows"]
    if options.output not in ("json", "jsonl"):
        rows = [row | {"url": escape(row["url"].encode("latin-1"))} for row in rows]
    print_rows(options.output, ("status", "bytes", "age_s", "ttl_s", "url"), rows)
    size = format_size_rounded(found["bytes"])
    print_detail(f"{len(rows)} shown of {found['objects']}, {size} together")
    return exit_codes.OK


def run_patterns(options: argparse.Namespace) -> int:
    """Prints them."""
    answer = look_at_node(options, f"/api/v1/patterns?count={options.limit}", b"")
    sessions = answer["sessions"]
    if options.output in ("json", "jsonl"):
        print_rows(options.output, (), sessions)
        return exit_codes.OK
    rows = (
        {"started_at": session["started_at"], "client": session["client"], **step}
        for session in sessions
        for step in session["steps"]
    )
    print_rows(options.output, ("started_at", "client", "after_s", "url"), rows)
    return exit_codes.OK


def run_dashboard(options: argparse.Namespace) -> int:
    """Prints the link; with it how to get there where the port is on another machine."""
    answer = ask_node(options, "/api/v1/session/code", {"read_only": options.read_only})
    address, port = options.admin, options.admin.port
    if not address.is_loopback:
        text = f"first bring the port here: ssh -L {port}:127.0.0.1:{port} {address.host}"
        print(text, file=sys.stderr)
    url = f"http://{address if address.is_loopback else f'127.0.0.1:{port}'}/#code={answer['code']}"
    if options.output in ("json", "jsonl"):
        document = {"url": url, "valid_s": answer["valid_s"], "read_only": answer["read_only"]}
        print(json.dumps(document, indent=2 if options.output == "json" else None))
    else:
        print(url)
    return exit_codes.OK


def run_drain(options: argparse.Namespace) -> int:
    """Prints the node's readiness."""
    answer = ask_node(options, "/api/v1/drain", {"drained": not options.undo})
    row = {"ready": answer["ready"], "reasons": ",".join(answer["reasons"])}
    print_one(options.output, ("ready", "reasons"), row)
    return exit_codes.OK
