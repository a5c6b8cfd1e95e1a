"""`neurocache ctl config`: show and reload a node's configuration."""

from typing import TYPE_CHECKING, Annotated, Final

import typer

from neuro.cli import admin_endpoints, exit_codes
from neuro.cli.ctl import config_revisions
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import print_detail, print_error, print_warnings
from neuro.cli.output_formats import print_json, print_rows
from neuro.cli.typer_extensions import App

if TYPE_CHECKING:
    from neuro.telemetry.schemas.stats import Reload

_OK: Final = 200
_UNPROCESSABLE: Final = 422

app = App()
config = app.group("config", "Manage the configuration of one node, or of the whole cluster.")
config.add_typer(config_revisions.commands)


@config.command("show", examples=["ctl config show --json"])
def show(*, node: Node, output: Output) -> None:
    """Print the active configuration of a node."""
    document = node.fetch_json(admin_endpoints.CONFIG, _OK)
    if output in ("json", "jsonl"):
        print_json(output, document)
    else:
        rows = [{"path": path, "value": value} for path, value in document.items()]
        print_rows(output, ("path", "value"), rows)


@config.command("reload", examples=["ctl config reload --dry-run", "ctl config reload --node 2"])
def reload(
    *,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only print what would change.")
    ] = False,
    node: Node,
    output: Output,
) -> None:
    """Make a node reload its configuration file.

    Changes to sites, origins and `[cache]` apply immediately; requests in flight finish under the
    old rules. Other changes are listed and need a restart. If the file has errors, the node keeps
    its configuration and the exit code is 2.

    Changed sites and shared sections become a revision for all nodes, without a canary phase. If
    someone else has changed the configuration too, they are not applied and the exit code is 2.
    """
    endpoint = admin_endpoints.RELOAD.with_query(dry_run=int(dry_run))
    report = node.fetch_json(endpoint, _OK, _UNPROCESSABLE, method="POST")
    if output in ("json", "jsonl"):
        print_json(output, report)
    else:
        _print_report(report, is_dry_run=dry_run)
    if report["errors"]:
        raise typer.Exit(exit_codes.USAGE)


def _print_report(report: Reload, *, is_dry_run: bool) -> None:
    print_warnings(report.get("warnings", ()))
    if report["errors"]:
        # Errors come with a warning only if the node settings were reloaded.
        rejected = "shared configuration" if report.get("warnings") else "configuration"
        print_error(f"the new {rejected} was rejected; the old one stays active")
        for error in report["errors"]:
            print_detail(error)
        return
    for change in report["changes"]:
        old, new = change["old"] or "(not set)", change["new"] or "(not set)"
        note = "  (needs a restart)" if change["path"] in report["needs_restart"] else ""
        print(f"{change['path']}: {old} -> {new}{note}")
    if not report["changes"]:
        print("nothing has changed")
    else:
        print("dry run: nothing was applied" if is_dry_run else "reloaded")
