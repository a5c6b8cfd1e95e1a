"""`neurocache ctl status` and `health`: the state of one node, or of every cluster member."""

from __future__ import annotations

import argparse
import json
import os
from typing import Any

from neuro.cli import exit_codes
from neuro.cli.admin_client import fetch
from neuro.cli.ctl import cluster, config
from neuro.cli.messages import print_warnings
from neuro.cli.rows import print_rows
from neuro.errors import AdminError
from neuro.units import Address, format_size_rounded

_HTTP_OK = 200
_HTTP_UNAVAILABLE = 503


def add_verbs(verbs: Any) -> None:
    """Add the commands."""
    for name, run in (("status", _run_status), ("health", _run_health)):
        verb = verbs.add(name, run, name)
        config.add_admin_option(verb)
        cluster.add_cluster_option(verb)


def _asks_members(words: list[str]) -> bool:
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
