"""Background process that periodically samples the health of a local cluster.

It appends one line per sample to `monitor.jsonl`, which is rotated at `SAMPLES_BYTES_MAX` with one
old file retained, and keeps a running summary in `monitor.json`. It does not modify the cluster,
and exits when the cluster is removed.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import socket
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.testbed.cluster import READY_DEADLINE_S, LocalCluster
from neuro.testbed.cluster_port_assignment import prefer_port
from neuro.testbed.errors import LocalClusterError, NotReady
from neuro.testbed.failover_proxy import start_failover_proxy
from neuro.testbed.monitoring.prometheus_grafana import (
    ToolPorts,
    choose_tool_ports,
    run_tools,
)
from neuro.util.atomic_files import replace_file
from neuro.util.linux_process import find_worker_pid

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.server.reports.schemas import Status
    from neuro.testbed.cluster_state import ClusterLocation

SAMPLES_BYTES_MAX: Final = 32 << 20
_SAMPLES_NAME: Final = "monitor.jsonl"
_SUMMARY_NAME: Final = "monitor.json"
_RESIDENT: Final = re.compile(r"^VmRSS:\s+(\d+) kB$", re.MULTILINE)
DASHBOARD_PORT: Final = 3_000
"""Preferred port of the dashboard proxy, next to the nodes' client ports (3000 + node ID)."""
_POLL_S: Final = 0.05
_HOST: Final = "127.0.0.1"
COLUMNS: Final = (
    "id", "role", "term", "commit", "applied", "lag", "objects", "bytes", "hit_ratio", "health",
    "pid",
)  # fmt: skip


class Summary:
    """Summary of health samples: leader changes, and availability, lag and memory per node."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._since = datetime.now(UTC)
        self._leader = 0
        self.leader_changes = 0
        self.without_leader = 0
        self.samples = 0
        self.nodes: dict[int, dict[str, Any]] = {}

    def add(self, rows: Sequence[dict[str, Any]]) -> None:
        """Add one sample: the rows from `describe_nodes`, each extended with `rss_bytes`."""
        self.samples += 1
        leaders = [(row["term"], row["id"]) for row in rows if row["role"] == "leader"]
        leader = max(leaders)[1] if leaders else 0
        self.without_leader += not leader
        self.leader_changes += bool(leader and self._leader and leader != self._leader)
        self._leader = leader or self._leader
        for row in rows:
            known = self.nodes.setdefault(
                row["id"],
                {"id": row["id"], "ok": 0, "unreachable": 0, "led": 0, "lag_max": 0, "rss_max": 0},
            )
            known["ok"] += row["health"] == "ok"
            known["unreachable"] += row["role"] is None
            known["led"] += row["id"] == leader
            known["lag_max"] = max(known["lag_max"], row["lag"] or 0)
            known["rss_max"] = max(known["rss_max"], row.get("rss_bytes") or 0)
            known["objects"], known["hit_ratio"] = row["objects"], row["hit_ratio"]

    def to_document(self) -> dict[str, Any]:
        """Return the summary as a JSON-serializable dict."""
        return {
            "schema_version": 2,
            "since": self._since.isoformat(timespec="seconds"),
            "interval_s": self._interval_s,
            "samples": self.samples,
            "without_leader": self.without_leader,
            "leader_changes": self.leader_changes,
            "nodes": list(self.nodes.values()),
        }


async def run_monitor(
    location: ClusterLocation, interval_s: float, port: int, tool_ports: ToolPorts
) -> None:
    """Sample the cluster until cancelled or the cluster is removed, and proxy the dashboard on
    `port`.
    """
    nodes = [node.admin for node in LocalCluster.open(location).state.nodes]
    async with (
        await start_failover_proxy(port, nodes),
        run_tools(location.directory, tool_ports, nodes),
    ):
        await _sample_forever(location, interval_s)


async def _sample_forever(location: ClusterLocation, interval_s: float) -> None:
    summary = Summary(interval_s)
    while True:
        started_s = time.monotonic()
        try:
            cluster = await asyncio.to_thread(LocalCluster.open, location)
            rows = await asyncio.to_thread(describe_nodes, cluster)
            for row in rows:
                row["rss_bytes"] = _read_resident(row["pid"])
            summary.add(rows)
            _write(location, rows, summary)
        except LocalClusterError, FileNotFoundError:
            return  # The cluster was stopped and its directory deleted.
        await asyncio.sleep(max(0.0, interval_s - (time.monotonic() - started_s)))


def _write(location: ClusterLocation, rows: Sequence[dict[str, Any]], summary: Summary) -> None:
    samples = location.directory / _SAMPLES_NAME
    now = datetime.now(UTC).isoformat(timespec="milliseconds")
    with samples.open("a", encoding="utf-8") as file:
        file.write(json.dumps({"time": now, "nodes": rows}) + "\n")
        is_full = file.tell() > SAMPLES_BYTES_MAX
    if is_full:
        samples.replace(samples.with_suffix(".old.jsonl"))
    content = json.dumps(summary.to_document()).encode()
    replace_file(location.directory / _SUMMARY_NAME, content, is_durable=False)


def _read_resident(pid: int | None) -> int:
    """Return the resident set size of a node's worker in bytes, or 0 if it has exited."""
    try:
        worker = find_worker_pid(pid or 0)
        found = _RESIDENT.search(Path(f"/proc/{worker}/status").read_text(encoding="utf-8"))
    except OSError:
        return 0
    return 1_024 * int(found[1]) if found else 0


def start_monitor(cluster: LocalCluster, interval_s: float) -> tuple[int, ToolPorts]:
    """Start the monitor process, and return the dashboard port and the Prometheus and Grafana
    ports.

    Raises:
        LocalClusterError: The monitor is already running, or did not open the dashboard port.
    """
    if cluster.state.monitor.is_running():
        raise LocalClusterError(
            f"cluster `{cluster.state.name}` is already being monitored",
            hint="neurocache test monitor stop",
        )
    (cluster.location.directory / _SUMMARY_NAME).unlink(missing_ok=True)
    port, tool_ports = prefer_port(DASHBOARD_PORT), choose_tool_ports()
    arguments = (interval_s, port, tool_ports.prometheus, tool_ports.grafana)
    args = (str(cluster.location.directory), *map(str, arguments))
    cluster.state.monitor = cluster.spawn_role("monitor", *args)
    cluster.save()
    _wait_until_listening(cluster, port)
    return port, tool_ports


def _wait_until_listening(cluster: LocalCluster, port: int) -> None:
    until_s = time.monotonic() + READY_DEADLINE_S
    while cluster.state.monitor.is_running() and time.monotonic() < until_s:
        with contextlib.suppress(OSError), socket.create_connection((_HOST, port), timeout=1):
            return
        time.sleep(_POLL_S)
    cluster.state.monitor.stop()
    raise NotReady(
        f"the monitor did not open port {port}", hint=f"read {cluster.location.log_path('monitor')}"
    )


def stop_monitor(cluster: LocalCluster) -> dict[str, Any]:
    """Stop the monitor process and return its summary.

    Raises:
        LocalClusterError: The monitor is not running.
    """
    if not cluster.state.monitor.is_running():
        raise LocalClusterError(
            f"cluster `{cluster.state.name}` is not being monitored",
            hint="neurocache test monitor start",
        )
    cluster.state.monitor.stop()
    try:
        text = (cluster.location.directory / _SUMMARY_NAME).read_text(encoding="utf-8")
    except OSError:
        text = json.dumps(Summary(0.0).to_document())
    found: dict[str, Any] = json.loads(text)
    return found


def samples_path(location: ClusterLocation) -> Path:
    """Return the path of the JSON lines file that holds the monitor's samples."""
    return location.directory / _SAMPLES_NAME


# -- Per-node rows for `neurocache test status`.


def describe_nodes(cluster: LocalCluster) -> list[dict[str, Any]]:
    """Return one status row per node. Metrics are None for a node that does not respond."""
    documents = {node.id: cluster.status(node.id) for node in cluster.state.nodes}
    stores = [document["store"] for document in documents.values() if document]
    # Lag is measured against the highest commit index that any node reports.
    newest = max((store["commit_index"] for store in stores if store), default=0)
    return [_describe(cluster, node, documents[node], newest) for node in documents]


def _describe(
    cluster: LocalCluster, node_id: int, document: Status | None, newest: int
) -> dict[str, Any]:
    node = cluster.state.find_node(node_id)
    row: dict[str, Any] = dict.fromkeys(COLUMNS)
    row |= {"id": node_id, "pid": node.process.pid if node.process.is_running() else None}
    row["edge"] = f"http://127.0.0.1:{node.edge}"
    row["admin"] = f"http://127.0.0.1:{node.admin}"
    row["client"] = node.endpoint
    row["log"] = str(cluster.location.log_path(f"node-{node_id}"))
    if document is None:
        row["health"] = "no response" if row["pid"] else "stopped"
        return row
    store, cache = document["store"], document["cache"]
    reasons = [*document["reasons"], *(store["reasons"] if store else ())]
    row |= {
        "role": store["role"] if store else None,
        "term": store["term"] if store else None,
        "commit": store["commit_index"] if store else None,
        "applied": store["applied_index"] if store else None,
        "lag": max(0, newest - store["applied_index"]) if store else None,
        "objects": cache["objects"],
        "bytes": cache["bytes"],
        "hit_ratio": cache["hit_ratio"],
        "health": ", ".join(dict.fromkeys(reasons)) or "ok",
    }
    return row
