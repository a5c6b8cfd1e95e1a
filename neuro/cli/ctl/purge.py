"""`neurocache ctl purge`: takes responses out of a node's cache, or makes them stale.

Owns its words and output. What a purge means is said by the node.
"""

from __future__ import annotations

import argparse
import json
import sys
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.ctl.asking import add_looking_options, ask_node
from neuro.cli.messages import print_error

if TYPE_CHECKING:
    from neuro.cli.ctl.words import Verbs

PATH: Final = "/api/v1/purge"


def add_verbs(verbs: Verbs) -> None:
    """Adds the verb to the command line."""
    verb = verbs.add(
        "purge",
        run_purge,
        "stop serving URLs, prefixes, hosts or tags; durable when it returns",
        is_local=True,
        epilog="Without `--soft` the responses are gone; with it they are stale: served while\n"
        "they are renewed, where the origin allowed that.",
    )
    verb.add_argument(
        "urls",
        nargs="*",
        metavar="URL",
        help="URL to purge with all variants; `URL*` purges a prefix; `-` reads stdin",
    )
    verb.add_argument(
        "--prefix", action="append", default=[], metavar="URL", help="all that begins so"
    )
    verb.add_argument("--host", action="append", default=[], metavar="HOST", help="all of a host")
    verb.add_argument("--tag", action="append", default=[], metavar="TAG", help="a surrogate key")
    verb.add_argument("--all", action="store_true", help="everything that came from an origin")
    verb.add_argument("--soft", action="store_true", help="make stale, do not take out")
    verb.add_argument("--dry-run", action="store_true", help="only say how many, and some of them")
    add_looking_options(verb)


def run_purge(options: argparse.Namespace) -> int:
    """Purges; exit code 2 where the node cannot read the purge."""
    urls = [url for url in options.urls if url != "-"]
    if "-" in options.urls:
        urls += [line.strip() for line in sys.stdin if line.strip()]
    document = {
        "urls": urls,
        "prefixes": options.prefix,
        "hosts": options.host,
        "tags": options.tag,
        "all": options.all,
        "soft": options.soft,
        "dry_run": options.dry_run,
    }
    if not (urls or options.prefix or options.host or options.tag or options.all):
        print_error("a purge names a URL, `--prefix`, `--host`, `--tag` or `--all`")
        return exit_codes.USAGE
    answer = ask_node(options, PATH, document)
    _print_answer(options.output, answer)
    return exit_codes.OK


def _print_answer(output: str, answer: dict[str, Any]) -> None:
    if output in ("json", "jsonl"):
        print(json.dumps(answer, indent=2 if output == "json" else None))
        return
    count = answer["objects"]
    what = "an unknown number of objects" if count is None else f"{count} objects"
    verb = "made stale" if answer["soft"] else "purged"
    if answer["dry_run"]:
        print(f"dry run: {what} would be {verb}")
        for key in answer["sample"]:
            print(f"  {key}")
    elif count is None:
        print(f"purge {answer['sequence']}: in force, the sweep goes on")
    else:
        print(f"purge {answer['sequence']}: {what} {verb}{_tell_nodes(answer['nodes'])}")


def _tell_nodes(nodes: dict[str, list[int]] | None) -> str:
    """In a group the objects are those of the node that was asked; the purge holds on all."""
    count = 0 if nodes is None else sum(map(len, nodes.values()))
    if nodes is None or count < 2:
        return ""
    others = [
        f"not on {', '.join(map(str, nodes[state]))} ({state})"
        for state in ("pending", "down")
        if nodes.get(state)
    ]
    told = ", ".join([f"in force on {len(nodes['applied'])} of {count} nodes", *others])
    return f" here; {told}"
