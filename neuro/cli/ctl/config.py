"""`neurocache ctl config ...` and `ctl sign-url`: a node's configuration, and what it protects.

Owns their words and output. `validate` and `sign-url` need no node; `show` and `reload` ask one
over its admin port.
"""

from __future__ import annotations

import argparse
import json
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlencode, urlsplit

from neuro.cli import exit_codes
from neuro.cli.admin_client import fetch
from neuro.cli.ctl.finding import DEFAULT_ADMIN
from neuro.cli.ctl.words import Verbs, add_config_option, argument, duration_ms
from neuro.cli.messages import print_detail, print_error, print_warnings
from neuro.cli.rows import print_rows
from neuro.errors import AdminError
from neuro.units import Address, complete_address

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

ADMIN_PORT_BASE: Final = 9_000
NODE_ID_MAX: Final = 999
_OK: Final = 200
_UNPROCESSABLE: Final = 422
_MS_PER_S: Final = 1_000


def _admin_of_node(text: str) -> Address:
    if not text.isdecimal() or not 1 <= int(text) <= NODE_ID_MAX:
        raise argparse.ArgumentTypeError(f"`{text}` is no id of a node: 1 to {NODE_ID_MAX}")
    return Address("127.0.0.1", ADMIN_PORT_BASE + int(text))


def add_admin_option(parser: argparse.ArgumentParser) -> None:
    """Which node to ask."""
    parser.add_argument(
        "--admin",
        metavar="HOST:PORT",
        type=argument(complete_address),
        default=os.environ.get("NEUROCACHE_ADMIN") or None,
        help="the node's admin address (default: $NEUROCACHE_ADMIN, that of the configuration, or "
        f"{DEFAULT_ADMIN})",
    )
    add_config_option(parser)
    parser.add_argument(
        "--node",
        metavar="ID",
        dest="admin",
        type=_admin_of_node,
        help="short for `--admin 127.0.0.1:(9000 + ID)`",
    )


def add_verbs(verbs: Verbs) -> None:
    """Adds the verbs to the command line."""
    from neuro.cli.ctl import revisions  # noqa: PLC0415 (it asks nodes by this module's options)

    config = verbs.add_group("config", "the configuration of a node, or that for all nodes")
    revisions.add_verbs(config)
    check = config.add(
        "validate", run_validate, "check a configuration file; exit code 2 on faults", is_local=True
    )
    check.add_argument("file", type=Path, help="like `neurocache.toml`")
    show = config.add("show", run_show, "what is in force in a node", is_local=True)
    add_admin_option(show)
    reload = config.add(
        "reload",
        run_reload,
        "let a node read its file again; the old configuration stays if the new one has faults",
        is_local=True,
        epilog="Sites, origins and `[cache]` change at once; requests in flight\n"
        "finish by the old rules. What else has changed is named, and waits for a restart.",
    )
    add_admin_option(reload)
    reload.add_argument("--dry-run", action="store_true", help="only say what would change")
    sign = verbs.add(
        "sign-url",
        run_sign_url,
        "sign a URL of a site with `[site.signed]`",
        is_local=True,
        epilog="examples:\n"
        "  neurocache ctl sign-url http://cdn.example.org/film.mp4 --key-id k1 --key-file k1.key\n"
        "  neurocache ctl sign-url http://cdn.example.org/hls/42/index.m3u8 --prefix /hls/42/ \\\n"
        "      --key-id k1 --key-file k1.key --expires 6h",
    )
    sign.add_argument("url")
    sign.add_argument("--key-id", required=True, help="`id` of the `[[site.signed.key]]`")
    sign.add_argument("--key-file", required=True, type=Path, help="the file with its secret")
    sign.add_argument(
        "--expires",
        metavar="DURATION",
        type=duration_ms,
        default="1h",
        help="how long it works (default: 1h)",
    )
    sign.add_argument("--prefix", help="sign everything below this path, like `/hls/42/`")


def run_validate(options: argparse.Namespace) -> int:
    """`config validate FILE`; the environment and flags of a node are not considered."""
    from neuro.config import load_config  # noqa: PLC0415 (only this verb needs the schema)
    from neuro.errors import ConfigError  # noqa: PLC0415

    try:
        loaded = load_config({}, {}, config_file=options.file.absolute())
    except ConfigError as error:
        if options.output in ("json", "jsonl"):
            print(json.dumps({"valid": False, "errors": list(error.faults)}))
        else:
            print_error(error.message)
            for fault in error.faults:
                print_detail(fault)
        return exit_codes.USAGE
    if options.output in ("json", "jsonl"):
        sites = [site.title for site in loaded.config.sites]
        print(json.dumps({"valid": True, "sites": sites, "warnings": list(loaded.warnings)}))
    else:
        print_warnings(loaded.warnings)
        count = len(loaded.config.sites)
        print(f"OK: {count} site{'' if count == 1 else 's'}")
    return exit_codes.OK


def run_show(options: argparse.Namespace) -> int:
    """`config show`."""
    document = _ask(options, "/api/v1/config", _OK)
    if options.output in ("json", "jsonl"):
        print(json.dumps(document, indent=2 if options.output == "json" else None))
    else:
        rows = [{"path": path, "value": value} for path, value in document.items()]
        print_rows(options.output, ("path", "value"), rows)
    return exit_codes.OK


def run_reload(options: argparse.Namespace) -> int:
    """`config reload [--dry-run]`; exit code 2 when the new configuration has faults."""
    query = "?" + urlencode({"dry_run": "1"}) if options.dry_run else ""
    path = "/api/v1/config/reload" + query
    document = _ask(options, path, _OK, _UNPROCESSABLE, method="POST")
    if options.output in ("json", "jsonl"):
        print(json.dumps(document, indent=2 if options.output == "json" else None))
    else:
        _print_report(document, is_dry_run=options.dry_run)
    return exit_codes.USAGE if document["errors"] else exit_codes.OK


def _print_report(document: Mapping[str, Any], *, is_dry_run: bool) -> None:
    faults: Sequence[str] = document["errors"]
    if faults:
        print_error("the new configuration was refused, the old one stays in force")
        for fault in faults:
            print_detail(fault)
        return
    print_warnings(document.get("warnings", ()))  # older nodes give none
    waiting = set(document["needs_restart"])
    for change in document["changes"]:
        old, new = change["old"] or "(not set)", change["new"] or "(not set)"
        note = "  (waits for a restart)" if change["path"] in waiting else ""
        print(f"{change['path']}: {old} -> {new}{note}")
    if not document["changes"]:
        print("nothing has changed")
    elif is_dry_run:
        print("dry run: nothing was put in force")
    else:
        print("reloaded")


def run_sign_url(options: argparse.Namespace) -> int:
    """`sign-url URL`: prints the signed URL."""
    from neuro.config.secret import read_secret  # noqa: PLC0415 (only this verb needs it)
    from neuro.edge.rules.signed import sign  # noqa: PLC0415
    from neuro.errors import ConfigError  # noqa: PLC0415

    parts = urlsplit(options.url)
    prefix = options.prefix
    if parts.scheme not in ("http", "https") or not parts.hostname or not parts.path:
        print_error("a URL has a scheme, a host and a path", "http://cdn.example.org/film.mp4")
        return exit_codes.USAGE
    if prefix is not None and not (
        prefix.startswith("/") and prefix.endswith("/") and parts.path.startswith(prefix)
    ):
        print_error("a prefix begins and ends with `/`, and the URL's path begins with it")
        return exit_codes.USAGE
    try:
        secret = read_secret(options.key_file)
    except ConfigError as error:
        print_error(error.message)
        return exit_codes.USAGE
    target = parts.path + (f"?{parts.query}" if parts.query else "")
    default_port = 443 if parts.scheme == "https" else 80
    port = "" if parts.port in (None, default_port) else f":{parts.port}"
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    authority = f"{host}{port}".lower()
    signed = sign(
        secret.reveal().encode("ascii"),
        options.key_id,
        authority.encode("ascii"),
        quote(target, safe="/?&=%~!$'()*+,;:@-._").encode("ascii"),
        int(time.time()) + options.expires // _MS_PER_S,
        prefix=None if prefix is None else prefix.encode("ascii"),
    )
    print(f"{parts.scheme}://{authority}{signed.decode('ascii')}")
    return exit_codes.OK


def _ask(
    options: argparse.Namespace, path: str, *statuses: int, method: str = "GET"
) -> dict[str, Any]:
    status, body = fetch(options.admin, path, timeout_ms=options.timeout, method=method)
    try:
        document = json.loads(body) if status in statuses else None
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise AdminError(f"`{options.admin}` refused (status {status})", url=path)
    return document
