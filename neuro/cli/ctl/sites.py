"""The commands of `neurocache ctl site`, which use the endpoints of the dashboard."""

import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import AdminClient
from neuro.cli.ctl import page_view_report
from neuro.cli.ctl.config_revisions import Canary, DryRun, confirm, roll_out, submit, to_seconds
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import print_warnings
from neuro.cli.output_formats import print_json, print_rows
from neuro.cli.typer_extensions import App
from neuro.features.advice.site_test_output import choose_recipe, format_site_test

if TYPE_CHECKING:
    from neuro.features.advice.status import SiteTest
    from neuro.telemetry.schemas.stats import Site

_NO_RECIPE: Final = "none"
_SITE_TEST_MS: Final = 55_000
"""The longest site test, which is added to `--timeout`."""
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


@app.command("status", examples=["ctl site status", "ctl site status example.org -o json"])
def show_status(
    *,
    name: Annotated[
        str, typer.Argument(metavar="[NAME]", help="Show only this site.", show_default=False)
    ] = "",
    node: Node,
    output: Output,
) -> None:
    """Show each site's page views, its background checks, and how soon a change appears.

    Counts are since the nodes started. Unknown cookies that cause a bypass are named.
    """
    report = node.get(admin_endpoints.PAGE_VIEWS.with_query(site=name))
    bypasses = node.get(admin_endpoints.ADVICE.with_query(site=name))["bypasses"]
    if output in ("json", "jsonl"):
        print_json(output, {**report, "bypasses": bypasses})
    else:
        print(*page_view_report.describe(report, time.time()), sep="\n")
        for line in page_view_report.describe_bypasses(bypasses):
            print(line)


def _format_site(site: Site) -> dict[str, str]:
    return {
        "name": site["name"],
        "hosts": ",".join(site["hosts"]),
        "origins": ",".join(site["origins"]),
        "recipe": site["recipe"] or "-",
    }


def _fetch_sites(node: AdminClient, contains: str) -> Iterator[Site]:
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
        "ctl site add admin.example.org dashboard",
    ],
)
def add(
    *,
    hosts: Annotated[str, typer.Argument(metavar="HOSTS", help="Host names, separated by commas.")],
    origins: Annotated[
        list[str],
        typer.Argument(
            metavar="ORIGIN...", help="URL, absolute path of a directory, or `dashboard`."
        ),
    ],
    recipe: Annotated[
        str,
        typer.Option(
            "--recipe",
            metavar="NAME",
            help="Recipe, such as `website` or `wordpress`, or `none`. Default: the one that the "
            "test recommends.",
        ),
    ] = "",
    accepts_rules: Annotated[
        bool, typer.Option("--accept-rules", help="Also add the rules that the test offers.")
    ] = False,
    dry_run: DryRun = False,
    canary_ms: Canary = None,
    yes: _Yes = False,
    node: Node,
    output: Output,
) -> None:
    """Add a site on all nodes, as a new revision of the configuration.

    The node first tests which pages can be cached. An origin that is down does not prevent the
    revision. If the node has a warning about the site, the command requires confirmation or
    `--yes`.
    """
    site: dict[str, Any] = {
        "hosts": hosts.replace(",", " ").split(),
        "origins": [Path(each).as_uri() if each.startswith("/") else each for each in origins],
    }
    test = _run_site_test(node, site, "" if recipe == _NO_RECIPE else recipe)
    stream = sys.stderr if output in ("json", "jsonl") else sys.stdout
    print(*format_site_test(site["hosts"][0], test), sep="\n", file=stream)
    if adoption := test["adoption"]:
        site["hosts"] = adoption["hosts"]
        site["public_url"] = adoption["public_url"]
    recipe = recipe or choose_recipe(test)
    offered = [finding["settings"] for finding in test["findings"] if finding["fix"]]
    if recipe and recipe != _NO_RECIPE:
        site["recipe"] = recipe
        if requirement := test["requirement"]:
            _add_settings(site, requirement["settings"])
        if accepts_rules:
            for settings in offered:
                _add_settings(site, settings)
        elif offered:
            print("To add the offered rules, use `--accept-rules`.", file=stream)
    request: dict[str, Any] = {"site": site, "note": f"Add {hosts:.150}", "dry_run": dry_run}
    if canary_ms is not None:
        request["canary_s"] = to_seconds(canary_ms)
    elif test["is_unreachable"]:
        request["canary_s"] = 0  # This also skips the rollout's check of the origin.
    _edit(node, output, request, is_confirmed=yes)


def _add_settings(site: dict[str, Any], settings: dict[str, Any]) -> None:
    """Merge settings of the test into a site's table. Tables are merged, and arrays are joined."""
    for name, value in settings.items():
        if isinstance(value, dict):
            _add_settings(site.setdefault(name, {}), value)
        elif isinstance(value, list):
            site[name] = site.get(name, []) + value
        else:
            site[name] = value


def _run_site_test(node: AdminClient, site: dict[str, Any], recipe: str) -> SiteTest:
    patient = replace(node, timeout_ms=node.timeout_ms + _SITE_TEST_MS)
    request = {"hosts": site["hosts"], "origin": site["origins"][0], "recipe": recipe}
    return patient.post(admin_endpoints.SITE_TEST, request)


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
