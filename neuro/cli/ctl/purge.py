"""`neurocache ctl purge`: remove responses from the cache, or mark them stale."""

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from neuro.cli import admin_endpoints, exit_codes
from neuro.cli.ctl.options import Node, Output
from neuro.cli.output_formats import print_json
from neuro.cli.typer_extensions import App, fail
from neuro.util.units import format_count

if TYPE_CHECKING:
    from neuro.features.purge.status import PurgeNodes, PurgeReport


app = App()


@app.command(
    "purge",
    examples=[
        "ctl purge http://example.org/logo.png",
        "ctl purge --tag article-42 --tag front --soft",
        "ctl purge --prefix https://example.org/img/ --dry-run",
        "ctl purge --host example.org",
        "ctl purge - < urls.txt",
    ],
)
def purge(
    *,
    urls: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[URL]...",
            help="URL to purge with all variants. `URL*` purges a prefix; `-` reads stdin.",
        ),
    ] = None,
    prefixes: Annotated[
        list[str] | None,
        typer.Option("--prefix", metavar="URL", help="Purge all URLs with this prefix."),
    ] = None,
    hosts: Annotated[
        list[str] | None,
        typer.Option("--host", metavar="HOST", help="Purge all URLs of this host."),
    ] = None,
    tags: Annotated[
        list[str] | None,
        typer.Option("--tag", metavar="TAG", help="Purge responses with this tag (surrogate key)."),
    ] = None,
    everything: Annotated[
        bool, typer.Option("--all", help="Purge every response that came from an origin.")
    ] = False,
    soft: Annotated[
        bool, typer.Option("--soft", help="Mark responses stale instead of removing them.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only print the number of matches and a sample.")
    ] = False,
    node: Node,
    output: Output,
) -> None:
    """Purge cached responses by URL, prefix, host or tag.

    The purge is durable when the command returns. After a soft purge, responses are served stale
    while they are revalidated, if the origin allows that.

    In a cluster, the exit code is 9 if a node is down or has not confirmed the purge within 2 s.
    That node applies it later, so the purge need not be repeated.
    """
    targets = [url for url in urls or () if url != "-"]
    if urls and "-" in urls:
        targets += [line.strip() for line in sys.stdin if line.strip()]
    if not (targets or prefixes or hosts or tags or everything):
        fail("nothing to purge: expected a URL, `--prefix`, `--host`, `--tag` or `--all`")
    request = {
        "urls": targets,
        "prefixes": prefixes or [],
        "hosts": hosts or [],
        "tags": tags or [],
        "all": everything,
        "soft": soft,
        "dry_run": dry_run,
    }
    response = node.post(admin_endpoints.PURGE, request)
    _print_result(output, response)
    if (nodes := response["nodes"]) and (nodes["pending"] or nodes["down"]):
        raise typer.Exit(exit_codes.PARTIAL)


def _print_result(output: str, response: PurgeReport) -> None:
    if output in ("json", "jsonl"):
        print_json(output, response)
        return
    count = response["objects"]
    what = "an unknown number of objects" if count is None else format_count(count, "object")
    verb = "marked stale" if response["soft"] else "purged"
    if response["dry_run"]:
        print(f"dry run: {what} would be {verb}")
        for key in response["sample"]:
            print(f"  {key}")
    elif count is None:
        nodes = _describe_nodes(response["nodes"])
        print(
            f"purge {response['sequence']}: in effect{nodes}; the sweep continues in the background"
        )
    else:
        print(f"purge {response['sequence']}: {what} {verb}{_describe_nodes(response['nodes'])}")


def _describe_nodes(nodes: PurgeNodes | None) -> str:
    """Describe which nodes have applied the purge. The object count is only this node's."""
    count = 0 if nodes is None else len(nodes["applied"] + nodes["pending"] + nodes["down"])
    if nodes is None or count < 2:
        return ""
    others = [
        f"not on {', '.join(map(str, nodes[state]))} ({state})"
        for state in ("pending", "down")
        if nodes.get(state)
    ]
    applied = f"applied on {len(nodes['applied'])} of {format_count(count, 'node')}"
    summary = ", ".join([applied, *others])
    return f" on this node; {summary}"
