"""`neurocache ctl log`: follows the access log of a node.

Owns its words, the reading of server-sent events, and the form of a line for people.
"""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlencode

from neuro.cli import exit_codes
from neuro.cli.admin_client import follow
from neuro.cli.ctl.asking import add_looking_options, look_at_node
from neuro.cli.ctl.words import whole_number
from neuro.cli.messages import print_error
from neuro.cli.own_token import read_token
from neuro.cli.rows import escape

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterator

    from neuro.cli.ctl.words import Verbs

PATH: Final = "/api/v1/log"
FILTERS: Final = ("site", "host", "status", "cache_status", "path")


def add_verbs(verbs: Verbs) -> None:
    """Adds the verb to the command line."""
    verb = verbs.add(
        "log",
        run_log,
        "follow the access log of a node",
        is_local=True,
        epilog="Also where the node writes none: then it notes requests while somebody follows.\n"
        "A follower that is too slow loses lines, and is told how many.",
    )
    add_filter_options(verb)
    verb.add_argument("--limit", type=whole_number, metavar="N", help="end after so many lines")
    add_looking_options(verb)


def add_filter_options(verb: argparse.ArgumentParser) -> None:
    """Which lines are wanted."""
    verb.add_argument("--site", default="", metavar="NAME", help="with all its hosts")
    verb.add_argument("--host", default="", help="of the request, as in the log")
    verb.add_argument("--status", default="", help="404, or a class: 4xx")
    verb.add_argument(
        "--word", dest="cache_status", default="", help="HIT, MISS, STALE, BYPASS, ..."
    )
    verb.add_argument("--path", default="", metavar="PATTERN", help="path and query, `*` and `?`")


def run_log(options: argparse.Namespace) -> int:
    """Prints lines until there are enough, or for ever."""
    left = options.limit
    for line in read_lines(options):
        if options.output in ("json", "jsonl"):
            print(json.dumps(line), flush=True)
        else:
            print(show_line(line), flush=True)
        if left is not None:
            left -= 1
            if left <= 0:
                break
    return exit_codes.OK


def check_site(options: argparse.Namespace) -> None:
    """A name with a slip would look like a site to which nobody comes.

    Raises:
        AdminError: `--site` names none.
    """
    if options.site:
        look_at_node(options, f"/api/v1/site?{urlencode({'name': options.site})}")


def read_lines(
    options: argparse.Namespace, *, deadline_s: float | None = None
) -> Iterator[dict[str, Any]]:
    """The lines of the log, until a monotonic deadline if there is one; what is lost is told."""
    check_site(options)
    wanted = {name: getattr(options, name) for name in FILTERS if getattr(options, name)}
    path = f"{PATH}?{urlencode(wanted)}" if wanted else PATH
    token = read_token(options.token_file)
    is_lost = False
    for text in follow(
        options.admin, path, timeout_ms=options.timeout, token=token, deadline_s=deadline_s
    ):
        name, _, value = text.partition(": ")
        if name == "event":
            is_lost = value == "lost"
        elif name == "data":
            document = json.loads(value)
            if is_lost:
                print_error(f"{document['lost']} lines were lost: this follower is too slow")
            else:
                yield document
            is_lost = False


def show_line(line: dict[str, Any]) -> str:
    """One line for people, in the order in which it is read."""
    cells = (line["ts"], line["cache"], line["reason"], line["status"], line["method"])
    url = f"{line['host']}{line['target']}"
    sizes = f"{line['bytes']} {line['duration_s'] * 1_000:.1f}ms {line['client'] or '-'}"
    text = " ".join([*(str(cell) for cell in cells), url, sizes])
    return escape(text.encode("utf-8", "surrogateescape"))


def monotonic_deadline_s(duration_ms: int) -> float:
    """When a duration from now on is over."""
    return time.monotonic() + duration_ms / 1_000
