"""`neurocache ctl`: asks a running node, and prints the answer.

Owns the verbs and their output. Loads nothing but small modules of the standard library, because
operators and health checks run it in loops.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from typing import TYPE_CHECKING, Any, Final

import neuro
from neuro.cli import exit_codes
from neuro.cli.admin_client import fetch
from neuro.cli.ctl import (
    cluster,
    config,
    explain,
    line,
    log,
    model,
    node,
    offline,
    policy,
    predict,
    purge,
    stat,
    store,
    top,
)
from neuro.cli.ctl.finding import find_node
from neuro.cli.ctl.habits import HABITS
from neuro.cli.ctl.words import Verbs
from neuro.cli.messages import print_error, print_warnings
from neuro.cli.rows import print_rows
from neuro.cli.words import Parser, arrange
from neuro.errors import AdminError, AdminRefused, AdminTimeout, AdminUnreachable, NeuroCacheError
from neuro.units import Address, format_size_rounded

if TYPE_CHECKING:
    from collections.abc import Sequence

_HTTP_OK = 200
_HTTP_UNAVAILABLE = 503

_EPILOG = """\
examples:
  neurocache ctl status
  neurocache ctl status --admin 127.0.0.1:9002 -o json
  neurocache ctl health || echo "not ready"
  neurocache ctl config validate neurocache.toml && neurocache ctl config reload --dry-run
  neurocache ctl purge --tag article-42 --soft
  neurocache ctl explain http://example.org/logo.png -H 'Accept-Encoding: gzip'
  neurocache ctl put config/colour blue
  neurocache ctl get config/colour -o json
  neurocache ctl put photo - < photo.jpg && neurocache ctl get photo > copy.jpg
  neurocache ctl cas lock/a me --absent || echo "taken"
  neurocache ctl scan config/ -o table
  neurocache ctl watch config/ --prefix --from 1 -o jsonl
  neurocache ctl lease grant 30s
  neurocache ctl status --endpoints 10.0.0.1:3001,10.0.0.2:3002,10.0.0.3:3003
  neurocache ctl members add 4 10.0.0.4:7004 10.0.0.4:3004
  neurocache ctl ca init ./ca && neurocache ctl ca issue ./ca --node 1
"""
_STORE_FAILURES: Final = {
    "not_found": (exit_codes.NOT_FOUND, ""),
    "lease_not_found": (exit_codes.NOT_FOUND, "neurocache ctl lease list"),
    "compare_failed": (exit_codes.COMPARE_FAILED, "neurocache ctl get KEY -o json"),
    "compacted": (
        exit_codes.FAILED,
        "read what is there now (`neurocache ctl scan`), and go on from that revision",
    ),
    "members_too_old": (exit_codes.FAILED, "neurocache ctl members list"),
    "change_invalid": (exit_codes.FAILED, "neurocache ctl members list"),
    "not_caught_up": (exit_codes.TIMEOUT, ""),
    "transfer_invalid": (exit_codes.FAILED, "neurocache ctl members list"),
    "no_space": (exit_codes.FAILED, "neurocache ctl alarm, and make room; `del` still works"),
    "forbidden": (exit_codes.FAILED, "neurocache ctl ca issue DIR --client NAME --role ROLE"),
    "no_store": (exit_codes.FAILED, "neurocache ctl status"),
    "invalid_key": (exit_codes.USAGE, ""),
    "invalid_request": (exit_codes.USAGE, "neurocache ctl --help"),
    "cluster_unreachable": (
        exit_codes.UNREACHABLE,
        "name the members' client addresses with `--endpoints HOST:PORT,...`",
    ),
    "tls_missing": (
        exit_codes.UNREACHABLE,
        "`--tls CA,CERT,KEY`, and the port that `--client-bind` names (3000 + the node's id)",
    ),
    "tls_unwanted": (
        exit_codes.UNREACHABLE,
        "leave out `--tls` and $NEUROCACHE_TLS*, or name the client port (3000 + the node's id)",
    ),
    "node_untrusted": (
        exit_codes.UNREACHABLE,
        "`--tls` with the `ca.pem` of this cluster, and the name that the node's certificate has",
    ),
    "certificate_refused": (
        exit_codes.UNREACHABLE,
        "a certificate of this cluster: `neurocache ctl ca issue DIR --client NAME`",
    ),
    "member_removed": (exit_codes.UNREACHABLE, "name other members with `--endpoints`"),
    "member_silent": (exit_codes.UNREACHABLE, "try another member with `--endpoints`"),
    "connection_lost": (exit_codes.UNREACHABLE, "try another member with `--endpoints`"),
    "no_leader": (
        exit_codes.TIMEOUT,
        "start the members that are missing: a majority has to run and reach each other",
    ),
    "not_leader": (exit_codes.UNHEALTHY, "neurocache ctl health --endpoints HOST:PORT,..."),
    "request_timeout": (
        exit_codes.TIMEOUT,
        "name other members with `--endpoints`, or wait longer with `--timeout 30s`",
    ),
    "outcome_unknown": (exit_codes.UNKNOWN, "look first: the command may have been done"),
}
"""Code of a failure: exit code, and what to try."""


_OF_MEMBERS: Final = {"status": cluster.run_status, "health": cluster.run_health}


def main(words: Sequence[str]) -> int:
    """Runs one verb; the exit code."""
    if list(words) in (["version"], ["--version"], ["-V"]):
        print(f"neurocache {neuro.__version__}")
        return exit_codes.OK
    options = _parse(words)
    if options.output is None:
        options.output = "table" if sys.stdout.isatty() else "plain"
    try:
        code: int = options.run(options)
        sys.stdout.flush()
        return code
    except BrokenPipeError:
        raise
    except OSError as error:
        print_error(_describe_file(error))
        return exit_codes.FAILED
    except AdminUnreachable as error:
        print_error(
            error.message,
            "start a node with `neurocache serve`, or name it with `--admin` or `--config`",
        )
        return exit_codes.UNREACHABLE
    except AdminTimeout as error:
        print_error(error.message, "wait longer with `--timeout 30s`")
        return exit_codes.TIMEOUT
    except AdminRefused as error:
        print_error(error.message, error.hint)
        return exit_codes.USAGE if error.is_question else exit_codes.FAILED
    except AdminError as error:
        print_error(error.message, "name the node's admin address with `--admin HOST:PORT`")
        return exit_codes.FAILED
    except NeuroCacheError as error:
        known = getattr(error, "remote_code", "") or error.code
        code, hint = _STORE_FAILURES.get(known, (exit_codes.FAILED, ""))
        print_error(error.message, hint or getattr(error, "hint", ""))
        return code


def _describe_file(error: OSError) -> str:
    """What is wrong with a file; one without a name is what the answer is written to."""
    reason = error.strerror or str(error)
    if error.filename is not None:
        return f"`{error.filename}` can not be used: {reason}"
    # What is left in the buffer would fail once more at the end of the program.
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return f"the answer can not be written: {reason}"


def make_parser() -> Parser:
    """All verbs."""
    parser = Parser(
        prog="neurocache ctl",
        description="Ask a running node or a cluster",
        epilog=_EPILOG,
        allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    verbs = Verbs(parser, "verb")
    for name, run, text in (
        ("status", _run_status, "what the node holds and does, and its group"),
        ("health", _run_health, "whether it takes traffic; exit code 5"),
    ):
        verb = verbs.add(name, run, f"{text}; with `--endpoints`, of each member")
        config.add_admin_option(verb)
        cluster.add_cluster_option(verb)
    config.add_verbs(verbs)
    purge.add_verbs(verbs)
    explain.add_verbs(verbs)
    top.add_verbs(verbs)
    line.add_verbs(verbs)
    log.add_verbs(verbs)
    stat.add_verbs(verbs)
    node.add_verbs(verbs)
    predict.add_verbs(verbs)
    policy.add_verbs(verbs)
    model.add_verbs(verbs)
    store.add_verbs(verbs)
    offline.add_verbs(verbs, cluster.add_verbs(verbs))
    return parser


def _parse(words: Sequence[str]) -> argparse.Namespace:
    parser = make_parser()
    arranged = arrange(parser, words, HABITS)
    options = parser.parse_args(arranged)
    if options.verb in _OF_MEMBERS and _asks_members(arranged):
        options.run = _OF_MEMBERS[options.verb]
    if "config" in options:
        asks_members = "admin" not in options or options.run in _OF_MEMBERS.values()
        find_node(options, asks_members=asks_members)
    return options


def _asks_members(words: Sequence[str]) -> bool:
    """Whether `status` and `health` are of the members of the store, not of one node."""
    flags = {word.partition("=")[0] for word in words}
    names_node = bool(flags & {"--admin", "--node"})
    is_preset = bool(os.environ.get("NEUROCACHE_ENDPOINTS")) and not names_node
    return is_preset or bool(flags & {"--endpoints", "--cluster", "--members"})


def _run_status(options: argparse.Namespace) -> int:
    document = _fetch_json(options, "/api/v1/status", _HTTP_OK)
    if options.output in ("json", "jsonl"):
        _print_json(options.output, document)
    elif options.output == "table":
        _print_table(_summarize(options.admin, document))
        if len(group := _list_group(document)) > 1:
            print()
            print_rows("table", tuple(group[0]), group)
        _print_remarks(document["slab"])
    else:
        for name, value in _flatten("", document):
            print(name, value)
    return exit_codes.OK


def _run_health(options: argparse.Namespace) -> int:
    document = _fetch_json(options, "/readyz", _HTTP_OK, _HTTP_UNAVAILABLE)
    is_ready = document["ready"] is True
    reasons = ", ".join(document["reasons"] or document.get("warnings", ()))
    if options.output in ("json", "jsonl"):
        _print_json(options.output, document)
    elif options.output == "table":
        _print_table(
            {"ENDPOINT": str(options.admin), "READY": "yes" if is_ready else "no", "WHY": reasons}
        )
    else:
        said = f"ready, but {reasons}" if reasons else "ready"
        print(said if is_ready else f"not ready: {reasons}")
    return exit_codes.OK if is_ready else exit_codes.UNHEALTHY


def _fetch_json(options: argparse.Namespace, path: str, *statuses: int) -> dict[str, Any]:
    status, body = fetch(options.admin, path, timeout_ms=options.timeout)
    try:
        document = json.loads(body) if status in statuses else None
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise AdminError(
            f"`{options.admin}` is not a node's admin port (status {status})", url=path
        )
    return document


def _summarize(address: Address, document: dict[str, Any]) -> dict[str, str]:
    """The row of `status -o table`."""
    cache = document["cache"]
    ratio = cache["hit_ratio"]
    used = format_size_rounded(cache["bytes"])
    slab = document["slab"]
    size = format_size_rounded(slab["arena_bytes"])
    memory = (slab[key] for key in ("memory_bytes", "memory_bytes_max") if key in slab)
    return {
        "ENDPOINT": str(address),
        "ID": document["id"],
        "VERSION": document["version"],
        "READY": "yes" if document["ready"] else ",".join(document["reasons"]),
        "UPTIME": f"{document['uptime_s']:.0f}s",
        "OBJECTS": str(cache["objects"]),
        "STORED/SIZE": f"{used} / {size}",
        "IN-MEMORY": " / ".join(map(format_size_rounded, memory)) or "-",
        "HIT%": "-" if ratio is None else f"{100 * ratio:.1f}",
        "REQUESTS": str(document["edge"]["requests"]),
        "CONNECTIONS": str(document["edge"]["connections_open"]),
    }


def _print_remarks(slab: dict[str, Any]) -> None:
    """Below the table; older nodes have none."""
    if found := slab.get("restoring"):
        size = format_size_rounded(found["bytes"])
        print(f"\nthe cache is coming back: {found['objects']} objects, {size} found so far")
    print_warnings(f"{each['text']}\n  try: {each['fix']}" for each in slab.get("warnings", ()))


def _list_group(document: dict[str, Any]) -> list[dict[str, Any]]:
    """The nodes of its group as this one knows them; with etcd, those that live."""
    live = (document["shared"] or {}).get("nodes", [])
    if document["store"] is None:
        return [{"node": each["node"], "address": each["content_address"]} for each in live]
    sharing = {each["node"] for each in live}
    return [
        {
            "node": member["node"],
            "role": "leader" if member["leader"] else member["kind"],
            "address": member["raft_address"],
            "shares": member["node"] in sharing,
        }
        for member in document["store"]["members"]
    ]


def _print_json(output: str, document: dict[str, Any]) -> None:
    print(json.dumps(document, indent=2 if output == "json" else None))


def _print_table(row: dict[str, str]) -> None:
    widths = [max(len(name), len(value)) for name, value in row.items()]
    for cells in (row.keys(), row.values()):
        text = "  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True))
        print(text.rstrip())


def _flatten(prefix: str, value: Any) -> list[tuple[str, str]]:
    """Dotted names and values of a document, in its order; lists by index."""
    if isinstance(value, dict):
        items = [(f"{prefix}.{name}" if prefix else name, item) for name, item in value.items()]
    elif isinstance(value, list):
        items = [(f"{prefix}.{index}", item) for index, item in enumerate(value)]
    else:
        return [(prefix, json.dumps(value) if not isinstance(value, str) else value)]
    return [row for name, item in items for row in _flatten(name, item)]
