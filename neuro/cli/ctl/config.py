"""`neurocache ctl config` and `sign-url`. Only `show` and `reload` contact a node."""

import time
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import quote, urlsplit

import typer

from neuro.cli import exit_codes
from neuro.cli.argument_parsers import duration, duration_ms
from neuro.cli.ctl import config_revisions
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import print_detail, print_error, print_warnings
from neuro.cli.output_formats import print_json, print_rows
from neuro.cli.typer_extensions import App, fail
from neuro.errors import ConfigError

_OK: Final = 200
_UNPROCESSABLE: Final = 422
_MS_PER_S: Final = 1_000

app = App()
config = app.group("config", "Manage the configuration of one node, or of the whole cluster.")
config.add_typer(config_revisions.commands)


@config.command("validate", examples=["ctl config validate neurocache.toml"])
def validate(
    *,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Configuration file.")],
    output: Output,
) -> None:
    """Check a configuration file, without contacting a node.

    Flags and environment variables are not considered. Exits with code 2 if the file has errors.
    """
    from neuro.config import load_config  # noqa: PLC0415 (slow to import)

    try:
        loaded = load_config({}, {}, config_file=file.absolute())
    except ConfigError as error:
        if output in ("json", "jsonl"):
            print_json("jsonl", {"valid": False, "errors": list(error.faults)})
        else:
            print_error(error.message)
            for detail in error.faults:
                print_detail(detail)
        raise typer.Exit(exit_codes.USAGE) from error
    sites = [site.title for site in loaded.config.sites]
    if output in ("json", "jsonl"):
        print_json("jsonl", {"valid": True, "sites": sites, "warnings": list(loaded.warnings)})
    else:
        print_warnings(loaded.warnings)
        print(f"OK: {len(sites)} site{'' if len(sites) == 1 else 's'}")


@config.command("show", examples=["ctl config show --json"])
def show(*, node: Node, output: Output) -> None:
    """Print the active configuration of a node."""
    document = node.fetch_json("/api/v1/config", _OK)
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
    """
    path = "/api/v1/config/reload" + ("?dry_run=1" if dry_run else "")
    report = node.fetch_json(path, _OK, _UNPROCESSABLE, method="POST")
    if output in ("json", "jsonl"):
        print_json(output, report)
    else:
        _print_report(report, is_dry_run=dry_run)
    if report["errors"]:
        raise typer.Exit(exit_codes.USAGE)


def _print_report(report: Mapping[str, Any], *, is_dry_run: bool) -> None:
    if report["errors"]:
        print_error("the new configuration was rejected; the old one stays active")
        for error in report["errors"]:
            print_detail(error)
        return
    print_warnings(report.get("warnings", ()))  # Older nodes do not send this field.
    for change in report["changes"]:
        old, new = change["old"] or "(not set)", change["new"] or "(not set)"
        note = "  (needs a restart)" if change["path"] in report["needs_restart"] else ""
        print(f"{change['path']}: {old} -> {new}{note}")
    if not report["changes"]:
        print("nothing has changed")
    else:
        print("dry run: nothing was applied" if is_dry_run else "reloaded")


@app.command(
    "sign-url",
    examples=[
        "ctl sign-url http://cdn.example.org/video.mp4 --key-id k1 --key-file k1.key",
        "ctl sign-url http://example.org/hls/a.m3u8 --prefix /hls/ --key-id k1 --key-file k1.key",
    ],
)
def sign_url(
    *,
    url: Annotated[str, typer.Argument(metavar="URL", help="URL to sign.")],
    key_id: Annotated[
        str, typer.Option("--key-id", metavar="ID", help="The `id` of a `[[site.signed.key]]`.")
    ],
    key_file: Annotated[
        Path, typer.Option("--key-file", metavar="FILE", help="File with that key's secret.")
    ],
    expires_ms: Annotated[
        int,
        typer.Option(
            "--expires", metavar="DURATION", parser=duration_ms, help="How long the URL is valid."
        ),
    ] = duration("1h"),
    prefix: Annotated[
        str | None,
        typer.Option("--prefix", metavar="PATH", help="Sign all URLs below this path."),
    ] = None,
) -> None:
    """Print a signed URL for a site that has `[site.signed]`."""
    from neuro.config.secret import read_secret  # noqa: PLC0415 (slow to import)
    from neuro.rules.signed_urls import sign  # noqa: PLC0415

    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname or not parts.path:
        text = f"invalid URL `{url}`: expected a scheme, a host and a path"
        fail(text, "http://cdn.example.org/video.mp4")
    if prefix is not None and not (
        prefix.startswith("/") and prefix.endswith("/") and parts.path.startswith(prefix)
    ):
        fail(f"invalid prefix `{prefix}`: expected the start of the URL's path, ending in `/`")
    try:
        secret = read_secret(key_file)
    except ConfigError as error:
        fail(error.message)
    target = parts.path + (f"?{parts.query}" if parts.query else "")
    default_port = 443 if parts.scheme == "https" else 80
    port = "" if parts.port in (None, default_port) else f":{parts.port}"
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    authority = f"{host}{port}".lower()
    signed = sign(
        secret.reveal().encode("ascii"),
        key_id,
        authority.encode("ascii"),
        quote(target, safe="/?&=%~!$'()*+,;:@-._").encode("ascii"),
        int(time.time()) + expires_ms // _MS_PER_S,
        prefix=None if prefix is None else prefix.encode("ascii"),
    )
    print(f"{parts.scheme}://{authority}{signed.decode('ascii')}")
