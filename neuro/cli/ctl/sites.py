"""`neurocache ctl site list`, `add` and `remove`, which use the endpoints of the dashboard."""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import AdminClient
from neuro.cli.ctl.config_revisions import Canary, DryRun, confirm, roll_out, submit, to_seconds
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import print_warnings
from neuro.cli.output_formats import print_rows
from neuro.cli.typer_extensions import App

if TYPE_CHECKING:
    from neuro.telemetry.schemas.stats import Site

_Yes = Annotated[bool, typer.Option("--yes", help="Do not prompt for confirmation.")]

app = App()


@app.command("list", examples=["ctl site list", "ctl site list example.org -o json"])
def list_sites(
    *,
    contains: Annotated[
        str,
        typer.Argument(
            metavar="[TEXT]", help="Part of a name, host or origin.", show_default=False
        ),
    ] = "",
    node: Node,
    output: Output,
) -> None:
    """List the sites with their hosts, origins and recipes."""
    sites = _fetch_sites(node, contains)
    rows = sites if output in ("json", "jsonl") else map(_format_site, sites)
    print_rows(output, ("name", "hosts", "origins", "recipe"), rows)


def _format_site(site: "Site") -> dict[str, str]:
    return {
        "name": site["name"],
        "hosts": ",".join(site["hosts"]),
        "origins": ",".join(site["origins"]),
        "recipe": site["recipe"] or "-",
    }


def _fetch_sites(node: AdminClient, contains: str) -> Iterator["Site"]:
    first = 0
    while page := node.get(admin_endpoints.SITES.with_query(contains=contains, first=first))[
        "sites"
    ]:
        yield from page
        first += len(page)


@app.command(
    "add",
    examples=[
        "ctl site add example.org,www.example.org http://127.0.0.1:8000",
        "ctl site add docs.example.org /srv/docs --recipe website --dry-run",
    ],
)
def add(
    *,
    hosts: Annotated[str, typer.Argument(metavar="HOSTS", help="Host names, separated by commas.")],
    origins: Annotated[
        list[str], typer.Argument(metavar="ORIGIN...", help="URL, or absolute path of a directory.")
    ],
    recipe: Annotated[
        str,
        typer.Option("--recipe", metavar="NAME", help="Recipe, such as `website` or `wordpress`."),
    ] = "",
    dry_run: DryRun = False,
    canary_ms: Canary = None,
    yes: _Yes = False,
    node: Node,
    output: Output,
) -> None:
    """Add a site on all nodes, as a new revision of the configuration.

    If the node has a warning about the site, the command requires confirmation or `--yes`.
    """
    site = {
        "hosts": hosts.replace(",", " ").split(),
        "origins": [Path(each).as_uri() if each.startswith("/") else each for each in origins],
        **({"recipe": recipe} if recipe else {}),
    }
    request: dict[str, Any] = {"site": site, "note": f"Add {hosts:.150}", "dry_run": dry_run}
    if canary_ms is not None:
        request["canary_s"] = to_seconds(canary_ms)
    _edit(node, output, request, is_confirmed=yes)


@app.command("remove", examples=["ctl site remove example.org --yes"])
def remove(
    *,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name, as in `ctl site list`.")],
    dry_run: DryRun = False,
    yes: _Yes = False,
    node: Node,
    output: Output,
) -> None:
    """Remove a site from all nodes, without a canary phase.

    The command requires confirmation or `--yes`. `ctl config rollback` restores the site.
    """
    request = {"name": name, "remove": True, "note": f"Remove {name:.150}", "canary_s": 0}
    _edit(node, output, request | {"dry_run": dry_run}, is_confirmed=yes)


def _edit(node: AdminClient, output: str, request: dict[str, Any], *, is_confirmed: bool) -> None:
    request = request | {"base": node.get(admin_endpoints.CONFIG_HISTORY)["stable"]}
    check = request | {"dry_run": True, "canary_s": 0}
    warnings = submit(node, "json", admin_endpoints.CONFIG_SITE, check).get("warnings", [])
    print_warnings(warnings)
    if not (is_confirmed or request["dry_run"]):
        if "remove" in request:
            confirm(f"the new revision removes the site `{request['name']}`")
        elif warnings:
            confirm("the new revision has a warning")
    roll_out(node, output, admin_endpoints.CONFIG_SITE, request)
